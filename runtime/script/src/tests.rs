//! Tests the limits and the sandbox. `tests/clients/beside_redis` compares the results of scripts with a real
//! Redis.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const LONG: Duration = Duration::from_secs(120);

/// A host that answers a command with the command's arguments.
struct Echo;

impl Host for Echo {
    fn may_call(&self, _: &[Bytes]) -> Value {
        Value::Boolean(true)
    }

    fn call(&mut self, message: &[Bytes]) -> Result<Value, ScriptAbort> {
        assert!(message[0] != "panic", "asked to panic");
        if message[0] == "end" {
            Err(ScriptAbort::because("was asked to"))
        } else {
            Ok(Value::texts(message.to_vec()))
        }
    }

    fn forbid_writes(&mut self) {}
}

fn run(source: &str, arguments: Vec<Bytes>, timeout: Duration) -> Result<Value, ScriptAbort> {
    let script = Script { source: source.to_owned().into(), arguments, ..Script::default() };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    thread.spawn(move || Interpreter::new()?.run(&script, timeout, &mut Echo)).unwrap().join().unwrap()
}

#[test]
fn an_endless_script_is_aborted_even_if_it_catches_errors() {
    let timeout = Duration::from_millis(20);
    for rest in [
        "spin()",
        "while true do pcall(spin) end",
        "while true do xpcall(spin, spin) end",
        "while true do xpcall(error, spin) end",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "while true do pcall(coroutine.wrap(spin)) end",
        "table.sort({1, 2, 3}, spin)",
    ] {
        let source = format!("local function spin() while true do end end {rest}");
        assert_eq!(run(&source, vec![], timeout), Err(too_slow(timeout)), "{rest}");
    }
    assert_eq!(
        run("pcall(redis.pcall, 'end') return 1", vec![], LONG),
        Err(ScriptAbort::because("was asked to"))
    );
}

#[test]
fn arguments_of_a_call_keep_all_their_digits_and_bytes() {
    for (argument, want) in [
        ("99999999999999", &b"99999999999999"[..]),
        ("-1e14", b"-100000000000000"),
        ("2^53", b"9007199254740992"),
        ("1e17", b"100000000000000000"),
        ("-2^62", b"-4611686018427387904"),
        ("2^63", b"9223372036854776000"),
        ("1e19", b"1e+19"),
        ("-1.5e300", b"-1.5e+300"),
        ("0.1", b"0.1"),
        ("0.1 + 0.2", b"0.30000000000000004"),
        ("-19.99", b"-19.99"),
        ("1798778400.123", b"1798778400.123"),
        ("1234.5678901", b"1234.5678901"),
        ("12345.6789012", b"1.23456789012e+4"),
        ("1e-6", b"0.000001"),
        ("1e-7", b"1e-7"),
        ("0", b"0"),
        ("-tonumber('0')", b"0"),
        ("1/0", b"inf"),
        ("-1/0", b"-inf"),
        ("ARGV[1]", b"\0\xff"),
    ] {
        let answer =
            run(&format!("return redis.call({argument})"), vec![Bytes::from_static(b"\0\xff")], LONG);
        assert_eq!(answer, Ok(Value::texts([Bytes::from_static(want)])), "{argument}");
    }
}

#[test]
fn minus_zero_loses_its_sign_beside_a_fraction_too() {
    let answer = run("return redis.call(-tonumber('0'), 0.5)", vec![], LONG);
    assert_eq!(answer, Ok(Value::texts(["0", "0.5"].map(Bytes::from))));
}

#[test]
fn memory_is_bounded_inside_and_outside_lua() {
    for (rest, want) in [
        ("while true do s = s .. s end", "bytes of memory"),
        (
            "s = '[' .. ('[],'):rep(9999) .. '1]' while true do t = {t, cjson.decode(s)} end",
            "bytes of memory",
        ),
        ("cmsgpack.unpack('a') redis.call('echo') while true do s = s .. s end", "bytes of memory"),
        ("pcall(cjson.decode, '[') while true do s = s .. s end", "bytes of memory"),
        ("return cmsgpack.pack(t)", "bytes of memory"),
        ("return redis.call(unpack(t))", "bytes of memory"),
        ("return t", "answer is too large"),
        ("s = table.concat(t, '', 1, 33) return {s, s, s, s}", "answer is too large"),
        ("s = table.concat(t, '', 1, 33) return {s, s, s, {err = s}}", "answer is too large"),
    ] {
        let source = format!("local s, t = ('x'):rep(2^20), {{}} for i = 1, 5000 do t[i] = s end {rest}");
        let Err(ScriptAbort(reason)) = run(&source, vec![], LONG) else { panic!("{rest} was not ended") };
        assert!(reason.contains(want), "{rest}: {reason}");
    }
}

