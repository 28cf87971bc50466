//! `data import` of append-only files, compressed files and hand-written JSON, and exports for Redis. A real
//! Redis writes and reads the files.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use crate::applications::{LIMIT, ask, slaves};
use crate::export::Redis;
use crate::host_variants::word_after;
use crate::loopback::Loopback;
use crate::support::wait_for;

const BEFORE_REWRITE: &str = "set kept 1; set changed old; set deleted x; rpush list a b c; hset hash f 1; \
    sadd set a b; zadd sorted 1 a; xadd stream 1-1 f v; xgroup create stream g 0; -n 2 set moved far";
const AFTER_REWRITE: &str = "set changed new; del deleted; lpop list; rpush list d; hincrby hash f 2; \
    srem set a; zincrby sorted 1.5 a; xadd stream 2-1 f w; xreadgroup group g c count 1 streams stream >; \
    xadd stream maxlen ~ 10 limit 200 3-1 f x; xtrim stream maxlen ~ 9 limit 200; \
    -n 2 move moved 0; set expiring v exat 9000000000; incrbyfloat number 1.5; rename kept renamed; \
    eval \"redis.call('incr','a') redis.call('incr','b')\" 0";
const READS: &str = "dbsize; mget kept renamed changed deleted moved number a b; lrange list 0 -1; \
    hgetall hash; smembers set; zrange sorted 0 -1 withscores; xrange stream - +; xpending stream g; \
    expiretime expiring";

struct Target {
    loopback: Loopback,
    port: String,
}

impl Target {
    fn start() -> Target {
        let loopback = Loopback::registered(1);
        loopback.ok("modify config -n c0 quotas=small:1MiB:lru,{cache}:1MiB:lru,{strict}:1MiB:refuse");
        let [port] = slaves(&loopback, [("c0", "default")]);
        Target { loopback, port }
    }

    fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.loopback.stage.state().join(name);
        fs::write(&path, bytes).unwrap();
        path
    }

    /// Imports into the emptied namespace, and returns the output.
    fn import(&self, path: &Path, status: i32) -> String {
        ask(&self.port, "flushall");
        self.loopback.exits(&format!("data import -n c0 {}", path.display()), status)
    }

    fn assert_equals(&self, redis: &Redis) {
        for line in READS.split("; ") {
            assert_eq!(ask(&self.port, line), run_commands(redis, line), "{line}");
        }
    }
}

/// Runs commands that are separated by semicolons, and returns the last answer.
fn run_commands(redis: &Redis, lines: &str) -> String {
    lines.split("; ").fold(String::new(), |_, line| ask(&redis.port.to_string(), line))
}

