//! Strikes a leader at the moment at which the first replica applies a step of its transaction.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dkc_kv::operation::transaction::{AttemptId, TransactionStep};
use dkc_kv::{Key, Reply, Value};
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::world;
use dkc_raft::observe::set_step_observer;
use tokio::sync::oneshot;

use crate::clients::pause;
use crate::cluster::{Cluster, Member};
use crate::record::Record;
use crate::{faults, healing};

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

fn leads(member: &Member, key: &Key) -> bool {
    let Some(server) = member.server() else { return false };
    let group = server.ring().map().and_then(|ring| server.replicas().get(ring.route(key).tablet.group()));
    group.is_some_and(|group| group.is_leader())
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
            && let Some(member) = members.iter().find(|member| leads(member, target))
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
    tracing::info!(host = member.host(), ?role, ?step, event, "fault begins");
    record.count(event);
    pause(if world().chance(LONG_FAULT_PERCENT) { LONG_FAULT_MAX_MS } else { SHORT_FAULT_MAX_MS }).await;
    tracing::info!("fault ends");
    healing::repair(cluster).await;
}
