//! Counts the memory allocations that a slave makes for common requests. The counts include the router and
//! TLS. If your change saves allocations, lower the limit in `count_allocations`.
//!
//! The slave runs on the test's thread. The scripted server has another thread, which is not counted.

use dkc_platform::counting_allocator::CountingAllocator;
use tokio::runtime::Builder;

use super::*;

/// Cold caches, background tasks and partial reads only add allocations. So the lowest count of this many
/// requests does not depend on timing.
const ROUNDS: usize = 200;
const MULTI_GET_KEYS: usize = 100;
const SCRIPT: &str = "return redis.call('set',KEYS[1],ARGV[1])";

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

async fn fewest_allocations(address: &str, sent: &[u8], want: &str) -> usize {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let (mut got, mut fewest) = (vec![0; want.len()], usize::MAX);
    for _ in 0..ROUNDS {
        ALLOCATOR.take_count();
        stream.write_all(sent).await.unwrap();
        tokio::time::timeout(LIMIT, stream.read_exact(&mut got)).await.expect("replies in time").unwrap();
        fewest = fewest.min(ALLOCATOR.take_count());
        assert_eq!(String::from_utf8_lossy(&got), want);
    }
    fewest
}

/// Returns the name, the count and the limit of each request.
async fn count_allocations(cluster: Cluster) -> Vec<(&'static str, usize, usize)> {
    let slave = TestSlave::start(cluster, 60_000).await;
    let redis = async |arguments: &[&str], want: &str| {
        let arguments: Vec<&[u8]> = arguments.iter().map(|argument| argument.as_bytes()).collect();
        fewest_allocations(&slave.redis, &dkc_resp::command(&arguments), want).await
    };
    let mget = [&["MGET"][..], &["k"; MULTI_GET_KEYS]].concat();
    let mget_reply = format!("*{MULTI_GET_KEYS}\r\n{}", "$1\r\n1\r\n".repeat(MULTI_GET_KEYS));
    let get = format!("get{}\r\n", " k".repeat(MULTI_GET_KEYS));
    let get_reply = format!("{}END\r\n", "VALUE k 0 1\r\n1\r\n".repeat(MULTI_GET_KEYS));
    let digest = String::from_utf8(dkc_script::digest(SCRIPT.as_bytes()).to_vec()).unwrap();
    let counts = vec![
        ("SET", redis(&["SET", "k", "1"], "+OK\r\n").await, 14),
        ("GET", redis(&["GET", "k"], "$1\r\n1\r\n").await, 14),
        ("MGET", redis(&mget, &mget_reply).await, 46),
        ("memcached multi-get", fewest_allocations(&slave.listen, get.as_bytes(), &get_reply).await, 23),
        ("EVAL", redis(&["EVAL", SCRIPT, "1", "k", "1"], "+OK\r\n").await, 49),
        ("EVALSHA", redis(&["EVALSHA", digest.as_str(), "1", "k", "1"], "+OK\r\n").await, 46),
    ];
    slave.stop().await;
    counts
}

#[test]
fn frequent_requests_stay_within_their_allocations() {
    let server_runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let cluster = server_runtime.block_on(async {
        let store = Store::default();
        Cluster::start(1, 1, move |_, request, tablet| store.carry_out(request, tablet)).await
    });
    let slave_runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let counts = slave_runtime.block_on(count_allocations(cluster));
    let report = format!("(request, allocations, limit): {counts:?}");
    println!("{report}");
    assert!(counts.iter().all(|(_, count, limit)| count <= limit), "{report}");
}
