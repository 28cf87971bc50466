//! Strikes a leader at the moment at which the first replica applies a step of its transaction, or a write
//! of a layout change.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dkc_kv::layout::{LayoutAction, Serving};
use dkc_kv::operation::transaction::{AttemptId, TransactionStep};
use dkc_kv::{Key, Reply, Value, Write};
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::world;
use dkc_raft::observe::{set_step_observer, set_write_observer};
use tokio::sync::oneshot;

use crate::clients::pause;
use crate::cluster::{Cluster, Member, pick};
use crate::record::Record;
use crate::{faults, healing, layouts};

/// How long a fault waits for its step.
const AIM_MAX: Duration = Duration::from_millis(700);
/// The limits on the length of a fault. The longer one exceeds the age at which parts are recovered.
const SHORT_FAULT_MAX_MS: u64 = 500;
const LONG_FAULT_MAX_MS: u64 = 2_000;
const LONG_FAULT_PERCENT: u64 = 25;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Prepare,
    Decide,
    Resolve,
    Forget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Decider,
    Participant,
}

/// Each moment and victim, with the name under which its crashes are counted.
const AIMS: [(Step, Role, &str); 8] = [
    (Step::Prepare, Role::Decider, "decider crashes after prepare"),
    (Step::Prepare, Role::Participant, "participant crashes after prepare"),
    (Step::Decide, Role::Decider, "decider crashes after decide"),
    (Step::Decide, Role::Participant, "participant crashes after decide"),
    (Step::Resolve, Role::Decider, "decider crashes after resolve"),
    (Step::Resolve, Role::Participant, "participant crashes after resolve"),
    (Step::Forget, Role::Decider, "decider crashes after forget"),
    (Step::Forget, Role::Participant, "participant crashes after forget"),
];

/// The moments of a layout change, by the names under which their faults are counted.
pub const LAYOUT_MOMENTS: [&str; 4] =
    ["faults in a copy", "faults in a pause", "faults before a switch", "faults after a switch"];
const LAYOUT_AIM_MAX: Duration = Duration::from_secs(2);
/// The share of those faults that strike the driver instead of a random server.
const DRIVER_PERCENT: u64 = 50;

pub fn crash_events() -> [&'static str; AIMS.len()] {
    AIMS.map(|(.., event)| event)
}

/// Returns the kind and the attempt of a step that brings its transaction closer to a completed commit.
fn progress(step: &TransactionStep, reply: &Reply) -> Option<(Step, AttemptId)> {
    let has_answers = matches!(reply, Reply::Value(Value::Array(_)));
    match step {
        TransactionStep::Prepare { id, .. } if has_answers => Some((Step::Prepare, *id)),
        TransactionStep::Decide(decision) if has_answers => Some((Step::Decide, decision.id)),
        TransactionStep::Resolve { id, is_committed: true } => Some((Step::Resolve, *id)),
        TransactionStep::Forget(id) => Some((Step::Forget, *id)),
        _ => None,
    }
}

/// Waits for the step, and returns the leader with this role. Its process is paused while the step is
/// applied, so none of its other tasks has reacted.
async fn pause_leader_after(cluster: &Cluster, wanted: Step, role: Role) -> Option<Rc<Member>> {
    let (members, (sender, victim)) = (cluster.all(), oneshot::channel());
    let mut sender = Some(sender);
    // For each attempt, a key of the tablet that has the role.
    let mut targets: BTreeMap<AttemptId, Key> = BTreeMap::new();
    set_step_observer(Some(Box::new(move |key: &Key, step: &TransactionStep, reply: &Reply| {
        let Some((kind, id)) = progress(step, reply) else { return };
        if let TransactionStep::Prepare { decider, .. } = step {
            targets.insert(id, if role == Role::Decider { decider.clone() } else { key.clone() });
        }
        if kind == wanted
            && let Some(target) = targets.get(&id)
            && let Some(member) = members.iter().find(|member| member.leads(target))
            && let Some(process) = member.process()
            && let Some(sender) = sender.take()
        {
            process.pause();
            drop(sender.send(member.clone()));
        }
    })));
    let victim = tokio::time::timeout(AIM_MAX, victim).await;
    set_step_observer(None);
    victim.ok()?.ok()
}

/// Injects one random fault after a random step, and repairs it.
pub async fn strike(cluster: &Cluster, record: &Record) {
    let (step, role, crash_event) = AIMS[world().draw(AIMS.len() as u64) as usize];
    let Some(member) = pause_leader_after(cluster, step, role).await else {
        return record.count("rounds without a fault");
    };
    tracing::info!(?role, ?step, "fault aimed");
    inject(cluster, record, member, crash_event).await;
}

/// Injects one random fault after a random write of a layout change, and repairs it.
pub async fn strike_layout_change(cluster: &Cluster, record: &Record) {
    let wanted = LAYOUT_MOMENTS[world().draw(LAYOUT_MOMENTS.len() as u64) as usize];
    let (members, (sender, victim)) = (cluster.running(), oneshot::channel::<Rc<Member>>());
    let random_server = pick(&members).filter(|_| !world().chance(DRIVER_PERCENT));
    let (mut sender, mut is_copied) = (Some(sender), false);
    set_write_observer(Some(Box::new(move |write: &Write, _: &Reply| {
        let Write::Layout(write) = write else { return };
        let [copying, pausing, committing, opening] = LAYOUT_MOMENTS;
        let moment = match write.action {
            LayoutAction::Apply(_) => copying,
            LayoutAction::Set(Serving::Neither) => pausing,
            LayoutAction::Configure(..) => committing,
            LayoutAction::Set(_) if is_copied => opening,
            _ => return,
        };
        is_copied |= moment == committing;
        if moment == wanted
            && let Some(member) = random_server.clone().or_else(|| layouts::driver(&members))
            && let Some(process) = member.process()
            && let Some(sender) = sender.take()
        {
            process.pause();
            drop(sender.send(member));
        }
    })));
    let victim = tokio::time::timeout(LAYOUT_AIM_MAX, victim).await;
    set_write_observer(None);
    let Ok(Ok(member)) = victim else { return record.count("rounds without a fault") };
    tracing::info!(wanted, "fault aimed");
    record.count(wanted);
    inject(cluster, record, member, "crashes in a layout change").await;
}

/// Turns the pause of a server into a random fault, and repairs it after a while.
async fn inject(cluster: &Cluster, record: &Record, member: Rc<Member>, crash_event: &'static str) {
    let resume = || member.process().iter().for_each(|process| process.resume());
    let event = match world().draw(100) {
        0..=54 => {
            member.end(if world().chance(60) { CrashKind::Kill } else { CrashKind::PowerCut });
            crash_event
        }
        55..=59 => {
            cluster.running().iter().for_each(|member| member.end(CrashKind::PowerCut));
            "power cuts of all"
        }
        60..=74 => "pauses",
        75..=86 => {
            faults::isolate(&member, cluster);
            resume();
            "isolations"
        }
        87..=94 => {
            faults::partition_one_way(cluster, &member);
            resume();
            "one-way cuts"
        }
        _ => {
            faults::slow_links(cluster, &member);
            resume();
            "slow links"
        }
    };
    tracing::info!(host = member.host(), event, "fault begins");
    record.count(event);
    pause(if world().chance(LONG_FAULT_PERCENT) { LONG_FAULT_MAX_MS } else { SHORT_FAULT_MAX_MS }).await;
    tracing::info!("fault ends");
    healing::repair(cluster).await;
}
