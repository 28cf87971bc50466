//! Tests the reports of slow commands, hot keys, big keys and busy clients, and the counts of `INFO`.

use dkc_cluster::control::{Activity, ControlRequest};

use super::redis::{Answers, Redis, RespReply, encode};
use super::*;

async fn client(slave: &TestSlave) -> Answers {
    Answers::new(TcpStream::connect(&slave.redis).await.unwrap())
}

async fn ask(client: &mut Answers, line: &str) -> RespReply {
    client.stream.write_all(&encode(&line.split(' ').collect::<Vec<_>>())).await.unwrap();
    client.next().await
}

/// Flattens a reply into words.
fn flatten(reply: &RespReply) -> String {
    match reply {
        RespReply::Line(line) => line.clone(),
        RespReply::Text(text) => String::from_utf8_lossy(text).into_owned(),
        RespReply::All(_, all) => format!("[{}]", all.iter().map(flatten).collect::<Vec<_>>().join(" ")),
    }
}

/// Describes a reply by its types alone.
fn shape(reply: &RespReply) -> String {
    match reply {
        RespReply::Line(line) => line[..1].into(),
        RespReply::Text(_) => "$".into(),
        RespReply::All(mark, all) => format!("{mark}[{}]", all.iter().map(shape).collect::<String>()),
    }
}

