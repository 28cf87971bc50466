//! Stops waiting early for a host whose servers the rest of the cluster reports as DOWN.
//!
//! *Invariant:* a host is given up only if its sshd did not send a banner in time and every server that
//! reported on it says DOWN. A server that is partitioned from the cluster, but reachable from this machine,
//! is therefore still shown.
//!
//! *Invariant:* no host is given up while a login waits for the operator's answer.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_inventory::model;
use dkc_inventory::observed::{HostFacts, HostView, Silence};
use dkc_platform::retry::Retry;
use tokio::sync::watch;

use crate::hosts::world::{SshPortState, World, knock, master};

/// The number of reports that a host's servers are UP, and the number of reports that they are DOWN.
#[derive(Debug, Clone, Copy, Default)]
struct LivenessReports {
    up: u32,
    down: u32,
}

/// Collects the servers' reports about each other during one observation, to decide which hosts are down.
pub struct DownHostDetector {
    limit: Duration,
    reports: watch::Sender<BTreeMap<HostAddress, LivenessReports>>,
}

impl DownHostDetector {
    pub fn new(limit: Duration) -> DownHostDetector {
        DownHostDetector { limit, reports: watch::Sender::new(BTreeMap::new()) }
    }

    /// Counts the UP and DOWN reports of the servers on one host.
    pub fn learn(&self, facts: &HostFacts) {
        let statuses = facts.nodes.values().filter_map(|view| view.status.as_ref());
        self.reports.send_modify(|reports| {
            for status in statuses {
                let Some(server) = status.server() else { continue };
                for member in &server.members {
                    let of_host = reports.entry(member.node.address.host.clone()).or_default();
                    if member.is_up { of_host.up += 1 } else { of_host.down += 1 }
                }
            }
        });
    }

    /// Completes once the host has failed to answer within the limit and all reports about it say DOWN. Never
    /// completes for a responsive host.
    pub async fn given_up(&self, world: &World, address: &HostAddress, host: &model::Host) -> HostView {
        let details = world.details_of(address).valid_for(host);
        let ssh_address = details.ssh_address.as_ref().unwrap_or(address);
        let door =
            if host.local { SshPortState::Speaks } else { knock(ssh_address, host.port, self.limit).await };
        if door == SshPortState::Speaks {
            std::future::pending::<()>().await;
        }
        let mut retry = Retry::unlimited(self.limit);
        let mut reports = self.reports.subscribe();
        let is_down = |reports: &BTreeMap<HostAddress, LivenessReports>| {
            reports.get(address).is_some_and(|reports| reports.down > 0 && reports.up == 0)
        };
        while retry.next_attempt().await.is_some() {
            if reports.wait_for(is_down).await.is_err() {
                // The channel is closed, so no further report can arrive.
                std::future::pending::<()>().await;
            }
            if !world.is_somebody_asked() {
                break;
            }
        }
        if door == SshPortState::Silent {
            return HostView::Silent { kind: Silence::Hangs, message: master::HANGS.into() };
        }
        let message = format!("the ring has it DOWN, no reply in {} ms", self.limit.as_millis());
        HostView::Silent { kind: Silence::Timeout, message }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::hosts::world::NoAsker;

    #[tokio::test]
    async fn a_host_is_given_up_only_if_all_servers_report_it_down() {
        let lost = DownHostDetector::new(Duration::from_millis(1));
        let world = World::new(Arc::new(NoAsker));
        // No process listens at this machine's port 1.
        let host: HostAddress = "127.0.0.1".parse().unwrap();
        let entry = model::Host { port: 1, ..model::Host::with_defaults() };
        let report = |up, down| {
            lost.reports
                .send_modify(|reports| *reports = [(host.clone(), LivenessReports { up, down })].into());
        };
        let is_given_up_within = |limit| {
            let giving_up = lost.given_up(&world, &host, &entry);
            async move { tokio::time::timeout(limit, giving_up).await.is_ok() }
        };
        let (moment, timeout) = (Duration::from_millis(50), Duration::from_secs(60));
        assert!(!is_given_up_within(moment).await, "nobody has spoken");
        report(1, 1);
        assert!(!is_given_up_within(moment).await, "one server hears it");
        report(0, 1);
        assert!(is_given_up_within(timeout).await);
    }

    #[tokio::test]
    async fn a_host_with_a_silent_sshd_is_reported_as_hung() {
        // The kernel completes the handshake, but the listener never accepts the connection.
        let frozen = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host: HostAddress = "127.0.0.1".parse().unwrap();
        let entry = model::Host { port: frozen.local_addr().unwrap().port(), ..model::Host::with_defaults() };
        let lost = DownHostDetector::new(Duration::from_millis(1));
        lost.reports
            .send_modify(|reports| *reports = [(host.clone(), LivenessReports { up: 0, down: 1 })].into());
        let view = lost.given_up(&World::new(Arc::new(NoAsker)), &host, &entry).await;
        assert!(matches!(view, HostView::Silent { kind: Silence::Hangs, .. }), "{view:?}");
    }
}
