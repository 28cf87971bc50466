//! Counts the log entries that Redis commands cause in a real server.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use dkc_cluster::control::{NodeStatus, RoleStatus};

use crate::applications::{LIMIT, slaves};
use crate::loopback::Loopback;
use crate::support::wait_for;

/// Sends inline commands as one pipeline, and returns their replies, which must have one line each.
fn pipeline(port: &str, commands: &[String]) -> Vec<String> {
    let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
    stream.write_all((commands.join("\r\n") + "\r\n").as_bytes()).unwrap();
    BufReader::new(stream).lines().take(commands.len()).map(Result::unwrap).collect()
}

/// Returns the number of entries that the only server's tablets apply while `work` runs.
fn entries_of(loopback: &Loopback, work: impl FnOnce()) -> u64 {
    let applied = || match serde_json::from_value(loopback.ask(0, r#"{"do":"status"}"#)["status"].take()) {
        Ok(NodeStatus { role: RoleStatus::Server(server), .. }) => {
            server.tablets.iter().map(|tablet| tablet.applied_index).sum::<u64>()
        }
        other => panic!("{other:?}"),
    };
    let before = applied();
    work();
    applied() - before
}

#[test]
fn idle_workers_and_a_pipeline_that_is_ordered_by_slot_need_few_log_entries() {
    let loopback = Loopback::registered(1);
    loopback.ok("modify config -n c0 pipelines_by_slot=other,{fast}");
    let [strict, fast] = slaves(&loopback, [("c0", "strict"), ("c0", "fast")]);
    let repeated = loopback.dkc("modify config -n c0 pipelines_by_slot=other,{fast}");
    repeated.ok().says("has the namespace other").never_says("has the namespace {fast}");
    let scripts = (0..100).map(|key| format!("eval \"return redis.call('incr', KEYS[1])\" 1 k{}", key % 50));
    let scripts = Vec::from_iter(scripts);
    let [in_order, by_slot] = [&strict, &fast].map(|port| {
        wait_for("the slave", LIMIT, || (pipeline(port, &["set warm 1".into()]) == ["+OK"]).then_some(()));
        pipeline(port, &scripts);
        entries_of(&loopback, || assert_eq!(pipeline(port, &scripts), [[":3"; 50], [":4"; 50]].concat()))
    });
    assert!(by_slot * 2 < in_order, "{by_slot} entries by slot, {in_order} in order");

    let idle = entries_of(&loopback, || {
        for _ in 0..50 {
            assert_eq!(pipeline(&strict, &["rpop jobs".into()]), ["$-1"]);
            assert_eq!(pipeline(&strict, &["set warm mine nx px 1000".into()]), ["$-1"]);
        }
    });
    assert!(idle < 25, "{idle} entries");
}
