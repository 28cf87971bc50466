//! Finishes the transactions whose coordinator has failed, and reports the keys that stay locked.
//!
//! The leader of a tablet with an old part asks the deciding tablet for the outcome. The leader of a tablet
//! with an old commit record resolves its parts. Every replica measures the ages, so a new leader acts at
//! once.
//!
//! *Invariant (N4):* every lock ends once its tablets have quorums. No timeout alone releases it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_base::mutant::Mutant;
use dkc_cluster::control::{Blob, LockedKeys};
use dkc_kv::Key;
use dkc_kv::operation::transaction::{AttemptId, TransactionStep};
use dkc_platform::worker;
use dkc_raft::Group;
use dkc_router::{RouteError, Router};
use dkc_tablet::transactions::{CommitRecord, PreparedPart, Transactions};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::steps::{inquire, resolve};
use crate::state::replicas::Replicas;

/// The age from which a part or a commit record is recovered.
const RECOVERY_AGE: Duration = Duration::from_millis(500);
/// The age from which it is reported, and snapshots and splits no longer wait for it.
const STUCK_AGE: Duration = Duration::from_secs(3);
/// The interval of the search while the server has an unfinished transaction.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// A report names this many keys of a tablet and a namespace, shortened to this many bytes.
const REPORTED_KEYS_MAX: usize = 5;
const REPORTED_KEY_MAX_BYTES: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Record {
    Part(TabletId, AttemptId),
    Commit(TabletId, AttemptId),
}

struct Recovery {
    router: Router,
    first_seen: BTreeMap<Record, Instant>,
    /// The records for which `jobs` has a job.
    started: BTreeSet<Record>,
    jobs: FuturesUnordered<BoxFuture<'static, (Record, Result<(), RouteError>)>>,
}

/// Runs the recovery, and keeps `report` up to date.
pub(crate) async fn run(replicas: &Replicas, router: Router, report: &Mutex<Vec<LockedKeys>>) {
    let (first_seen, started, jobs) = Default::default();
    let mut recovery = Recovery { router, first_seen, started, jobs };
    loop {
        let (before, mut locked) = (std::mem::take(&mut recovery.first_seen), Vec::new());
        for group in replicas.tablets() {
            let inspect = |all: &Transactions| recovery.inspect(&group, all, &before, &mut locked);
            group.set_has_stuck_transaction(
                group.machine.has_unfinished_transactions() && group.machine.with_transactions(inspect),
            );
        }
        *report.lock() = locked;
        let interval = if recovery.first_seen.is_empty() { IDLE_INTERVAL } else { ACTIVE_INTERVAL };
        tokio::select! {
            biased;
            () = recovery.drive_jobs() => {}
            () = worker::tick(interval) => {}
        }
    }
}

impl Recovery {
    /// Drives the jobs, and never returns.
    async fn drive_jobs(&mut self) {
        while let Some((record, result)) = self.jobs.next().await {
            self.started.remove(&record);
            if let Err(error) = result {
                worker::failed!(debug, %error, "transaction not finished; will retry");
            }
        }
        std::future::pending().await
    }

    /// Starts the jobs for one tablet, and returns whether it has a stuck transaction.
    fn inspect(
        &mut self,
        group: &Group,
        transactions: &Transactions,
        before: &BTreeMap<Record, Instant>,
        report: &mut Vec<LockedKeys>,
    ) -> bool {
        let Some(tablet) = group.id.tablet() else { return false };
        let (now, is_leader, mut is_stuck) = (Instant::now(), group.is_leader(), false);
        let mut age_of = |record| {
            let seen = before.get(&record).copied().unwrap_or(now);
            self.first_seen.insert(record, seen);
            is_stuck |= now - seen >= STUCK_AGE;
            if is_leader { now - seen } else { Duration::ZERO }
        };
        for (id, part) in transactions.parts() {
            let record = Record::Part(tablet, id);
            let age = age_of(record);
            if age >= RECOVERY_AGE && self.started.insert(record) {
                let job = finish_part(self.router.clone(), id, part.decider.clone(), part.key.clone());
                self.jobs.push(job.map(move |result| (record, result)).boxed());
            }
            if let Some(placement) = self.router.placement().filter(|_| age >= STUCK_AGE) {
                add_to_report(report, (tablet, placement.tablet_of(&part.decider)), part, age);
            }
        }
        for (id, commit) in transactions.commits() {
            let record = Record::Commit(tablet, id);
            if age_of(record) >= RECOVERY_AGE && self.started.insert(record) {
                let job = finish_commit(self.router.clone(), id, commit.clone());
                self.jobs.push(job.map(move |result| (record, result)).boxed());
            }
        }
        is_stuck
    }
}

async fn finish_part(router: Router, id: AttemptId, decider: Key, part: Key) -> Result<(), RouteError> {
    let outcome =
        if Mutant::TimeoutUnlocks.is_active() { Some(false) } else { inquire(&router, id, decider).await? };
    match outcome {
        Some(is_committed) => resolve(&router, id, is_committed, vec![part]).await,
        None => Ok(()),
    }
}

async fn finish_commit(router: Router, id: AttemptId, commit: CommitRecord) -> Result<(), RouteError> {
    resolve(&router, id, true, commit.writers).await?;
    router.execute(TransactionStep::Forget(id).at(commit.decider).into_command()).await.map(drop)
}

fn add_to_report(
    report: &mut Vec<LockedKeys>,
    tablets: (TabletId, TabletId),
    part: &PreparedPart,
    age: Duration,
) {
    let ((tablet, deciding_tablet), namespace) = (tablets, part.key.namespace.clone());
    let is_same =
        |known: &LockedKeys| (known.tablet, known.deciding_tablet) == tablets && known.namespace == namespace;
    let at = report.iter().position(is_same).unwrap_or(report.len());
    if at == report.len() {
        report.push(LockedKeys {
            tablet,
            deciding_tablet,
            namespace,
            count: 0,
            keys: Vec::new(),
            locked_s: 0,
        });
    }
    let (entry, keys) = (&mut report[at], BTreeSet::from_iter(part.keys()));
    entry.count += keys.len() as u64;
    entry.locked_s = entry.locked_s.max(age.as_secs());
    let named = keys.into_iter().take(REPORTED_KEYS_MAX - entry.keys.len());
    entry.keys.extend(named.map(|key| Blob::from_bytes(&key[..key.len().min(REPORTED_KEY_MAX_BYTES)])));
}