/// A Redis whose append-only directory has a base file and later commands, and these two files.
fn redis_with_log(preamble: &str) -> (Redis, [PathBuf; 2]) {
    let redis =
        Redis::with_config(&format!("appendonly yes\nappendfsync always\naof-use-rdb-preamble {preamble}"));
    run_commands(&redis, &format!("{BEFORE_REWRITE}; bgrewriteaof"));
    wait_for("the rewrite", LIMIT, || {
        let info = run_commands(&redis, "info persistence");
        (info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrites:1")).then_some(())
    });
    run_commands(&redis, AFTER_REWRITE);
    let directory = redis.directory.path().join("appendonlydir");
    let base = if preamble == "yes" { "base.rdb" } else { "base.aof" };
    let files = [base, "incr.aof"].map(|kind| directory.join(format!("appendonly.aof.2.{kind}")));
    (redis, files)
}

/// The export comes first, while the namespace is still empty. Each import empties it again.
#[test]
#[ignore = "needs Redis"]
fn redis_files_and_hand_written_json_are_imported_and_exported() {
    let target = Target::start();
    an_export_for_redis_keeps_pending_entries_that_were_trimmed(&target);
    append_only_files_give_the_data_that_redis_has(&target);
    a_replay_keeps_prolonged_keys_and_reports_keys_that_it_cannot_follow(&target);
    a_replay_follows_the_options_of_redis_8(&target);
    function_libraries_are_loaded_or_reported(&target);
    compressed_and_old_rdb_files_are_read(&target);
    hand_written_json_is_read_or_the_line_and_field_are_reported(&target);
    an_import_over_a_quota_warns_and_reports_the_evictions(&target);
    an_import_evicts_present_keys_only_with_the_confirmation_word(&target);
}

fn an_import_evicts_present_keys_only_with_the_confirmation_word(target: &Target) {
    let (loopback, value) = (&target.loopback, "x".repeat(10_000));
    let [old, more, new] = [("old", 60), ("more", 20), ("new", 150)].map(|(name, keys)| {
        let line =
            |number| format!("{{\"key\":\"{name}{number}\",\"type\":\"string\",\"value\":\"{value}\"}}\n");
        target.file(name, (0..keys).map(line).collect::<String>())
    });
    let import = |path: &Path| format!("data import -n c0 --namespace {{cache}} {}", path.display());
    let piped = |path: &Path| {
        let mut program = loopback.stage.program();
        program.args(import(Path::new("-")).split(' ')).stdin(fs::File::open(path).unwrap());
        program.output().unwrap().status.code()
    };
    // A repetition adds nothing, although twice the file would exceed the quota.
    for options in ["", " --confirm c0", " --keep-existing"] {
        loopback.ok(&(import(&old) + options));
    }
    assert_eq!([piped(&old), piped(&new)], [Some(1), Some(5)]);
    assert!(loopback.exits(&(import(&new) + " --yes"), 5).contains("are evicted"));
    let plan = loopback.ok(&(import(&new) + " --dry-run"));
    let word = word_after(&plan, "to confirm: ").to_string();

    // The import and the restore both outgrow what their questions have shown.
    loopback.ok(&import(&new).replace("{cache}", "saved"));
    loopback.ok("backup create -n c0 --name one --yes");
    let restore = "restore -n c0 --into-live --backup one --namespace saved --as-namespace {cache} \
                   --prefix new2 --prefix new3 --prefix new4";
    let mut restoring = loopback.terminal(&restore.split(' ').collect::<Vec<_>>());
    restoring.expect("Apply?");
    let mut terminal = loopback.terminal(&import(&new).split(' ').collect::<Vec<_>>());
    terminal.expect("to continue");
    loopback.ok(&import(&more));
    assert_eq!(terminal.line(&word).expect("the namespace has grown").ends(), 6);
    assert_eq!(restoring.line("y").expect("the namespace has grown").ends(), 6);
    let keys = loopback.ok("data keys -n c0 --namespace {cache} --prefix old");
    assert_eq!(keys.matches("old").count(), 60, "{keys}");

    assert!(loopback.ok(&format!("{} --confirm {word}", import(&new))).contains("150 records"));
    assert!(loopback.exits(&import(&new).replace("{cache}", "{strict}"), 4).contains("raise the quota"));
}

fn an_import_over_a_quota_warns_and_reports_the_evictions(target: &Target) {
    ask(&target.port, "flushall");
    for number in 0..40 {
        ask(&target.port, &format!("setrange k{number} 60000 x"));
    }
    let file = target.loopback.stage.state().join("large.jsonl");
    target.loopback.ok(&format!("data export -n c0 --to {}", file.display()));
    let line = format!("data import -n c0 --namespace small {}", file.display());
    assert!(target.loopback.ok(&format!("{line} --dry-run")).contains("has a quota of"));
    let output = target.loopback.exits(&line, 1);
    assert!(output.contains("has a quota of") && output.contains("has evicted"), "{output}");
}

fn append_only_files_give_the_data_that_redis_has(target: &Target) {
    for preamble in ["yes", "no"] {
        let (redis, [base, commands]) = redis_with_log(preamble);
        target.import(base.parent().unwrap(), 0);
        target.assert_equals(&redis);
        assert!(target.import(&base, 0).contains("only a part of the data"));
        target.assert_equals(&redis);

        // Redis 6 keeps both parts in one file. Its last command may be cut short by a crash.
        let complete = [fs::read(&base).unwrap(), fs::read(&commands).unwrap()].concat();
        let torn =
            [&complete[..], b"*1\r\n$5\r\nMULTI\r\n*2\r\n$3\r\nDEL\r\n$4\r\nlist\r\n*2\r\n$3\r\nDE"].concat();
        assert!(target.import(&target.file("torn.aof", torn), 1).contains("cut short"));
        target.assert_equals(&redis);
        let damaged = [&complete[..], b"garbage\r\n"].concat();
        assert!(target.import(&target.file("damaged.aof", damaged), 2).contains("redis-check-aof"));
        assert_eq!(ask(&target.port, "dbsize"), "0");
    }
}

fn a_replay_keeps_prolonged_keys_and_reports_keys_that_it_cannot_follow(target: &Target) {
    let command = |line: &str| {
        let encoded: String = line.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*{}\r\n{encoded}", line.split(' ').count())
    };
    let lines = "SET prolonged v PXAT 1000; PERSIST prolonged; SET expired v PXAT 1000; SET lost v; JSON.SET lost $ 1";
    let log: String = lines.split("; ").map(command).collect();
    let output = target.import(&target.file("module.aof", log), 1);
    assert!(
        output.contains("JSON.SET")
            && output.contains("\"lost\"")
            && output.contains("1 of them already expired"),
        "{output}"
    );
    assert_eq!(ask(&target.port, "keys *"), "prolonged");
}

fn function_libraries_are_loaded_or_reported(target: &Target) {
    let load = |name: &str, result: u8| {
        let code = format!("redis.register_function('{name}', function() return {result} end)");
        format!("function load replace \"#!lua name={name}\n{code}\"")
    };
    let redis = Redis::with_config("appendonly yes\nappendfsync always");
    run_commands(&redis, &[load("changed", 1), load("deleted", 1), "set k v; save".into()].join("; "));
    run_commands(
        &redis,
        &[load("changed", 2), load("added", 3), "function delete deleted".into()].join("; "),
    );
    let [snapshot, log] = ["dump.rdb", "appendonlydir"].map(|name| redis.directory.path().join(name));
    let import = |path: &Path, options: &str| {
        target.loopback.dkc(&format!("data import -n c0 {} --confirm c0 {options}", path.display()))
    };
    let call = |name: &str| ask(&target.port, &format!("fcall {name} 0"));

    import(&log, "--dry-run").ok().says("would load 2 function libraries");
    assert!(call("changed").contains("not found"));
    import(&log, "").ok().says("2 function libraries loaded");
    assert_eq!([call("changed"), call("added")], ["2", "3"]);
    assert!(call("deleted").contains("not found"));
    import(&snapshot, "--keep-existing").ok().says("1 function library loaded");
    assert_eq!([call("changed"), call("deleted")], ["2", "1"]);
    import(&snapshot, "").exits(1).says("\"changed\" exists; --with-functions replaces it");
    assert_eq!(call("changed"), "2");
    import(&snapshot, "--with-functions").ok();
    assert_eq!(call("changed"), "1");

    import(&snapshot, "--namespace other").exits(1).says("a Redis pair for other");
    ask(&target.port, "function flush");
    ask(&target.port, &load("changed", 4).replace("name=changed", "name=rival"));
    import(&snapshot, "").exits(1).says("\"changed\": ERR Function changed already exists");
    assert_eq!([call("changed"), call("deleted")], ["4", "1"]);
    ask(&target.port, "function flush");
}

fn compressed_and_old_rdb_files_are_read(target: &Target) {
    let redis = Redis::start();
    run_commands(&redis, &format!("{BEFORE_REWRITE}; {AFTER_REWRITE}; save"));
    let dump = fs::read(redis.directory.path().join("dump.rdb")).unwrap();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    gzip.write_all(&dump).unwrap();
    for bytes in [gzip.finish().unwrap(), zstd::encode_all(&dump[..], 0).unwrap()] {
        target.import(&target.file("dump", &bytes), 0);
        target.assert_equals(&redis);
        assert!(
            target.import(&target.file("cut", &bytes[..bytes.len() / 2]), 2).contains("cannot be imported")
        );
    }
    assert!(target.import(&target.file("dump.xz", b"\xfd7zXZ\0"), 2).contains("compressed with xz"));
    // Version 3 has no checksum, and stores a small hash as a zipmap.
    target.import(
        &target.file("old.rdb", b"REDIS0003\xfe\0\0\x01k\x01v\x09\x01h\x07\x01\x01f\x01\0w\xff\xff"),
        0,
    );
    assert_eq!([ask(&target.port, "get k"), ask(&target.port, "hget h f")], ["v", "w"]);
}

fn hand_written_json_is_read_or_the_line_and_field_are_reported(target: &Target) {
    let record = |key: &str, more: &str| format!(r#"{{"key":"{key}","type":"string","value":"v"{more}}}"#);
    let numbers = [r#","flags":12.0"#, r#","flags":"12""#, r#","flags":null,"expires_at_ms":null"#];
    let records: Vec<String> =
        ["a", "b", "c"].iter().zip(numbers).map(|(key, more)| record(key, more)).collect();
    target.import(&target.file("array.json", format!("\u{feff}[\r\n{}\r\n]", records.join(",\r\n"))), 0);
    assert_eq!(ask(&target.port, "dbsize"), "3");
    for (more, cause) in [
        (r#","ttl":60"#, r#"unknown field "ttl""#),
        (r#","expires_at_ms":1900000000"#, "looks like seconds"),
        (r#","flags":-1"#, r#""flags" must be a whole number"#),
    ] {
        let output =
            target.import(&target.file("bad.jsonl", [record("a", ""), record("b", more)].join("\n")), 2);
        let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(output.contains("line 2") && output.contains(cause), "{output}");
        assert_eq!(ask(&target.port, "dbsize"), "0");
    }
    let (loopback, export) = (&target.loopback, target.loopback.stage.state().join("app.jsonl"));
    loopback.ok("data set -n c0 --namespace {app} k v");
    loopback.ok(&format!("data export -n c0 --namespace {{app}} --to {}", export.display()));
    let output = loopback.ok(&format!("data import -n c0 --namespace default {}", export.display()));
    assert!(output.contains("namespace default (exported from {app})"), "{output}");
}

fn an_export_for_redis_keeps_pending_entries_that_were_trimmed(target: &Target) {
    let redis = Redis::start();
    let fill = "xadd s 1-1 f v; xadd s 2-1 f v; xadd s 3-1 f v; xadd s 4-1 f v; xgroup create s g 0; \
                xreadgroup group g c streams s >; xtrim s maxlen 3; xdel s 3-1";
    fill.split("; ").for_each(|line| drop(ask(&target.port, line)));
    let path = target.loopback.stage.state().join("s.redis");
    target.loopback.ok(&format!("data export -n c0 --format redis --to {}", path.display()));
    assert!(redis.cli(&["--pipe"], &fs::read(path).unwrap()).contains("errors: 0"));
    assert_eq!(run_commands(&redis, "xpending s g"), "4\n1-1\n4-1\nc\n4");
    assert_eq!(run_commands(&redis, "xrange s - +"), ask(&target.port, "xrange s - +"));
}

fn a_replay_follows_the_options_of_redis_8(target: &Target) {
    let log = "xadd s 1-1 f v; xadd s 2-1 f v; xadd s 3-1 f v; xgroup create s g 3-1; \
        xclaim s g c 0 1-1 3-1 force justid; xadd s acked maxlen = 0 4-1 f v; xtrim s minid = 2 delref; \
        set a o; set b a; bitop diff bits a b; set b c ifne x";
    let encode = |line: &str| {
        let words = Vec::from_iter(line.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())));
        format!("*{}\r\n{}", words.len(), words.concat())
    };
    target.import(&target.file("newer.aof", String::from_iter(log.split("; ").map(encode))), 0);
    let reads = ["xrange s - +", "xpending s g", "mget a b", "bitcount bits"];
    let want = ["3-1\nf\nv\n4-1\nf\nv", "1\n3-1\n3-1\nc\n1", "o\nc", "3"];
    assert_eq!(reads.map(|line| ask(&target.port, line)), want);
}
