//! Exposes each mutant of the commit protocol with a fixed schedule.
//!
//! The test plays the coordinator through a server's router, so it chooses the time of each step. It never
//! resolves its part, like a coordinator that has crashed. The servers' recovery must do that.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use dkc_base::mutant::Mutant;
use dkc_kv::operation::StringAct;
use dkc_kv::operation::transaction::{AttemptId, Decision, RESTART, TransactionStep};
use dkc_kv::{Key, Operations, Reply, Value};
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::world;
use dkc_raft::observe::set_step_observer;
use tokio::time::sleep;

use super::backups::{FeedReader, check_snapshot};
use super::expiry;
use crate::accounts::{ACCOUNTS, Accounts, account, balance, increment, key_beside, operation, transaction};
use crate::clients::{Client, client_host};
use crate::cluster::Cluster;
use crate::record::Record;
use crate::scenario::{bootstrap, run_and_check};
use crate::transactions::{send, watch};
use crate::{accounts, healing, layouts};

const SEEDS: u64 = 3;
/// An account of the deciding tablet, and one of the other tablet.
const DECIDING: usize = 0;
const PARTICIPATING: usize = ACCOUNTS - 1;
const AMOUNT: i64 = 5;
const ATTEMPT: AttemptId = AttemptId { began_ms: 1, nonce: 1, number: 0, generation: 0 };
/// After this time, a new cluster's leaders stay in place and its clocks agree.
const SETTLE_TIME: Duration = Duration::from_secs(7);
/// A delay that suffices for a write and a read, but does not start the recovery.
const SHORT_DELAY: Duration = Duration::from_millis(200);
/// A time to live that outlasts a run.
const LONG_TTL_MS: u64 = 3_600_000;

struct Stage {
    cluster: Cluster,
    client: Client,
    record: Rc<Record>,
}

impl Stage {
    async fn step(&self, part: Operations, step: TransactionStep) -> Result<Reply, String> {
        let member = self.cluster.any_running().ok_or("no server runs")?;
        let (router, command) = (member.router().ok_or("no router")?, part.with_step(step).into_command());
        let result = member.ask(async move { router.execute(command).await }).await;
        result.ok_or("a step got no reply")?.map_err(|error| format!("a step failed: {error}"))
    }

    /// Prepares the other tablet's part, and returns its answers.
    async fn prepare(&self, part: Operations) -> Result<Vec<Value>, String> {
        let step = TransactionStep::Prepare { id: ATTEMPT, decider: account(DECIDING), holds_locks: false };
        match self.step(part, step).await? {
            Reply::Value(Value::Array(answers)) => Ok(answers),
            other => Err(format!("the preparation was answered with {other:?}")),
        }
    }

    async fn prepare_credit(&self) -> Result<(), String> {
        self.prepare(credit()).await.map(drop)
    }

    /// Sends the decision, which debits the deciding account. `writers` are the accounts that the prepared
    /// part changes. Returns whether the attempt has committed.
    async fn decide(&self, writers: &[usize]) -> Result<bool, String> {
        let writers = writers.iter().copied().map(account).collect();
        let decision =
            Decision { id: ATTEMPT, holds_locks: true, writers, positions: vec![0], ..Decision::default() };
        let debit = transaction(vec![increment(&account(DECIDING), -AMOUNT)]);
        match self.step(debit, TransactionStep::Decide(decision)).await? {
            Reply::Value(Value::Array(_)) => Ok(true),
            RESTART => Ok(false),
            other => Err(format!("the decision was answered with {other:?}")),
        }
    }

    async fn commit(&self, writers: &[usize]) -> Result<(), String> {
        if self.decide(writers).await? { Ok(()) } else { Err("a timely decision did not commit".into()) }
    }

    async fn balance(&self, number: usize) -> Result<i64, String> {
        let found = balance(&self.client, &self.record, number).await;
        found.ok_or_else(|| format!("account {number} cannot be read"))
    }
}

fn credit() -> Operations {
    transaction(vec![increment(&account(PARTICIPATING), AMOUNT)])
}

async fn play(
    record: Rc<Record>,
    tablets: u16,
    schedule: &impl AsyncFn(&Stage) -> Result<(), String>,
) -> Result<(), String> {
    let cluster = Cluster::of_size(3, tablets);
    bootstrap(&cluster).await?;
    sleep(SETTLE_TIME).await;
    let client = Client::new(1, &cluster, cluster.initial_members.clone());
    let stage = Stage { cluster, client, record };
    // Like every coordinator, record the feature before the tablet's first decision.
    let empty = Operations { key: account(DECIDING), watched: Some(Vec::new()), all: Vec::new() };
    stage.step(empty, TransactionStep::Conclude(None)).await?;
    schedule(&stage).await?;
    healing::await_transactions(&stage.cluster, &stage.record).await;
    Ok(())
}

