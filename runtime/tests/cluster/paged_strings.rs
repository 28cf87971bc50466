//! Paged strings (state format 8) on real servers: a kept directory opens whole, and a rolling upgrade starts
//! the format only after the last server.
//!
//! `strings-8` holds the strings of `stored`, so do not change that function. To keep another directory:
//!
//! ```text
//! KEEP=strings-9 cargo test -p dkcd --test cluster -- --ignored keeps_strings
//! ```

use dkc_base::ids::{ClusterId, NodeUuid};
use dkc_cluster::control::{ControlReply, ControlRequest};
use uuid::Uuid;

use crate::formats::{ADDRESS, keep, kept, reserve_address, server_of};
use crate::lab::Lab;
use crate::redis_client::Client;
use crate::rolling_upgrade::assert_replicas_are_equal;
use crate::stored_collections::restart;

/// Numbered lines of 8 bytes.
fn lines(numbers: std::ops::Range<usize>) -> String {
    String::from_iter(numbers.map(|number| format!("{number:07},")))
}

fn stored() -> [(&'static str, String); 4] {
    [
        ("log", lines(0..10_000)),
        ("{log}copy", lines(0..6_000)),
        ("bitmap", format!("@{}\x01", "\0".repeat(499_999))),
        ("whole", lines(0..5_000)),
    ]
}

fn assert_holds(client: &mut Client, key: &str, value: &str) {
    let length = value.len();
    assert!(client.run(&format!("get {key}")) == format!("${length}\r\n{value}\r\n").as_bytes(), "{key}");
    assert_eq!(client.run(&format!("strlen {key}")), format!(":{length}\r\n").as_bytes(), "{key}");
}

#[test]
#[ignore = "writes into the project; see the head of the file"]
fn keeps_strings_of_the_current_format_as_a_fixture() {
    let to = kept(&std::env::var("KEEP").expect("KEEP=NAME names it"));
    assert!(!to.exists(), "{} exists, and a kept directory never changes", to.display());
    let ids = (ClusterId(Uuid::new_v4()), NodeUuid(Uuid::new_v4()));
    let mut lab = Lab::of_one(ids, ADDRESS, |_| {});
    lab.start_all();
    assert_eq!(lab.servers[0].ask(&ControlRequest::Found), ControlReply::Ok);
    lab.wait_for_leaders();
    let mut client = Client::of(&lab);
    client.run(&format!("set whole {}", lines(0..5_000)));
    client.run(&format!("append log {}", lines(0..5_000)));
    client.run(&format!("append log {}", lines(5_000..6_000)));
    client.run("copy log {log}copy");
    client.run("expireat log 9000000000");
    client.run("setbit bitmap 4000007 1");
    client.run("setbit bitmap 4000007 1");
    // A clean stop writes the rows into tables. The rest is only in the log when the server is killed.
    assert_eq!(lab.servers[0].stop(), 0);
    restart(&mut lab);
    client.run(&format!("append log {}", lines(6_000..10_000)));
    client.run("setbit bitmap 1 1");
    client.run("copy log {log}deleted");
    client.run("del {log}deleted");
    lab.kill_all();
    keep(&lab.servers[0], &ids.0.to_string(), &to);
}

#[test]
fn a_directory_with_paged_strings_opens_intact_and_accepts_writes() {
    let _address = reserve_address();
    let mut lab = server_of(&kept("strings-8"));
    let (status, output) = lab.servers[0].dkcd(&["check-directory"]);
    assert_eq!((status, output.trim()), (0, "ok"));
    restart(&mut lab);
    let mut client = Client::of(&lab);
    for (key, value) in stored() {
        assert_holds(&mut client, key, &value);
        client.run(&format!("append {key} more"));
    }
    restart(&mut lab);
    stored().into_iter().for_each(|(key, value)| assert_holds(&mut client, key, &(value + "more")));
    assert_eq!(client.run("expiretime log"), b":9000000000\r\n");
    assert_eq!(client.run("exists {log}deleted"), b":0\r\n");
}

#[test]
fn a_paged_string_grows_while_its_servers_restart() {
    let mut lab = Lab::bootstrapped(3, 1, |_| {});
    lab.wait_for_leaders();
    let (mut client, mut count) = (Client::of(&lab), 5_000);
    client.run(&format!("set log {}", lines(0..count)));
    let mut append = |client: &mut Client| {
        let more = lines(count..count + 100);
        client.run(&format!("eval \"return redis.call('append', KEYS[1], ARGV[1])\" 1 log {more}"));
        count += 100;
        assert_holds(client, "log", &lines(0..count));
    };
    for at in 0..lab.servers.len() {
        append(&mut client);
        lab.servers[at].stop();
        lab.servers[at].start();
        lab.servers[at].wait_until_responsive();
    }
    append(&mut client);
    assert_replicas_are_equal(&lab);
    restart(&mut lab);
    append(&mut client);
}