#[test]
fn a_script_that_continues_after_running_out_of_memory_does_not_end_the_process() {
    for spare_bytes in [0, 10, 100, 300, 1000] {
        let source = format!(
            "local json, kept, deep = ('['):rep(120) .. (']'):rep(120), nil, {{}}
            for _ = 1, 120 do deep = {{a = deep}} end
            local large = ('x'):rep(2^18)
            pcall(function() for n = 1, 1e9 do kept = {{kept, n .. large}} end end)
            pcall(function() while true do kept = {{kept}} end end)
            for _ = 1, {spare_bytes} do kept = kept[1] end
            collectgarbage()
            pcall(cjson.encode, deep) pcall(cjson.decode, json) pcall(redis.call, 'a', 1)
            return deep"
        );
        match run(&source, vec![], LONG) {
            Err(ScriptAbort(reason)) => assert!(reason.contains("bytes of memory"), "{reason}"),
            Ok(returned) => assert_eq!(returned, Value::Array(vec![])),
        }
    }
}

#[test]
fn sandbox_escapes_and_stack_overflows_are_errors() {
    let check = |source: &str, want: &str| match run(source, vec![], LONG) {
        Ok(Value::Error(message)) if String::from_utf8_lossy(&message).contains(want) => {}
        other => panic!("{source}: {other:?}"),
    };
    for name in "io debug package require loadfile dofile getfenv setfenv newproxy print".split(' ') {
        check(&format!("return {name}"), "nonexistent global variable");
    }
    for change in ["x = 1", "redis.call = 1", "rawset(_G, 'x', 1)", "string.len = nil"] {
        check(change, "readonly table");
    }
    check("setmetatable(_G, {})", "protected metatable");
    check("\x1bLuaQ", "Error compiling");
    check("('a'):rep(1e6):find(('a?'):rep(1e6))", "pattern too complex");
    check("unpack({}, -2^31, 2^31 - 1)", "too many results");
    check("local function f() return 1 + f() end f()", "stack overflow");
    check("local function f() ('a'):gsub('a', f) end f()", "stack overflow");
    check("cjson.decode(('['):rep(1e5))", "too many nested");
    check("local t = {} t.t = t cjson.encode(t)", "excessive nesting");
    check("cmsgpack.unpack(('\\145'):rep(1e5))", "Bad data format");
}

/// Runs scripts one after the other in the same interpreter, and returns their results.
fn run_together<const N: usize>(sources: [&str; N]) -> [Value; N] {
    let mut interpreter = Interpreter::new().unwrap();
    sources.map(|source| {
        let (digest, source) = (digest(source.as_bytes()), source.to_owned().into());
        interpreter.run(&Script { source, digest, ..Script::default() }, LONG, &mut Echo).unwrap()
    })
}

fn is_error(value: &Value, want: &str) -> bool {
    matches!(value, Value::Error(words) if String::from_utf8_lossy(words).contains(want))
}

#[test]
fn scripts_and_functions_can_use_server_for_redis() {
    let [answer] = run_together(["return server.call('echo', tostring(server == redis))"]);
    assert_eq!(answer, Value::texts(["echo", "true"].map(Bytes::from)));
    let (_, loaded) = library(b"#!lua name=one\nserver.register_function('f', function() end)").unwrap();
    assert_eq!(loaded.functions[0].name, "f");
}

#[test]
fn a_script_cannot_modify_a_library() {
    for library in "_G redis server cjson cmsgpack struct bit string table math coroutine".split(' ') {
        for (change, want) in [
            ("table.insert(L, 'x')", "readonly table"),
            ("table.insert(L, 1, 'x')", "readonly table"),
            ("rawset(L, 1, 'x')", "readonly table"),
            ("L[1] = 'x'", "readonly table"),
            ("setmetatable({}, {__newindex = L})[1] = 'x'", "readonly table"),
            ("setmetatable(L, {__index = {'x'}})", "protected metatable"),
            ("getmetatable(L).__index[1] = 'x'", "attempt to index"),
            ("getmetatable('').__index[1] = 'x'", "attempt to index"),
            ("table.setn(L, 1)", "obsolete"),
            ("table.remove(L) table.sort(L) error('unchanged')", "unchanged"),
        ] {
            let change = format!("local L = {library} {change}");
            let [changed, seen] = run_together([&change, &format!("return rawget({library}, 1) == nil")]);
            assert!(is_error(&changed, want), "{change}: {changed:?}");
            assert_eq!(seen, Value::Integer(1), "{change}");
        }
    }
}

