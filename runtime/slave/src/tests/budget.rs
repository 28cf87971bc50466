//! Tests commands at the limits of memory and space, through a real slave and on the real storage engine.

use dkc_tablet::evaluation::Shortage;

use super::extremes::slave_on;
use super::redis::{Answers, RespReply, encode};
use super::*;

const TOO_LARGE: &str = "the answer is too large";
const OVER_BUDGET: &str = "would load or change more than 256 MiB and has changed nothing";

pub(super) struct Client(Answers);

impl Client {
    pub(crate) async fn of(slave: &TestSlave) -> Client {
        Client(Answers::new(TcpStream::connect(&slave.redis).await.unwrap()))
    }

    pub(crate) async fn send(&mut self, args: &[&str]) -> RespReply {
        self.0.stream.write_all(&encode(args)).await.unwrap();
        self.0.next().await
    }

    /// Sends the commands of a line, which are separated by semicolons, and returns the last answer.
    pub(crate) async fn ask(&mut self, line: &str) -> String {
        let mut answer = String::new();
        for command in line.split("; ") {
            answer = flat(self.send(&command.split(' ').collect::<Vec<_>>()).await);
        }
        answer
    }

    async fn eval(&mut self, script: &str) -> String {
        flat(self.send(&["eval", script, "0"]).await)
    }
}

fn flat(reply: RespReply) -> String {
    match reply {
        RespReply::Line(line) => line,
        RespReply::Text(text) if text.len() > 100 => format!("<{}>", text.len()),
        RespReply::Text(text) => String::from_utf8(text).unwrap(),
        RespReply::All(_, all) => format!("[{}]", all.into_iter().map(flat).collect::<Vec<_>>().join(" ")),
    }
}

async fn start() -> (TestSlave, Arc<Store>, Client) {
    let (slave, store) = slave_on(Store::default(), VALUE_MAX_BYTES_DEFAULT).await;
    let client = Client::of(&slave).await;
    (slave, store, client)
}

#[tokio::test]
async fn a_command_whose_answer_is_too_large_changes_nothing() {
    let (_slave, store, mut client) = start().await;
    for number in 0..600 {
        let add = "redis.call('rpush', 'l', v) redis.call('sadd', 's', v) redis.call('zadd', 'z', 1, v) \
                   redis.call('xadd', 'x', '*', 'f', v) return 1";
        assert_eq!(client.eval(&format!("local v = {number} .. string.rep('v', 60000) {add}")).await, ":1");
    }
    client.ask("xgroup create x g 0; xreadgroup group g c count 300 streams x >").await;
    client.ask("xreadgroup group g c streams x >").await;
    let before = store.data_changes();
    let ranges = "lrange l 0 99; ".repeat(100);
    for line in [
        "lpop l 600",
        "lmpop 1 l right count 600",
        "spop s 600",
        "zpopmin z 600",
        "zmpop 1 z max count 600",
        "xreadgroup group g c streams x 0",
        "multi; incr n; lpop l 300; lpop l 300; exec",
        "multi; incr n; publish c m; lpop l 600; exec",
        "multi; incr n; lrange l 0 -1; exec",
        &format!("multi; incr n; {ranges}exec"),
    ] {
        let answer = client.ask(line).await;
        assert!(answer.starts_with('-') && answer.contains(TOO_LARGE), "{line}: {answer}");
        assert_eq!(answer.starts_with("-EXECABORT"), line.starts_with("multi"), "{answer}");
        assert_eq!(store.data_changes(), before, "{line}");
    }
    for pop in ["'lpop', 'l'", "'spop', 's'"] {
        let answer = client.eval(&format!("redis.call('incr', 'n') redis.pcall({pop}, 600) return 1")).await;
        assert!(answer.contains(TOO_LARGE) && store.data_changes() == before, "{pop}: {answer}");
    }
    let answer = client.ask(&format!("multi; {ranges}exec")).await;
    assert_eq!(answer.matches(TOO_LARGE).count(), 95, "a transaction that only reads gets the first answers");
    assert_eq!(
        client.ask("sort l alpha limit 0 1").await.matches("<6000").count(),
        1,
        "the input is no answer"
    );
    assert_eq!(client.ask("lpop l 500").await.matches("<6000").count(), 500);
    assert_eq!(client.ask("multi; llen l; scard s; zcard z; exists n; exec").await, "[:100 :600 :600 :0]");
}

