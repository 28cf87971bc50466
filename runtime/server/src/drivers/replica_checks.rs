//! Watches this server's replicas. One worker tells the other replicas of a tablet when the local one has
//! stopped applying entries. Another rebuilds the replicas that cannot be read. A third compares the replicas
//! of the tablets that this server leads, one tablet at a time. The simulation runs none of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkc_cluster::control::{Comparison, FREQUENT_ELECTIONS, ReplicaProblems};
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;
use dkc_platform::worker;
use dkc_raft::{Group, RepairError, ReplicaMessage};

use crate::state::replicas::Replicas;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Once in this many polls, the server releases unused storage snapshots, and exchanges its status with the
/// other replicas of each tablet whose replicas are known to differ.
const POLLS_PER_EXCHANGE: u32 = 10;
/// A leader spreads the comparisons of all its tablets over this time. Its pauses are randomly shortened by
/// up to half, so a round ends somewhat sooner. A comparison wakes a hibernating tablet.
const ROUND_DURATION: Duration = Duration::from_secs(24 * 3600);
/// The longest pause before a server's first comparison after its start, so that a server that restarts often
/// still compares tablets. It is also the longest pause while the server leads no tablet.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The pause after a round in which the rebuild of an unreadable replica has failed.
const REBUILD_PAUSE: Duration = Duration::from_secs(5);
/// A background comparison needs room for this fraction (1/n) of the server's data, beyond the reserve.
const COMPARISON_ROOM_DIVISOR: u64 = 10;

pub(crate) struct ReplicaChecks {
    replicas: Arc<Replicas>,
    comparisons: AtomicU64,
    rebuilds: AtomicU64,
}

impl ReplicaChecks {
    pub(crate) fn new(replicas: Arc<Replicas>) -> ReplicaChecks {
        ReplicaChecks { replicas, comparisons: AtomicU64::new(0), rebuilds: AtomicU64::new(0) }
    }

    pub(crate) fn problems(&self) -> ReplicaProblems {
        let tablets = self.replicas.tablets();
        ReplicaProblems {
            stopped: tablets.iter().filter_map(|group| group.stopped()).collect(),
            differences: tablets.iter().filter_map(|group| group.difference()).collect(),
            frequent_elections: Some(self.recent_elections()).filter(|count| *count >= FREQUENT_ELECTIONS),
            locked_keys: Vec::new(),
        }
    }

    /// The highest number of recent needless elections in any group of this server.
    pub(crate) fn recent_elections(&self) -> u32 {
        self.replicas.all().iter().map(|group| group.recent_elections()).max().unwrap_or(0)
    }

    /// The number of comparisons that this server has completed since it started.
    pub(crate) fn comparisons(&self) -> u64 {
        self.comparisons.load(Ordering::Relaxed)
    }

    /// The number of unreadable replicas that this server has rebuilt by itself since it started.
    pub(crate) fn rebuilds(&self) -> u64 {
        self.rebuilds.load(Ordering::Relaxed)
    }

    pub(crate) async fn compare(
        &self,
        group: &Group,
        is_background: bool,
    ) -> Result<Comparison, RepairError> {
        let comparison = group.compare(is_background).await?;
        self.comparisons.fetch_add(1, Ordering::Relaxed);
        Ok(comparison)
    }

    /// Answers another server's message about comparing or repairing a replica. The answer is empty if that
    /// replica is not open here. Returns `None` for other messages.
    pub(crate) async fn answer(&self, body: &[u8]) -> Option<Bytes> {
        let message = ReplicaMessage::decode(body)?;
        let group = self.replicas.get(message.group()).filter(|group| group.id.tablet().is_some());
        let Some(group) = group else { return Some(Bytes::new()) };
        Some(group.answer_replica(message.from, message.question).await)
    }

