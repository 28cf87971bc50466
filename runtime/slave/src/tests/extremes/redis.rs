//! Runs Redis commands with extreme arguments: directly, in a transaction and from a script.

use std::collections::BTreeSet;

use dkc_resp::COMMANDS;

use super::super::examples::examples_with_keys;
use super::super::redis::{Answers, RespReply, encode};
use super::*;

/// The commands that create the data, an empty line, and calls that succeed on that data.
const EXAMPLES: &str = include_str!("redis.txt");
const CALL: &str = "return redis.pcall(unpack(ARGV))";
const LIBRARY: &str = "#!lua name=lib\nredis.register_function{function_name='f', flags={'no-writes'}, \
                       callback=function(keys) return redis.call('get', keys[1]) end}";
const SCRIPT: &str = "return redis.call('get', KEYS[1])";

fn lines(text: &str) -> Vec<Vec<String>> {
    let word = |word: &str| match word {
        "$LIBRARY" => LIBRARY.to_owned(),
        "$SCRIPT" => SCRIPT.to_owned(),
        "$DIGEST" => String::from_utf8(dkc_script::digest(SCRIPT.as_bytes()).to_vec()).unwrap(),
        // The type of a string, the value `v`, version 10 and no checksum.
        "$DUMP" => "\0\x01v\n\0\0\0\0\0\0\0\0\0".to_owned(),
        _ => word.to_owned(),
    };
    let commands = text.lines().filter(|line| !line.starts_with('#')).flat_map(|line| line.split("; "));
    commands.map(|line| line.split(' ').map(word).collect()).collect()
}

pub(super) fn fixture() -> Vec<Vec<String>> {
    lines(EXAMPLES.split_once("\n\n").unwrap().0)
}

/// Returns the calls in `redis.txt`, and the table's examples for each command that has no call there.
pub(super) fn examples() -> Vec<Vec<String>> {
    let listed = lines(EXAMPLES.split_once("\n\n").unwrap().1);
    let others = COMMANDS.iter().filter(|row| listed.iter().all(|args| args[0] != row.name));
    let derived = Vec::from_iter(others.flat_map(|row| examples_with_keys(row.name, "k")));
    [listed, lines(&derived.join("\n"))].concat()
}

/// Whether the command may change the mode of its connection, or close it.
pub(super) fn needs_own_connection(args: &[String]) -> bool {
    let command = dkc_resp::find(&args[0]).unwrap_or_else(|| panic!("{} is not in the table", args[0]));
    ["connection", "pubsub", "server", "transactions"].contains(&command.group)
}

fn has_error(reply: &RespReply) -> bool {
    match reply {
        RespReply::Line(line) => line.starts_with('-'),
        RespReply::Text(_) => false,
        RespReply::All(_, all) => all.iter().any(has_error),
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Direct,
    Transaction,
    Script,
}

pub(super) struct Client {
    slave: TestSlave,
    pub store: Arc<Store>,
    answers: Answers,
}

impl Client {
    pub(crate) async fn with_fixture() -> Client {
        let (slave, store) = small_slave().await;
        let answers = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
        let mut client = Client { slave, store, answers };
        for args in fixture() {
            assert!(!client.fails(&args, Mode::Direct).await, "{}", shown(&args));
        }
        client
    }

    /// Sends a command, checks it with an `Observer`, and says whether it answered an error.
    pub(crate) async fn fails(&mut self, args: &[String], mode: Mode) -> bool {
        let (sent, count) = match mode {
            Mode::Direct => (encode(args), 1),
            Mode::Transaction => ([encode(&["multi"]), encode(args), encode(&["exec"])].concat(), 3),
            Mode::Script => (encode(&[&["eval", CALL, "0"].map(str::to_owned), args].concat()), 1),
        };
        let observer = Observer::before(&self.store);
        let mut is_error = false;
        if mode != Mode::Script && needs_own_connection(args) {
            let answers = converse(&self.slave.redis, &sent).await;
            is_error = answers
                .split(|byte| *byte == b'\n')
                .any(|line| line.starts_with(b"-ERR") || line.starts_with(b"-TOOLARGE"));
        } else {
            self.answers.stream.write_all(&sent).await.unwrap();
            for _ in 0..count {
                let answer = tokio::time::timeout(LIMIT / 2, self.answers.next()).await;
                is_error |= has_error(&answer.unwrap_or_else(|_| panic!("no answer to {}", shown(args))));
            }
        }
        observer.check(is_error, || format!("{} ({mode:?})", shown(args)));
        is_error
    }
}

/// Commands whose example cannot succeed on a connection of its own.
const ALWAYS_REFUSED: [&str; 4] = ["auth", "discard", "exec", "lastsave"];
/// These succeed only on a pair with an emulation.
const NEED_EMULATION: [&str; 5] = ["asking", "cluster", "readonly", "readwrite", "sentinel"];
/// The slave parses these, but the scripted servers keep no subscribers and cannot answer them.
const NEED_SUBSCRIBERS: [&str; 4] = ["subscribe", "psubscribe", "ssubscribe", "pubsub"];

#[tokio::test]
async fn every_command_of_the_table_has_an_example_that_succeeds() {
    let mut client = Client::with_fixture().await;
    client.store.freeze().await;
    let (mut missing, mut failing): (BTreeSet<_>, Vec<_>) =
        (COMMANDS.iter().map(|it| it.name).collect(), vec![]);
    for args in examples() {
        missing.remove(args[0].as_str());
        let may_fail = ALWAYS_REFUSED
            .iter()
            .chain(&NEED_EMULATION)
            .chain(&NEED_SUBSCRIBERS)
            .any(|name| *name == args[0]);
        if client.fails(&args, Mode::Direct).await && !may_fail {
            failing.push(shown(&args));
        }
    }
    assert!(
        missing.is_empty() && failing.is_empty(),
        "add a call that succeeds to redis.txt. No example: {missing:?}; failing: {failing:#?}"
    );
}

async fn try_extremes(mode: Mode) {
    let mut client = Client::with_fixture().await;
    client.store.freeze().await;
    let (extremes, mut answered) = (extreme_arguments(), [0, 0]);
    for example in examples() {
        for args in variants(&example, &extremes) {
            answered[usize::from(client.fails(&args, mode).await)] += 1;
        }
    }
    println!("{mode:?}: {} commands succeeded, {} failed", answered[0], answered[1]);
    assert!(answered.iter().all(|count| *count > 3_000), "too few reached the tablet: {answered:?}");
}

#[tokio::test]
async fn extreme_arguments_cause_no_panic_and_errors_change_nothing() {
    try_extremes(Mode::Direct).await;
}

#[tokio::test]
async fn extreme_arguments_are_safe_in_a_transaction() {
    try_extremes(Mode::Transaction).await;
}

#[tokio::test]
async fn extreme_arguments_are_safe_in_a_script() {
    try_extremes(Mode::Script).await;
}
