//! Tests which requests a server gets for tracked reads and blocking pops, and in which order.

use super::reply_modes::raw_replies;
use super::*;

/// Returns the requests that a server gets for the pipeline: `t` registers a key, `r` reads and `w` writes.
async fn requests_of(setup: &str, pipeline: &str) -> String {
    let (store, kinds) = (Store::default(), Arc::new(Mutex::new(String::new())));
    let log = kinds.clone();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        if request.command.key().is_some_and(|key| key.bytes.starts_with(b"k")) {
            let is_write = matches!(request.command, Command::Write(_));
            log.lock().push(if request.is_tracked {
                't'
            } else if is_write {
                'w'
            } else {
                'r'
            });
        }
        store.carry_out(request, tablet)
    };
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let (mut target, mut client) =
        (TcpStream::connect(&slave.redis).await.unwrap(), TcpStream::connect(&slave.redis).await.unwrap());
    let setup = setup.replace("ID", raw_replies(&mut target, "client id").await.trim_matches([':', ' ']));
    assert!(raw_replies(&mut client, &format!("hello 3; {setup}")).await.ends_with("+OK "));
    assert!(!raw_replies(&mut client, pipeline).await.contains('-'), "{pipeline}");
    kinds.lock().clone()
}

#[tokio::test]
async fn the_reads_of_a_pipeline_are_registered_together() {
    assert_eq!(requests_of("client tracking on", "get k1; get k2; get k3").await, "tttrrr");
    let opted = "client caching yes; get k1; get k2; client caching yes; get k3";
    assert_eq!(requests_of("client tracking on optin", opted).await, "ttrrr");
}

#[tokio::test]
async fn a_read_is_registered_after_the_writes_before_it() {
    for setup in ["client tracking on", "client tracking on redirect ID"] {
        assert_eq!(requests_of(setup, "get k1; set k1 1; get k1; get k2").await, "trwttrr", "{setup}");
    }
}

#[tokio::test]
async fn a_blocking_pop_reads_first_unless_the_last_one_found_an_element_at_once() {
    let pops = "rpush k a b c; blpop k 1; blpop k 1; blpop k 1";
    assert_eq!(requests_of("select 0", pops).await, "wrwww");
    let after_nothing = "rpush k1 a b; blpop k1 1; blpop other 0.001; blpop k1 1";
    assert_eq!(requests_of("select 0", after_nothing).await, "wrwrw");
}
