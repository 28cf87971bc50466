//! Runs moves, pops, scripts and flushes under aimed faults, with and without changes of their layout.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_history::commands::Command;
use dkc_kv::operation::evaluated::Purpose;
use dkc_kv::operation::transaction::{RESTART, TransactionStep};
use dkc_kv::{Reply, Write};
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::world;
use dkc_raft::observe::set_write_observer;
use futures::future::join_all;

use super::{MOVE_PERCENT, PAUSE_MAX_MS, ROUNDS, SERVERS, SPLIT_PERCENT, aimed_faults};
use crate::clients::{CLIENTS, Client, pause};
use crate::cluster::Cluster;
use crate::record::Record;
use crate::scenario::{bootstrap, run_and_check};
use crate::{check_seeds, commands, healing, layouts, operators};

const COMMAND_SEEDS: u64 = 10;
const LAYOUT_SEEDS: u64 = 20;
const TASKS_PER_CLIENT: usize = 2;
/// The number of requests that each task sends in a burst.
const BURST: u64 = 6;
/// Each request lengthens its task's longest pause by this, so that a slow change of layout stays cheap.
const PAUSE_GROWTH_MS: u64 = 6;
/// The longest time from the start of a change to a split, or to a fault in the commit protocol.
const DELAY_MAX_MS: u64 = 400;
/// The share of the changes whose fault follows a step of a transaction instead of a write of the driver.
const COMMIT_FAULT_PERCENT: u64 = 25;

/// The steps that show that the workload reaches each path of an evaluation. Every replica counts them.
const PATHS: [&str; 5] = [
    "flushes prepared",
    "locks taken before an evaluation",
    "evaluated parts refused",
    "evaluated parts prepared",
    "evaluations committed across tablets",
];

fn path_of(write: &Write, reply: &Reply) -> Option<&'static str> {
    let Write::Operations(part) = write else { return None };
    let [flushed, locked, refused, prepared, committed] = PATHS;
    match (part.step()?, part.check().map(|check| check.purpose)) {
        (_, Some(Purpose::Commit)) if *reply == RESTART => Some(refused),
        _ if !matches!(reply, Reply::Value(_)) => None,
        (TransactionStep::Prepare { .. }, _) if part.flushes_across_tablets() => Some(flushed),
        (TransactionStep::Prepare { .. }, Some(Purpose::Lock)) => Some(locked),
        (TransactionStep::Prepare { .. }, Some(_)) => Some(prepared),
        (TransactionStep::Decide(decision), Some(_)) if !decision.writers.is_empty() => Some(committed),
        _ => None,
    }
}

struct Stage {
    cluster: Cluster,
    record: Rc<Record>,
    clients: Vec<Client>,
    namespace: Namespace,
}

impl Stage {
    async fn start(record: Rc<Record>, is_spread: bool) -> Result<Stage, String> {
        Stage::on(Cluster::new(SERVERS, 2 + world().draw(3) as u16, 0), record, is_spread).await
    }

    async fn on(cluster: Cluster, record: Rc<Record>, is_spread: bool) -> Result<Stage, String> {
        bootstrap(&cluster).await?;
        healing::settle(&cluster, &record).await?;
        let clients = CLIENTS.map(|it| Client::new(it, &cluster, cluster.initial_members.clone())).collect();
        Ok(Stage { cluster, record, clients, namespace: commands::namespace(is_spread) })
    }

    /// Lets each task send a burst of requests, and more for as long as `continues` is set.
    async fn send_requests(&self, continues: &Cell<bool>) {
        let tasks = self.clients.iter().flat_map(|client| [client; TASKS_PER_CLIENT]);
        join_all(tasks.map(|client| async move {
            for sent in (0_u64..).take_while(|sent| *sent < BURST || continues.get()) {
                pause(PAUSE_MAX_MS + sent.saturating_sub(BURST) * PAUSE_GROWTH_MS).await;
                commands::send_random(client, &self.record, &self.namespace).await;
            }
        }))
        .await;
    }

    async fn burst(&self) {
        self.send_requests(&Cell::new(false)).await;
    }

    /// Sometimes splits a tablet, or moves replicas to a fourth server.
    async fn change_ring(&self, delay_max_ms: u64) {
        pause(delay_max_ms).await;
        if world().chance(SPLIT_PERCENT) {
            operators::split_one(&self.cluster, &self.record).await;
        } else if world().chance(MOVE_PERCENT / ROUNDS) {
            operators::grow(&self.cluster, &self.record).await;
        }
    }