/// Asserts that the schedule has no violation, and that each mutant causes one with its label.
#[track_caller]
fn check(mutants: &[(Mutant, &str)], schedule: impl AsyncFn(&Stage) -> Result<(), String>) {
    check_with_tablets(2, mutants, schedule);
}

#[track_caller]
fn check_with_tablets(
    tablets: u16,
    mutants: &[(Mutant, &str)],
    schedule: impl AsyncFn(&Stage) -> Result<(), String>,
) {
    crate::show_log();
    let schedule = &schedule;
    for seed in 1..=SEEDS {
        let found = run_and_check(seed, None, |record| play(record, tablets, schedule)).violations;
        assert!(found.is_empty(), "seed {seed}: {}", found.join("\n    "));
    }
    for &(mutant, label) in mutants {
        let run =
            |seed| run_and_check(seed, Some(mutant), |record| play(record, tablets, schedule)).violations;
        let found: Vec<String> = (1..=SEEDS).flat_map(run).collect();
        let is_noticed = found.iter().any(|violation| violation.starts_with(label));
        assert!(is_noticed, "{mutant:?} does not violate {label} in seeds 1 to {SEEDS}: {found:?}");
        println!("{mutant:?}: {}", found[0]);
    }
}

#[test]
fn a_read_waits_until_a_committed_transaction_is_applied() {
    check(&[(Mutant::ReadIgnoresLock, "N1")], async |stage: &Stage| {
        stage.prepare_credit().await?;
        stage.commit(&[PARTICIPATING]).await?;
        let found = stage.balance(PARTICIPATING).await?;
        if found != AMOUNT {
            stage.record.violate(format!("N1: a read after the commit found {found} instead of {AMOUNT}"));
        }
        Ok(())
    });
}

/// A real decision is this late if its coordinator loses the leadership and regains it. The leader in between
/// does not know that the attempt is running, so it puts the inquiry into the log.
#[test]
fn a_transaction_cannot_commit_after_recovery_has_aborted_it() {
    let mutants = [(Mutant::TimeoutUnlocks, "N1"), (Mutant::DecisionIgnoresAbort, "N1")];
    check(&mutants, async |stage: &Stage| {
        stage.prepare_credit().await?;
        healing::await_transactions(&stage.cluster, &stage.record).await;
        stage.decide(&[PARTICIPATING]).await?;
        Accounts::new(&stage.record).read_sum(&stage.client).await.ok_or("the accounts cannot be read")?;
        Ok(())
    });
}

#[test]
fn a_write_to_a_watched_key_waits_for_the_decision() {
    check(&[(Mutant::WatchedKeyNotLocked, "N1")], async |stage: &Stage| {
        let (client, record, key) = (&stage.client, &*stage.record, account(PARTICIPATING));
        let version = watch(client, record, key.clone()).await.ok_or("the key cannot be watched")?;
        stage.prepare(Operations { key, watched: Some(vec![version]), all: Vec::new() }).await?;
        let rival = async {
            send(client, record, credit()).await.map_err(|status| format!("the write is {status:?}"))?;
            stage.balance(DECIDING).await
        };
        let decision = async {
            sleep(SHORT_DELAY).await;
            stage.commit(&[]).await
        };
        let (found, committed) = tokio::join!(biased; rival, decision);
        committed?;
        if found? != -AMOUNT {
            record.violate("N1: a transaction took effect after a write to its watched key".into());
        }
        Ok(())
    });
}

#[test]
fn a_marker_waits_until_a_committed_transaction_is_applied() {
    check(&[(Mutant::MarkerIgnoresCommit, "N5")], async |stage: &Stage| {
        let mut feed = FeedReader::start(&stage.cluster).await?;
        stage.prepare_credit().await?;
        stage.commit(&[PARTICIPATING]).await?;
        feed.check_marker(&stage.cluster, &stage.record).await.ok_or("no marker could be checked")?;
        Ok(())
    });
}

#[test]
fn a_snapshot_waits_until_a_committed_transaction_is_applied() {
    check(&[], async |stage: &Stage| {
        stage.prepare_credit().await?;
        stage.commit(&[PARTICIPATING]).await?;
        check_snapshot(&stage.cluster, &stage.record).await.ok_or("no snapshot could be checked")?;
        Ok(())
    });
}

