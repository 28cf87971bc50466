//! Tests how the router sends scripts, and which replies it accepts.

use std::time::Duration;

use bytes::BytesMut;
use dkc_cluster::wire::{Answer, Progress};
use dkc_kv::operation::{Act as Work, End, ListAct, Script};
use dkc_kv::{Command, Operation, Operations, Reply, Value, Write};

use crate::Call;
use crate::testing::Act;
use crate::tests_of_slow_commands::run;

const LONG: Duration = Duration::from_secs(60);
const SOURCE_BYTES: usize = 40_000;

fn script() -> Call {
    let source = vec![b' '; SOURCE_BYTES].into();
    let script = Script { digest: vec![b'a'; 40].into(), source, ..Script::default() };
    let operation = Operation { key: "k".into(), act: Work::Script(Box::new(script)) };
    Command::Write(Write::Operations(Box::new(Operations::one(Default::default(), operation)))).into()
}

/// The size of the requests for twenty calls of one script.
async fn bytes_sent() -> usize {
    let (calls, leader) = ((0..20).map(|_| script()).collect(), (LONG, Progress::Executing));
    let (_, seen) = run(calls, leader, |_| Act::Answer(Answer::Reply(Reply::Done))).await;
    assert_eq!(seen.len(), 20);
    let mut sent = BytesMut::new();
    seen.iter().for_each(|request| request.encode(&mut sent));
    sent.len()
}

#[tokio::test]
async fn a_script_source_is_sent_once() {
    let bytes = bytes_sent().await;
    assert!((SOURCE_BYTES..SOURCE_BYTES + 20 * 150).contains(&bytes), "{bytes}");
}

/// The first attempt found no job and wrote no log entry. The retry may then pop one.
#[tokio::test]
async fn a_late_script_reply_is_preferred_to_the_reply_of_the_retry_only_if_it_is_large() {
    let reply = |bytes| Reply::Value(Value::Text(vec![b'j'; bytes].into()));
    let outcome = async |late_bytes| {
        let server = move |count| match count {
            0 => Act::Late(Answer::Reply(reply(late_bytes))),
            _ => Act::Answer(Answer::Reply(reply(3))),
        };
        run(vec![script()], (LONG, Progress::NotLeading), server).await.0
    };
    let (small, large) = tokio::join!(outcome(0), outcome(2000));
    assert_eq!((small, large), (vec![Ok(reply(3))], vec![Ok(reply(2000))]));
}

/// The same holds for a plain pop, which a leader answers without a log entry while the list is empty.
#[tokio::test]
async fn a_late_reply_that_a_list_was_empty_does_not_hide_the_element_that_the_retry_has_popped() {
    let act = Work::List(ListAct::Pop { end: End::Left, count: None });
    let pop = Operations::one(Default::default(), Operation { key: "k".into(), act }).into_command();
    let job = || Reply::Value(Value::Text("job".into()));
    let server = move |count| match count {
        0 => Act::Late(Answer::Reply(Reply::Value(Value::Nil))),
        _ => Act::Answer(Answer::Reply(job())),
    };
    let (outcomes, _) = run(vec![pop.into()], (LONG, Progress::NotLeading), server).await;
    assert_eq!(outcomes, [Ok(job())]);
}
