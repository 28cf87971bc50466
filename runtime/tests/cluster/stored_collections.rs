//! Directories with large collections of every type. Each opens with this program and gives the answers that
//! the program that wrote it gave, before and after its collections are converted, and after more writes.
//!
//! `collections-6` was written by commit 98922438, which stores each element in a row. `collections-7` holds
//! trees. To keep another directory:
//!
//! ```text
//! KEEP=collections-8 cargo test -p dkcd --test cluster -- --ignored keeps_collections
//! ```
//!
//! Set `DKC_TEST_DAEMON` to the path of another release's `dkcd` to let that release write the directory. The
//! file `answers` holds a digest of each of its answers, so do not change `READS` or `WRITES`.

use std::fs;

use dkc_base::ids::{ClusterId, NodeUuid};
use dkc_cluster::control::{ControlReply, ControlRequest};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::formats::{ADDRESS, formats_of, keep, kept, reserve_address, server_of};
use crate::lab::{Lab, wait_for};
use crate::redis_client::Client;

const ANSWERS: &str = "answers";
const ELEMENTS: usize = 3_000;
/// Elements that one command adds.
const STEP: usize = 250;

/// None of these answers depends on the time or on chance.
const READS: &[&str] = &[
    "dbsize",
    "exists deleted",
    "hlen hash",
    "hgetall hash",
    "hmget hash m0 m1500 m2999 absent",
    "hgetall small-hash",
    "hgetall expiring",
    "hexpiretime expiring fields 5 m0 m1 m1500 m2998 absent",
    "expiretime set",
    "scard set",
    "smembers set",
    "sinter set {set}small",
    "smembers {set}small",
    "llen list",
    "lrange list 0 -1",
    "lindex list 1500",
    "lpos list m2000 rank -1",
    "lrange small-list 0 -1",
    "zcard sorted",
    "zrange sorted 0 -1 withscores",
    "zrevrange sorted 1000 1020 withscores",
    "zrank sorted m1500",
    "zcount sorted (0 50",
    "zrangebyscore sorted -inf +inf limit 2000 10",
    "zmscore sorted m0 m2999 negative-zero infinite",
    "zrange small-sorted 0 -1 withscores",
    "zrangebylex lex [m15 (m16",
    "zlexcount lex - +",
    "geosearch places fromlonlat 10.2 10.2 byradius 5 km asc withdist",
    "xlen stream",
    "xrange stream - +",
    "xrevrange stream 1500 - count 10",
    "xinfo groups stream",
    "xpending stream workers",
    "xpending stream auditors",
    "xinfo groups empty-stream",
];

/// Includes the delivery time and count of each pending entry, so it is compared only before `WRITES`.
const WHOLE_STREAM: &str = "xinfo stream stream full count 0";

const WRITES: &[&str] = &[
    "hset hash m1500 changed new value",
    "hdel hash m0 m1",
    "hset small-hash b changed first last",
    "hpersist expiring fields 1 m0",
    "hexpireat expiring 9100000000 fields 2 m1 m1500",
    "hexpire expiring 0 fields 1 m2998",
    "smove set {set}small m1500",
    "sadd set new",
    "lpop list 300",
    "linsert list before m1500 new",
    "lrem list 1 m2000",
    "rpush small-list new",
    "zpopmax sorted 5",
    "zincrby sorted 7.5 m1500",
    "zremrangebyrank sorted 100 700",
    "zremrangebylex lex [m150 (m155",
    "geoadd places 10.201 10.201 new",
    "xadd stream 5000-1 job new",
    "xreadgroup group workers ann streams stream 0",
    "xack stream workers 700-1 701-1 1200-1",
    "xautoclaim stream workers cid 0 900 count 20 justid",
    "xreadgroup group workers bob count 5 streams stream >",
    "xgroup delconsumer stream auditors dan",
    "xtrim stream minid 400",
    "xadd empty-stream 7-* job new",
];

/// Removes the field `active-time`, which the programs that wrote the digests lacked. It must repeat
/// `seen-time`.
fn without_active_times(answer: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(answer).replace("*10\r\n$4\r\nname\r\n", "*8\r\n$4\r\nname\r\n");
    let mut lines = Vec::from_iter(text.split("\r\n"));
    while let Some(at) = lines.iter().position(|line| *line == "active-time") {
        assert_eq!(lines[at + 1], lines[at - 2]);
        lines.drain(at - 1..at + 2);
    }
    lines.join("\r\n").into_bytes()
}

impl Client {
    /// One line for each command, with the length and the digest of its answer.
    fn digests(&mut self, commands: &[&str]) -> Vec<String> {
        let line = |command: &&str| {
            let mut answer = self.run(command);
            if *command == WHOLE_STREAM {
                answer = without_active_times(&answer);
            }
            format!("{command}: {} bytes, {}", answer.len(), hex::encode(&Sha256::digest(&answer)[..8]))
        };
        commands.iter().map(line).collect()
    }

    fn stored_answers(&mut self) -> Vec<String> {
        self.digests(&[READS, &[WHOLE_STREAM]].concat())
    }

    fn answers_after_writes(&mut self) -> Vec<String> {
        self.digests(&[WRITES, READS].concat())
    }

