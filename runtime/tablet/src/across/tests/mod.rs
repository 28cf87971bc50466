//! Tests the costs, the limits and the refusals of evaluations across slots.

mod differential;
mod ring;

use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::operation::{Script, SetAct};
use dkc_kv::{Key, Operation, Operations, Value};
use ring::{Lines, Ring, request};

use super::{CALLS_MAX, needs_evaluation};
use crate::evaluation::Shortage;

fn ring_with(lines: &str) -> Ring {
    let mut ring = Ring::new(&["app", "other", "{app}"]);
    ring.across(&request("app", lines));
    ring.events.clear();
    ring
}

fn numbers(count: usize) -> String {
    (0..count).map(|number| format!(" {number}")).collect()
}

#[test]
fn only_requests_that_cannot_be_divided_need_an_evaluation() {
    for line in ["rename a b", "mget a b", "a b: get a", "a: get a|get b", "sort a by w*", "sort a get {b}*"]
    {
        assert!(needs_evaluation(&request("app", line)), "{line}");
        assert!(!needs_evaluation(&request("{app}", line)), "{line}");
    }
    for line in ["get a", "rename a {a}b", "get a|get b", "a {a}b: get a|get a", "sort a by {a}* get #"] {
        assert!(!needs_evaluation(&request("app", line)), "{line}");
    }
}

#[test]
fn commands_read_little_of_large_keys_and_survive_unrelated_writes() {
    let many = numbers(2000);
    let ring = ring_with(&format!("rpush l{many}|rpush m{many}|sadd s{many}|sadd t 1 x"));
    for (line, rival, rounds) in [
        ("lmove l m left left", "rpush l x|lpush m x", 2),
        ("lmove none m left left", "set m x", 1),
        ("blpop none l m 0", "rpush l x|del m", 2),
        ("blpop none nothing 0", "del m", 1),
        ("smove s t 5", "sadd s y|sadd t y", 2),
        ("sinter s t", "sadd s y", 3),
        ("zdiffstore l 2 t s", "sadd s y|del l", 4),
        ("sunion t none", "del s", 1),
        ("renamenx l m", "rpush l x", 2),
    ] {
        let (result, drafts) = ring.attempt(&request("app", line), &Lines(None));
        assert_eq!((result.unwrap().error_text(), drafts.rounds), (None, rounds), "{line}");
        assert!(drafts.recorded.iter().all(|(.., answer)| answer.size_bytes() < 200), "{line}");
        let mut ring = ring.clone();
        ring.across(&request("app", rival));
        assert!(ring.commit(&drafts), "{line}");
    }
}

#[test]
fn a_full_quota_refuses_the_same_requests_as_in_one_slot() {
    let ring = ring_with("rpush a x");
    for (line, needs_space) in [
        ("rpoplpush a b", false),
        ("rename a b", false),
        ("a b: lpop a; set b x", false),
        ("a b: llen a; set b x", true),
        ("copy a b", true),
        ("rename a b|set c x", true),
    ] {
        assert_eq!(ring.attempt(&request("app", line), &Lines(None)).1.requires_space, needs_space, "{line}");
    }
    let full = Lines(Some(Shortage::Quota("OOM".into())));
    let (answer, _) = ring.attempt(&request("app", "a b: set b x; del a; set b x"), &full);
    let wanted = vec![Value::error("OOM"), Value::Integer(1), Value::OKAY];
    assert_eq!(Script::unpack(answer.unwrap()).0, Value::Array(wanted));
}

