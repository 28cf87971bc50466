//! Tests long members, large replies and refusals.

use dkc_cluster::ring::{ALL_SLOTS, SlotId, slot_of};
use dkc_kv::{Capability, KEY_MAX_BYTES, VALUE_MAX_BYTES_DEFAULT};

use super::tests::{Lines, plain, script};
use super::*;
use crate::rows::{KIND_ELEMENT, write_changes};
use crate::sessions::is_row_of_session;
use crate::{LARGE_REPLIES_MAX_BYTES, Split};

/// The rows of a replica. Its tablet is opened for every entry, so only what the rows hold survives.
#[derive(Default)]
struct Replica {
    rows: BTreeMap<Vec<u8>, Bytes>,
    /// Whether the entries are those of a log from before state format 12.
    has_old_log: bool,
    now_ms: u64,
}

impl Leader for Replica {
    fn run(&self, namespace: &Namespace, script: &Script, host: &mut dyn Host) -> Result<Value, ScriptAbort> {
        Lines.run(namespace, script, host)
    }

    fn receivers(&self, _: &Namespace, _: &Message) -> u64 {
        0
    }

    fn takes_more(&self, _: &[Item]) -> bool {
        true
    }
}

impl Replica {
    fn tablet(&self) -> Tablet {
        Tablet::open(&self.rows, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).unwrap()
    }

    fn apply_entry(&mut self, entry: &Bytes) -> Vec<Outcome> {
        let mut tablet = self.tablet();
        Batch::starts_capability(entry).into_iter().for_each(|it| tablet.start_with_next_batch(it));
        let (outcomes, changes) = tablet.apply(&self.rows, &Batch::decode(entry).unwrap()).unwrap();
        write_changes(&mut self.rows, changes);
        outcomes
    }

    /// Does what a leader does with a write, and returns the outcome that a follower computes.
    fn write(&mut self, item: Item) -> Outcome {
        let mut batch = Batch { now_ms: self.now_ms, epoch: 1, items: vec![item.clone()] };
        if !self.has_old_log && self.tablet().capability() < Capability::BASELINE {
            self.apply_entry(&Batch::encode_start(self.now_ms));
        }
        if item.needs_evaluation() {
            batch = Evaluation::new(&self.tablet(), &batch, 0).run(&self.rows, &batch, self).unwrap().batch;
        }
        self.apply_entry(&batch.encode()).remove(0)
    }

    fn answer(&mut self, item: Item) -> Value {
        let is_script = item.write.has_script();
        match self.write(item) {
            Outcome::Reply(Reply::Value(value)) if is_script => Script::unpack(value).0,
            Outcome::Reply(Reply::Value(value)) => value,
            other => panic!("{other:?}"),
        }
    }

    fn command(&mut self, line: &str) -> Value {
        self.answer(Item { session: 0, ..plain(0, line) })
    }

    fn reply_rows(&self) -> usize {
        self.rows.keys().filter(|row| row[0] == KIND_ELEMENT && is_row_of_session(row)).count()
    }
}

fn transaction(lines: &[&str]) -> Item {
    let operations = |line: &&str| match plain(0, line).write {
        Write::Operations(operations) => *operations,
        _ => unreachable!(),
    };
    let all = lines.iter().flat_map(|line| operations(line).all).collect();
    let write =
        Write::Operations(Box::new(Operations { watched: Some(Vec::new()), all, ..operations(&lines[0]) }));
    Item { session: 0, write, ..plain(0, lines[0]) }
}

fn text(text: &str) -> Value {
    Value::Text(text.to_owned().into())
}

fn retry(item: Item) -> Item {
    Item { is_retry: true, ..item }
}

#[test]
fn long_members_with_equal_scores_keep_the_order_of_their_last_bytes() {
    let mut replica = Replica::default();
    let member = |end: &str| "j".repeat(KEY_MAX_BYTES) + end;
    for end in ["c", "a", "", "d", "b"] {
        assert_eq!(replica.command(&format!("zadd z 1 {}", member(end))), Value::Integer(1));
    }
    assert!(
        replica.command("zrange z 0 -1")
            == Value::Array(["", "a", "b", "c", "d"].map(|end| text(&member(end))).into())
    );
    assert_eq!(replica.command(&format!("zrank z {}", member("c"))), Value::Integer(3));
    assert_eq!(replica.command(&format!("zlexcount z ({} +", member("a"))), Value::Integer(3));
    assert_eq!(replica.command(&format!("zrem z {} {}", member("b"), member("e"))), Value::Integer(1));
    assert_eq!(replica.command("zcard z"), Value::Integer(4));
}

