//! Fails a leader while it evaluates scripts ahead. Each script takes the next number from a counter, so a
//! reply that rests on a lost entry repeats a number.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use dkc_base::mutant::Mutant;
use dkc_cluster::wire::Answer;
use dkc_kv::operation::{Act, Script};
use dkc_kv::{Operation, Operations, Reply, Value, Write};
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::world;

use crate::clients::key;
use crate::cluster::Member;
use crate::leases::{bootstrapped, leader, others, partition, seeds_with, submit, write_surely};

const SOURCE: &str = "local number = (redis.call('get', KEYS[1]) or 0) + 1
    redis.call('set', KEYS[1], number)
    return number";
/// So many clients that some always wait while an entry is replicated.
const CLIENTS: usize = 6;
const PAUSE_MAX_MS: u64 = 10;
/// The numbers that each leader hands out before the next step.
const NUMBERS: usize = 30;

async fn next_number(member: &Member) -> Option<i64> {
    let script = Script { source: SOURCE.into(), keys: vec!["counter".into()], ..Script::default() };
    let operation = Operation { key: "counter".into(), act: Act::Script(Box::new(script)) };
    let write = Write::Operations(Box::new(Operations::one(key(0).namespace, operation)));
    let Answer::Reply(Reply::Value(answer)) = submit(member, write).await? else { return None };
    let (Value::Integer(number), _) = Script::unpack(answer.clone()) else {
        panic!("it returned {answer:?}")
    };
    Some(number)
}

/// The old leader loses its power, or is cut off and returns after the election.
async fn a_number_repeats_or_a_server_fails() -> bool {
    let cluster = bootstrapped().await;
    let members = cluster.all();
    write_surely(&members, "warm").await;
    let (numbers, is_over) = (RefCell::new(Vec::new()), Cell::new(false));
    let pause = || tokio::time::sleep(Duration::from_millis(1 + world().draw(PAUSE_MAX_MS)));
    let count = async |member: &Member| {
        while !is_over.get() {
            let number = next_number(member).await;
            numbers.borrow_mut().extend(number);
            pause().await;
        }
    };
    let more_numbers = async || {
        let goal = numbers.borrow().len() + NUMBERS;
        while numbers.borrow().len() < goal {
            pause().await;
        }
    };
    let faults = async {
        more_numbers().await;
        if world().failure().is_some() {
            return is_over.set(true);
        }
        let old = leader(&members).await;
        let rest = others(&cluster, &old);
        if world().chance(50) {
            old.end(CrashKind::PowerCut);
        } else {
            rest.iter().for_each(|other| partition(&old, other));
        }
        leader(&rest).await;
        more_numbers().await;
        world().network().heal();
        more_numbers().await;
        is_over.set(true);
    };
    let clients = members.iter().flat_map(|member| [(); CLIENTS].map(|()| count(member)));
    tokio::join!(biased; futures::future::join_all(clients), faults);
    let mut numbers = numbers.into_inner();
    numbers.sort_unstable();
    world().failure().inspect(|failure| println!("{failure}")).is_some()
        || numbers.array_windows().any(|[one, next]| one == next)
}

#[test]
fn no_reply_rests_on_an_entry_that_a_failed_leader_has_lost() {
    assert_eq!(seeds_with(None, a_number_repeats_or_a_server_fails), [0_u64; 0]);
    for mutant in [Mutant::ScriptAnsweredBeforeCommit, Mutant::EvaluationAheadMissesRows] {
        assert!(
            !seeds_with(Some(mutant), a_number_repeats_or_a_server_fails).is_empty(),
            "{mutant:?} was not noticed"
        );
    }
}
