//! Builds the status report of a slave, which says whether it is running and can reach its servers.

use dkc_base::ids::SlaveId;
use dkc_cluster::control::{NodeStatus, RoleStatus, ServerLink, SlaveStatus, UpstreamStatus};
use serde::Serialize;

use super::is_zero;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::reports::condition::{NodeCondition, State};
use crate::reports::troubles::{Problem, Severity, link_problem};
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::duration::duration;

/// The status of one registered slave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SlaveReport {
    /// The slave's id.
    pub id: SlaveId,
    /// The name of the slave's cluster.
    pub cluster: String,
    /// The slave's host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The slave's state.
    pub status: State,
    /// The reason for the state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The slave's problems, with advice, worst first.
    pub troubles: Vec<Problem>,
    /// A warning about something that will need attention, although everything works now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
    /// How often the daemon exited unexpectedly and was restarted.
    #[serde(skip_serializing_if = "is_zero")]
    pub restarts: u64,
    /// The full status that the daemon reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long: Option<Box<NodeStatus>>,
}

impl SlaveReport {
    pub(super) fn new(
        inventory: &Inventory,
        observed: &ObservedState,
        id: SlaveId,
        problems: Vec<Problem>,
        ring: Option<&RingFacts<'_>>,
    ) -> Option<SlaveReport> {
        let entry = inventory.slaves.get(&id)?;
        let node = inventory.slave_node(id)?;
        let NodeCondition { state, reason: why, notice, status: reported, restarts } =
            NodeCondition::for_node(inventory, observed, &node);
        let is_maintained =
            |node: &NodeName| ring.is_some_and(|ring| ring.is_in_maintenance(inventory, node));
        let misses_only_maintained = |slave: &SlaveStatus| {
            let is_expected_down = |link: &ServerLink| {
                link.is_connected || is_maintained(&NodeName::Server(entry.cluster.clone(), link.number))
            };
            slave.servers.iter().any(|link| link.is_connected) && slave.servers.iter().all(is_expected_down)
        };
        let has_work = |slave: &SlaveStatus| !slave.listeners.is_empty() || inventory.is_backup_node(id);
        let links = reported.as_ref().and_then(|status| match &status.role {
            // After a promotion, a slave does not need the servers of its own cluster.
            RoleStatus::Slave(slave) if observed.uses_partner(&node) && has_work(slave) => None,
            RoleStatus::Slave(slave) if misses_only_maintained(slave) && has_work(slave) => None,
            RoleStatus::Slave(slave) => link_problem(inventory, observed, &entry.cluster, slave),
            RoleStatus::Server(_) => None,
        });
        let serious_problem = problems.iter().find(|problem| problem.severity <= Severity::Weak);
        let (status, why) = match (state, links) {
            (state, _) if state != State::Running && is_maintained(&node) => (State::Maintenance, None),
            (State::Running, Some(problem)) => (State::Degraded, Some(problem)),
            // The certificate has expired, so the slave works only while its existing connections last.
            (State::Running, None) if why.is_some() => (State::Degraded, why),
            (State::Running, None) if serious_problem.is_some() => {
                (State::Degraded, serious_problem.map(|problem| problem.what.clone()))
            }
            (state, _) => (state, why),
        };
        let address = inventory.host_of(&node).map(|host| host.to_string());
        let upstreams = reported.as_ref().and_then(|status| describe_upstreams(&status.slave()?.upstreams));
        let refusing =
            reported.iter().filter_map(|status| status.slave()).flat_map(|slave| &slave.cross_slot);
        let cross_slot = refusing.map(|listen| {
            format!("{listen} has refused CROSSSLOT: its application needs modify namespace --one-slot")
        });
        let notices: Vec<String> = notice.into_iter().chain(upstreams).chain(cross_slot).collect();
        let notice = (!notices.is_empty()).then(|| notices.join("; "));
        Some(SlaveReport {
            id,
            cluster: entry.cluster.to_string(),
            address,
            status,
            why,
            troubles: problems,
            notice,
            restarts,
            long: reported,
        })
    }
}

/// Describes when each upstream last supplied a key, so the operator can see whether it is still needed.
fn describe_upstreams(upstreams: &[UpstreamStatus]) -> Option<String> {
    let each = upstreams.iter().map(|upstream| {
        let address = &upstream.address;
        match (&upstream.error, upstream.found) {
            (Some(error), _) => format!("upstream {address} fails: {error}"),
            (None, 0) => {
                format!(
                    "upstream {address}: no key found since the slave started {} ago",
                    duration(upstream.nothing_found_s)
                )
            }
            (None, _) => {
                format!("upstream {address}: last key found {} ago", duration(upstream.nothing_found_s))
            }
        }
    });
    (!upstreams.is_empty()).then(|| each.collect::<Vec<_>>().join("; "))
}
