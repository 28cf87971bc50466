//! Checks every row of the command table against the requests that its parser produces. The slave's tests
//! compare the rows with a real Redis.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dkc_kv::quota;

use super::*;
use crate::testing::{EXAMPLES, words_of};

/// These commands always answer with an error.
const REFUSED: [&str; 2] = ["function|kill", "script|kill"];
/// These are parsed, and then answer an error without reading their key.
const UNTRACKED: [&str; 2] = ["object|freq", "object|idletime"];

/// Returns the arguments and the request of each example of a row.
fn examples_of(row: &CommandInfo) -> Vec<(Vec<Bytes>, Request)> {
    let own = |example: &&&str| example.split(' ').next() == row.name.split('|').next();
    let all = EXAMPLES.iter().filter(own).map(|example| words_of(example));
    let parsed = |args: Vec<Bytes>| match request(&args, 1) {
        Ok(request) => (args, request),
        Err(reason) => panic!("{args:?}: {reason}"),
    };
    all.filter(|args| whole_name(args) == row.name).map(parsed).collect()
}

/// Returns the action that a request sends to a tablet, if it sends one.
fn act_of(request: &Request) -> Option<Act> {
    match request {
        Request::Script { script, .. } => Some(Act::Script(script.clone())),
        other => other.operation().cloned().or_else(|| other.on_namespace(0)).map(|operation| operation.act),
    }
}

/// Whether a command may use the log, and whether it may add data.
fn declared(access: Access) -> (bool, bool) {
    use Access::*;
    match access {
        NoData | Reads => (false, false),
        ReadsViaLog | Writes | Publishes | RunsScript | RunsReader => (true, false),
        Grows => (true, true),
    }
}

/// Returns whether an action uses the log and may add data. A script is judged by the commands that it calls.
fn actual(act: &Act) -> (bool, bool) {
    (act.is_write(), !matches!(act, Act::Script(_)) && quota::may_grow(act))
}

#[test]
fn every_command_is_found_by_its_name_and_has_an_example() {
    assert!(COMMANDS.is_sorted_by(|one, other| one.name < other.name));
    assert_eq!(rows().map(|row| row.name).collect::<BTreeSet<_>>().len(), rows().count());
    for row in rows() {
        assert_eq!(find_whole(row.name), Some(row));
        assert_eq!(row.name, row.name.to_ascii_lowercase());
        assert!(row.name.len() <= NAME_MAX_BYTES, "{}", row.name);
        let needs_subcommand = !row.subcommands.is_empty() && row.arity == -2;
        let can_succeed = !needs_subcommand && !REFUSED.contains(&row.name);
        assert_eq!(!examples_of(row).is_empty(), can_succeed, "add {} to EXAMPLES", row.name);
    }
}

#[test]
fn the_command_table_declares_the_access_and_capability_that_each_command_needs() {
    for row in rows() {
        let acts: Vec<Act> = examples_of(row).iter().filter_map(|(_, request)| act_of(request)).collect();
        let Some(most) = acts.iter().map(actual).max() else {
            // The slave answers this command itself, so only a transfer can use keys that the client names.
            let is_local = row.access == Access::NoData || row.keys == (0, 0, 0);
            let is_transfer = examples_of(row).iter().any(|(_, request)| KeyTransfer::of(request).is_some());
            assert!(
                is_local || is_transfer || [REFUSED, UNTRACKED].concat().contains(&row.name),
                "{}",
                row.name
            );
            continue;
        };
        assert_eq!(most, declared(row.access), "whether {} uses the log and adds data", row.name);
        assert_eq!(
            acts.iter().map(Act::capability).max(),
            Some(row.capability),
            "the capability of {}",
            row.name
        );
        for act in acts {
            let special = match act {
                Act::Script(script) if script.is_read_only => Some(Access::RunsReader),
                Act::Script(_) => Some(Access::RunsScript),
                Act::Publish(_) => Some(Access::Publishes),
                _ => None,
            };
            let plain = [Access::Reads, Access::ReadsViaLog, Access::Writes, Access::Grows];
            assert_eq!(special, Some(row.access).filter(|access| !plain.contains(access)), "{}", row.name);
        }
    }
}

