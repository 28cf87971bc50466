//! Tests the frames that the router sends for a run. The leader is scripted.

use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::wire::Answer;
use dkc_kv::{Command, Key, Reply, Write};
use parking_lot::Mutex;

use crate::RouteError;
use crate::testing::{Act, Cluster};

fn done() -> Act {
    Act::Answer(Answer::Reply(Reply::Done))
}

/// Runs four writes. `script` gets the number of writes that the leader has seen before. Returns the
/// outcomes, and the sequences that the leader has seen, with an `r` for a retry.
async fn run(script: impl Fn(usize) -> Act + Send + Sync + 'static) -> (String, String) {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let recorder = seen.clone();
    let cluster = Cluster::start(1, 1, move |_, request, _| {
        let mut seen = recorder.lock();
        seen.push(format!("{}{}", request.sequence, if request.is_retry { "r" } else { "" }));
        script(seen.len() - 1)
    })
    .await;
    let tls = cluster.tls();
    let router = cluster.router_with(tls, Duration::from_secs(60));
    let key = Key { namespace: Default::default(), bytes: "k".into() };
    let writes = vec![Command::Write(Write::Delete { key, version: None }); 4];
    let outcomes = router.execute_in_order(writes, None).await;
    let labels = outcomes.iter().map(|outcome| match outcome {
        Ok(_) => "done",
        Err(RouteError::Refused(_)) => "refused",
        Err(RouteError::Unknown { .. }) => "unknown",
        Err(_) => "failed",
    });
    (labels.collect::<Vec<_>>().join(" "), seen.lock().join(" "))
}

/// The leader does this with the third write that it sees.
async fn check(third: fn() -> Act, outcomes: &str, seen: &str) {
    let actual = run(move |before| if before == 2 { third() } else { done() }).await;
    assert_eq!((actual.0.as_str(), actual.1.as_str()), (outcomes, seen));
}

#[tokio::test]
async fn a_run_of_writes_is_resent_from_its_first_unanswered_write() {
    let all = "done done done done";
    check(|| Act::Answer(Answer::Busy), all, "1 2 3 3 4").await;
    check(|| Act::Hang, all, "1 2 3 1r 2r 3r 4r").await;
}

#[tokio::test]
async fn a_run_of_writes_stops_at_a_refusal_but_continues_after_a_lost_reply() {
    let refuse = || Act::Answer(Answer::Refused("no".into()));
    check(refuse, "done done refused refused", "1 2 3").await;
    check(|| Act::Answer(Answer::Unknown), "done done unknown done", "1 2 3 4").await;
}

#[tokio::test]
async fn a_run_of_writes_without_a_session_is_never_resent() {
    let script = |before| if before == 0 { Act::Answer(Answer::NoSession) } else { Act::Hang };
    let (outcomes, seen) = run(script).await;
    assert_eq!((outcomes.as_str(), seen.as_str()), ("unknown unknown unknown unknown", "1 0"));
}
