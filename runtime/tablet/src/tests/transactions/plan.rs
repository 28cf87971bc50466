//! Tests the order in which a leader admits writes while keys are locked. A lower number is older.

use dkc_kv::events::KeyEvents;
use proptest::collection::vec;
use proptest::proptest;

use super::*;
use crate::transactions::Turn::{Later, Now, Restart};
use crate::transactions::{LockPlan, LockRequest, Turn};

/// The age of all ordinary writes.
const ARRIVED_MS: u64 = 20;

/// Returns the position and the turn of each write, in the order for an entry.
fn planned(group: &Group, writes: &[Write]) -> Vec<(usize, Turn)> {
    let describe = |write: &Write| LockRequest::new(write, std::iter::empty(), ARRIVED_MS);
    let mut requests: Vec<_> = writes.iter().map(describe).enumerate().collect();
    requests.sort_by_key(|(_, request)| request.rank());
    let mut plan = LockPlan::new(group.tablet.transactions());
    requests.iter().map(|(at, request)| (*at, plan.admit(request))).collect()
}

/// Returns a tablet in which attempt 10 has locked the key `a`.
fn locked() -> Group {
    let mut group = Group::with("");
    group.write(prepare(10, "incr a"));
    group
}

/// Returns the preparation of an attempt that holds no lock yet.
fn prepare_first(began_ms: u64, lines: &str) -> Write {
    let step = TransactionStep::Prepare { id: id(began_ms), decider: k("d"), holds_locks: false };
    logged(transaction(lines).with_step(step))
}

#[test]
fn an_attempt_that_holds_locks_waits_only_for_younger_ones() {
    for (write, want) in [
        (prepare(9, "incr a"), Later),
        (prepare(10, "incr a"), Now),
        (prepare(11, "incr a"), Restart),
        (prepare(11, "incr b"), Now),
        (prepare_first(11, "incr a"), Later),
        (decide(decision(id(9)), "incr a"), Later),
        (decide(decision(id(11)), "incr a"), Restart),
        (decide(Decision { id: id(11), ..Decision::default() }, "incr a"), Later),
        (plain("incr a"), Later),
        (logged(TransactionStep::Inquire(id(11)).at(k("a"))), Now),
    ] {
        assert_eq!(planned(&locked(), std::slice::from_ref(&write)), [(0, want)], "{write:?}");
    }
}

#[test]
fn a_released_key_goes_to_ordinary_writes_and_then_to_the_oldest_attempt() {
    let writes =
        [prepare(12, "incr a"), plain("incr a"), prepare(11, "incr a"), plain("del a"), resolve(10, true)];
    assert_eq!(planned(&locked(), &writes), [(4, Now), (1, Now), (3, Now), (2, Now), (0, Restart)]);
}

#[test]
fn a_waiting_write_reserves_its_free_keys_only_against_younger_attempts() {
    let both = "del a {a}2";
    for waiter in [plain(both), script("a", "incr a"), flush(0), prepare_first(ARRIVED_MS, both)] {
        for (rival, want) in [
            (prepare(ARRIVED_MS + 1, "incr {a}2"), Restart),
            (prepare_first(ARRIVED_MS + 1, "incr {a}2"), Later),
            (prepare(ARRIVED_MS - 1, "incr {a}2"), Now),
            (plain("incr {a}2"), Now),
        ] {
            let writes = [waiter.clone(), rival];
            let turns = planned(&locked(), &writes);
            assert!(turns.contains(&(0, Later)) && turns.contains(&(1, want)), "{turns:?} for {writes:?}");
        }
    }
}

#[test]
fn a_setting_for_key_events_waits_for_the_parts_of_its_namespace() {
    let setting = |namespace| Write::Notify { namespace, events: KeyEvents::parse(b"KA", 0).unwrap() };
    let (own, other) = (setting(Namespace::default()), setting("other".parse().unwrap()));
    assert_eq!(planned(&locked(), &[own.clone(), other]), [(0, Later), (1, Now)]);
    assert_eq!(planned(&locked(), &[own.clone(), resolve(10, true)]), [(1, Now), (0, Now)]);
    // An entry from a stored log has the same result as before.
    assert_eq!(locked().write(own), Reply::Done);
}

#[test]
fn a_whole_run_of_writes_waits_if_one_of_its_keys_is_locked() {
    let run = LockRequest::new(&plain("incr b"), std::iter::once(&plain("incr a")), ARRIVED_MS);
    assert_eq!(LockPlan::new(locked().tablet.transactions()).admit(&run), Later);
}

proptest! {
    /// Each part stays locked for two entries, and a younger attempt arrives for every entry. Without
    /// reservations, their overlapping locks would keep the waiting write out.
    #[test]
    fn a_write_on_all_keys_gets_its_turn_among_overlapping_attempts(keys in vec(0..4_u8, 12)) {
        let (mut group, waiter) = (Group::with(""), plain("del key0 key1 key2 key3"));
        let (mut queue, mut holders) = (Vec::new(), Vec::new());
        for (now_ms, key) in (ARRIVED_MS - 2..).zip(keys) {
            queue.push(prepare_first(now_ms, &format!("incr key{key}")));
            queue.extend((now_ms == ARRIVED_MS).then(|| waiter.clone()));
            queue.extend(holders.iter().map(|began_ms| resolve(*began_ms, true)));
            holders = group.tablet.transactions().parts().map(|(attempt, _)| attempt.began_ms).collect();
            let turns = planned(&group, &queue);
            let [entry, waiting] = [Now, Later].map(|want| {
                let chosen = turns.iter().filter(|(_, turn)| *turn == want);
                chosen.map(|(at, _)| queue[*at].clone()).collect::<Vec<_>>()
            });
            assert_eq!(entry.len() + waiting.len(), queue.len());
            let outcomes = group.apply(entry);
            assert!(!outcomes.contains(&Outcome::NotHere) && !outcomes.contains(&Outcome::Reply(RESTART)));
            queue = waiting;
        }
        assert!(!queue.contains(&waiter));
    }
}
