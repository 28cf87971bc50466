//! Tests that the second read of a read-only transaction notices every change of its keys.

use dkc_kv::Expiry;
use dkc_kv::codec::unpack;
use dkc_kv::operation::transaction::ReadStamp;

use super::*;

fn stamp(group: &Group, part: Operations) -> ReadStamp {
    let last = answers_in(group.read(part.with_step(TransactionStep::Read))).pop();
    let Some(Value::Text(packed)) = last else { panic!("{last:?}") };
    unpack(&packed, "stamp").unwrap()
}

/// Reads the keys `a` and `b` around a change. Like a coordinator, it only names them the second time.
fn is_confirmed(before: &str, change: impl FnOnce(&mut Group)) -> bool {
    let mut group = Group::with(before);
    let first = stamp(&group, transaction("type a; type b"));
    change(&mut group);
    let watched = Some(vec![("a".into(), 0), ("b".into(), 0)]);
    first.is_confirmed_by(&stamp(&group, Operations { watched, ..transaction("") }))
}

#[test]
fn a_write_to_a_key_invalidates_a_transactions_read_even_on_a_reopened_replica() {
    for (before, write) in [
        ("", plain("set b 1")),
        ("", plain("set a 1; del a")),
        ("", plain("rpush a 1; lpop a")),
        ("", plain("set a 1; rename a {a}2")),
        ("", plain("set a 1; delifeq a 1")),
        ("set a 1", plain("incr a; decr a")),
        ("set a 1", plain("del a")),
        ("set a 1", Write::Touch { key: k("a"), expiry: Expiry::After(50) }),
        ("set a 1", flush(0)),
        ("hset a f 1", plain("hset a f 2")),
        ("hset a f 1", plain("hpexpire a 50 fields 1 f")),
        ("xadd a 1-1 f v; xgroup create a g 0", plain("xreadgroup group g c streams a >")),
    ] {
        for reopens in [false, true] {
            let change = |group: &mut Group| {
                group.write(write.clone());
                if reopens {
                    *group = group.reopened();
                }
            };
            assert!(!is_confirmed(before, change), "{before}, {write:?}");
        }
    }
}

#[test]
fn expiry_invalidates_a_transactions_read_before_and_after_the_key_is_removed() {
    assert!(!is_confirmed("set a 1 px 5", |group| group.pass(5)));
    assert!(!is_confirmed("hset a f 1 g 2; hpexpire a 5 fields 1 f", |group| group.pass(5)));
    assert!(!is_confirmed("set a 1 px 5", |group| {
        group.now_ms += 5;
        group.run("incr c");
    }));
}

#[test]
fn a_key_that_is_created_and_then_expired_or_flushed_invalidates_a_transactions_read() {
    for end in [plain("pexpire a 5"), flush(0), flush(5)] {
        assert!(!is_confirmed("", |group| {
            group.apply(vec![plain("set a 1"), end]);
            group.pass(5);
        }));
    }
}

#[test]
fn writes_to_other_keys_and_aborted_writes_do_not_invalidate_a_transactions_read() {
    assert!(is_confirmed("set a 1 px 5", |group| group.pass(4)));
    assert!(is_confirmed("set a 1", |group| *group = group.reopened()));
    for (before, writes) in [
        ("set c 1", vec![plain("del c"), plain("incr d")]),
        ("set a 1; sadd b 1", vec![plain("incr c; del c")]),
        ("set a 1", vec![prepare(1, "del a; incr b"), resolve(1, false)]),
    ] {
        assert!(is_confirmed(before, |group| drop(group.apply(writes))), "{before}");
    }
}
