//! Tests `WATCH` through an election. A rival creates and deletes the watched key in an entry that the old
//! leader has replicated but not committed. The `EXEC` reaches the new leader as soon as it is elected.

use std::time::Duration;

use dkc_base::mutant::Mutant;
use dkc_cluster::wire::Answer;
use dkc_kv::operation::{Act, KeyAct, StringAct};
use dkc_kv::{Operation, Operations, Reply, Value, Write};
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::world;

use crate::clients::key;
use crate::leases::{bootstrapped, leader, others, seeds_with, submit, write_surely};

const WATCHED: &str = "{t}stock";
/// Each transaction increments this key first, which shows their order.
const ORDER: &str = "{t}order";
/// The followers have logged an entry after this time, and have not started an election.
const REPLICATION_TIME: Duration = Duration::from_millis(60);

fn transaction(watched: Vec<(bytes::Bytes, u64)>, acts: Vec<(&'static str, Act)>) -> Write {
    let all = acts.into_iter().map(|(key, act)| Operation { key: key.into(), act }).collect();
    let key = dkc_kv::Key { bytes: ORDER.into(), ..key(0) };
    Write::Operations(Box::new(Operations { key, watched: Some(watched), all }))
}

/// Returns whether `EXEC` runs after the rival's transaction.
async fn watch_is_missed() -> bool {
    let increment = || Act::String(StringAct::Increment { by: 1 });
    let cluster = bootstrapped().await;
    write_surely(&cluster.all(), "warm").await;
    let old = leader(&cluster.all()).await;
    let (router, watch) =
        (old.router().expect("it runs"), Operations::watch(key(0).namespace, WATCHED.into()));
    let reply = old.ask(async move { router.execute(watch.into_command()).await }).await;
    let Some(Ok(Reply::Value(Value::Array(answers)))) = reply else { panic!("no WATCH: {reply:?}") };
    let [Value::Integer(token)] = answers[..] else { panic!("no version: {answers:?}") };
    let rest = others(&cluster, &old);
    rest.iter().for_each(|other| world().network().cut(other.host(), old.host()));
    let delete = Act::Key(KeyAct::Delete { others: Vec::new() });
    let rival =
        transaction(Vec::new(), vec![(ORDER, increment()), (WATCHED, increment()), (WATCHED, delete)]);
    assert!(tokio::time::timeout(REPLICATION_TIME, submit(&old, rival)).await.is_err(), "nobody confirms it");
    old.end(CrashKind::PowerCut);
    let exec = transaction(vec![(WATCHED.into(), token as u64)], vec![(ORDER, increment())]);
    let second = Answer::Reply(Reply::Value(Value::Array(vec![Value::Integer(2)])));
    submit(&*leader(&rest).await, exec).await == Some(second)
}

#[test]
fn a_new_leader_sees_the_writes_of_earlier_terms_to_a_watched_key() {
    let [with_fix, without] =
        [None, Some(Mutant::WatchResolvedTooEarly)].map(|m| seeds_with(m, watch_is_missed));
    assert!(with_fix.is_empty() && !without.is_empty(), "seeds {with_fix:?}; at once {without:?}");
}