#[test]
fn table_insert_works_as_in_lua_within_its_bounds() {
    let [list, few, wrong, far, wrapped] = run_together([
        "local t = {} table.insert(t, 2) table.insert(t, 1, 1) table.insert(t, '3', 3) table.insert(t, nil)
        table.insert(t, -1e9) return t",
        "table.insert({})",
        "table.insert(nil, 1)",
        "table.insert({}, -2^31, nil)",
        "table.insert({}, 2^31, 1)",
    ]);
    assert_eq!(list, Value::Array([1, 2, 3, -1_000_000_000].map(Value::Integer).to_vec()));
    assert!(is_error(&few, "user_script:1: wrong number of arguments to 'insert'"), "{few:?}");
    assert!(is_error(&wrong, "#1 to 'insert' (table expected, got nil)"), "{wrong:?}");
    assert!(is_error(&far, "out of bounds") && is_error(&wrapped, "out of bounds"));
}

#[test]
fn the_collectors_settings_do_not_reach_the_next_script() {
    let [_, grown] = run_together([
        "collectgarbage('setpause', 1e6) collectgarbage('stop')",
        "for n = 1, 1e5 do local t = {n} end return {gcinfo() < 2000, collectgarbage('setpause', 200)}",
    ]);
    assert_eq!(grown, Value::Array(vec![Value::Integer(1), Value::Integer(200)]));
}

#[test]
fn iterating_over_emptied_tables_is_aborted() {
    let mut lua = Lua::new(MEMORY_MAX_BYTES);
    let stack = &mut lua.stack();
    let source = "local emptied, all = {}, {}
        for n = 1, 2^18 do emptied[n] = n end
        local set = {set = emptied}
        for n = 1, 2^18 do emptied[n], all[n] = nil, set end
        return all";
    stack.load(source.as_bytes(), CHUNK_NAME, None).and_then(|()| stack.call(0, 1)).unwrap();
    let timeout = Duration::from_millis(20);
    assert_eq!(
        with_limits(stack, timeout, |stack| values::reply_of(stack, 1, false)),
        Err(too_slow(timeout))
    );
    for native in [&json::NATIVES[0], &msgpack::NATIVES[0]] {
        stack.push_native(native).and_then(|()| stack.push_copy(1)).unwrap();
        assert_eq!(
            with_limits(stack, timeout, |stack| stack.call(1, 1)),
            Err(too_slow(timeout)),
            "{}",
            native.0
        );
    }
}

#[test]
fn a_panic_of_the_host_reaches_the_caller_even_if_the_script_catches_errors() {
    for source in
        ["pcall(redis.call, 'panic') return 1", "coroutine.wrap(function() redis.pcall('panic') end)()"]
    {
        let script = Script { source: source.into(), ..Script::default() };
        let panic = std::panic::catch_unwind(move || Interpreter::new()?.run(&script, LONG, &mut Echo));
        assert_eq!(panic.unwrap_err().downcast_ref(), Some(&"asked to panic"), "{source}");
    }
}

#[test]
fn decoders_refuse_what_lua_cannot_hold() {
    let [no_key, not_a_number, many, most] = run_together([
        "cmsgpack.unpack('\\129\\192\\1')",
        "cmsgpack.unpack('\\129\\202\\127\\192\\0\\0\\1')",
        "cmsgpack.unpack(('\\1'):rep(9000))",
        "return select('#', cmsgpack.unpack_limit(('\\1'):rep(9000), 7000))",
    ]);
    assert!(is_error(&no_key, "table index is nil") && is_error(&not_a_number, "table index is NaN"));
    assert!(is_error(&many, "too many results"), "{many:?}");
    assert_eq!(most, Value::Integer(7001));
}

#[test]
fn a_library_may_fail_with_any_value() {
    let error = "error(setmetatable({}, {__tostring = function() return {sub = function() end} end}))";
    let refused = library(format!("#!lua name=x\n{error}").as_bytes()).unwrap_err();
    assert_eq!(refused, "ERR Error registering functions: ERR unknown error");
}

#[test]
fn the_code_of_a_library_cannot_call_a_command() {
    let refused = library(b"#!lua name=one\nredis.call('ping')").unwrap_err();
    assert!(refused.ends_with("redis.call can only be called inside a script invocation"), "{refused}");
}

#[test]
fn the_metadata_and_error_messages_of_a_function_library_are_limited_in_size() {
    let load = |rest: &str| {
        let source = format!(
            "#!lua name=l\nlocal s, t = 'x', {{}} for _ = 1, 16 do s = s .. s end
            for n = 1, 500 do t[n] = s end {rest}"
        );
        library(source.as_bytes()).map(|(_, library)| library.functions.len())
    };
    let register = "redis.register_function{callback = type, function_name = ";
    assert_eq!(load(&format!("{register} 'f', description = s, flags = {{'no-writes'}}}}")), Ok(1));
    for rest in [
        format!("{register} 'f', flags = t}}"),
        format!("for n = 1, #t do {register} 'f' .. n, description = s}} end"),
    ] {
        assert!(load(&rest).is_err_and(|why| why.contains("more than 4194304 bytes")), "{rest}");
    }
    assert!(load("error(s)").is_err_and(|why| why.len() < 5000));
}

