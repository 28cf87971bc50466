//! Compares two consecutive samples of a cluster and describes the changes as events.

use std::collections::BTreeMap;
use std::fmt;

use dkc_base::ids::{MemberNo, SlaveId};
use dkc_base::ordering::Gather;

use super::sample::ClusterSample;
use crate::edit::counted;
use crate::reports::status::{RingReport, ServerReport, SlaveReport, State};

/// A change between two samples.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The time of the sample that showed the change, in milliseconds on the caller's monotonic clock.
    pub at_ms: u64,
    /// Whether the change harms the service, or may do so.
    pub is_bad: bool,
    /// The description, such as `server 1: running -> stopped`.
    pub words: String,
}

struct Events {
    at_ms: u64,
    all: Vec<Event>,
}

impl Events {
    fn add(&mut self, is_bad: bool, words: String) {
        self.all.push(Event { at_ms: self.at_ms, is_bad, words });
    }

    fn state(&mut self, subject: impl fmt::Display, before: State, now: State, reason: Option<&String>) {
        if before != now {
            let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
            self.add(is_bad(now), format!("{subject}: {before} -> {now}{reason}"));
        }
    }

    fn restarts(&mut self, subject: impl fmt::Display, before: u64, now: u64) {
        if now > before {
            self.add(true, format!("{subject}: exited unexpectedly and was restarted"));
        }
    }
}

fn is_bad(state: State) -> bool {
    !matches!(state, State::Running | State::Merging | State::Maintenance)
}

pub(super) fn between(before: &ClusterSample, now: &ClusterSample) -> Vec<Event> {
    let mut events = Events { at_ms: now.at_ms, all: Vec::new() };
    add_cluster_events(&mut events, before, now);
    add_server_events(&mut events, before, now);
    add_leader_events(&mut events, before, now);
    add_slave_events(&mut events, before, now);
    if let (Some(before), Some(now)) = (&before.cluster.ring, &now.cluster.ring) {
        ring_events(&mut events, before, now);
    }
    events.all
}

fn add_cluster_events(events: &mut Events, before: &ClusterSample, now: &ClusterSample) {
    let (previous, cluster) = (&before.cluster, &now.cluster);
    events.state(
        format_args!("cluster {}", cluster.name),
        previous.status,
        cluster.status,
        cluster.why.as_ref(),
    );
    if let (Some(previous), Some(tolerates)) = (previous.tolerates, cluster.tolerates)
        && previous != tolerates
    {
        events.add(tolerates < previous, format!("tolerates {previous} -> {tolerates} failures"));
    }
}

fn add_server_events(events: &mut Events, before: &ClusterSample, now: &ClusterSample) {
    let known: BTreeMap<MemberNo, &ServerReport> =
        before.cluster.server.iter().map(|server| (server.number, server)).gather();
    for server in &now.cluster.server {
        let subject = format!("server {}", server.number);
        let Some(previous) = known.get(&server.number) else {
            events.add(false, format!("{subject}: registered"));
            continue;
        };
        events.state(&subject, previous.status, server.status, server.why.as_ref());
        events.restarts(&subject, previous.restarts, server.restarts);
        if let (Some(previous), Some(state)) = (&previous.state, &server.state)
            && previous != state
        {
            events.add(state.contains("[DOWN]"), format!("{subject}: {state}"));
        }
    }
}

fn add_leader_events(events: &mut Events, before: &ClusterSample, now: &ClusterSample) {
    let (previous, leaders) = (before.leaders(), now.leaders());
    for (tablet, leader) in &leaders {
        match previous.get(tablet) {
            Some(old) if old != leader => {
                events.add(false, format!("tablet {tablet}: leader is server {leader} (was {old})"));
            }
            _ => {}
        }
    }
    for tablet in previous.keys().filter(|tablet| !leaders.contains_key(tablet)) {
        events.add(true, format!("tablet {tablet}: no leader known"));
    }
}

fn add_slave_events(events: &mut Events, before: &ClusterSample, now: &ClusterSample) {
    let known: BTreeMap<SlaveId, &SlaveReport> = before.slaves.iter().map(|slave| (slave.id, slave)).gather();
    for slave in &now.slaves {
        if let Some(previous) = known.get(&slave.id) {
            let subject = format!("slave {}", slave.id);
            events.state(&subject, previous.status, slave.status, slave.why.as_ref());
            events.restarts(&subject, previous.restarts, slave.restarts);
        }
    }
}

fn ring_events(events: &mut Events, before: &RingReport, now: &RingReport) {
    if before.tablets != now.tablets {
        events.add(false, format!("{} -> {} tablets", before.tablets, now.tablets));
    }
    match (&before.merge, &now.merge) {
        (None, Some(merge)) => {
            events.add(false, format!("merge of {} begins", counted(merge.tablets, "tablet")))
        }
        (Some(_), None) => events.add(false, "merge ended".into()),
        _ => {}
    }
    for split in now.splits.iter().filter(|split| !before.splits.contains(split)) {
        events.add(false, format!("splitting {split}"));
    }
    match (&before.operation, &now.operation) {
        (previous, Some(running)) if previous.as_ref() != Some(running) => {
            events.add(false, format!("{}: {}", running.holder, running.what));
        }
        (Some(previous), None) => events.add(false, format!("{}: ended: {}", previous.holder, previous.what)),
        _ => {}
    }
}
