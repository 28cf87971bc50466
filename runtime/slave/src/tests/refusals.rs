//! Tests the limits that Redis does not have: their sizes, their error code and their metrics.

use super::budget::Client;
use super::extremes::slave_on;
use super::*;

async fn start() -> (TestSlave, Client) {
    let (slave, _) = slave_on(Store::default(), VALUE_MAX_BYTES_DEFAULT).await;
    let client = Client::of(&slave).await;
    (slave, client)
}

#[tokio::test]
async fn a_limit_has_the_code_toolarge_unless_redis_refuses_the_command_too() {
    let (_slave, mut client) = start().await;
    let (value, key) = ("v".repeat(VALUE_MAX_BYTES_DEFAULT + 1), "k".repeat(70_000));
    for (line, want) in [
        (format!("rpush l {value}"), "-TOOLARGE the value is too large"),
        (format!("incr {key}"), "-TOOLARGE the key has 70000 bytes"),
        ("setrange k 2000000 v".into(), "-TOOLARGE string exceeds"),
        ("eval return(redis.call('setrange','k',2000000,'v')) 0".into(), "-TOOLARGE "),
        ("setrange k 536870912 v".into(), "-ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
        (
            format!("multi; set k v; rpush l {value}; exec"),
            "-EXECABORT Transaction discarded because of previous errors. TOOLARGE the value is too large",
        ),
    ] {
        let reply = client.ask(&line).await;
        assert!(reply.starts_with(want), "{reply} does not start with {want}");
    }
    assert_eq!(client.ask("exists k l").await, ":0");
}

#[tokio::test]
async fn transactions_and_commands_with_many_values_may_exceed_the_size_of_a_value() {
    let (_slave, mut client) = start().await;
    let value = "v".repeat(600_000);
    let (push, values) = (format!("rpush l {value}"), [value.as_str(); 3].join(" "));
    assert_eq!(client.ask(&format!("multi; {push}; {push}; {push}; exec")).await, "[:1 :2 :3]");
    assert_eq!(client.ask(&format!("watch l; multi; {push}; {push}; exec")).await, "[:4 :5]");
    assert_eq!(client.ask(&format!("rpush l {values}")).await, ":8");
    assert_eq!(client.ask(&format!("eval return(#ARGV) 0 {values}")).await, ":3");
}

#[tokio::test]
async fn the_largest_value_is_written_and_read_with_the_default_memory_budget() {
    let bytes = dkc_kv::VALUE_MAX_BYTES_LIMIT;
    let (slave, _) = slave_on(Store::with_limit(bytes), bytes).await;
    let (mut client, value) = (Client::of(&slave).await, "v".repeat(bytes));
    let reply = client.send(&["set", "k", &value, "ex", "600"]).await;
    assert_eq!(reply, super::redis::RespReply::Line("+OK".into()));
    assert_eq!(client.ask("get k").await, format!("<{bytes}>"));
}

#[tokio::test]
async fn queued_commands_count_towards_the_memory_of_the_slave() {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let parameters = Parameters { slave_memory_bytes: 16 << 20, ..Parameters::default() };
    let slave = TestSlave::start_pairs(Cluster::start(1, 1, script).await, parameters, |_| {}).await;
    let (mut first, mut second) = (Client::of(&slave).await, Client::of(&slave).await);
    // These commands are so small that the reserve has room for their input.
    let echoes = format!("multi{}", format!("; echo {}", "v".repeat(8_000)).repeat(1_000));
    assert_eq!(first.ask(&echoes).await, "+QUEUED");
    assert!(second.ask(&echoes).await.starts_with("-OOM"));
    assert!(second.ask("exec").await.contains("slave_memory_bytes"));
    assert_eq!(first.ask("discard").await, "+OK");
    assert_eq!(second.ask(&echoes).await, "+QUEUED");
}

#[tokio::test]
async fn the_metrics_count_each_refusal_once_and_no_other_error() {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let mut client = Client::of(&slave).await;
    client.ask("setrange k 2000000 v; multi; setrange k 2000000 v; exec").await;
    let undeclared = "eval redis.call('get','c')";
    client.ask(&format!("{undeclared} 1 a; multi; {undeclared} 1 a; exec; {undeclared} 2 a b")).await;
    client.ask("set k v; lpop k; incr k; nonsense").await;
    let reply = super::pairs::ask(&slave, &dkc_cluster::control::ControlRequest::Metrics).await;
    let ControlReply::Text(text) = reply else { panic!("{reply:?}") };
    let samples = text.lines().filter_map(|line| line.strip_prefix("dkc_slave_refusals_total"));
    let counted: Vec<&str> = samples.filter(|sample| !sample.ends_with(" 0")).collect();
    assert_eq!(counted, ["{reason=\"value\"} 2", "{reason=\"cross_slot\"} 3"]);
}
