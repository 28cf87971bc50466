//! Tests the checker with an example of each anomaly, and with long valid histories.

use std::collections::{BTreeMap, BTreeSet};

use super::Command::{self, Balance, Flush, Move, Push, Range};
use super::model::State;
use super::request::{FLUSHED_DATABASE, database_of};
use super::{Answer, History, Request, Status};

/// A request's start, group, commands and answers. It lasts for one unit of time. A `|` separates the
/// answers, `?` is an unknown outcome, and `!` is a refusal.
type Line<'a> = (u64, u32, &'a [Command], &'a str);

fn check(lines: &[Line<'_>]) -> Result<usize, String> {
    let mut history = History::default();
    let answer = |text: &str| -> Answer { text.split_whitespace().map(str::to_owned).collect() };
    for &(begin, group, commands, answers) in lines {
        let result = match answers {
            "?" => Err(Status::Unknown),
            "!" => Err(Status::Aborted),
            _ => Ok(answers.split('|').map(answer).collect()),
        };
        history.record(Request { group, commands: commands.to_vec() }, begin, begin + 1, result);
    }
    history.check()
}

const READ: &[Command] = &[Range(0), Range(1)];
const FILL: Line<'static> = (0, 1, &[Push(0, 7), Push(0, 8)], "1|2");

#[test]
fn two_moves_cannot_take_the_same_value() {
    let moves = |second| check(&[FILL, (2, 1, &[Move(0, 1)], second), (2, 1, &[Move(0, 2)], "7")]);
    assert_eq!(moves("8"), Ok(0));
    let text = moves("7").unwrap_err();
    assert!(text.starts_with("in group 1, no serial order exists."), "{text}");
    assert!(text.contains(r#"cannot follow: from 2 to 3, [Move(0, 1)] answered [["7"]]"#), "{text}");
}

#[test]
fn a_move_takes_effect_whole_and_at_most_once() {
    let reads = ["7 8|", "8|7", "8|", "7 8|7", "|7 8"];
    for (answer, read_at, expected) in
        [("7", 3, &reads[..2]), ("7", 4, &reads[1..2]), ("?", 4, &reads[..2]), ("!", 3, &reads[..1])]
    {
        for read in reads {
            let result = check(&[FILL, (2, 1, &[Move(0, 1)], answer), (read_at, 1, READ, read)]);
            assert_eq!(result.is_ok(), expected.contains(&read), "{answer} and {read} at {read_at}");
        }
    }
}

#[test]
fn equal_requests_with_unknown_outcomes_may_both_take_effect_late() {
    let unknown: Line<'_> = (2, 1, &[Move(0, 1)], "?");
    assert_eq!(check(&[FILL, unknown, unknown, (4, 1, READ, "7 8|"), (6, 1, READ, "|7 8")]), Ok(0));
}

#[test]
fn write_skew_of_scripts_is_found() {
    let scripts =
        |second| check(&[(0, 0, &[Balance(0, 1, 7)], "7 list1:0"), (0, 0, &[Balance(1, 0, 8)], second)]);
    assert_eq!(scripts("8 list0:0 7"), Ok(0));
    assert!(scripts("8 list0:0").is_err());
}

#[test]
fn a_flush_empties_all_groups_of_its_database_atomically() {
    let is_valid = |group, flush_at, read| {
        let push: Line<'_> = (0, group, &[Push(0, 7), Push(1, 7)], "1|1");
        check(&[push, (flush_at, 1, &[Flush], "OK"), (4, group, READ, read)]).is_ok()
    };
    for group in [1, 3] {
        assert_eq!(["7|7", "7|", "|"].map(|read| is_valid(group, 0, read)), [true, false, true]);
        assert_eq!(["7|7", "7|", "|"].map(|read| is_valid(group, 2, read)), [false, false, true]);
    }
    assert_eq!(["7|7", "7|", "|"].map(|read| is_valid(2, 0, read)), [true, false, false]);
}

#[test]
fn overlapping_requests_of_a_correct_store_are_decided() {
    let mut seed = 1_u64;
    let mut draw = |bound: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % bound
    };
    let (mut history, mut kinds) = (History::default(), BTreeSet::new());
    let mut states: BTreeMap<u32, State> = BTreeMap::new();
    for time in 10..2_000 {
        let request = history.next_request(&mut draw);
        let (group, is_answered) = (request.group, draw(30) > 0);
        let mut answers = Vec::new();
        if is_answered || draw(2) == 0 {
            for command in &request.commands {
                states.retain(|other, _| *command != Flush || database_of(*other) != FLUSHED_DATABASE);
                answers.push(command.apply(group, states.entry(group).or_default()));
                kinds.insert(command.kind());
            }
        }
        let result = if is_answered { Ok(answers) } else { Err(Status::Unknown) };
        history.record(request, time - draw(6), time + draw(6), result);
    }
    assert_eq!(history.check(), Ok(0));
    assert_eq!(kinds, BTreeSet::from(Command::KINDS));
}
