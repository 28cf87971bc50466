//! Tests parsing and encoding with fragmented, invalid and random input.

use bytes::{Bytes, BytesMut};
use dkc_kv::glob::matches;
use dkc_kv::{Score, Value};
use proptest::prelude::*;

use crate::*;

const VALUE_MAX_BYTES: usize = 64;

fn parsed(bytes: &[u8], piece: usize) -> Vec<RespParseOutcome> {
    testing::parsed(bytes, piece, VALUE_MAX_BYTES)
}

fn check(bytes: &str, want: &[RespParseOutcome]) {
    for piece in [1, 2, 3, 7, bytes.len()] {
        assert_eq!(parsed(bytes.as_bytes(), piece), want, "{bytes:?} in pieces of {piece}");
    }
}

fn command(args: &[&str]) -> RespParseOutcome {
    RespParseOutcome::Command(args.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
}

fn broken(reason: &str) -> RespParseOutcome {
    RespParseOutcome::Broken(format!("ERR Protocol error: {reason}"))
}

#[test]
fn commands_are_parsed_however_the_input_is_split() {
    check(
        "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*1\r\n$4\r\nPING\r\n",
        &[command(&["GET", "k"]), command(&["PING"])],
    );
    check("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n", &[command(&["SET", "k", ""])]);
    check("*0\r\n*-1\r\n\r\nPING\r\n", &[command(&["PING"])]);
    check("set k 'a b' \"\\x41\\n\"\n", &[command(&["set", "k", "a b", "A\n"])]);
}

#[test]
fn an_oversized_string_is_discarded_and_the_next_command_is_executed() {
    let long = "x".repeat(VALUE_MAX_BYTES + 1);
    let bytes = format!("*3\r\n$3\r\nSET\r\n${}\r\n{long}\r\n$1\r\nv\r\n*1\r\n$4\r\nPING\r\n", long.len());
    check(&bytes, &[RespParseOutcome::TooLarge, command(&["PING"])]);
}

#[test]
fn a_command_with_too_many_arguments_is_discarded_and_the_next_command_is_executed() {
    let count = ARGUMENTS_MAX + 1;
    let bytes = format!("*{count}\r\n{}PING\r\n", "$0\r\n\r\n".repeat(count));
    let (mut parser, mut input) = (Parser::new(VALUE_MAX_BYTES), BytesMut::from(bytes.as_bytes()));
    assert_eq!(parser.next(&mut input), RespParseOutcome::TooLarge);
    assert_eq!(parser.too_large_error(), "TOOLARGE a command has at most 1048576 arguments");
    assert_eq!(parser.next(&mut input), command(&["PING"]));
}

#[test]
fn an_http_request_of_any_method_ends_the_connection_at_its_first_line() {
    for line in ["PUT / HTTP/1.0", "get /x?y HTTP/1.1", "SET /k HTTP/1.1", "OPTIONS * HTTP/1.1"] {
        check(&format!("{line}\r\n\r\nSET k v\r\n"), &[RespParseOutcome::Foreign]);
        check(&format!("\r\n{line}\r\nSET k v\r\n"), &[RespParseOutcome::Foreign]);
    }
    // Only the first line of a connection is checked for a request line.
    check("PING\r\nSET k HTTP/1.1\r\n", &[command(&["PING"]), command(&["SET", "k", "HTTP/1.1"])]);
    check("GET HTTP/1.1\r\n", &[command(&["GET", "HTTP/1.1"])]);
    let set = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8\r\nHTTP/1.1\r\n";
    check(set, &[command(&["SET", "k", "HTTP/1.1"])]);
}

#[test]
fn errors_use_the_messages_of_redis() {
    check("*x\r\n", &[broken("invalid multibulk length")]);
    check("*2147483648\r\n", &[broken("invalid multibulk length")]);
    check("*1\r\n+PING\r\n", &[broken("expected '$', got '+'")]);
    check("*1\r\n$-1\r\n", &[broken("invalid bulk length")]);
    check("*1\r\n$536870913\r\n", &[broken("invalid bulk length")]);
    check("get \"k\n", &[broken("unbalanced quotes in request")]);
    check("POST / HTTP/1.1\r\n", &[RespParseOutcome::Foreign]);
    let endless = "x".repeat(70_000);
    check(&endless, &[broken("too big inline request")]);
}

#[test]
fn a_command_without_memory_for_its_remainder_is_discarded() {
    let (mut parser, mut input) =
        (Parser::new(VALUE_MAX_BYTES), BytesMut::from("*2\r\n$3\r\nGET\r\n$9\r\nab"));
    assert!(matches!(parser.next(&mut input), RespParseOutcome::NeedMore { bytes_min: 9 }));
    assert!(parser.refuse(&mut input));
    input.extend_from_slice(b"cdefghi\r\n*1\r\n$4\r\nPING\r\n");
    assert_eq!(parser.next(&mut input), RespParseOutcome::NoRoom);
    assert_eq!(parser.next(&mut input), command(&["PING"]));
}

fn refusal(line: &str) -> String {
    let args: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    request(&args, 1).map_or_else(|reason| reason.into_owned(), |request| format!("{request:?}"))
}

#[test]
fn invalid_commands_are_refused_by_the_parser() {
    assert_eq!(refusal("FOO x 0"), "ERR unknown command 'FOO', with args beginning with: 'x' '0' ");
    assert!(refusal("PSYNC x 0").contains("dkc backup"));
    assert_eq!(refusal("get"), "ERR wrong number of arguments for 'get' command");
    assert_eq!(refusal("set k v nx xx"), "ERR syntax error");
    assert_eq!(refusal("set k v ex 0"), "ERR invalid expire time in 'set' command");
    assert_eq!(refusal("incrby k 1.5"), "ERR value is not an integer or out of range");
    assert_eq!(refusal("zadd k nx xx 1 a"), "ERR XX and NX options at the same time are not compatible");
}

#[test]
fn resp2_has_no_doubles_sets_and_maps() {
    let encoded = |value: &Value, version| {
        let mut out = BytesMut::new();
        write_value(&mut out, value, version, 1000);
        String::from_utf8(out.to_vec()).unwrap()
    };
    let check = |value: Value, two: &str, three: &str| {
        assert_eq!(encoded(&value, Version::Two), two);
        assert_eq!(encoded(&value, Version::Three), three);
    };
    let pair = || vec![Value::Text("a".into()), Value::Double(Score(1.5))];
    check(Value::Nil, "$-1\r\n", "_\r\n");
    check(Value::NilArray, "*-1\r\n", "_\r\n");
    check(Value::Double(Score(0.5)), "$3\r\n0.5\r\n", ",0.5\r\n");
    check(Value::Map(pair()), "*2\r\n$1\r\na\r\n$3\r\n1.5\r\n", "%1\r\n$1\r\na\r\n,1.5\r\n");
    check(Value::Pairs(pair()), "*2\r\n$1\r\na\r\n$3\r\n1.5\r\n", "*1\r\n*2\r\n$1\r\na\r\n,1.5\r\n");
    check(Value::Set(vec![Value::Integer(-1)]), "*1\r\n:-1\r\n", "~1\r\n:-1\r\n");
    check(Value::Remaining { until_ms: 3600, in_seconds: true }, ":3\r\n", ":3\r\n");
}

#[test]
fn patterns_match_as_those_of_redis() {
    for (pattern, text, want) in [
        ("*", "", true),
        ("h?llo", "hello", true),
        ("h[ae]llo", "hillo", false),
        ("h[^e]llo", "hallo", true),
        ("h[a-c]*o", "hbxxo", true),
        ("\\*", "*", true),
        ("a*b*c", "aXbYbZc", true),
        ("a*b*c", "aXbYbZ", false),
    ] {
        assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), want, "{pattern} {text}");
    }
}