    /// Rebuilds the replicas that cannot be read. It takes one at a time, so that the copies share the rate
    /// limit and the disk's free space. Never returns.
    pub(crate) async fn rebuild_unreadable(self: Arc<Self>) {
        let mut retry = Retry::unlimited(REBUILD_PAUSE);
        loop {
            worker::tick(POLL_INTERVAL).await;
            let mut has_failed = false;
            for group in self.replicas.tablets() {
                if !group.stopped().is_some_and(|stopped| stopped.is_unreadable()) {
                    continue;
                }
                let outcome = if self.replicas.has_room_for(group.machine.size_bytes()) {
                    // In its own task, the rebuild is not cancelled halfway.
                    let group = group.clone();
                    dkc_platform::task::spawn(async move { group.rebuild_if_unreadable().await })
                        .await
                        .ok()
                        .flatten()
                } else {
                    Some(Err(RepairError::Refused("the disk has no room for a copy".into())))
                };
                match outcome {
                    Some(Ok(())) => {
                        self.rebuilds.fetch_add(1, Ordering::Relaxed);
                        dkc_platform::activity::happened(format!(
                            "rebuilt its unreadable replica of group {}",
                            group.id
                        ));
                    }
                    Some(Err(error)) => {
                        worker::failed!(warn, %error, "unreadable replica not rebuilt; will retry", group = %group.id);
                        has_failed = true;
                    }
                    None => {}
                }
            }
            if has_failed {
                retry.sleep().await;
            }
        }
    }

    /// Tells the other replicas of a tablet when the local one has stopped applying entries, or when their
    /// data is known to differ. Also releases storage snapshots that a repair or comparison no longer reads.
    /// Never returns.
    pub(crate) async fn keep_reporting(self: Arc<Self>) {
        for poll in (0..POLLS_PER_EXCHANGE).cycle() {
            worker::tick(POLL_INTERVAL).await;
            let report = async |group: Arc<Group>| {
                group.report_stop().await;
                if poll == 0 {
                    group.release_unused_snapshots();
                    group.leave_comparison_if(&|| !self.has_room_to_compare());
                    if group.difference().is_some() {
                        group.exchange_views().await;
                    }
                }
            };
            join_all(self.replicas.tablets().into_iter().map(report)).await;
        }
    }

    fn has_room_to_compare(&self) -> bool {
        self.replicas.has_room_for(self.replicas.live_bytes() / COMPARISON_ROOM_DIVISOR)
    }

    /// Compares the replicas of each tablet that this server leads, about once per `ROUND_DURATION`. The
    /// order is random, so that a server that restarts before it finishes a round does not always miss the
    /// same tablets. Never returns.
    pub(crate) async fn keep_comparing(self: Arc<Self>) {
        let led = || -> Vec<Arc<Group>> {
            self.replicas.tablets().into_iter().filter(|group| group.is_leader()).collect()
        };
        let (mut compared, mut pause) = (BTreeSet::new(), FIRST_PAUSE_MAX.min(round_duration()));
        loop {
            // Sleep for a random 50 to 100 % of the pause, so that servers that started together do not all
            // compare at the same time.
            let share = 0.5 + (dkc_platform::random::unique_u64() % 1_000) as f64 / 2_000.0;
            worker::sleep(pause.mul_f64(share)).await;
            let mut due = led();
            pause = if due.is_empty() {
                FIRST_PAUSE_MAX.min(round_duration())
            } else {
                round_duration() / due.len() as u32
            };
            if due.iter().all(|group| compared.contains(&group.id)) {
                compared.clear();
            }
            due.retain(|group| !compared.contains(&group.id));
            let Some(at) = (dkc_platform::random::unique_u64() as usize).checked_rem(due.len()) else {
                continue;
            };
            let group = due.swap_remove(at);
            drop(due);
            compared.insert(group.id);
            if group.voters().len() > 1
                && let Err(error) = self.compare(&group, true).await
            {
                worker::failed!(info, %error, "replicas not compared", group = %group.id);
            }
        }
    }
}

fn round_duration() -> Duration {
    #[cfg(debug_assertions)]
    if let Some(ms) = dkc_raft::injected::word("compare-every-ms").and_then(|ms| ms.parse().ok()) {
        return Duration::from_millis(ms);
    }
    ROUND_DURATION
}
