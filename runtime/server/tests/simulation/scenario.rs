//! Runs the simulation for one seed.
//!
//! It bootstraps a cluster and starts clients. During the safety phase, it injects faults and operators
//! change the cluster. It then repairs all faults, waits for the cluster to converge and reads all data
//! again.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use dkc_base::ids::{NodeId, TabletId};
use dkc_base::mutant::Mutant;
use dkc_platform::simulation;
use dkc_platform::simulation::world;
use dkc_raft::observe;
use dkc_router::Router;
use dkc_storage::has_position_of;
use tokio::time::Instant;

use crate::clients::{CLIENTS, Client, Clients, pause};
use crate::cluster::Cluster;
use crate::record::{NewVoter, Record};
use crate::{commands, disk_rollback, faults, healing, layouts, operators};

/// The minimum length of the safety phase, in simulated milliseconds. The seed adds up to `SAFETY_MORE_MS`.
const SAFETY_MIN_MS: u64 = 5_000;
const SAFETY_MORE_MS: u64 = 6_000;
/// How long clients keep working after the repair, so that they observe the writes with unknown outcomes.
const EPILOGUE: Duration = Duration::from_millis(1_500);
/// The interval at which `observe` inspects the servers.
const OBSERVE: Duration = Duration::from_millis(10);
/// One in this many seeds has two regions, with a round-trip time of up to `FARTHEST_MS` between them.
const REGIONS_EVERY: u64 = 8;
/// One in this many seeds also uses scripts, a stream and publish/subscribe.
const SCRIPTS_EVERY: u64 = 3;
/// One in this many seeds also uses pipelines.
const PIPELINES_EVERY: u64 = 4;
const PIPELINE_STEPS_MAX: u64 = 8;
/// Two in this many seeds also use transactions, or all if `TRANSACTIONS` is set. One more seed sends
/// commands across slots and changes their layout. The number is prime, so they meet every other option.
const TRANSACTIONS_PERIOD: u64 = 11;
const COMMAND_PAUSE_MAX_MS: u64 = 150;
const LAYOUT_PAUSE_MAX_MS: u64 = 3_000;
/// In one of this many seeds, the first servers prefetch rows, as they do from a slow disk.
const SLOW_READS_EVERY: u64 = 5;
const FARTHEST_MS: u64 = 200;
/// The deadline of the last reads grows by this many round trips. Without leases, a read across tablets takes
/// at least six, but the shortest deadline allows only five between the farthest regions.
const LAST_READ_ROUND_TRIPS: u64 = 16;
/// The timeout for bootstrapping the cluster.
const FOUND_MAX: Duration = Duration::from_secs(30);

/// The result of simulating one seed.
pub struct Run {
    pub seed: u64,
    pub violations: Vec<String>,
    pub counts: BTreeMap<&'static str, u64>,
    /// A hash of the clients' history and the final state. Two runs of the same seed must have the same
    /// digest.
    pub digest: u64,
}

/// Runs one seed. `mutant` optionally activates a known bug.
pub fn run(seed: u64, mutant: Option<Mutant>) -> Run {
    run_and_check(seed, mutant, |record| async move { phases(seed, &record).await })
}

/// Runs any scenario in the world of this seed, and passes its record to the checkers.
pub fn run_and_check<F: Future<Output = Result<(), String>>>(
    seed: u64,
    mutant: Option<Mutant>,
    scenario: impl FnOnce(Rc<Record>) -> F,
) -> Run {
    Mutant::set_active(mutant);
    observe::take_applied();
    let record = Rc::new(Record::default());
    simulation::run(seed, || async {
        let outcome = Box::pin(scenario(record.clone())).await;
        *record.unrest.borrow_mut() = outcome.err();
        *record.failure.borrow_mut() = world().failure();
    });
    Mutant::set_active(None);
    *record.applied.borrow_mut() = observe::take_applied();
    let violations = crate::checkers::violations(&record);
    let counts = record.counts.borrow().clone();
    Run { seed, violations, counts, digest: digest(&record) }
}

