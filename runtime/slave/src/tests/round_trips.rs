//! Tests which requests a server gets for tracked reads, blocking pops and scans, and in which order.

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
    let pops = "rpush k a b c; blpop k 1; brpop k 1; blpop k 1";
    assert_eq!(requests_of("select 0", pops).await, "wrwww");
    let after_nothing = "rpush k1 a b; blpop k1 1; blpop other 0.001; blpop k1 1";
    assert_eq!(requests_of("select 0", after_nothing).await, "wrwrw");
}

#[tokio::test]
async fn equal_blocking_pops_share_one_write() {
    let pops = "rpush k a b c; blpop k 1; blpop k 1; blpop k 1";
    assert_eq!(requests_of("select 0", pops).await, "wrw");
}

/// A `PING` between two commands keeps them from sharing their work.
#[tokio::test]
async fn pops_and_scans_that_share_their_work_answer_as_they_do_alone() {
    let setups = "rpush l a b c; zadd z 1 a 2 b; set s v; xadd x 1 f v; xadd x 2 f v; xgroup create x g 0";
    let thrice = |command: &str| [command; 3].join("; ");
    for series in [
        thrice(&thrice("blpop none l 0.001")),
        format!("{}; lrange l 0 -1; lrange to 0 -1", thrice("blmove l to left right 0.001")),
        format!("{}; lrange l 0 -1", thrice("brpoplpush l l 0.001")),
        thrice("blmpop 0.001 1 l left count 2"),
        thrice("bzpopmin z 0.001"),
        thrice("blpop s 0.001"),
        thrice("xreadgroup group g c count 1 block 1 streams x >"),
        "blpop l 1; blpop l 1; lpush l d; blpop l 1; brpop l 1; llen l".into(),
        format!("watch s; {}", thrice("blpop l 1")),
        format!(
            "{}; del s; scan 0 match s*; scan 0 match l*; scan 0 type zset; scan x",
            thrice("scan 0 match s*")
        ),
    ] {
        let mut replies = Vec::new();
        for pipeline in [series.clone(), series.replace("; ", "; ping; ")] {
            let (_slave, mut client) = observed_client(|_| {}).await;
            let tagged = |line: &str| {
                let is_key =
                    |word: &str| ["l", "z", "s", "x", "to", "none"].contains(&word.trim_end_matches(';'));
                let tag = |word: &str| if is_key(word) { format!("{{t}}{word}") } else { word.into() };
                line.split(' ').map(tag).collect::<Vec<_>>().join(" ").replace("match ", "match {t}")
            };
            raw_replies(&mut client, &tagged(setups)).await;
            replies.push(raw_replies(&mut client, &tagged(&pipeline)).await.replace("+PONG ", ""));
        }
        assert_eq!(replies[0], replies[1], "{series}");
    }
}

/// Returns a client of a slave whose server passes each request to `observe` first.
async fn observed_client(observe: impl Fn(&Request) + Send + Sync + 'static) -> (TestSlave, TcpStream) {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        observe(request);
        store.carry_out(request, tablet)
    };
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let client = TcpStream::connect(&slave.redis).await.unwrap();
    (slave, client)
}

fn count_pops(request: &Request) -> usize {
    use dkc_kv::operation::{Act, ListAct};
    let all = request.command.operations().into_iter().flat_map(|all| &all.all);
    all.filter(|it| matches!(it.act, Act::List(ListAct::PopOne { .. } | ListAct::PopFirst { .. }))).count()
}

#[tokio::test]
async fn large_elements_are_popped_in_small_transactions() {
    let counts = Arc::new(Mutex::new(Vec::new()));
    let log = counts.clone();
    let (_slave, mut client) = observed_client(move |request| log.lock().push(count_pops(request))).await;
    let push = dkc_resp::command(&[b"rpush", b"k", &[b'v'; 300_000]]);
    client.write_all(&push.repeat(14)).await.unwrap();
    raw_replies(&mut client, "ping").await;
    client.write_all(&[&b"blpop k 1\r\n".repeat(14)[..], b"quit\r\n"].concat()).await.unwrap();
    assert!(client.read_to_end(&mut Vec::new()).await.unwrap() > 14 * 300_000);
    assert_eq!(Vec::from_iter(counts.lock().iter().copied().filter(|count| *count > 0)), [8, 3, 3]);
}

#[tokio::test]
async fn a_client_that_ends_its_input_during_a_pop_gets_every_popped_element() {
    let input = Arc::new(Mutex::new(None::<std::net::TcpStream>));
    let ending = input.clone();
    let end_input = move |request: &Request| {
        if count_pops(request) > 0 {
            ending.lock().take().inspect(|stream| stream.shutdown(std::net::Shutdown::Write).unwrap());
        }
    };
    let (_slave, mut client) = observed_client(end_input).await;
    *input.lock() = Some(std::os::fd::AsFd::as_fd(&client).try_clone_to_owned().unwrap().into());
    raw_replies(&mut client, "rpush k a b c").await;
    client.write_all(&b"blpop k 0\r\n".repeat(4)).await.unwrap();
    let mut replies = String::new();
    tokio::time::timeout(LIMIT, client.read_to_string(&mut replies)).await.unwrap().unwrap();
    assert_eq!(replies.replace("\r\n", " "), "*2 $1 k $1 a *2 $1 k $1 b *2 $1 k $1 c ");
}