/// Generates fragments that combine into input that resembles commands.
fn any_piece() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        3 => prop::sample::select(vec!["*1\r\n", "*3\r\n", "$3\r\n", "$0\r\n", "\r\n", "GET", "abc\r\n", "$70\r\n", "\"", "*-1\r\n"])
            .prop_map(|piece| piece.as_bytes().to_vec()),
        1 => prop::collection::vec(any::<u8>(), 0..12),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_bytes_make_the_parser_panic_and_pieces_make_no_difference(
        pieces in prop::collection::vec(any_piece(), 0..24),
        size in 1..9usize,
    ) {
        let bytes = pieces.concat();
        prop_assert_eq!(parsed(&bytes, size), parsed(&bytes, bytes.len()));
    }

    #[test]
    fn a_command_with_any_binary_arguments_round_trips(
        words in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..9),
        size in 1..40usize,
    ) {
        let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
        for word in &words {
            bytes.extend(format!("${}\r\n", word.len()).bytes());
            bytes.extend(word);
            bytes.extend(b"\r\n");
        }
        let want = RespParseOutcome::Command(words.into_iter().map(Bytes::from).collect());
        prop_assert_eq!(parsed(&bytes, size), vec![want]);
    }

    #[test]
    fn command_parsing_never_panics_on_random_arguments(
        at in 0..COMMANDS.len(),
        words in prop::collection::vec("[a-z0-9 .+(\\[-]{0,8}|[-0-9]{1,20}|limit|count|withscores|weights|get|ex", 0..9),
        seed: u64,
    ) {
        let words: Vec<Bytes> =
            std::iter::once(COMMANDS[at].name.to_owned()).chain(words).map(Bytes::from).collect();
        let _ = request(&words, seed);
    }
}
