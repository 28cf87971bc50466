//! Tests long pipelines, whose next batch is sent before the previous one is answered.

use dkc_kv::{Reply, Value};

use super::reply_modes::raw_replies;
use super::*;
use crate::batch::BATCH_MAX;

const COMMANDS: usize = 3 * BATCH_MAX + 5;
const INCREMENTS: [&str; 2] = ["incr n", "eval \"return redis.call('incr', 'n')\" 1 n"];

/// A slave with a connected leader. The leader does `special` instead of the write to `n` that it sees at
/// this position.
async fn start(namespace: &str, position: usize, special: fn() -> Act) -> (TestSlave, TcpStream) {
    let (store, seen) = (Store::default(), AtomicUsize::new(0));
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        let is_counted = matches!(&request.command, Command::Write(write) if write.key().is_some_and(|key| key.bytes == "n"));
        if is_counted && seen.fetch_add(1, Ordering::SeqCst) == position {
            return special();
        }
        store.carry_out(request, tablet)
    };
    let parameters = Parameters { request_deadline_ms: 60_000, ..Parameters::default() };
    let rename = |pairs: &mut Vec<Pair>| pairs[2].namespace = namespace.parse().unwrap();
    let slave = TestSlave::start_pairs(Cluster::start(1, 1, script).await, parameters, rename).await;
    let mut client = TcpStream::connect(&slave.redis).await.unwrap();
    assert_eq!(raw_replies(&mut client, "set warm 1").await, "+OK ");
    (slave, client)
}

fn counted_to(last: usize) -> String {
    (1..=last).map(|number| format!(":{number} ")).collect()
}

#[tokio::test]
async fn a_long_pipeline_keeps_its_order_whichever_batch_must_be_repeated() {
    let specials: [fn() -> Act; 3] =
        [|| Act::Answer(Answer::Busy), || Act::Answer(Answer::Refused("no".into())), || Act::Hang];
    for (namespace, increment) in
        ["default", "{app}"].into_iter().flat_map(|name| INCREMENTS.map(|it| (name, it)))
    {
        // Without a script, a batch in one slot is a single write.
        let writes_per_batch = if namespace == "{app}" && increment == INCREMENTS[0] { 1 } else { BATCH_MAX };
        for position in [0, writes_per_batch - 1, writes_per_batch, 2 * writes_per_batch - 1] {
            for (special, reads_on) in specials.into_iter().zip([true, true, false]) {
                let (slave, mut client) = start(namespace, position, special).await;
                let replies = raw_replies(&mut client, &[increment; COMMANDS].join("; ")).await;
                assert_eq!(replies, counted_to(COMMANDS), "{increment} in {namespace} at {position}");
                assert!(
                    slave.cluster.successors() > 0 || !reads_on,
                    "{increment} in {namespace} at {position}"
                );
                slave.stop().await;
            }
        }
    }
}

#[tokio::test]
async fn the_commands_of_a_transaction_that_exceeds_a_limit_run_before_the_next_batch() {
    let limit = || Act::Answer(Answer::Reply(Reply::Value(Value::error("TOOLARGE"))));
    let (slave, mut client) = start("{app}", 0, limit).await;
    assert_eq!(raw_replies(&mut client, &["incr n"; COMMANDS].join("; ")).await, counted_to(COMMANDS));
    assert!(slave.cluster.successors() > 0);
}

#[tokio::test]
async fn other_requests_behind_a_chain_see_all_its_writes() {
    let writes = ["incr n"; 2 * BATCH_MAX].join("; ");
    for (request, reply) in [
        ("get n", "$3 256 "),
        ("multi; incr n; exec", "+OK +QUEUED *1 :257 "),
        ("watch n; multi; incr n; exec", "+OK +OK +QUEUED *1 :257 "),
        ("dbsize", ":2 "),
        ("blpop n 1", "-WRONGTYPE Operation against a key holding the wrong kind of value "),
    ] {
        let (slave, mut client) = start("{app}", usize::MAX, || Act::Silence).await;
        let replies = raw_replies(&mut client, &format!("{writes}; {request}")).await;
        assert_eq!(replies, counted_to(2 * BATCH_MAX) + reply);
        assert_eq!(slave.cluster.successors(), 1, "{request}");
    }
}

#[tokio::test]
async fn a_connection_that_tracks_keys_has_one_batch_in_flight() {
    let (slave, mut client) = start("{app}", usize::MAX, || Act::Silence).await;
    raw_replies(&mut client, "hello 3; client tracking on").await;
    assert_eq!(raw_replies(&mut client, &["incr n"; COMMANDS].join("; ")).await, counted_to(COMMANDS));
    assert_eq!(slave.cluster.successors(), 0);
}
