//! Injects the random faults of the safety phase:
//!
//! - killed processes, and power cuts of one host or of all hosts
//! - paused processes and suspended hosts
//! - network partitions in one or both directions
//! - slow links and slow disks
//! - clock jumps, including one clock that is wrong by years

use std::rc::Rc;
use std::time::Duration;

use dkc_cluster::config::ReadPolicy;
use dkc_cluster::meta::MemberChange;
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::world;
use tokio::time::Instant;

use crate::clients::{CLIENTS, client_host};
use crate::cluster::{CLOCK_ERROR_MS, Cluster, Lifecycle, Member, pick};
use crate::operators::{OUTVOTED_MIN, outvotes_each};
use crate::record::{IsolatedChange, Record};

/// The interval at which the loop checks whether a fault should begin or end.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The upper bound of the random pause between two faults.
const PAUSE_MAX_MS: u64 = 1_200;
const DOWN_MAX_MS: u64 = 2_500;
const PAUSED_MAX_MS: u64 = 2_000;
const PARTITION_MAX_MS: u64 = 3_000;
const LINK_DELAY_MAX_MS: u64 = 150;
const DISK_SLOW_MAX_MS: u64 = 250;
const CLOCK_JUMP_MAX_MS: u64 = 5_000;
/// How long an isolated server gets to attempt a membership change.
const ISOLATED_FOR: Duration = Duration::from_millis(1_500);

/// The action that ends a fault.
enum FaultRecovery {
    Start(Rc<Member>),
    Resume(Rc<Member>),
    ResumeUnaware(Rc<Member>),
    Heal,
    FastDisk(Rc<Member>),
}

/// Injects faults until the given time. Faults that are still active then are left for `healing::repair`.
pub async fn run(cluster: &Cluster, record: &Record, until: Instant) {
    let mut due: Vec<(Instant, FaultRecovery)> = Vec::new();
    let mut next = Instant::now() + pause(PAUSE_MAX_MS);
    while Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = Instant::now();
        let (over, later): (Vec<_>, Vec<_>) = due.into_iter().partition(|(at, _)| *at <= now);
        due = later;
        for (_, end) in over {
            end.carry_out().await;
        }
        if now >= next {
            next = now + pause(PAUSE_MAX_MS);
            due.extend(begin(cluster, record).await);
        }
    }
}

fn pause(max_ms: u64) -> Duration {
    Duration::from_millis(20 + world().draw(max_ms))
}

fn in_time(max_ms: u64) -> Instant {
    Instant::now() + pause(max_ms)
}

impl FaultRecovery {
    async fn carry_out(self) {
        match self {
            FaultRecovery::Start(member) => member.start().await,
            FaultRecovery::Resume(member) => {
                if let Some(process) = member.process() {
                    process.resume();
                }
            }
            FaultRecovery::ResumeUnaware(member) => {
                member.process().iter().for_each(|it| it.resume_unaware())
            }
            FaultRecovery::Heal => world().network().heal(),
            FaultRecovery::FastDisk(member) => world().disk(member.host()).set_slowness_ms(0),
        }
    }
}