async fn activity(slave: &TestSlave) -> Activity {
    match super::pairs::ask(slave, &ControlRequest::Activity).await {
        ControlReply::Activity(activity) => activity,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn the_slow_log_has_the_form_of_redis_and_no_values() {
    let (slave, redis) = (TestSlave::with_store().await, Redis::start());
    let (mut ours, mut theirs) = (client(&slave).await, Answers::new(redis.connect().await));
    let mut shapes = Vec::new();
    for side in [&mut ours, &mut theirs] {
        for line in ["CLIENT SETNAME app", "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 2", "GET k"]
        {
            ask(side, line).await;
        }
        shapes.push([shape(&ask(side, "SLOWLOG GET 1").await), flatten(&ask(side, "SLOWLOG LEN").await)]);
    }
    assert_eq!(shapes[0], shapes[1]);

    ask(&mut ours, "SET k secret").await;
    let (log, address) = (flatten(&ask(&mut ours, "SLOWLOG GET 1").await), ours.stream.local_addr().unwrap());
    assert!(log.ends_with(&format!(" [SET k] {address} app]]")), "{log}");
    let report = activity(&slave).await;
    assert!(
        report.slow_commands.iter().any(|slow| slow.command == "set" && slow.key.as_deref() == Some("k"))
    );
    assert!(!format!("{report:?}").contains("secret"));

    ask(&mut ours, "CONFIG SET slowlog-log-slower-than -1").await;
    ask(&mut ours, "SLOWLOG RESET").await;
    assert_eq!(flatten(&ask(&mut ours, "SLOWLOG LEN").await), ":0");
}

#[tokio::test]
async fn the_slow_log_hides_the_keys_of_a_database_with_another_password() {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let protected = Pair {
        password_sha256: Some(dkc_cluster::config::PasswordHash::of(b"secret")),
        ..Pair::new(free_address().to_string(), Protocol::Redis, "default-1".parse().unwrap())
    };
    let cluster = Cluster::start(1, 1, script).await;
    let slave = TestSlave::start_pairs(cluster, Parameters::default(), |pairs| pairs.push(protected)).await;
    let (mut owner, mut other) = (client(&slave).await, client(&slave).await);
    for line in ["CONFIG SET slowlog-log-slower-than 0", "AUTH secret", "SELECT 1", "GET private"] {
        ask(&mut owner, line).await;
    }
    assert!(!flatten(&ask(&mut other, "SLOWLOG GET -1").await).contains("private"));
    ask(&mut other, "SLOWLOG RESET").await;
    assert!(flatten(&ask(&mut owner, "SLOWLOG GET -1").await).contains("[GET private]"));
}

#[tokio::test]
async fn a_delayed_command_is_a_latency_spike() {
    let store = Store::default();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        std::thread::sleep(Duration::from_millis(11));
        store.carry_out(request, tablet)
    };
    let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
    let mut ours = client(&slave).await;
    ask(&mut ours, "GET k").await;
    assert_eq!(shape(&ask(&mut ours, "LATENCY LATEST").await), "*[*[$:::]]");
    assert!(shape(&ask(&mut ours, "LATENCY HISTORY command").await).starts_with("*[*[::]"));
    assert!(
        flatten(&ask(&mut ours, "LATENCY HISTOGRAM get").await)
            .starts_with("[get [calls :1 histogram_usec [:")
    );
    assert!(flatten(&ask(&mut ours, "SLOWLOG GET").await).contains("[GET k]"));
    assert_eq!(flatten(&ask(&mut ours, "LATENCY RESET").await), ":1");
}

#[tokio::test]
async fn commands_and_bytes_are_counted_for_the_pair_and_for_each_client() {
    let slave = TestSlave::with_store().await;
    let mut ours = client(&slave).await;
    let pipeline = "SET k 1\r\nGET k\r\nGET k\r\nNONSENSE\r\nWATCH k\r\nMULTI\r\nINCR k\r\nEXEC\r\n";
    ours.stream.write_all(pipeline.as_bytes()).await.unwrap();
    for _ in pipeline.lines() {
        ours.next().await;
    }
    let own = flatten(&ask(&mut ours, "CLIENT INFO").await);
    let sent = pipeline.len() + encode(&["CLIENT", "INFO"]).len();
    assert!(own.contains(&format!(" tot-net-in={sent} ")) && own.ends_with(" tot-cmds=7\n"), "{own}");
    let stats = flatten(&ask(&mut ours, "INFO commandstats").await);
    let calls: Vec<&str> =
        stats.lines().filter_map(|line| line.strip_prefix("cmdstat_")?.split(',').next()).collect();
    let want =
        "client|info:calls=1 exec:calls=1 get:calls=2 incr:calls=1 multi:calls=1 set:calls=1 watch:calls=1";
    assert_eq!(calls.join(" "), want);
    assert!(!flatten(&ask(&mut ours, "INFO").await).contains("cmdstat_"));
    ask(&mut ours, "CONFIG RESETSTAT").await;
    assert!(!flatten(&ask(&mut ours, "INFO all").await).contains("cmdstat_get"));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn the_report_names_the_hot_key_the_big_key_and_the_busy_client_of_both_protocols() {
    let slave = TestSlave::with_store().await;
    let (mut quiet, mut busy) = (client(&slave).await, client(&slave).await);
    ask(&mut busy, "CLIENT SETNAME reports").await;
    let elements = vec!["x".repeat(540); 1000].join(" ");
    ask(&mut busy, &format!("RPUSH big {elements}")).await;
    for number in 0..50 {
        ask(&mut quiet, &format!("SET k{number} v")).await;
        ask(&mut quiet, "INCR hot").await;
    }
    for _ in 0..5 {
        ask(&mut busy, "LRANGE big 0 -1").await;
    }
    slave.check(&format!("set page 0 0 20000\r\n{}\r\n", "x".repeat(20_000)), "STORED\r\n").await;
    let report = activity(&slave).await;
    assert_eq!(report.hot_keys.iter().map(|row| &row.key).collect::<Vec<_>>(), ["hot", "big"]);
    assert_eq!(report.big_keys.iter().map(|row| &row.key).collect::<Vec<_>>(), ["big", "page"]);
    let first = &report.busy_clients[0];
    assert_eq!((&*first.name, &first.client), ("reports", &busy.stream.local_addr().unwrap().to_string()));

    assert!(flatten(&ask(&mut quiet, "OBJECT FREQ hot").await).contains("dkc top"));
}

#[tokio::test]
async fn info_counts_the_keys_that_expire() {
    let store = Store::at_time_of_day();
    let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
    let slave = TestSlave::start(Cluster::start(1, 4, script).await, 10_000).await;
    let mut ours = client(&slave).await;
    for line in ["SET a 1 EX 9000", "SET b 1 EX 9000", "SET c 1", "SET d 1 PX 1"] {
        ask(&mut ours, line).await;
    }
    // Each attempt moves the tablet's clock, and the first after the expiry replaces the key.
    while flatten(&ask(&mut ours, "SETNX d 2").await) == ":0" {}
    // A loaded machine can make `INFO` give up waiting for the counts.
    let until = Instant::now() + LIMIT;
    loop {
        let info = flatten(&ask(&mut ours, "INFO stats keyspace").await);
        if info.contains("expired_keys:1\r\n") && info.contains("db0:keys=4,expires=2,avg_ttl=") {
            break;
        }
        assert!(Instant::now() < until, "{info}");
    }
}