#[test]
fn a_field_or_member_can_be_exactly_as_large_as_a_value() {
    for command in ["hset h NAME v", "hsetnx h NAME v", "hincrby h NAME 1", "sadd s NAME", "zadd z 1 NAME"] {
        let mut replica = Replica::default();
        let mut run = |bytes: usize| replica.command(&command.replace("NAME", &"m".repeat(bytes)));
        assert_eq!(run(VALUE_MAX_BYTES_DEFAULT + 1), Value::Fault(Fault::TooLarge), "{command}");
        assert_eq!(run(VALUE_MAX_BYTES_DEFAULT), Value::Integer(1), "{command}");
    }
}

#[test]
fn a_long_field_can_expire() {
    let (mut replica, field) = (Replica::default(), "f".repeat(KEY_MAX_BYTES + 1));
    replica.command(&format!("hset h {field} v other v"));
    assert_eq!(
        replica.command(&format!("hpexpire h 5 fields 1 {field}")),
        Value::Array(vec![Value::Integer(1)])
    );
    replica.now_ms = 6;
    assert_eq!(replica.command("hlen h"), Value::Integer(1));
}

#[test]
fn a_script_with_a_long_member_runs_once() {
    let lines = format!("incr n; zadd z 1 {}", "j".repeat(KEY_MAX_BYTES + 1));
    let mut replica = Replica::default();
    assert_eq!(replica.answer(script(2, &lines, false)), Value::Integer(1));
    assert_eq!(replica.command("get n"), text("1"));
}

#[test]
fn a_script_that_names_another_database_changes_nothing() {
    for line in ["move n 1", "copy n {n}2 db 1", "swapdb 0 1"] {
        let mut replica = Replica::default();
        let answer = replica.answer(script(1, &format!("incr n; {line}"), false));
        assert!(answer.error_text().is_some_and(|text| text.contains("not supported")), "{answer:?}");
        assert_eq!(replica.command("get n"), Value::Nil, "{line}");
    }
}

#[test]
fn a_retried_pop_gets_its_large_job_until_the_sender_has_received_it() {
    let job = "j".repeat(KEPT_VALUE_MAX_BYTES + 1);
    for pop in [plain(1, "lpop n"), script(1, "lpop n", false)] {
        let mut replica = Replica::default();
        replica.command(&format!("rpush n {job} next"));
        assert_eq!(replica.answer(pop.clone()), text(&job));
        assert_eq!(replica.answer(retry(pop.clone())), text(&job));
        assert_eq!((replica.command("llen n"), replica.reply_rows()), (Value::Integer(1), 1));
        replica.answer(Item { answered_below: 2, ..plain(2, "incr count") });
        assert_eq!((replica.write(retry(pop)), replica.reply_rows()), (Outcome::Unknown, 0));
    }
}

#[test]
fn the_first_large_answer_of_a_script_is_kept() {
    let (mut replica, value) = (Replica::default(), "v".repeat(KEPT_VALUE_MAX_BYTES + 1));
    replica.command(&format!("set n {value}"));
    assert_eq!(replica.answer(script(1, "getdel n", false)), text(&value));
    assert_eq!(replica.answer(retry(script(1, "getdel n", false))), text(&value));
}

#[test]
fn the_first_pop_of_several_small_jobs_or_of_a_scripts_large_job_is_kept() {
    let mut replica = Replica::default();
    (0..9).for_each(|_| drop(replica.command(&format!("rpush n {}", "j".repeat(200)))));
    assert_eq!(replica.answer(plain(1, "lpop n 9")), replica.answer(retry(plain(1, "lpop n 9"))));

    let (mut replica, job) = (Replica::default(), "j".repeat(KEPT_VALUE_MAX_BYTES + 1));
    replica.answer(script(1, &format!("rpush n {job}"), false));
    assert_eq!(replica.answer(plain(2, "lpop n")), text(&job));
    assert_eq!(replica.answer(retry(plain(2, "lpop n"))), text(&job));
}

#[test]
fn writes_wait_while_their_senders_replies_fill_the_room() {
    let (mut replica, value) = (Replica::default(), "v".repeat(VALUE_MAX_BYTES_DEFAULT));
    replica.command(&format!("hset h f {value}"));
    let read = |sequence| {
        let write = transaction(&["incr reads", &format!("hmget h{}", " f".repeat(16))]).write;
        Item { write, ..plain(sequence, "get n") }
    };
    let last = 1 + (LARGE_REPLIES_MAX_BYTES / (16 * value.len())) as u64;
    (2..=last).for_each(|sequence| drop(replica.answer(read(sequence))));
    assert_eq!(replica.write(plain(last + 1, "incr n")), Outcome::NotHere);
    assert!(replica.answer(retry(read(last))).size_bytes() > value.len(), "a retry does not wait");
    assert_eq!(replica.answer(plain(1, "incr n")), Value::Integer(1), "the oldest write does not wait");
    assert_eq!(replica.answer(Item { session: 2, ..plain(5, "incr n") }), Value::Integer(2));
    assert_eq!(replica.answer(Item { answered_below: 3, ..plain(last + 1, "incr n") }), Value::Integer(3));
}

