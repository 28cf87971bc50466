//! Tests the replies of a slave whose cluster is a standby.

use std::sync::atomic::AtomicBool;

use dkc_kv::standby::READ_ONLY;

use super::budget::Client;
use super::*;

#[tokio::test]
async fn a_standby_answers_the_stream_reads_that_a_primary_logs() {
    let (store, is_standby) = (Store::default(), Arc::new(AtomicBool::new(false)));
    let refuses_writes = is_standby.clone();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| match request.command {
        Command::Write(_) if refuses_writes.load(Ordering::SeqCst) => {
            Act::Answer(Answer::Refused(READ_ONLY.into()))
        }
        _ => store.carry_out(request, tablet),
    };
    let slave = Running::start(Cluster::start(1, 1, script).await, 60_000).await;
    let mut client = Client::of(&slave).await;
    client.ask("xadd x 1-1 f v; xgroup create x g 0; xreadgroup group g c streams x >").await;
    let mut errors = Vec::new();
    for line in ["xpending x none - + 9", "xinfo consumers x none", "xinfo consumers none g"] {
        errors.push((line, client.ask(line).await));
    }
    is_standby.store(true, Ordering::SeqCst);

    // The tablet's clock stands at the time of the delivery, so only the slave's clock makes the entry idle.
    for (line, start) in [
        ("xpending x g idle 1000 - + 9", "[[1-1 c :"),
        ("xinfo consumers x g", "[[name c pending :1 idle :"),
        ("multi; xlen x; xpending x g - + 9 c; exec", "[:1 [[1-1 c :"),
        ("xack x g 1-1", "-READONLY"),
        ("multi; xpending x g - + 9; xack x g 1-1; exec", "-READONLY"),
        ("watch x; multi; xpending x g - + 9; exec", "-READONLY"),
    ] {
        let reply = client.ask(line).await;
        assert!(reply.starts_with(start), "{line}: {reply}");
    }
    for (line, error) in errors {
        assert!(error.starts_with('-'), "{line}: {error}");
        assert_eq!(client.ask(line).await, error);
    }

    // Pipelined commands on one key are sent as a run.
    let mut pipeline = redis::Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    pipeline.stream.write_all(&b"XPENDING x g - + 9\r\n".repeat(3)).await.unwrap();
    for _ in 0..3 {
        let reply = pipeline.next().await;
        assert!(matches!(&reply, redis::Told::All(_, entries) if entries.len() == 1), "{reply:?}");
    }
}