async fn begin(cluster: &Cluster, record: &Record) -> Vec<(Instant, FaultRecovery)> {
    let Some(member) = cluster.any_running() else { return Vec::new() };
    let world = world();
    match world.draw(100) {
        0..=19 => {
            record.count("kill -9");
            crash(member, CrashKind::Kill)
        }
        20..=37 => {
            record.count("power cuts");
            crash(member, CrashKind::PowerCut)
        }
        38..=43 => {
            record.count("power cuts of all");
            cluster.running().into_iter().flat_map(|member| crash(member, CrashKind::PowerCut)).collect()
        }
        44..=48 => {
            record.count("pauses");
            if let Some(process) = member.process() {
                process.pause();
            }
            vec![(in_time(PAUSED_MAX_MS), FaultRecovery::Resume(member))]
        }
        49..=53 => {
            record.count("suspends");
            if let Some(process) = member.process() {
                process.suspend();
            }
            // A lease cannot be safe against this.
            if cluster.parameters.read == ReadPolicy::Index {
                record.count("suspends with the time of day");
                return vec![(in_time(PAUSED_MAX_MS), FaultRecovery::ResumeUnaware(member))];
            }
            vec![(in_time(PAUSED_MAX_MS), FaultRecovery::Resume(member))]
        }
        54..=57 => {
            record.count("clients cut off from one server");
            partition_clients(&member);
            vec![(in_time(PARTITION_MAX_MS), FaultRecovery::Heal)]
        }
        58..=67 => {
            record.count("one-way cuts");
            partition_one_way(cluster, &member);
            vec![(in_time(PARTITION_MAX_MS), FaultRecovery::Heal)]
        }
        68..=77 => {
            record.count("isolations");
            isolate(&member, cluster);
            vec![(in_time(PARTITION_MAX_MS), FaultRecovery::Heal)]
        }
        78..=80 => {
            record.count("isolations with a change of members");
            change_while_isolated(cluster, record, &member).await;
            vec![(in_time(PARTITION_MAX_MS), FaultRecovery::Heal)]
        }
        81..=87 => {
            record.count("slow ways");
            slow_links(cluster, &member);
            vec![(in_time(PARTITION_MAX_MS), FaultRecovery::Heal)]
        }
        88..=94 => {
            record.count("slow disks");
            world.disk(member.host()).set_slowness_ms(1 + world.draw(DISK_SLOW_MAX_MS));
            vec![(in_time(PARTITION_MAX_MS), FaultRecovery::FastDisk(member))]
        }
        _ if world.chance(50)
            && cluster.has_no_other_clock_error(&member)
            && outvotes_each(cluster, OUTVOTED_MIN) =>
        {
            record.count("clocks off by years");
            member.set_clock_error_ms(if world.chance(50) { CLOCK_ERROR_MS } else { -CLOCK_ERROR_MS });
            Vec::new()
        }
        _ => {
            record.count("clock jumps");
            if let Some(process) = member.process() {
                let jump_ms = world.draw(2 * CLOCK_JUMP_MAX_MS) as i64 - CLOCK_JUMP_MAX_MS as i64;
                process.set_clock_offset_ms(process.clock_offset_ms() + jump_ms);
            }
            Vec::new()
        }
    }
}

fn crash(member: Rc<Member>, crash_kind: CrashKind) -> Vec<(Instant, FaultRecovery)> {
    member.end(crash_kind);
    vec![(in_time(DOWN_MAX_MS), FaultRecovery::Start(member))]
}

fn hosts_but(cluster: &Cluster, member: &Member) -> Vec<String> {
    cluster.all().iter().filter(|m| m.host() != member.host()).map(|m| m.host().to_owned()).collect()
}

pub fn partition_one_way(cluster: &Cluster, member: &Member) {
    let world = world();
    let is_inbound = world.chance(50);
    for other in hosts_but(cluster, member).into_iter().filter(|_| world.chance(60)) {
        if is_inbound {
            world.network().cut(&other, member.host());
        } else {
            world.network().cut(member.host(), &other);
        }
    }
}

/// Partitions some clients from one server. The other servers can still reach it.
fn partition_clients(member: &Member) {
    for client in CLIENTS.map(client_host).filter(|_| world().chance(60)) {
        world().network().cut(&client, member.host());
        world().network().cut(member.host(), &client);
    }
}

/// Partitions one server from all other servers. Clients can still reach it.
pub fn isolate(member: &Member, cluster: &Cluster) {
    for other in hosts_but(cluster, member) {
        world().network().cut(&other, member.host());
        world().network().cut(member.host(), &other);
    }
}

pub fn slow_links(cluster: &Cluster, member: &Member) {
    let world = world();
    for other in hosts_but(cluster, member) {
        world.network().slow_down(member.host(), &other, world.draw(LINK_DELAY_MAX_MS));
        world.network().slow_down(&other, member.host(), world.draw(LINK_DELAY_MAX_MS));
    }
}

/// Isolates a server and asks it to take another member out of service, which must fail (M4).
async fn change_while_isolated(cluster: &Cluster, record: &Record, member: &Member) {
    let members = cluster.with_lifecycle(Lifecycle::Member);
    let Some(other) = pick(&members).filter(|other| other.id() != member.id()) else { return };
    // A small meta group may have a quorum on this server alone.
    if member.server().is_none_or(|server| server.meta().group().voters().len() < 3) {
        return;
    }
    isolate(member, cluster);
    let heals = world().network().heals();
    let change = MemberChange::ServiceOut { node: other.id() };
    let word = change.word();
    let task = member.change(None, change);
    let Ok(answer) = tokio::time::timeout(ISOLATED_FOR, task).await else { return };
    let is_done = matches!(answer, Some(dkc_cluster::control::ControlReply::Ok));
    if world().network().heals() != heals {
        return;
    }
    record.isolated_changes.borrow_mut().push(IsolatedChange { node: member.id(), word, is_done });
}
