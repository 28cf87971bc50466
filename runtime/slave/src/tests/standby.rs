//! Tests the replies of a slave whose cluster is a standby.

use std::sync::atomic::AtomicBool;

use dkc_cluster::config::Emulation;
use dkc_cluster::feed::ClusterRole;
use dkc_kv::standby::READ_ONLY;

use super::budget::Client;
use super::*;

#[tokio::test]
async fn a_standby_answers_xpending_and_xinfo_consumers_although_it_refuses_writes() {
    let (store, is_standby) = (Store::default(), Arc::new(AtomicBool::new(false)));
    let refuses_writes = is_standby.clone();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| match request.command {
        Command::Write(_) if refuses_writes.load(Ordering::SeqCst) => {
            Act::Answer(Answer::Refused(READ_ONLY.into()))
        }
        _ => store.carry_out(request, tablet),
    };
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 60_000).await;
    let mut client = Client::of(&slave).await;
    client.ask("xadd x 1-1 f v; xgroup create x g 0; xreadgroup group g c streams x >").await;
    let mut errors = Vec::new();
    for line in ["xpending x none - + 9", "xinfo consumers x none", "xinfo consumers none g"] {
        errors.push((line, client.ask(line).await));
    }
    is_standby.store(true, Ordering::SeqCst);

    // The tablet's clock stays at the time of the delivery, so only the slave's clock makes the entry idle.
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
        assert!(matches!(&reply, redis::RespReply::All(_, entries) if entries.len() == 1), "{reply:?}");
    }
}

#[tokio::test]
async fn the_role_is_replica_on_a_standby_unless_the_pair_emulates_sentinel() {
    const MASTER: &str = "[master :0 []]";
    for (emulate, on_standby) in
        [(None, "[slave ? :0 connected :0]"), (Some(Emulation::Sentinel("shop".into())), MASTER)]
    {
        let store = Store::default();
        let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
        let change = |pairs: &mut Vec<Pair>| pairs[2].emulate = emulate;
        let slave =
            TestSlave::start_pairs(Cluster::start(1, 1, script).await, Parameters::default(), change).await;
        let mut client = Client::of(&slave).await;
        for (role, want) in [(ClusterRole::Standby, on_standby), (ClusterRole::Primary, MASTER)] {
            slave.cluster.set_role(role);
            // The slave reports the last known role if a server answers too late.
            let until = Instant::now() + LIMIT;
            while client.ask("role").await != want {
                assert!(Instant::now() < until, "ROLE does not become {want}");
            }
            let (in_info, in_hello) =
                if want == MASTER { ("master", "master") } else { ("slave", "replica") };
            assert!(client.ask("hello").await.contains(&format!("role {in_hello}")));
            let redis::RespReply::Text(info) = client.send(&["info", "replication"]).await else {
                panic!("no text")
            };
            assert!(String::from_utf8(info).unwrap().contains(&format!("role:{in_info}\r\n")));
        }
    }
}