fn digest(record: &Record) -> u64 {
    use std::hash::{DefaultHasher, Hash, Hasher};
    let mut hasher = DefaultHasher::new();
    format!("{:?}{:?}", record.history.borrow(), record.last.borrow()).hash(&mut hasher);
    format!("{:?}{:?}", record.transactions.borrow(), record.commands.borrow()).hash(&mut hasher);
    record.applied.borrow().len().hash(&mut hasher);
    hasher.finish()
}

/// Bootstraps the cluster, within a time limit.
pub async fn bootstrap(cluster: &Cluster) -> Result<(), String> {
    let bootstrap = tokio::time::timeout(FOUND_MAX, cluster.found()).await;
    bootstrap.map_err(|_| "not founded in time")?.map_err(|reason| format!("not founded: {reason}"))
}

async fn phases(seed: u64, record: &Rc<Record>) -> Result<(), String> {
    let initial_members = [1, 3, 3, 3, 4, 5][world().draw(6) as usize];
    let round_trip_ms = if seed.is_multiple_of(REGIONS_EVERY) { FARTHEST_MS - seed % FARTHEST_MS } else { 0 };
    if round_trip_ms > 0 {
        record.count("worlds with two regions");
        world().network().set_regions(2, Duration::from_millis(round_trip_ms));
    }
    let cluster = Cluster::new(initial_members, 1 + world().draw(3) as u16, round_trip_ms);
    bootstrap(&cluster).await?;
    for member in cluster.running() {
        world().disk(member.host()).set_slow_reads(seed.is_multiple_of(SLOW_READS_EVERY));
    }
    let clients: Vec<Client> =
        CLIENTS.map(|number| Client::new(number, &cluster, cluster.initial_members.clone())).collect();
    let work = Clients::new(record.clone());
    let is_observed = Cell::new(true);
    let working = futures::future::join_all(clients.iter().flat_map(|client| {
        let work = &work;
        [work.work(client), work.work(client)]
    }));
    let has_scripts = seed.is_multiple_of(SCRIPTS_EVERY);
    let scripts = async {
        if has_scripts {
            work.keep_journal(&clients).await;
        }
    };
    let senders = clients.iter().filter(|_| seed % PIPELINES_EVERY == 1);
    let pipelines =
        futures::future::join_all(senders.map(|client| work.send_pipelines(client, PIPELINE_STEPS_MAX)));
    // The test of determinism runs seed 7.
    let has_transactions =
        (7..9).contains(&(seed % TRANSACTIONS_PERIOD)) || std::env::var_os("TRANSACTIONS").is_some();
    let senders = clients.iter().filter(|_| has_transactions);
    let transactions = futures::future::join_all(senders.map(|client| work.send_transactions(client)));
    let has_commands = seed % TRANSACTIONS_PERIOD == 9;
    let moving = commands::namespace(seed % 4 != 3);
    let senders = clients.iter().filter(|_| has_commands);
    let moves = futures::future::join_all(senders.map(|client| {
        let (work, moving) = (&work, &moving);
        async move {
            while !work.is_over.get() {
                commands::send_random(client, record, moving).await;
                pause(COMMAND_PAUSE_MAX_MS).await;
            }
        }
    }));
    let layout_changes = async {
        // Layouts change only in clusters with one region.
        while has_commands && round_trip_ms == 0 && !work.is_over.get() {
            pause(LAYOUT_PAUSE_MAX_MS).await;
            layouts::change_or_abort(&cluster, record, &moving).await?;
        }
        Ok::<(), String>(())
    };
    let fault_phase = async {
        let ended = run_faults(&cluster, record).await;
        work.is_over.set(true);
        is_observed.set(false);
        ended
    };
    let observer = observe(&cluster, record, &is_observed);
    let (.., changed, ended) = tokio::join!(
        biased;
        working, scripts, pipelines, transactions, moves, observer, layout_changes, fault_phase
    );
    ended.and(changed)?;
    finish(&cluster, record, &work, &clients[0]).await?;
    work.read_pipelines(&clients[0]).await?;
    let deadline_ms = cluster.parameters.request_deadline_ms + LAST_READ_ROUND_TRIPS * round_trip_ms;
    clients[0]
        .with_router(async move |router: Router| router.set_deadline(Duration::from_millis(deadline_ms)))
        .await;
    work.read_transaction_lists(&clients[0]).await?;
    commands::read_all(&clients[0], record, &moving).await?;
    if has_scripts { work.read_journal(&clients[0]).await } else { Ok(()) }
}

