//! Tests the frames that the router sends for a run. The leader is scripted.

use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::wire::Answer;
use dkc_kv::{Command, Key, Read, Reply, Write};
use parking_lot::Mutex;

use crate::testing::{Act, Cluster};
use crate::{ChainedRun, Outcome, RouteError, Router};

fn done() -> Act {
    Act::Answer(Answer::Reply(Reply::Done))
}

/// A scripted leader, and the sequences that it has seen, with an `r` for a retry.
struct Leader {
    router: Router,
    seen: Arc<Mutex<Vec<String>>>,
    _cluster: Cluster,
}

impl Leader {
    /// `script` gets the number of writes that the leader has seen before.
    async fn start(script: impl Fn(usize) -> Act + Send + Sync + 'static) -> Leader {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let recorder = seen.clone();
        let cluster = Cluster::start(1, 1, move |_, request, _| {
            if let Command::Read(_) = request.command {
                return Act::Answer(Answer::Reply(Reply::NotFound));
            }
            let mut seen = recorder.lock();
            seen.push(format!("{}{}", request.sequence, if request.is_retry { "r" } else { "" }));
            script(seen.len() - 1)
        })
        .await;
        Leader { router: cluster.router(Duration::from_secs(60)), seen, _cluster: cluster }
    }

    /// Returns the sequences, after the leader has answered all earlier frames.
    async fn seen(&self) -> String {
        self.router.execute(Command::Read(Read::Get { key: key() })).await.unwrap();
        self.seen.lock().join(" ")
    }
}

fn key() -> Key {
    Key { namespace: Default::default(), bytes: "k".into() }
}

fn writes(count: usize) -> Vec<Command> {
    vec![Command::Write(Write::Delete { key: key(), version: None }); count]
}

fn labels(outcomes: &[Outcome]) -> String {
    let labels = outcomes.iter().map(|outcome| match outcome {
        Ok(_) => "done",
        Err(RouteError::Refused(_)) => "refused",
        Err(RouteError::Unknown { .. }) => "unknown",
        Err(_) => "failed",
    });
    labels.collect::<Vec<_>>().join(" ")
}

/// Runs four writes, and returns the outcomes and the sequences that the leader has seen.
async fn run(script: impl Fn(usize) -> Act + Send + Sync + 'static) -> (String, String) {
    let leader = Leader::start(script).await;
    (labels(&leader.router.execute_in_order(writes(4), None).await), leader.seen().await)
}

/// Starts a chain of two runs with two writes each. The leader does `special` with the write that it sees at
/// this position.
async fn chain(position: usize, special: fn() -> Act) -> (Leader, [ChainedRun; 2]) {
    let leader = Leader::start(move |before| if before == position { special() } else { done() }).await;
    assert_eq!(leader.seen().await, "");
    let first = leader.router.begin_chained(writes(2), None, None);
    let second = leader.router.begin_chained(writes(2), Some(&first), None);
    (leader, [first, second])
}

#[tokio::test]
async fn a_chained_run_is_repeated_only_after_its_release() {
    let (busy, refuse) = (|| Act::Answer(Answer::Busy), || Act::Answer(Answer::Refused("no".into())));
    for (position, special, before_release, at_end) in [
        (0, done as fn() -> Act, "1 2 3 4", "1 2 3 4"),
        (1, busy, "1 2 2", "1 2 2 5 6"),
        (1, || Act::Hang, "1 2 1r 2r", "1 2 1r 2r 3r 4r"),
        (2, refuse, "1 2 3", "1 2 3 5 6"),
        (3, busy, "1 2 3 4", "1 2 3 4 5"),
    ] {
        let (leader, [first, second]) = chain(position, special).await;
        assert_eq!(labels(&first.outcomes().await), "done done");
        assert_eq!(leader.seen().await, before_release);
        second.release();
        assert_eq!(labels(&second.outcomes().await), "done done");
        assert_eq!((leader.seen().await.as_str(), second.was_retried()), (at_end, at_end != before_release));
    }
}

#[tokio::test]
async fn a_chained_run_that_is_dropped_before_its_release_is_not_repeated() {
    let (leader, [first, second]) = chain(0, || Act::Answer(Answer::Busy)).await;
    first.outcomes().await;
    let outcomes = second.outcomes();
    drop(second);
    assert_eq!(labels(&outcomes.await), "failed failed");
    assert_eq!(leader.seen().await, "1 1 2");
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
