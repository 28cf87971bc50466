//! Tests the transactions that several connections share.

use dkc_kv::{Operations, Reply, Value};
use futures::future::join_all;

use super::reply_modes::raw_replies;
use super::*;

const CLIENTS: usize = 6;

/// Each client sends a line, with its number for `N`, while two transactions have no reply. `fault` may
/// answer a later request. Returns the replies, and the number of operations in each later transaction.
async fn run(line: &str, fault: fn(&Operations) -> Option<Answer>) -> (Vec<String>, Vec<usize>) {
    let (store, sizes) = (Store::default(), Arc::new(Mutex::new(Vec::new())));
    let (log, (held, mut arrivals)) = (sizes.clone(), tokio::sync::mpsc::unbounded_channel());
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        match request.command.operations().filter(|all| all.is_write()) {
            Some(all) if all.key.bytes == "first" => {
                let _ = held.send(());
                return Act::Silence;
            }
            Some(all) => {
                log.lock().push(all.all.len());
                if let Some(answer) = fault(all) {
                    return Act::Answer(answer);
                }
            }
            None => {
                if let Some(answer) = request.command.operations().and_then(fault) {
                    return Act::Answer(answer);
                }
            }
        }
        store.carry_out(request, tablet)
    };
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 2000).await;
    let mut clients = join_all((0..CLIENTS + 2).map(|_| TcpStream::connect(&slave.redis))).await;
    for client in clients.iter_mut().flatten() {
        raw_replies(client, "get warm").await;
    }
    let mut early = clients.split_off(CLIENTS);
    for client in early.iter_mut().flatten() {
        client.write_all(b"mset first 1 other 1\r\n").await.unwrap();
        arrivals.recv().await;
    }
    let send = async |(number, client): (usize, &mut TcpStream)| {
        raw_replies(client, &line.replace('N', &number.to_string())).await
    };
    let replies = join_all(clients.iter_mut().flatten().enumerate().map(send)).await;
    (replies, sizes.lock().clone())
}

fn own_replies() -> Vec<String> {
    (0..CLIENTS).map(|number| format!("+OK +QUEUED +QUEUED *2 :{number} :{} ", 10 + number)).collect()
}

const LINE: &str = "multi; incrby aN N; incrby bN 1N; exec";

fn names(all: &Operations, key: &str) -> bool {
    all.named_keys().any(|name| name == key)
}

#[tokio::test]
async fn waiting_transactions_go_together_and_each_gets_its_own_answers() {
    assert_eq!(run(LINE, |_| None).await, (own_replies(), vec![2 * CLIENTS]));
}

#[tokio::test]
async fn a_refusal_or_a_rollback_fails_only_the_member_that_causes_it() {
    let refuse = |all: &Operations| names(all, "b3").then(|| Answer::Refused("full".into()));
    let abort = |all: &Operations| {
        names(all, "b3").then(|| Answer::Reply(Reply::Value(Value::error("EXECABORT full"))))
    };
    for fault in [refuse, abort] {
        let ((mut replies, sizes), mut want) = (run(LINE, fault).await, own_replies());
        assert!(replies.remove(3).contains("full"));
        want.remove(3);
        assert_eq!((replies, sizes), (want, [vec![2 * CLIENTS], vec![2; CLIENTS]].concat()));
    }
}

#[tokio::test]
async fn a_key_that_stays_locked_fails_only_the_member_that_uses_it() {
    let locked = |all: &Operations| names(all, "b3").then_some(Answer::Busy);
    let (mut replies, mut want) = (run(LINE, locked).await.0, own_replies());
    assert!(replies.remove(3).contains("-ERR no server executed it"));
    want.remove(3);
    assert_eq!(replies, want);
}

#[tokio::test]
async fn no_member_is_sent_again_to_a_tablet_that_does_not_answer() {
    let (replies, sizes) =
        run(LINE, |all| (all.key.namespace == Default::default()).then_some(Answer::Busy)).await;
    assert!(replies.iter().all(|reply| reply.contains("-ERR no server executed it")), "{replies:?}");
    assert!(sizes.iter().all(|size| *size == 2 * CLIENTS), "{sizes:?}");
}

#[tokio::test]
async fn a_transaction_that_watches_a_key_runs_alone() {
    assert_eq!(run(&format!("watch aN; get aN; {LINE}"), |_| None).await.1, [2; CLIENTS]);
    // Without the read, the `WATCH` is deferred and needs no check.
    assert_eq!(run(&format!("watch aN; {LINE}"), |_| None).await.1, [2 * CLIENTS]);
}