#[test]
fn the_command_table_declares_the_keys_that_each_parser_finds() {
    for row in rows().filter(|row| !UNTRACKED.contains(&row.name)) {
        for (args, request) in examples_of(row) {
            let named: Vec<&Bytes> =
                args[row.name.split('|').count()..].iter().filter(|word| word.starts_with(b"key")).collect();
            let uses = key_uses(row.name, &request);
            assert_eq!(uses.iter().map(|(key, _)| *key).collect::<Vec<_>>(), named, "{args:?}");
            let (first, last, step) = row.keys;
            if first > 0 {
                let last = if last < 0 { args.len() as i32 + last } else { last };
                let fixed: Vec<_> =
                    args[first as usize..=last as usize].iter().step_by(step as usize).collect();
                assert!(named.starts_with(&fixed), "{args:?}");
            }
            if matches!(row.access, Access::Reads | Access::ReadsViaLog | Access::RunsReader) {
                assert!(uses.iter().all(|(_, flags)| flags.starts_with("RO")), "{args:?}");
            }
        }
    }
}

/// A row that was copied with its neighbour's parser would run as that command.
#[test]
fn only_synonyms_produce_the_same_operation() {
    const SYNONYMS: [[&str; 2]; 10] = [
        ["del", "delex"],
        ["delex", "unlink"],
        ["del", "unlink"],
        ["exists", "touch"],
        ["georadius", "georadius_ro"],
        ["georadiusbymember", "georadiusbymember_ro"],
        ["bitfield", "bitfield_ro"],
        ["getrange", "substr"],
        ["sort", "sort_ro"],
        ["flushall", "flushdb"],
    ];
    let mut same = BTreeMap::new();
    for row in rows() {
        for (args, own) in examples_of(row).into_iter().filter(|(_, request)| act_of(request).is_some()) {
            let arguments = &args[row.name.split('|').count()..];
            for other in rows().filter(|other| other.name != row.name) {
                let args: Vec<_> = other.name.split('|').map(Bytes::from).chain(arguments.to_vec()).collect();
                if request(&args, 1).as_ref() == Ok(&own) {
                    same.insert([row.name.min(other.name), row.name.max(other.name)], args);
                }
            }
        }
    }
    same.retain(|names, _| !SYNONYMS.contains(names));
    assert_eq!(same, BTreeMap::new());
}

#[rustfmt::skip]
const EXTREMES: &[&str] = &[
    "", "0", "-1", "-", "(", "#", "\r\n", "é", "4294967296", "4611686018427387904", "9223372036854775807",
    "-9223372036854775808", "18446744073709551615", "18446744073709551616", "#9223372036854775807", "i64",
    "inf", "-inf", "nan", "1e308", "0e2147483647", "(0-0", "(18446744073709551615-18446744073709551615",
];

/// Each argument in turn is extreme, missing, or the last one.
#[test]
fn no_argument_makes_a_parser_panic_or_exceed_the_commands_declared_access() {
    for example in EXAMPLES {
        let args = words_of(example);
        for at in 1..=args.len() {
            let (before, after) = (&args[..at], args.get(at + 1..).unwrap_or_default());
            let replaced = EXTREMES.iter().map(|word| [before, &[Bytes::from(*word)], after].concat());
            for args in replaced.chain([before.to_vec(), [before, after].concat()]) {
                let Ok(request) = request(&args, 1) else { continue };
                let row = find_whole(whole_name(&args)).unwrap();
                key_uses(row.name, &request);
                let Some(act) = act_of(&request) else { continue };
                assert!(actual(&act) <= declared(row.access), "{args:?}");
                assert!(act.capability() <= row.capability, "{args:?}");
            }
        }
    }
}