#[tokio::test]
async fn a_command_that_needs_too_much_memory_is_refused_and_cheap_ones_still_work() {
    let (_slave, store, mut client) = start().await;
    let value = "v".repeat(1_000_000);
    client.ask(&format!("set k {value}; rpush l first")).await;
    for _ in 0..270 {
        client.send(&["rpush", "l", &value]).await;
    }
    client.ask("rpush l last").await;
    let before = store.data_changes();
    let copies: String = (0..270).map(|number| format!("copy k k{number}; ")).collect();
    let sources = " k".repeat(270);
    for line in [
        "copy l m",
        "sort l alpha limit 0 1",
        &format!("bitop or b{sources}"),
        &format!("multi; {copies}exec"),
    ] {
        let answer = client.ask(line).await;
        assert!(answer.contains(OVER_BUDGET), "{line}: {answer}");
        assert_eq!(store.data_changes(), before, "{line}");
    }
    assert!(client.ask(&format!("mget{sources}")).await.contains(TOO_LARGE));
    assert_eq!(client.ask("lpos l last").await, ":271");
    assert_eq!(client.ask("linsert l after first w; lrem l 1 first; lindex l 0").await, "w");
    assert_eq!(client.ask("linsert l before last v; lrem l -1 last").await, ":1");
    assert_eq!(client.ask("ltrim l -1 -1; lrange l 0 -1").await, "[v]");
}

#[tokio::test]
async fn a_watched_key_that_is_created_and_deleted_aborts_the_transaction() {
    let (slave, _store, mut client) = start().await;
    let mut other = Client::of(&slave).await;
    for (meanwhile, want) in [
        ("set k v; del k", "*-1"),
        ("rpush k v; lpop k", "*-1"),
        ("set j v; rename j k; del k", "*-1"),
        ("set j v; del j k", "[+OK]"),
        ("watch k; get k", "[+OK]"),
    ] {
        assert_eq!(client.ask("watch k").await, "+OK");
        other.ask(meanwhile).await;
        assert_eq!(client.ask("multi; set k mine; exec").await, want, "{meanwhile}");
        assert_eq!(client.ask("del k").await, if want == "*-1" { ":0" } else { ":1" });
    }
}

#[tokio::test]
async fn scripts_can_drain_a_full_namespace_or_disk() {
    let (_slave, store, mut client) = start().await;
    let library = "#!lua name=lib\nredis.register_function{function_name='add', flags={'allow-oom'}, \
                   callback=function() return redis.call('set', 'k', 'v') end}";
    client.send(&["function", "load", library]).await;
    client.ask("rpush wait 1 2 3 4").await;
    let take = "local job = redis.call('lpop', 'wait') redis.call('set', 'lock', job) return job";
    let after_nothing = "redis.call('del', 'absent') return redis.call('set', 'k', 'v')";
    let much = "redis.call('lpop', 'wait') return redis.call('setrange', 'large', 100000, 'v')";
    for (shortage, job) in
        [(Shortage::Disk("OOM disk".into()), "1"), (Shortage::Quota("OOM quota".into()), "2")]
    {
        let is_disk = matches!(shortage, Shortage::Disk(_));
        *store.shortage.lock() = Some(shortage);
        assert_eq!(client.eval("return redis.call('lindex', 'wait', 0)").await, job);
        assert_eq!(client.eval(take).await, job);
        assert!(client.eval("return redis.call('rpush', 'wait', 9)").await.starts_with("-OOM"));
        assert_eq!(client.eval("#!lua flags=allow-oom\nreturn redis.call('set', 'k', 'v')").await, "+OK");
        assert_eq!(client.ask("fcall add 0").await, "+OK");
        assert_eq!(client.eval(after_nothing).await.starts_with("-OOM"), is_disk);
        assert_eq!(client.eval(much).await.starts_with("-OOM"), is_disk);
    }
    assert_eq!(client.ask("lrange wait 0 -1").await, "[4]");
}

/// The replies are fetched one at a time, and together take longer than a request may wait for memory.
#[tokio::test]
async fn large_reads_queue_without_errors() {
    const READERS: usize = 10;
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        if request.command.namespace().is_settings() {
            return store.carry_out(request, tablet);
        }
        if request.reply_is_bounded {
            return Act::Answer(Answer::TooLarge { bytes: 25_000_000 });
        }
        let reply = dkc_kv::Reply::Value(dkc_kv::Value::texts([bytes::Bytes::from("element")]));
        Act::Slow(Duration::from_millis(700), Answer::Reply(reply))
    };
    let parameters = Parameters { request_deadline_ms: 60_000, ..Parameters::default() };
    let slave = TestSlave::start_with(Cluster::start(1, 1, script).await, parameters).await;
    let reads = (0..READERS).map(|_| async { Client::of(&slave).await.ask("lrange l 0 -1").await });
    assert_eq!(futures::future::join_all(reads).await, ["[element]"; READERS]);
}
