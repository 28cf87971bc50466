//! Tests reads from any replica. No reply is older than the staleness bound, and a replica that cannot
//! guarantee this does not answer.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkc_base::ids::GroupId;
use dkc_cluster::control::ControlReply;
use dkc_cluster::wire::{Answer, Kind, ReadAny, Request};
use dkc_kv::{Command, Key, Read, Reply};
use dkc_net::Client;
use nix::sys::signal::Signal;

use super::lab::{Lab, TIMEOUT, wait_for};
use crate::misbehaving_slaves::{connect, request};

const BOUND: Duration = Duration::from_millis(100);

/// Returns the value that a replica reads, or `None` if the replica does not answer the read itself.
async fn read(client: &Client, (group, body): &(GroupId, Bytes), staleness_max: Duration) -> Option<String> {
    let request = Request::decode(body.clone()).expect("as it was written");
    let mut any = BytesMut::new();
    ReadAny::encode(staleness_max.as_millis() as u32, &request, &mut any);
    let frame = client.request(Kind::ReadAny, *group, &any, TIMEOUT).await.expect("an answer");
    match Answer::decode(frame.body).expect("an answer") {
        Answer::Reply(Reply::Record(record)) => Some(String::from_utf8_lossy(&record.value).into_owned()),
        Answer::NotLeader { .. } => None,
        other => panic!("unexpected: {other:?}"),
    }
}

#[test]
fn follower_reads_respect_the_staleness_bound_and_stop_in_a_partition() {
    let lab = Lab::bootstrapped(3, 1, |_| {});
    lab.wait_for_leaders();
    let set = |value: &str| {
        wait_for("a write", || {
            matches!(lab.servers[0].set("k", value), ControlReply::Data(Reply::Stored { .. }))
        });
    };
    set("0");
    let led_by = lab.servers[0].status().tablets[0].leader;
    let (others, followers): (Vec<_>, Vec<_>) =
        lab.servers.iter().partition(|server| Some(server.entry.node_id) == led_by);
    let (follower, others) = (followers[0], [others[0], followers[1]]);
    let key = Key { namespace: Default::default(), bytes: "k".into() };
    let get = request(follower, Command::Read(Read::Get { key }));
    let (runtime, tls) = (tokio::runtime::Runtime::new().expect("a runtime"), lab.foreign_slave_tls());
    let client = runtime.block_on(connect(follower, &tls));
    let ask = |staleness_max| runtime.block_on(read(&client, &get, staleness_max));
    for round in 1..20 {
        set(&round.to_string());
        std::thread::sleep(BOUND);
        if let Some(value) = ask(BOUND) {
            assert_eq!(value, round.to_string(), "acknowledged before the bound began");
        }
    }
    wait_for("the follower answers by itself", || ask(BOUND).is_some());
    others.iter().for_each(|server| server.pause());
    assert_eq!(ask(TIMEOUT * 10).as_deref(), Some("19"), "it knew that much within this bound");
    std::thread::sleep(BOUND * 2);
    assert_eq!(ask(BOUND), None);
    assert_eq!(ask(TIMEOUT * 10).as_deref(), Some("19"));
    others.iter().for_each(|server| server.signal(Signal::SIGCONT));
    set("after");
    wait_for("the follower hears from a leader again", || ask(BOUND).as_deref() == Some("after"));
}
