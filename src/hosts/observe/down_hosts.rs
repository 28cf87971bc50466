//! Stops waiting early for a host that is down.
//!
//! *Invariant:* a host is given up only if its sshd did not send a banner in time. In addition, every server
//! that reports on it must say DOWN, or ssh must connect directly to a port that stays silent. A server that
//! is partitioned from the cluster, but reachable from this machine, is therefore still shown.
//!
//! *Invariant:* no host is given up while a login waits for the operator's answer.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_inventory::model::{self, Inventory};
use dkc_inventory::observed::{HostFacts, HostView, Silence};
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;
use tokio::sync::watch;

use crate::hosts::fleet::{Fleet, SshPortState, connects_directly, knock, master};

/// The second probe of an SSH port takes this many times the limit. It decides whatever the servers say.
const SECOND_PROBE_LIMITS: u32 = 2;

/// For each host that has answered, whether its servers consider some server of each host UP.
type Reports = BTreeMap<HostAddress, BTreeMap<HostAddress, bool>>;

/// Collects the servers' reports about each other during one observation, to decide which hosts are down.
#[derive(Default)]
pub(crate) struct DownHostDetector(watch::Sender<Reports>);

fn is_reported_up(reports: &Reports, address: &HostAddress) -> Option<bool> {
    reports.values().filter_map(|report| report.get(address)).copied().max()
}

impl DownHostDetector {
    /// Replaces the reports of the servers on one host.
    pub(crate) fn learn(&self, reporter: &HostAddress, facts: &HostFacts) {
        let (mut report, views) = (BTreeMap::new(), facts.nodes.values());
        for member in views.filter_map(|view| view.status.as_ref()?.server()).flat_map(|it| &it.members) {
            *report.entry(member.node.address.host.clone()).or_default() |= member.is_up;
        }
        self.0.send_modify(|reports| drop(reports.insert(reporter.clone(), report)));
    }

    pub(crate) fn forget(&self, reporter: &HostAddress) {
        self.0.send_modify(|reports| drop(reports.remove(reporter)));
    }

    /// Returns `None` if no server reports on the host.
    pub(crate) fn is_reported_up(&self, address: &HostAddress) -> Option<bool> {
        is_reported_up(&self.0.borrow(), address)
    }

    /// Completes once the host counts as down. Never completes for a responsive host.
    pub(crate) async fn given_up(
        &self,
        fleet: &Fleet,
        inventory: &Inventory,
        (address, host): (&HostAddress, &model::Host),
        limit: Duration,
    ) -> HostView {
        let target = host.ssh_address.as_ref().unwrap_or(address);
        let door = if inventory.is_ring_view() {
            // A backup node uses no SSH.
            tokio::time::sleep(limit).await;
            SshPortState::Shut
        } else if host.local {
            SshPortState::Speaks
        } else {
            knock(target, host.port, limit).await
        };
        if door == SshPortState::Speaks {
            std::future::pending::<()>().await;
        }
        let stays_silent = async {
            if inventory.is_ring_view() || !connects_directly(target, host).await {
                return false;
            }
            // A slow name server says nothing about the host.
            let found = dkc_platform::names::addresses(target.as_str(), host.port).await.unwrap_or_default();
            let all: Vec<HostAddress> =
                found.iter().filter_map(|it| it.ip().to_string().parse().ok()).collect();
            let doors =
                join_all(all.iter().map(|it| knock(it, host.port, limit * SECOND_PROBE_LIMITS))).await;
            !doors.is_empty() && !doors.contains(&SshPortState::Speaks)
        };
        let mut reports = self.0.subscribe();
        let message = tokio::select! {
            biased;
            Ok(_) = reports.wait_for(|reports| is_reported_up(reports, address) == Some(false)) => {
                format!("the ring has it DOWN, no reply in {} ms", limit.as_millis())
            }
            true = stays_silent => "its ssh port does not answer".into(),
        };
        Retry::unlimited(limit).until(|| !fleet.is_somebody_asked()).await;
        if door == SshPortState::Silent {
            return HostView::Silent { kind: Silence::Hangs, message: master::HANGS.into() };
        }
        HostView::Silent { kind: Silence::Timeout, message }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::hosts::fleet::NoAsker;

    const LIMIT: Duration = Duration::from_millis(1);

    fn host(name: &str) -> HostAddress {
        name.parse().unwrap()
    }

    fn report(detector: &DownHostDetector, reporter: &str, is_up: bool) {
        let report = [(host("127.0.0.1"), is_up)].into();
        detector.0.send_modify(|reports| drop(reports.insert(host(reporter), report)));
    }

    /// ssh would connect to the alias, so the port says nothing about the host.
    async fn given_up(detector: &DownHostDetector, fleet: &Fleet, port: u16) -> HostView {
        let entry = model::Host { port, ssh_alias: Some(host("elsewhere")), ..model::Host::with_defaults() };
        detector.given_up(fleet, &Inventory::empty(), (&host("127.0.0.1"), &entry), LIMIT).await
    }

    #[tokio::test]
    async fn a_host_behind_an_alias_is_given_up_only_if_all_servers_report_it_down() {
        let (lost, fleet) = (DownHostDetector::default(), Fleet::new(Arc::new(NoAsker)));
        // No process listens at this machine's port 1.
        let is_given_up_within =
            async |limit| tokio::time::timeout(limit, given_up(&lost, &fleet, 1)).await.is_ok();
        let (moment, timeout) = (Duration::from_millis(50), Duration::from_secs(60));
        assert!(!is_given_up_within(moment).await, "nobody has spoken");
        report(&lost, "a", true);
        report(&lost, "b", false);
        assert!(!is_given_up_within(moment).await, "one server hears it");
        report(&lost, "a", false);
        assert!(is_given_up_within(timeout).await);
    }

    #[tokio::test]
    #[ignore = "needs ssh"]
    async fn a_host_that_ssh_reaches_directly_is_given_up_when_its_port_has_closed() {
        let (lost, fleet) = (DownHostDetector::default(), Fleet::new(Arc::new(NoAsker)));
        report(&lost, "a", true);
        let (inventory, direct) =
            (Inventory::empty(), model::Host { port: 1, ..model::Host::with_defaults() });
        let view = lost.given_up(&fleet, &inventory, (&host("127.0.0.1"), &direct), LIMIT).await;
        assert!(matches!(view, HostView::Silent { kind: Silence::Timeout, .. }), "{view:?}");
    }

    #[tokio::test]
    async fn a_host_with_a_silent_sshd_is_reported_as_hung() {
        // The kernel completes the handshake, but the listener never accepts the connection.
        let frozen = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (lost, fleet) = (DownHostDetector::default(), Fleet::new(Arc::new(NoAsker)));
        report(&lost, "a", false);
        let view = given_up(&lost, &fleet, frozen.local_addr().unwrap().port()).await;
        assert!(matches!(view, HostView::Silent { kind: Silence::Hangs, .. }), "{view:?}");
    }
}
