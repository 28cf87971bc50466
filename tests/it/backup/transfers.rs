//! Transactions move money between accounts on different servers, while those servers are killed. No backup,
//! restored moment or standby may show a part of a transfer (N5).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use dkc::moment;
use dkc_platform::clock::now_ms;

use super::churn::{EndsWriter, create};
use super::client::{Answer, Args, Client, words};
use super::point_in_time::{Follower, rows, stored_moment};
use super::standby::wait_until_slave_reaches_standby;
use crate::applications::LIMIT;
use crate::loopback::Loopback;
use crate::support::wait_for;

const ACCOUNTS: usize = 16;
const WRITERS: usize = 3;
const WRITE_PAUSE: Duration = Duration::from_millis(10);
const AUDIT_PAUSE: Duration = Duration::from_millis(100);

fn account(number: usize) -> String {
    format!("account{number}")
}

/// Runs a transaction that must succeed, and returns its numbers. An absent value counts as 0.
fn transaction(redis: &mut Client, commands: Vec<Args>) -> Vec<i64> {
    let answers = redis.run_all(&[vec![words!["MULTI"]], commands, vec![words!["EXEC"]]].concat());
    let number = |answer: &Answer| match answer {
        Answer::Nil => 0,
        text => String::from_utf8_lossy(text.text()).parse::<i64>().unwrap(),
    };
    answers.last().unwrap().array().iter().map(number).collect()
}

fn transfer(redis: &mut Client) {
    let [from, to] = [(); 2].map(|()| account(fastrand::usize(..ACCOUNTS)));
    let amount = fastrand::u32(1..1_000_000);
    let commands = vec![
        words!["HINCRBY", from, "balance", format!("-{amount}")],
        words!["HINCRBY", to, "balance", amount.to_string()],
        words!["HINCRBY", to, "transfers", "1"],
    ];
    transaction(redis, commands);
}

/// Asserts that the balances add up to 0, and returns the number of transfers that they include.
fn audit(redis: &mut Client, subject: &str) -> i64 {
    let reads = |number| ["balance", "transfers"].map(|field| words!["HGET", account(number), field]);
    let numbers = transaction(redis, (0..ACCOUNTS).flat_map(reads).collect());
    assert_eq!(numbers.iter().step_by(2).sum::<i64>(), 0, "{subject} has a part of a transfer: {numbers:?}");
    numbers.iter().skip(1).step_by(2).sum()
}

struct Bank {
    /// The ports of the slaves of `c0` and `c1`.
    ports: [String; 2],
    acknowledged: AtomicI64,
}

impl Bank {
    fn acknowledged(&self) -> i64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    fn wait_for_transfers(&self) {
        let wanted = self.acknowledged() + 20;
        wait_for("more transfers", LIMIT, || (self.acknowledged() >= wanted).then_some(()));
    }

    /// Runs `work` beside transfers through the first slave and audits through both. Afterwards, both slaves
    /// must show every transfer exactly once.
    fn under_load(&self, work: impl FnOnce()) {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _ends = EndsWriter(&is_over);
            for _ in 0..WRITERS {
                scope.spawn(|| {
                    let mut redis = Client::to(&self.ports[0]);
                    while !is_over.load(Ordering::Relaxed) {
                        transfer(&mut redis);
                        self.acknowledged.fetch_add(1, Ordering::Relaxed);
                        std::thread::sleep(WRITE_PAUSE);
                    }
                });
            }
            scope.spawn(|| {
                let [mut first, mut second] = self.ports.each_ref().map(|port| Client::to(port));
                while !is_over.load(Ordering::Relaxed) {
                    audit(&mut first, "the primary");
                    audit(&mut second, "the standby");
                    std::thread::sleep(AUDIT_PAUSE);
                }
            });
            self.wait_for_transfers();
            work();
            self.wait_for_transfers();
        });
        assert_eq!(audit(&mut Client::to(&self.ports[0]), "the primary"), self.acknowledged());
        wait_for("the standby to catch up", LIMIT, || {
            (audit(&mut Client::to(&self.ports[1]), "the standby") == self.acknowledged()).then_some(())
        });
    }
}

#[test]
#[ignore = "needs much processor time"]
fn bank_transfers_stay_atomic_in_backups_restores_and_a_standby_while_servers_are_killed() {
    let loopback = Loopback::bare(3);
    let bank = Bank { ports: create(&loopback, None), acknowledged: AtomicI64::new(0) };
    let locate = format!("data locate -n c0 {}", (0..ACCOUNTS).map(account).collect::<Vec<_>>().join(" "));
    let leaders = wait_for("accounts on two servers", LIMIT, || {
        let places = rows(&loopback, &locate);
        let leaders: BTreeSet<u64> = places.iter().filter_map(|place| place["leader"].as_u64()).collect();
        (leaders.len() > 1).then_some(leaders)
    });
    let follower = Follower::start(&loopback, "");

    // The options of each restore, and the fewest transfers that it must contain.
    let mut restores = Vec::new();
    bank.under_load(|| {
        restores.push((format!("--at {}", stored_moment(&loopback)), 1));
        for server in leaders {
            loopback.crash(&format!("c0-{server}"));
            bank.wait_for_transfers();
            loopback.wait_until_running();
            restores.push((format!("--backup after-{server}"), bank.acknowledged()));
            loopback.ok(&format!("backup create -n c0 --name after-{server} --yes"));
            bank.wait_for_transfers();
            restores.push((format!("--at {}", moment::text(now_ms())), 1));
        }
        let acknowledged = bank.acknowledged();
        restores.push((format!("--at {}", stored_moment(&loopback)), acknowledged));
    });
    follower.stop();
    let mut redis = Client::to(&bank.ports[0]);
    for (database, (source, transfers_min)) in (1_u32..).zip(restores) {
        let target = format!("--into-live --namespace default --as-namespace default-{database}");
        loopback.ok(&format!("restore -n c0 {source} {target} --yes"));
        redis.ok(words!["SELECT", database.to_string()]);
        let transfers = audit(&mut redis, &source);
        assert!(transfers >= transfers_min, "{source} has {transfers} of {transfers_min} transfers");
    }

    wait_until_slave_reaches_standby(|line| loopback.ok(line));
    bank.under_load(|| drop(loopback.ok("standby promote -n c1 --yes")));
}