#[test]
fn errors_of_libraries_name_the_line() {
    let [caught, raised] =
        run_together(["\nreturn {select(2, pcall(cjson.decode, 'x'))}", "\n\nlocal n = bit.band({})"]);
    let want = "user_script:2: Expected value but found invalid token at character 1";
    assert_eq!(caught, Value::Array(vec![Value::Text(want.into())]));
    assert!(is_error(&raised, "ERR user_script:3: bad argument #1 to 'band'"), "{raised:?}");
}

#[test]
fn long_lists_pass_into_and_out_of_lua() {
    let arguments: Vec<Bytes> = (0..20_000).map(|number| number.to_string().into()).collect();
    assert_eq!(
        run("return redis.call(unpack(ARGV, 1, 7990))", arguments.clone(), LONG),
        Ok(Value::texts(arguments[..7990].to_vec()))
    );
    assert_eq!(
        run("return cjson.decode(cjson.encode(ARGV))", arguments.clone(), LONG),
        Ok(Value::texts(arguments))
    );
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_bytes_are_decoded_or_refused_and_come_back_as_they_were_encoded(
        bytes: Vec<u8>,
        json in r#"([\[\]{}",:]|\\u|d83d|1e3|null|\\){0,12}"#,
        format in "[<>!xbBhHlLiIcsfd0-9]{0,6}",
    ) {
        let source = "for _, text in ipairs(ARGV) do
                pcall(cjson.decode, text) pcall(cmsgpack.unpack, text)
                pcall(struct.unpack, ARGV[3], text) pcall(struct.pack, ARGV[3], 1, text, -1e300)
            end
            local text = cmsgpack.unpack(cmsgpack.pack(cjson.decode(cjson.encode(ARGV[1]))))
            return (struct.unpack('Lc0', struct.pack('Lc0', #text, text)))";
        let arguments = vec![bytes.clone().into(), json.into(), format.into()];
        prop_assert_eq!(run(source, arguments, LONG), Ok(Value::Text(bytes.into())));
    }
}

/// A table lists its keys in the order of their hashes. Only keys that collide are listed in an order that
/// depends on which of them was inserted first.
#[test]
fn every_byte_of_a_lua_string_affects_its_hash() {
    let listed_first = |keys: [&[u8]; 2]| {
        let source = format!(
            "local wide = {{{}}} wide[ARGV[1]] = true wide[ARGV[2]] = true return (next(wide))",
            "[true] = nil,".repeat(4096)
        );
        run(&source, keys.map(Bytes::copy_from_slice).to_vec(), LONG).unwrap()
    };
    let record = [b'r'; 300];
    let collides = |place: &usize| {
        let mut other = record;
        other[*place] = b'7';
        listed_first([&record, &other]) != listed_first([&other, &record])
    };
    // The unchanged Lua ignores 270 of the 300 bytes.
    let collisions = (0..record.len()).filter(collides).count();
    assert!(collisions <= 3, "{collisions} collisions");
}

#[test]
fn loaded_source_runs_in_the_sandbox_and_os_has_only_a_clock() {
    let text = |source: &str| run(&format!("return tostring({source})"), vec![], LONG);
    for (source, want) in [
        ("loadstring('return redis.call(\"a\")')()[1]", "a"),
        ("pcall(loadstring('return setfenv'))", "false"),
        ("pcall(loadstring('x = 1'))", "false"),
        ("select(2, loadstring('\\27Lua'))", "attempt to load a binary chunk"),
        ("loadstring('not Lua')", "nil"),
        ("os.clock() <= os.clock()", "true"),
        ("os.execute or os.exit or os.getenv or os.remove", "nil"),
    ] {
        assert_eq!(text(source), Ok(Value::Text(want.into())), "{source}");
    }
    assert!(run("loadstring('while true do end')()", vec![], Duration::from_millis(50)).is_err());
}

/// `may_publish` relies on this.
#[test]
fn the_sandbox_lacks_globals_that_could_reach_redis_call_indirectly() {
    for name in ["valkey", "getfenv", "setfenv", "debug", "require", "package"] {
        let found = run(&format!("return (pcall(function() return {name} end))"), vec![], LONG);
        assert_eq!(found, Ok(Value::Nil), "{name}");
    }
}