#[test]
fn a_large_reply_follows_its_key_through_a_split() {
    let (mut parent, job) = (Replica::default(), "j".repeat(KEPT_VALUE_MAX_BYTES + 1));
    parent.command(&format!("rpush n {job}"));
    let pop = plain(1, "lpop n");
    parent.answer(pop.clone());
    let first_slot: SlotId = slot_of(pop.write.namespace(), b"n");
    let split = Split { child: dkc_base::ids::TabletId(1), first_slot, epoch: 0, voters: Vec::new() };
    let (_, tablet) = parent.tablet().split(&split).unwrap();
    let mut child = Replica::default();
    child.rows.extend(parent.rows.into_iter().filter(|(row, _)| crate::slot_in(row) >= Some(first_slot)));
    write_changes(&mut child.rows, tablet.rows);
    assert_eq!(child.answer(retry(pop)), text(&job));
}

#[test]
fn a_script_or_transaction_that_meets_a_limit_keeps_its_job() {
    let too_large = format!("setrange s {VALUE_MAX_BYTES_DEFAULT} x");
    let long_key = format!("set {} v", "k".repeat(KEY_MAX_BYTES + 1));
    let scripts = [&too_large, &long_key].map(|line| script(1, &format!("lpop n; {line}; llen n"), false));
    let undeclared = script(1, "lpop n; incr other; llen n", true);
    for item in scripts.into_iter().chain([undeclared, transaction(&["lpop n", &too_large])]) {
        let mut replica = Replica::default();
        replica.command("rpush n job");
        assert!(replica.answer(item).error_text().is_some());
        assert_eq!(replica.command("llen n"), Value::Integer(1));
    }
}

#[test]
fn a_script_may_call_more_than_65536_commands() {
    let lines = vec!["incr n"; (1 << 16) + 1];
    let bulk = script(1, &lines.join("; "), false);
    assert_eq!(Replica::default().answer(bulk), Value::Integer(lines.len() as i64));
}

#[test]
fn in_an_old_log_a_follower_keeps_a_popped_job_in_memory_but_not_in_its_rows() {
    let job = "j".repeat(KEPT_VALUE_MAX_BYTES + 1);
    for pop in [plain(1, "lpop n"), script(1, "lpop n", false)] {
        let mut leader = Replica { has_old_log: true, ..Replica::default() };
        leader.command(&format!("rpush n {job} next"));
        let (mut follower, mut rows) = (leader.tablet(), leader.rows.clone());
        // The leader restarts after every entry, and the follower keeps running.
        let mut outcome_at_follower = |item: Item| {
            let batch = Batch { now_ms: 0, epoch: 1, items: vec![item] };
            let batch =
                Evaluation::new(&leader.tablet(), &batch, 0).run(&rows, &batch, &leader).unwrap().batch;
            leader.apply_entry(&batch.encode());
            let (mut outcomes, changes) = follower.apply(&rows, &batch).unwrap();
            write_changes(&mut rows, changes);
            assert!(rows == leader.rows && leader.reply_rows() == 0);
            outcomes.remove(0)
        };
        let first = outcome_at_follower(pop.clone());
        assert!(format!("{first:?}").contains(&job));
        assert_eq!(outcome_at_follower(retry(pop.clone())), first);
        outcome_at_follower(Item { answered_below: 2, ..plain(2, "incr count") });
        assert_eq!(outcome_at_follower(retry(pop)), Outcome::Unknown);
    }
}

#[test]
fn a_reply_is_kept_although_it_exceeds_a_value_together_with_the_writes_of_its_script() {
    let (mut replica, value) = (Replica::default(), "v".repeat(VALUE_MAX_BYTES_DEFAULT));
    replica.command(&format!("hset h f {value}"));
    let (writes, reads) = (dkc_kv::VALUE_MAX_BYTES_LIMIT / value.len() - 30, 31);
    let lines = format!("{}hmget h{}", format!("set s {value}; ").repeat(writes), " f".repeat(reads));
    let (item, want) = (script(1, &lines, false), Value::Array(vec![text(&value); reads]));
    assert!(replica.answer(item.clone()) == want);
    assert!(replica.answer(retry(item)) == want);
}

#[test]
fn a_push_does_not_write_the_large_job_beside_it_again() {
    let (mut replica, job) = (Replica::default(), "j".repeat(100_000));
    replica.command(&format!("rpush n {job} {job}"));
    for line in ["lpush n small", "rpush n small"] {
        let batch = Batch { now_ms: 0, epoch: 1, items: vec![plain(1, line)] };
        let (_, changes) = replica.tablet().apply(&replica.rows, &batch).unwrap();
        assert!(changes.values().flatten().map(Bytes::len).sum::<usize>() < 1000, "{line}");
    }
}