#[test]
fn a_transaction_applied_late_sets_the_expiry_that_the_client_was_told() {
    check(&[(Mutant::ResolveUsesCurrentClock, "N3")], async |stage: &Stage| {
        let key = account(PARTICIPATING);
        let answers = stage.prepare(transaction(expiry::update(&key, Some(LONG_TTL_MS)))).await?;
        stage.commit(&[PARTICIPATING]).await?;
        expiry::compare(&stage.client, &stage.record, &key, &answers)
            .await
            .ok_or("the key cannot be read")?;
        Ok(())
    });
}

#[test]
fn a_layout_switches_only_after_a_committed_transaction_is_applied() {
    check(&[(Mutant::FenceIgnoresPreparedParts, "N1")], async |stage: &Stage| {
        stage.prepare_credit().await?;
        stage.commit(&[PARTICIPATING]).await?;
        layouts::change(&stage.cluster, &stage.record, &accounts::namespace(), false).await?;
        Accounts::new(&stage.record).read_sum(&stage.client).await.ok_or("the accounts cannot be read")?;
        Ok(())
    });
}

/// The first leader's replies never reach the client, which retries with the next leader after the switch.
#[test]
fn a_write_that_is_retried_after_a_layout_switch_is_applied_once() {
    check(&[(Mutant::MovedCheckedBeforeSession, "X1")], async |stage: &Stage| {
        let (cluster, client, record) = (&stage.cluster, &stage.client, &*stage.record);
        let write_both = async || {
            let transfer =
                [increment(&account(PARTICIPATING), AMOUNT), increment(&account(DECIDING), -AMOUNT)];
            let writes = [credit(), transaction(transfer.into())].map(|write| send(client, record, write));
            futures::future::try_join_all(writes).await.map_err(|status| format!("a write is {status:?}"))
        };
        write_both().await?;
        let leader = cluster.all().into_iter().find(|member| member.leads(&account(PARTICIPATING)));
        let leader = leader.ok_or("the tablet has no leader")?;
        world().network().cut(leader.host(), &client_host(1));
        let switch = async {
            sleep(SHORT_DELAY).await;
            let changed = layouts::change(cluster, record, &accounts::namespace(), false).await;
            leader.end(CrashKind::Kill);
            changed
        };
        let (written, changed) = tokio::join!(biased; write_both(), switch);
        changed.and(written)?;
        let found = stage.balance(PARTICIPATING).await?;
        if found != 4 * AMOUNT {
            record.violate(format!("X1: four credits of {AMOUNT} have left the balance {found}"));
        }
        Ok(())
    });
}

/// Commits a transaction on three of four tablets, and returns whether it had to release a lock. Its last
/// part waits for an abandoned younger attempt, whose recovery takes longer than the coordinator's patience.
async fn restarts_for_a_slow_part(stage: &Stage, padding_bytes: usize) -> Result<bool, String> {
    let id = AttemptId { began_ms: u64::MAX, ..ATTEMPT };
    let (middle, has_restarted) = (account(ACCOUNTS / 2), Rc::new(Cell::new(false)));
    let observed = has_restarted.clone();
    stage
        .step(credit(), TransactionStep::Prepare { id, decider: middle.clone(), holds_locks: false })
        .await?;
    set_step_observer(Some(Box::new(move |_: &Key, step: &TransactionStep, _: &Reply| {
        if matches!(step, TransactionStep::Resolve { id: other, is_committed: false } if *other != id) {
            observed.set(true);
        }
    })));
    let padding = StringAct::Append { value: vec![0_u8; padding_bytes].into() };
    let all = vec![
        operation(&key_beside(DECIDING, &format!("padding{padding_bytes}")), padding),
        increment(&middle, -AMOUNT),
        increment(&account(PARTICIPATING), AMOUNT),
    ];
    let sent = send(&stage.client, &stage.record, transaction(all)).await;
    healing::await_transactions(&stage.cluster, &stage.record).await;
    set_step_observer(None);
    sent.map(|_| has_restarted.get()).map_err(|status| format!("the transaction is {status:?}"))
}

#[test]
fn only_a_large_transaction_keeps_its_locks_while_a_part_is_slow() {
    check_with_tablets(4, &[], async |stage: &Stage| {
        // The first transaction may start late, because it opens connections and sessions.
        restarts_for_a_slow_part(stage, 1).await?;
        if !restarts_for_a_slow_part(stage, 1).await? {
            return Err("a small transaction has kept its locks".into());
        }
        if restarts_for_a_slow_part(stage, 1 << 20).await? {
            return Err("a large transaction got no overtime".into());
        }
        Ok(())
    });
}
