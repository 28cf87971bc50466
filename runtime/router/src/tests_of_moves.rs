//! Tests how the router follows a namespace to its twin. The leader is scripted.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::wire::{Answer, Request};
use dkc_kv::layout::{Moved, Serving, Twins};
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::{Command, Key, Read, Reply, Write};
use parking_lot::Mutex;

use crate::Router;
use crate::testing::{Act, Cluster};

const DEADLINE: Duration = Duration::from_secs(60);

fn name(text: &str) -> Namespace {
    text.parse().unwrap()
}

fn key(namespace: &str, number: usize) -> Key {
    Key { namespace: name(namespace), bytes: number.to_string().into() }
}

fn delete(namespace: &str, number: usize) -> Command {
    Command::Write(Write::Delete { key: key(namespace, number), version: None })
}

type Applied = Arc<Mutex<Vec<(TabletId, Request)>>>;

/// Starts four tablets. `script` gets the number of earlier requests for `{app}` and may return a fault.
async fn start(script: impl Fn(usize) -> Option<Act> + Send + Sync + 'static) -> (Cluster, Router, Applied) {
    let (applied, count) = (Applied::default(), AtomicUsize::new(0));
    let recorder = applied.clone();
    let cluster = Cluster::start(1, 4, move |_, request, tablet| {
        let is_old = request.command.namespace().tag().is_some();
        is_old.then(|| script(count.fetch_add(1, Ordering::SeqCst))).flatten().unwrap_or_else(|| {
            recorder.lock().push((tablet, request.clone()));
            Act::Answer(Answer::Reply(Reply::Count { records: if is_old { 100 } else { 1 }, bytes: 0 }))
        })
    })
    .await;
    let router = cluster.router(DEADLINE);
    (cluster, router, applied)
}

fn moved() -> Act {
    let moved = Moved { twins: Twins::of(&name("app")).unwrap(), serving: Serving::Spread };
    Act::Answer(Answer::Refused(moved.to_string()))
}

#[tokio::test]
async fn a_run_with_a_lost_reply_continues_in_order_in_the_sessions_of_its_new_tablets() {
    let (_cluster, router, applied) =
        start(|before| Some(if before == 0 { Act::Hang } else { moved() })).await;
    let run = |namespace| Vec::from_iter((0..40).map(|number| delete(namespace, number / 2)));
    assert!(router.execute_in_order(run("{app}-3"), None).await.iter().all(Result::is_ok));
    let applied = applied.lock();
    let first_attempts = applied.iter().filter(|(_, request)| !request.is_retry);
    assert_eq!(Vec::from_iter(first_attempts.map(|(_, request)| request.command.clone())), run("app-3"));
    for (tablet, request) in applied.iter() {
        assert!(applied.iter().all(|other| (other.0 == *tablet) == (other.1.session == request.session)));
    }
}

#[tokio::test]
async fn a_count_that_meets_the_switch_starts_over() {
    let (_cluster, router, _) = start(|before| (before >= 2).then(moved)).await;
    assert_eq!(router.count_on_all_tablets(Read::Count { namespace: name("{app}") }).await, Ok((4, 0)));
}

#[tokio::test]
async fn a_move_renames_both_databases_but_scans_and_steps_stay() {
    let (_cluster, router, applied) = start(|_| Some(moved())).await;
    let write =
        |step: TransactionStep, from| Command::Write(Write::Operations(Box::new(step.at(key(from, 0)))));
    let transfer =
        |from, to| write(TransactionStep::InNamespace { namespace: name(to), must_be_absent: true }, from);
    router.execute(transfer("{app}", "{app}-1")).await.unwrap();
    let step = router.execute(write(TransactionStep::Conclude(None), "{app}")).await;
    let scan = Read::Scan {
        namespace: name("{app}"),
        prefix: Default::default(),
        after: Default::default(),
        limit: 1,
    };
    for outcome in [step, router.execute_on(TabletId(0), Command::Read(scan)).await] {
        assert!(outcome.unwrap_err().moved().is_some());
    }
    assert_eq!(applied.lock().pop().unwrap().1.command, transfer("app", "app-1"));
}

#[tokio::test]
async fn the_configured_name_returns_in_a_cluster_without_the_twins() {
    for event in ["created again", "promoted", "unlinked"] {
        let is_linked = Arc::new(Mutex::new(true));
        let seen = is_linked.clone();
        let (cluster, router, mut applied) = start(move |_| (*seen.lock()).then(moved)).await;
        let (_standby, partner, applied_there) = start(|_| None).await;
        partner.share_names_of(&router);
        router.set_configured_names(vec![name("{app}")]);
        router.execute(delete("{app}", 0)).await.unwrap();
        assert_eq!(router.resolve(&name("{app}-1")), name("app-1"));
        assert_eq!(router.in_family_of(&name("{app}"), &name("app-1")), name("{app}-1"));
        *is_linked.lock() = false;
        match event {
            "created again" => cluster.recreate(),
            "promoted" => {
                router.forward_to(Some(&partner));
                applied = applied_there;
            }
            _ => router.shared.check_names().await,
        }
        // A read waits for the new connection, where a write might end with an unknown outcome.
        router.execute(Command::Read(Read::Get { key: key("other", 0) })).await.unwrap();
        router.execute(delete("app", 1)).await.unwrap();
        assert!(applied.lock().iter().any(|(_, request)| request.command == delete("{app}", 1)), "{event}");
        router.set_configured_names(vec![name("{app}"), name("app")]);
        assert_eq!(router.resolve(&name("app")), name("app"), "{event}");
    }
}