/// Runs the safety phase and then repairs all faults.
async fn run_faults(cluster: &Cluster, record: &Record) -> Result<(), String> {
    let until = Instant::now() + Duration::from_millis(SAFETY_MIN_MS + world().draw(SAFETY_MORE_MS));
    tokio::join!(
        biased;
        faults::run(cluster, record, until),
        operators::run(cluster, record, until),
        operators::split(cluster, record, until),
        operators::operate(cluster, record, 1, until),
        operators::operate(cluster, record, 2, until),
    );
    healing::repair(cluster).await;
    if world().chance(disk_rollback::WORLDS_PERCENT) {
        disk_rollback::put_back(cluster, record).await;
    }
    tokio::time::sleep(EPILOGUE).await;
    match world().failure() {
        Some(failure) => Err(failure),
        None => Ok(()),
    }
}

async fn finish(cluster: &Cluster, record: &Record, work: &Clients, client: &Client) -> Result<(), String> {
    healing::settle(cluster, record).await?;
    healing::await_transactions(cluster, record).await;
    work.read_all_keys(client).await?;
    healing::let_zombies_rise(cluster, record).await;
    operators::same_name_again(cluster, record).await;
    healing::settle(cluster, record).await?;
    let ring = operators::newest_ring(cluster).ok_or("no ring map")?;
    *record.last.borrow_mut() = Some(healing::final_state(cluster, &ring));
    Ok(())
}

/// Records each replica that becomes a voter, and whether it has any data at that moment. Clients cannot
/// observe this.
async fn observe(cluster: &Cluster, record: &Record, is_observed: &Cell<bool>) {
    // For each tablet, the newest term that had a leader, and the voters in that term.
    let mut known: BTreeMap<TabletId, (u64, BTreeSet<NodeId>)> = BTreeMap::new();
    while is_observed.get() {
        tokio::time::sleep(OBSERVE).await;
        for member in cluster.running() {
            for group in member.server().iter().flat_map(|server| server.replicas().tablets()) {
                let Some(tablet) = group.id.tablet().filter(|_| group.is_leader()) else { continue };
                let (term, voters) = (group.progress().term, group.voters());
                let (newest, before) = known.entry(tablet).or_insert_with(|| (term, voters.clone()));
                // A server that was paused may still believe that it leads, with an outdated set of voters.
                if term < *newest {
                    continue;
                }
                let new_voters: Vec<NodeId> = voters.difference(before).copied().collect();
                // A crash can undo a removal that is not committed, so its voters have not left yet.
                let applied = group.machine.membership();
                before.retain(|node| applied.voter_ids().any(|id| id == node.0));
                before.extend(voters);
                *newest = term;
                for node in new_voters {
                    record_new_voter(cluster, record, tablet, node);
                }
            }
        }
    }
}

fn record_new_voter(cluster: &Cluster, record: &Record, tablet: TabletId, node: NodeId) {
    let member = cluster.running().into_iter().find(|member| member.id() == node);
    // A server that is down cannot be inspected. The merge driver has a separate rule for that case.
    let Some(member) = member else { return };
    let disk = world().disk(member.host());
    let has_state = {
        let disk = disk.lock();
        disk.has_log_of(tablet.group()) || has_position_of(&disk.state, tablet.group())
    };
    record.count("replicas that got a vote");
    record.new_voters.borrow_mut().push(NewVoter { tablet, node, has_state });
}