    fn add_elements(&mut self, first: usize) {
        let each = |word: fn(usize) -> String| Vec::from_iter((first..first + STEP).map(word)).join(" ");
        let (members, pairs) = (each(|at| format!("m{at}")), each(|at| format!("m{at} {at}")));
        let even = Vec::from_iter(members.split(' ').step_by(2));
        let place = |at| format!("10.{:02} 10.{:02} m{at}", at % 60, at / 60);
        for command in [
            format!("hset hash {pairs}"),
            format!("hset expiring {pairs}"),
            format!("hexpireat expiring {} fields {} {}", 9_000_000_000 - first, even.len(), even.join(" ")),
            format!("sadd set {members}"),
            format!("{} list {members}", if first.is_multiple_of(2 * STEP) { "rpush" } else { "lpush" }),
            format!(
                "zadd sorted {}",
                each(|at| format!("{} m{at}", (at * 7919 % 1000) as f64 / 4.0 - 100.0))
            ),
            format!("zadd lex {}", each(|at| format!("0 m{at}"))),
            format!("geoadd places {}", each(place)),
            format!("sadd deleted {members}"),
            "multi".to_owned(),
        ] {
            self.run(&command);
        }
        (first..first + STEP).for_each(|at| drop(self.run(&format!("xadd stream {at}-1 job {at}"))));
        self.run("exec");
    }

    /// Adds small collections, elements that are longer than a page, consumer groups and deletions.
    fn add_special_cases(&mut self) {
        let long = "long".repeat(1_500);
        for command in [
            &format!("hset hash {long} value long-value {long}"),
            &format!("sadd set {long} \"\""),
            &format!("rpush list {long} \"\""),
            &format!("zadd sorted 1 {long} -0 negative-zero inf infinite"),
            &format!("xadd stream 4000-1 job {long}"),
            "hset small-hash z 1 b 2 m 3",
            "sadd {set}small m7 m2999 other",
            "rpush small-list c a b",
            "zadd small-sorted 2 a 1 b 1 c",
            "expireat set 9000000000",
            "hdel hash m10 m11",
            "lpop list 20",
            "xgroup create stream workers 0",
            "xreadgroup group workers ann count 1000 streams stream >",
            "xreadgroup group workers bob count 1500 streams stream >",
            "xgroup createconsumer stream workers idle",
            "xack stream workers 0-1 500-1 2499-1",
            "xclaim stream workers bob 0 600-1 601-1",
            "xgroup create stream auditors 2900",
            "xreadgroup group auditors dan count 3 streams stream >",
            "xdel stream 800-1 2700-1",
            "xtrim stream minid 100",
            "xadd empty-stream 7-7 job gone",
            "xgroup create empty-stream workers 0",
            "xdel empty-stream 7-7",
            "del deleted",
        ] {
            self.run(command);
        }
    }
}

pub fn restart(lab: &mut Lab) {
    lab.kill_all();
    lab.start_all();
    lab.wait_for_leaders();
}

#[test]
#[ignore = "writes into the project; see the head of the file"]
fn keeps_collections_of_the_current_format_as_a_fixture() {
    let to = kept(&std::env::var("KEEP").expect("KEEP=NAME names it"));
    assert!(!to.exists(), "{} exists, and a kept directory never changes", to.display());
    let ids = (ClusterId(Uuid::new_v4()), NodeUuid(Uuid::new_v4()));
    let mut lab = Lab::of_one(ids, ADDRESS, |_| {});
    lab.start_all();
    assert_eq!(lab.servers[0].ask(&ControlRequest::Found), ControlReply::Ok);
    lab.wait_for_leaders();
    let mut client = Client::of(&lab);
    for first in (0..ELEMENTS).step_by(STEP) {
        // A clean stop writes the rows into tables. The rest is only in the log when the server is killed.
        if first == ELEMENTS - STEP {
            assert_eq!(lab.servers[0].stop(), 0);
            restart(&mut lab);
        }
        client.add_elements(first);
    }
    client.add_special_cases();
    let stored = client.stored_answers();
    lab.kill_all();
    keep(&lab.servers[0], &ids.0.to_string(), &to);
    restart(&mut lab);
    let answers = [stored, client.answers_after_writes()].concat();
    fs::write(to.join(ANSWERS), answers.join("\n") + "\n").expect("written");
}

fn assert_same(found: &[String], expected: &[&str], when: &str) {
    assert_eq!(found.len(), expected.len());
    let differences =
        Vec::from_iter(found.iter().zip(expected).filter(|(found, expected)| found != *expected));
    assert!(differences.is_empty(), "{when}, as (found, expected): {differences:#?}");
}

fn check(name: &str) {
    let _address = reserve_address();
    let answers = fs::read_to_string(kept(name).join(ANSWERS)).expect("kept");
    let answers = Vec::from_iter(answers.lines());
    let (stored, after_writes) = answers.split_at(READS.len() + 1);
    let mut lab = server_of(&kept(name));
    let (status, output) = lab.servers[0].dkcd(&["check-directory"]);
    assert_eq!((status, output.trim()), (0, "ok"));
    restart(&mut lab);
    let mut client = Client::of(&lab);
    assert_same(&client.stored_answers(), stored, "after the start");
    wait_for("the collections are converted", || formats_of(&lab.servers[0]).state >= 7);
    assert_same(&client.stored_answers(), stored, "after the conversion");
    restart(&mut lab);
    assert_same(&client.stored_answers(), stored, "after a crash");
    assert_same(&client.answers_after_writes(), after_writes, "after more writes");
}

#[test]
fn collections_with_a_row_for_each_element_are_converted_and_give_the_same_answers() {
    check("collections-6");
}

#[test]
fn collections_that_were_stored_as_trees_give_the_same_answers() {
    check("collections-7");
}
