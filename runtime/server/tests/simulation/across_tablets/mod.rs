//! Tests transactions across tablets in short runs, so that many seeds are affordable.
//!
//! A run has a few rounds. In each, the clients send a burst of conflicting transactions, and one fault
//! strikes right after a step of the commit protocol. A tablet may split or move at the same time.

mod aimed_faults;
mod backups;
pub mod evaluated;
mod expiry;
mod schedules;

use std::rc::Rc;
use std::time::Duration;

use dkc_platform::retry::Retry;
use dkc_platform::simulation::world;
use futures::future::join_all;

use self::backups::{FeedReader, check_snapshot};
use crate::accounts::Accounts;
use crate::clients::{CLIENTS, Client, Clients, pause};
use crate::cluster::Cluster;
use crate::record::Record;
use crate::scenario::{Run, bootstrap, run_and_check};
use crate::{check_seeds, healing, operators};

const SEEDS: u64 = 150;
const SERVERS: u32 = 3;
const ROUNDS: u64 = 3;
/// The number of transactions that each task of a client sends in a round.
const BURST: usize = 2;
/// The longest pause before a transaction. It is short, so that transactions overlap.
const PAUSE_MAX_MS: u64 = 15;
/// The longest time from the start of a round to its marker or snapshot.
const BACKUP_DELAY_MAX_MS: u64 = 80;
/// The share of seeds in which replicas move to a fourth server.
const MOVE_PERCENT: u64 = 15;
/// The shares of rounds with a split, a snapshot and expiring keys.
const SPLIT_PERCENT: u64 = 20;
const SNAPSHOT_PERCENT: u64 = 40;
const EXPIRY_PERCENT: u64 = 30;
/// The limit on the further transfers that accompany a split or a move, and their longest pause.
const FURTHER_TRANSFERS_MAX: usize = 12;
const FURTHER_PAUSE_MAX_MS: u64 = 60;
/// How long a round waits for its move to begin.
const MOVE_WAIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The events, besides the aimed crashes, that must occur within `SEEDS` seeds.
const EXPECTED_EVENTS: [&str; 13] = [
    "transactions committed",
    "transactions aborted by a watched key",
    "transfers with INCRBY",
    "transfers with WATCH",
    "sums read",
    "expiring keys compared",
    "snapshots checked",
    "markers checked",
    "tablets split",
    "seeds with moved replicas",
    "pauses",
    "isolations",
    "one-way cuts",
];

struct Workload<'r> {
    cluster: &'r Cluster,
    record: &'r Record,
    clients: Vec<Client>,
    lists: Clients,
    accounts: Accounts<'r>,
}

fn is_ring_changing(cluster: &Cluster) -> bool {
    cluster.running().iter().filter_map(|member| member.server()).any(|server| {
        let meta = server.meta().state();
        meta.merge().is_some() || !meta.splits().is_empty()
    })
}

impl Workload<'_> {
    async fn round(&self, feed: &mut FeedReader) {
        let (cluster, record) = (self.cluster, self.record);
        let bursts = join_all(self.clients.iter().map(|client| self.burst(client)));
        let expiring = async {
            if world().chance(EXPIRY_PERCENT) {
                expiry::use_expiring_keys(&self.clients[0], record).await;
            }
        };
        let marker = async {
            pause(BACKUP_DELAY_MAX_MS).await;
            feed.check_marker(cluster, record).await;
        };
        let snapshot = async {
            if world().chance(SNAPSHOT_PERCENT) {
                pause(BACKUP_DELAY_MAX_MS).await;
                check_snapshot(cluster, record).await;
            }
        };
        let fault = aimed_faults::strike(cluster, record);
        tokio::join!(biased; fault, bursts, expiring, marker, snapshot, self.change_ring());
    }

    async fn burst(&self, client: &Client) {
        let lists = async {
            for _ in 0..BURST {
                pause(PAUSE_MAX_MS).await;
                self.lists.send_transaction(client).await;
            }
        };
        let transfers = async {
            for _ in 0..BURST {
                pause(PAUSE_MAX_MS).await;
                self.accounts.transfer(client).await;
            }
        };
        let sum = async {
            pause(PAUSE_MAX_MS).await;
            self.accounts.read_sum(client).await;
            self.lists.send_transaction(client).await;
        };
        tokio::join!(biased; lists, transfers, sum);
    }

    /// Sometimes splits a tablet. A split or a move may outlast the burst, so further transfers accompany it.
    async fn change_ring(&self) {
        if world().chance(SPLIT_PERCENT) {
            operators::split_one(self.cluster, self.record).await;
        }
        for _ in (0..FURTHER_TRANSFERS_MAX).take_while(|_| is_ring_changing(self.cluster)) {
            self.accounts.transfer(&self.clients[0]).await;
            pause(FURTHER_PAUSE_MAX_MS).await;
        }
    }

    async fn finish(self) -> Result<(), String> {
        let Workload { cluster, record, clients, lists, accounts } = self;
        healing::settle(cluster, record).await?;
        healing::await_transactions(cluster, record).await;
        accounts.audit(&clients[0]).await?;
        lists.read_transaction_lists(&clients[0]).await?;
        healing::settle(cluster, record).await?;
        let ring = operators::newest_ring(cluster).ok_or("no ring map")?;
        if ring.tablets.iter().flat_map(|place| &place.voters).any(|node| node.0 > u64::from(SERVERS)) {
            record.count("seeds with moved replicas");
        }
        *record.last.borrow_mut() = Some(healing::final_state(cluster, &ring));
        Ok(())
    }
}

async fn play(record: Rc<Record>) -> Result<(), String> {
    let cluster = Cluster::new(SERVERS, 2 + world().draw(3) as u16, 0);
    bootstrap(&cluster).await?;
    let mut feed = FeedReader::start(&cluster).await?;
    let workload = Workload {
        cluster: &cluster,
        record: &record,
        clients: CLIENTS
            .map(|number| Client::new(number, &cluster, cluster.initial_members.clone()))
            .collect(),
        lists: Clients::new(record.clone()),
        accounts: Accounts::new(&record),
    };
    let round_of_move = world().chance(MOVE_PERCENT).then(|| world().draw(ROUNDS));
    for round in 0..ROUNDS {
        tracing::info!(round, "round begins");
        if round_of_move == Some(round) {
            operators::grow(&cluster, &record).await;
            Retry::within(MOVE_WAIT, POLL_INTERVAL).until(|| is_ring_changing(&cluster)).await;
        }
        workload.round(&mut feed).await;
    }
    workload.finish().await
}

fn run(seed: u64) -> Run {
    run_and_check(seed, None, play)
}

#[test]
fn random_transactions_stay_atomic_under_faults_at_each_commit_step() {
    let totals = check_seeds("random_transactions", SEEDS, run);
    totals.expect(SEEDS, EXPECTED_EVENTS.into_iter().chain(aimed_faults::crash_events()));
}

#[test]
fn a_seed_of_transactions_runs_the_same_each_time() {
    for seed in 1..=4 {
        assert_eq!(run(seed).digest, run(seed).digest, "seed {seed}");
    }
}