#[test]
fn a_script_in_one_slot_is_marked_if_a_spread_namespace_refuses_it() {
    let mut ring = ring_with("get a");
    for declared in ["a {t}b".to_owned(), format!("a {{t}}b{}", numbers(20))] {
        let refused =
            ["get c", "mget a c", "keys *", "scan 0", "dbsize", "randomkey", "flushdb", "pubsub numpat"];
        for call in refused.into_iter().chain(["get a", "mget {a}x t {t}c", "publish c m", "time"]) {
            let (line, is_refused) = (format!("{declared}: incr a; {call}"), refused.contains(&call));
            let answer = ring.in_one_slot(request("{app}", &line));
            assert_eq!(Script::needs_one_slot(&answer), is_refused, "{line}");
            assert!(Script::unpack(answer).1.is_empty());
            let answer = ring.across(&request("app", &line));
            assert!(!Script::needs_one_slot(&answer));
            assert_eq!(
                answer.error_text().is_some_and(|text| text.starts_with("CROSSSLOT")),
                is_refused,
                "{line}"
            );
            assert_eq!(Script::unpack(answer).1.len(), usize::from(call.starts_with("publish")));
        }
    }
}

#[test]
fn move_and_copy_reach_another_namespace() {
    let mut ring = ring_with("set a x pxat 9000|set b y");
    let key = |namespace: &str, name: &'static str| Key {
        namespace: namespace.parse().unwrap(),
        bytes: name.into(),
    };
    let moving = |name| Operations::move_to(key("app", name), "other".parse().unwrap());
    let copying = |replaces| Operations::copy_to(key("app", "b"), key("other", "b"), replaces);
    let (_, drafts) = ring.attempt(&moving("a"), &Lines(None));
    let growing = drafts.recorded.iter().filter(|(_, call, _)| dkc_kv::quota::may_grow(&call.operation.act));
    assert_eq!(growing.map(|(namespace, ..)| namespace.as_str()).collect::<Vec<_>>(), ["other"]);
    for (request, wanted) in [
        (moving("a"), 1),
        (moving("c"), 0),
        (copying(false), 1),
        (copying(false), 0),
        (copying(true), 1),
        (moving("b"), 0),
    ] {
        assert!(needs_evaluation(&request));
        assert_eq!(ring.across(&request), Value::Integer(wanted), "{request:?}");
    }
    assert_eq!(*ring.events.values().next().unwrap(), ["move_from", "new", "move_to"]);
    assert_eq!(ring.across(&request("app", "exists a b")), Value::Integer(1));
    assert_eq!(ring.across(&request("other", "pexpiretime a")), Value::Integer(9000));
}

#[test]
fn an_error_in_the_other_namespace_of_a_transaction_prevents_all_commands() {
    let mut ring = ring_with("set a x");
    let step = TransactionStep::InNamespace { namespace: "other".parse().unwrap(), must_be_absent: false };
    let mut run = |lines: &str| ring.across(&request("app", lines).with_step(step.clone()));
    assert_eq!(run("rename a b|lset a 0 x").error_text().unwrap(), "ERR no such key");
    assert_eq!(run("rename a b|incr a"), Value::Array(vec![Value::OKAY, Value::Integer(1)]));
}

#[test]
fn a_request_beyond_a_limit_is_aborted_before_the_work() {
    let mut ring = ring_with(&format!("rpush l{}", numbers(1000)));
    let sort = format!("sort l{}", " get *".repeat(CALLS_MAX / 1000 + 1));
    let mut union = "sunion".to_owned();
    for key in 0..33 {
        let members = vec![vec![b'x'; 1 << 20].into()];
        let add = Operation { key: key.to_string().into(), act: SetAct::Add { members }.into() };
        assert_eq!(ring.step(&"app".parse().unwrap(), &add), Ok(Value::Integer(1)));
        union += &format!(" {key}");
    }
    for line in [sort, union] {
        let (result, drafts) = ring.attempt(&request("app", &line), &Lines(None));
        assert!(result.unwrap_err().0.starts_with("TOOLARGE"));
        assert_eq!(drafts.rounds, 1);
    }
    let error = ring.across(&request("app", "rename l b|setrange c 2000000 x")).error_text().unwrap();
    assert!(error.starts_with("EXECABORT") && error.contains("value_max_bytes"), "{error}");
}