    async fn change_layout(&self) -> Result<(), String> {
        let (cluster, record, is_changing) = (&self.cluster, &*self.record, Cell::new(true));
        let fault = async {
            if world().chance(COMMIT_FAULT_PERCENT) {
                pause(DELAY_MAX_MS).await;
                aimed_faults::strike(cluster, record).await;
            } else {
                aimed_faults::strike_layout_change(cluster, record).await;
            }
        };
        let change = async {
            let result = layouts::change_or_abort(cluster, record, &self.namespace).await;
            is_changing.set(false);
            result
        };
        let (requests, ring) = (self.send_requests(&is_changing), self.change_ring(DELAY_MAX_MS));
        let (.., result) = tokio::join!(biased; fault, requests, ring, change);
        result
    }

    /// Changes the layout in both directions, without any further fault.
    async fn change_layout_and_back(&self) -> Result<(), String> {
        for _ in 0..2 {
            let change = layouts::change(&self.cluster, &self.record, &self.namespace, false);
            tokio::join!(biased; change, self.burst()).0?;
        }
        Ok(())
    }

    async fn finish(&self) -> Result<(), String> {
        let (cluster, record) = (&self.cluster, &*self.record);
        healing::settle(cluster, record).await?;
        healing::await_transactions(cluster, record).await;
        commands::read_all(&self.clients[0], record, &self.namespace).await?;
        healing::settle(cluster, record).await?;
        let ring = operators::newest_ring(cluster).ok_or("no ring map")?;
        *record.last.borrow_mut() = Some(healing::final_state(cluster, &ring));
        Ok(())
    }
}

pub async fn play_commands(record: Rc<Record>) -> Result<(), String> {
    let stage = Stage::start(record.clone(), true).await?;
    set_write_observer(Some(Box::new(move |write: &Write, reply: &Reply| {
        if let Some(path) = path_of(write, reply) {
            record.count(path);
        }
    })));
    for _ in 0..ROUNDS {
        let fault = aimed_faults::strike(&stage.cluster, &stage.record);
        tokio::join!(biased; fault, stage.burst(), stage.change_ring(PAUSE_MAX_MS));
    }
    set_write_observer(None);
    stage.finish().await
}

pub async fn play_layouts(record: Rc<Record>) -> Result<(), String> {
    let is_spread = world().chance(50);
    let stage = Stage::start(record, is_spread).await?;
    stage.burst().await;
    stage.change_layout().await?;
    // A new client has not learned of the move from a write. Its reads may fail so soon after a fault.
    let reader = Client::new(CLIENTS.end() + 1, &stage.cluster, stage.cluster.initial_members.clone());
    let _ = commands::read_all(&reader, &stage.record, &stage.namespace).await;
    stage.change_layout().await?;
    stage.finish().await
}

#[test]
fn random_commands_across_slots_stay_strictly_serializable() {
    let totals =
        check_seeds("random_commands", COMMAND_SEEDS, |seed| run_and_check(seed, None, play_commands));
    totals.expect(COMMAND_SEEDS, Command::KINDS.into_iter().chain(PATHS));
}

#[test]
fn random_layout_changes_keep_commands_strictly_serializable() {
    let totals = check_seeds("random_layout", LAYOUT_SEEDS, |seed| run_and_check(seed, None, play_layouts));
    let events = Command::KINDS.into_iter().chain(layouts::OUTCOMES).chain(aimed_faults::LAYOUT_MOMENTS);
    totals.expect(LAYOUT_SEEDS, events);
}

#[test]
fn a_layout_changes_while_any_one_host_is_off() {
    for host in 0..SERVERS {
        let run = run_and_check(host.into(), None, |record| async move {
            let stage = Stage::on(Cluster::new(SERVERS, 3, 0), record, false).await?;
            stage.burst().await;
            stage.cluster.all()[host as usize].end(CrashKind::PowerCut);
            stage.change_layout_and_back().await?;
            healing::repair(&stage.cluster).await;
            stage.finish().await
        });
        assert!(run.violations.is_empty(), "host {host}: {:?}", run.violations);
    }
}

#[test]
fn a_layout_changes_between_distant_regions() {
    for round_trip_ms in [40, 200] {
        let run = run_and_check(round_trip_ms, None, |record| async move {
            let cluster = Cluster::with_latency(
                dkc_cluster::config::Parameters::default().read,
                Duration::from_millis(round_trip_ms),
                round_trip_ms,
            );
            let stage = Stage::on(cluster, record, false).await?;
            stage.change_layout_and_back().await?;
            stage.finish().await
        });
        assert!(run.violations.is_empty(), "{round_trip_ms} ms: {:?}", run.violations);
    }
}

#[test]
fn a_seed_of_layout_changes_runs_the_same_each_time() {
    for seed in 1..=2 {
        let digest = || run_and_check(seed, None, play_layouts).digest;
        assert_eq!(digest(), digest(), "seed {seed}");
    }
}
