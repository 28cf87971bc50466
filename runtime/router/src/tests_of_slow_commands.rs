//! Tests the router against scripted leaders that are alive but slow.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{Namespace, NodeId, RingVersion};
use dkc_cluster::wire::{Answer, Progress, Request};
use dkc_kv::{Command, Key, Read, Reply, Write};
use parking_lot::Mutex;

use crate::testing::{Act, Cluster};
use crate::{Call, Outcome, RouteError};

const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(1_500);
/// Longer than a first attempt and than `SHORT`.
const SLOW: Duration = Duration::from_millis(2_500);

fn key() -> Key {
    Key { namespace: Namespace::default(), bytes: "k".into() }
}

fn write() -> Call {
    Command::Write(Write::Delete { key: key(), version: None }).into()
}

fn read() -> Call {
    Command::Read(Read::Get { key: key() }).into()
}

fn done() -> Answer {
    Answer::Reply(Reply::Done)
}

/// Runs calls against one server that reports `progress`. The script gets the number of earlier requests.
/// Returns the outcomes and the requests that the server saw.
pub(super) async fn run(
    calls: Vec<Call>,
    (deadline, progress): (Duration, Progress),
    script: impl Fn(usize) -> Act + Send + Sync + 'static,
) -> (Vec<Outcome>, Vec<Request>) {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let recorder = seen.clone();
    let cluster = Cluster::start(1, 1, move |_, request, _| {
        if request.command.key().is_none() {
            return Act::Answer(done());
        }
        let mut seen = recorder.lock();
        seen.push(request.clone());
        script(seen.len() - 1)
    })
    .await;
    cluster.set_progress(NodeId(1), progress);
    let tls = cluster.tls();
    let router = cluster.router_with(tls, LONG);
    // The connection is opened before the deadline under test applies.
    router.execute_everywhere(Command::Read(Read::Count { namespace: Namespace::default() })).await.unwrap();
    router.set_deadline(deadline);
    let outcomes = router.execute_all(calls).await;
    (outcomes, std::mem::take(&mut *seen.lock()))
}

#[tokio::test]
async fn a_slow_command_is_sent_once_and_gets_its_answer() {
    let leader = (LONG, Progress::Replicating);
    let (outcomes, seen) = run(vec![read(), write()], leader, |_| Act::Slow(SLOW, done())).await;
    assert_eq!((outcomes, seen.len()), (vec![Ok(Reply::Done); 2], 2));
}

#[tokio::test]
async fn reads_that_miss_their_deadline_are_reported_as_too_slow() {
    let shares_a_frame = || Call { reply_is_bounded: true, ..read() };
    let leader = (SHORT, Progress::Executing);
    let (outcomes, seen) =
        run(vec![read(), shares_a_frame(), shares_a_frame()], leader, |_| Act::Silence).await;
    assert!(outcomes.iter().all(|it| it.as_ref().is_err_and(RouteError::is_too_slow)), "{outcomes:?}");
    assert_eq!(seen.len(), 2, "the script sees the single read and the first read of the frame");
}

#[tokio::test]
async fn a_write_waits_beyond_its_deadline_only_while_the_leader_executes() {
    let executing = (SHORT, Progress::Executing);
    let replicating = (SHORT, Progress::Replicating);
    let ((answered, _), (expired, _), (stuck, seen)) = tokio::join!(
        run(vec![write()], executing, |_| Act::Slow(SLOW, done())),
        run(vec![write()], executing, |_| Act::Slow(SLOW, Answer::Busy)),
        run(vec![write()], replicating, |_| Act::Silence),
    );
    assert_eq!(answered, [Ok(Reply::Done)]);
    assert!(expired[0].as_ref().is_err_and(RouteError::is_too_slow), "{expired:?}");
    assert!(stuck[0].as_ref().is_err_and(RouteError::is_outcome_unknown), "{stuck:?}");
    assert_eq!(seen.len(), 1);
}

#[tokio::test]
async fn a_write_that_has_executed_beyond_its_deadline_is_retried_after_an_election() {
    let deposed = || Answer::NotLeader { leader: None, ring_version: RingVersion(1) };
    let script = move |count| if count == 0 { Act::Slow(SLOW, deposed()) } else { Act::Answer(done()) };
    let (outcomes, seen) = run(vec![write()], (SHORT, Progress::Executing), script).await;
    assert_eq!((outcomes, seen.len()), (vec![Ok(Reply::Done)], 2));
}

#[tokio::test]
async fn a_write_that_has_executed_beyond_its_deadline_is_retried_when_the_reports_end() {
    let script = |_, request: &Request, _| if request.is_retry { Act::Answer(done()) } else { Act::Silence };
    let cluster = Cluster::start(1, 1, script).await;
    cluster.set_progress(NodeId(1), Progress::Executing);
    let router = cluster.router(SLOW);
    let (outcomes, ()) = tokio::join!(router.execute_all(vec![write()]), async {
        tokio::time::sleep(SLOW + SHORT).await;
        cluster.set_progress(NodeId(1), Progress::NotLeading);
    });
    assert_eq!(outcomes, [Ok(Reply::Done)]);
}

#[tokio::test]
async fn a_retry_that_has_waited_behind_its_own_write_is_sent_again() {
    let script = |count| match count {
        0 => Act::Answer(Answer::Unknown),
        1 => Act::Slow(SLOW, Answer::Busy),
        _ => Act::Answer(done()),
    };
    let (outcomes, seen) = run(vec![write()], (SHORT, Progress::Executing), script).await;
    assert_eq!(outcomes, [Ok(Reply::Done)]);
    assert!(seen[1..].iter().all(|request| request.is_retry), "{seen:?}");
}

#[tokio::test]
async fn a_write_that_timed_out_in_the_servers_queue_is_resent_with_a_longer_timeout() {
    let script = |count| if count == 0 { Act::Slow(SHORT, Answer::Busy) } else { Act::Answer(done()) };
    let (outcomes, seen) = run(vec![write()], (LONG, Progress::Executing), script).await;
    assert_eq!(outcomes, [Ok(Reply::Done)]);
    assert!(seen[0].timeout_ms == 1_000 && seen[1].timeout_ms > 10_000 && !seen[1].is_retry, "{seen:?}");
}

#[tokio::test]
async fn without_a_progress_report_a_write_is_retried_and_its_late_reply_is_accepted() {
    let script = |count| if count == 0 { Act::Late(done()) } else { Act::Answer(Answer::Unknown) };
    let (outcomes, seen) = run(vec![write()], (LONG, Progress::NotLeading), script).await;
    assert_eq!(outcomes, [Ok(Reply::Done)]);
    assert!(seen[1].is_retry && seen[1].sequence == seen[0].sequence, "{seen:?}");
}

#[tokio::test]
async fn a_read_is_retried_however_often_its_server_answers_unknown() {
    let script = |count| Act::Answer(if count < 20 { Answer::Unknown } else { done() });
    let (outcomes, _) = run(vec![read()], (LONG, Progress::Executing), script).await;
    assert_eq!(outcomes, [Ok(Reply::Done)]);
}
