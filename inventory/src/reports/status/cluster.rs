//! Builds the status reports of a cluster and its servers.

use dkc_base::ids::{ClusterName, MemberNo};
use dkc_cluster::control::{NodeStatus, QuotaStatus, ServerStatus};
use dkc_cluster::feed::{ConsumerKind, ConsumerStatus};
use dkc_cluster::ring::Node;
use serde::Serialize;

use super::{RingReport, consumer, is_zero};
use crate::deployment::divergence::{has_left, unlisted_members};
use crate::edit::counted;
use crate::facts::liveness::ClusterLiveness;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::{RingFacts, leaderless};
use crate::reports::condition::{NodeCondition, State};
use crate::reports::troubles::{Details, Problem, Severity, problems_of};
use crate::wanted::model::{Inventory, NodeName, Server};

/// The status of a cluster, as shown by `status cluster`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClusterReport {
    /// The cluster's name.
    pub name: String,
    /// The cluster's overall state.
    pub status: State,
    /// The reason for the state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// A short summary of the current activity and the number of failures tolerated.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub what: String,
    /// The problems of the cluster and its servers, with advice, worst first.
    pub troubles: Vec<Problem>,
    /// The newest ring version that a server knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ring_version: Option<u64>,
    /// The ring, as seen by the server with the newest view.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ring: Option<RingReport>,
    /// The number of further server failures that the cluster tolerates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerates: Option<u32>,
    /// The usage of each namespace quota, summed over all servers that answered.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<QuotaStatus>,
    /// One report per member.
    pub server: Vec<ServerReport>,
}

/// The status of one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ServerReport {
    /// The server's member number.
    #[serde(rename = "No.")]
    pub number: MemberNo,
    /// The server's host.
    pub address: String,
    /// The state of the server's process.
    pub status: State,
    /// The server's node port.
    pub port: u16,
    /// The server's state in the ring, in CHMPX's notation, such as `[SERVICE IN] [UP] …`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The number of tablets that the server leads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leads: Option<usize>,
    /// The number of replicas that the server holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<usize>,
    /// The reason for `status`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// A warning about something that will need attention, although everything works now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
    /// If the server is down, the seconds since another server last heard from it. The value is capped by the
    /// other servers' uptime.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_s: Option<u64>,
    /// How often the daemon exited unexpectedly and was restarted.
    #[serde(skip_serializing_if = "is_zero")]
    pub restarts: u64,
    /// The full status that the daemon reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long: Option<Box<NodeStatus>>,
}

impl ClusterReport {
    /// Builds a cluster's report. Returns `None` if the cluster is not registered.
    pub fn of(inventory: &Inventory, observed: &ObservedState, name: &ClusterName) -> Option<ClusterReport> {
        let problems = problems_of(inventory, observed, &Details::default(), name);
        ClusterReport::with_problems(inventory, observed, name, problems)
    }

    pub(super) fn with_problems(
        inventory: &Inventory,
        observed: &ObservedState,
        name: &ClusterName,
        mut problems: Vec<Problem>,
    ) -> Option<ClusterReport> {
        let mut server = member_reports(inventory, observed, name)?;
        let bootstrapped: Vec<(u64, &ServerStatus)> =
            server.iter().filter_map(ServerReport::bootstrapped_status).collect();
        let all: Vec<&ServerStatus> = bootstrapped.iter().map(|(_, reported)| *reported).collect();
        let quotas = sum_quota_usage(&all);
        let liveness = ClusterLiveness::of(&all);
        let rank = |(ring, reported): &(u64, &ServerStatus)| {
            (*ring, liveness.is_in_touch(reported.node_id), !reported.is_brief)
        };
        let newest_status = bootstrapped.iter().copied().max_by_key(rank);
        let ring_version = newest_status.map(|(ring, _)| ring).filter(|ring| *ring > 0);
        let ring = RingReport::of(inventory, observed, name);
        // Problems of slaves belong in the slaves' own reports.
        problems.retain(|problem| problem.node(name).is_none_or(|node| node.is_server()));
        let (status, why) = assess_state(&server, newest_status.map(|(_, status)| status), &problems);
        let is_merging = ring.as_ref().is_some_and(|ring| ring.merge.is_some());
        let status = match status {
            // Show the merge that the operator is waiting for. Members that are down are listed separately.
            State::Running | State::Maintenance | State::Degraded if is_merging => State::Merging,
            status => status,
        };
        for report in &mut server {
            report.state = ring.as_ref().map(|ring| match ring.state_of(report.number) {
                Some(state) => state.to_owned(),
                None => "not in the ring".into(),
            });
            report.silent_s = ring.as_ref().and_then(|ring| ring.silent_s_of(report.number));
        }
        let is_serving = status <= State::Degraded;
        let tolerates = ring.as_ref().and_then(|ring| ring.tolerates).filter(|_| is_serving);
        let what = summary(ring.as_ref(), tolerates);
        Some(ClusterReport {
            name: name.to_string(),
            status,
            why,
            ring_version,
            what,
            troubles: problems,
            tolerates,
            ring,
            server,
            quotas,
        })
    }

    /// Keeps only these members in the list, or all of them if `numbers` is empty. The state still describes
    /// the whole cluster.
    pub fn only(mut self, numbers: &[MemberNo]) -> Self {
        self.server.retain(|server| numbers.is_empty() || numbers.contains(&server.number));
        self
    }

    /// Removes the continuous backups from the report and its summaries. Returns a short phrase for each,
    /// such as `continuous, 5 s behind`.
    pub fn take_continuous_backups(&mut self) -> Vec<String> {
        let Some(ring) = &mut self.ring else { return Vec::new() };
        let backups: Vec<_> = ring.consumers.extract_if(.., |it| it.kind == ConsumerKind::Backup).collect();
        self.what = summary(Some(ring), self.tolerates);
        let phrase = |backup: &ConsumerStatus| {
            let name = if backups.len() > 1 { format!(" {}", backup.name) } else { String::new() };
            format!("continuous{name}, {}", consumer::describe_briefly(backup))
        };
        backups.iter().map(phrase).collect()
    }

    /// Returns one line that says whether the cluster is serving, how many more failures it tolerates, and
    /// which operations are running.
    pub fn verdict(&self) -> String {
        let name = &self.name;
        let role = self.ring.as_ref().and_then(|ring| Some(ring.standby.as_ref()?.role));
        let served = match self.status {
            _ if self.ring.as_ref().is_some_and(RingReport::is_paused) => {
                format!("{name} is not serving: it is paused for a promotion")
            }
            _ if role == Some(dkc_cluster::feed::ClusterRole::Fenced) => {
                format!("{name} is not serving: it is fenced")
            }
            State::Running | State::Merging | State::Maintenance | State::Degraded => match self.tolerates {
                Some(1) => format!("{name} is serving, and tolerates 1 more failure"),
                Some(count) => format!("{name} is serving, and tolerates {count} more failures"),
                None => format!("{name} is serving"),
            },
            State::Error => match &self.why {
                Some(reason) => format!("{name} is NOT fully serving: {reason}"),
                None => format!("{name} is NOT fully serving"),
            },
            State::Stopped => format!("{name} is not serving: it is stopped"),
            State::Unknown => {
                format!("{name}: no server answers this machine, so its state is unknown")
            }
        };
        let activity = self.ring.as_ref().map(RingReport::activity).unwrap_or_default();
        [vec![served], activity].concat().join("; ")
    }

    /// Joins the reason for the state, the current activity and the number of failures tolerated into one
    /// line.
    pub fn words(&self) -> String {
        let reason = self.why.iter().cloned();
        reason.chain((!self.what.is_empty()).then(|| self.what.clone())).collect::<Vec<_>>().join("; ")
    }
}

/// Returns a report for each member. The ring decides who is a member, even if the inventory disagrees.
fn member_reports(
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> Option<Vec<ServerReport>> {
    let ring = RingFacts::of(inventory, observed, name);
    let listed = inventory.clusters.get(name)?.servers.iter();
    let listed = listed.filter(|server| !has_left(observed, name, ring.as_ref(), server));
    let mut reports: Vec<_> =
        listed.map(|server| ServerReport::new(inventory, observed, name, server)).collect();
    if let Some(ring) = &ring {
        for report in reports.iter_mut().filter(|report| report.status != State::Running) {
            if ring.is_in_maintenance(inventory, &NodeName::Server(name.clone(), report.number)) {
                (report.status, report.why) = (State::Maintenance, None);
            }
        }
        let unlisted = unlisted_members(inventory, name, ring).into_iter();
        reports.extend(unlisted.map(|node| ServerReport::unlisted_report(node, ring.is_up(node.node_id))));
    }
    Some(reports)
}

/// Sums quota usage by namespace. Each server reports only the tablets that it leads.
fn sum_quota_usage(servers: &[&ServerStatus]) -> Vec<QuotaStatus> {
    let mut sums: Vec<QuotaStatus> = Vec::new();
    for part in servers.iter().flat_map(|status| &status.quotas) {
        match sums.iter_mut().find(|sum| sum.namespace == part.namespace) {
            Some(sum) => (sum.bytes, sum.evicted) = (sum.bytes + part.bytes, sum.evicted + part.evicted),
            None => sums.push(part.clone()),
        }
    }
    sums
}

/// Summarises activity and failure tolerance. The result is empty for a cluster that is not serving.
fn summary(ring: Option<&RingReport>, tolerates: Option<u32>) -> String {
    let Some(count) = tolerates else { return String::new() };
    let mut parts = ring.map(RingReport::words).unwrap_or_default();
    parts.push(format!("tolerates {}", counted(count, "failure")));
    parts.join("; ")
}

impl ServerReport {
    /// Returns the address in the form that commands accept, with an IPv6 address in brackets.
    pub fn address_and_port(&self) -> String {
        let ServerReport { address, port, .. } = self;
        if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
    }

    fn new(
        inventory: &Inventory,
        observed: &ObservedState,
        cluster: &ClusterName,
        server: &Server,
    ) -> ServerReport {
        let node = NodeName::Server(cluster.clone(), server.number);
        let NodeCondition { state, reason: why, notice, status, restarts } =
            NodeCondition::for_node(inventory, observed, &node);
        let mut report = ServerReport {
            number: server.number,
            address: server.address.host.to_string(),
            status: state,
            port: server.address.port,
            state: None,
            leads: None,
            replicas: None,
            why,
            notice,
            silent_s: None,
            restarts,
            long: status,
        };
        let load = report.said().map(|status| {
            let led = status.tablets.iter().filter(|tablet| tablet.leader == Some(status.node_id)).count();
            (led, status.tablets.len())
        });
        (report.leads, report.replicas) = load.unzip();
        report
    }

    /// Builds the report of a member that the inventory lacks. Only the other servers can tell its state.
    fn unlisted_report(node: &Node, is_up: bool) -> ServerReport {
        ServerReport {
            number: node.number,
            address: node.address.host.to_string(),
            status: if is_up { State::Running } else { State::Unknown },
            port: node.address.port,
            state: None,
            leads: None,
            replicas: None,
            why: (!is_up).then(|| "no other server hears from it".into()),
            notice: Some("not in this inventory".into()),
            silent_s: None,
            restarts: 0,
            long: None,
        }
    }

    /// Returns the server-specific part of the status that the daemon reported.
    pub fn said(&self) -> Option<&ServerStatus> {
        self.long.as_ref()?.server()
    }

    /// Returns the server's ring version and status, if it knows a bootstrapped ring.
    fn bootstrapped_status(&self) -> Option<(u64, &ServerStatus)> {
        let status = self.said().filter(|status| status.is_founded)?;
        Some((self.long.as_ref()?.ring_version.0, status))
    }
}

/// Derives the cluster's state and its reason. `newest_status` is the status of the server with the newest
/// ring.
fn assess_state(
    servers: &[ServerReport],
    newest_status: Option<&ServerStatus>,
    problems: &[Problem],
) -> (State, Option<String>) {
    let count = |state: State| servers.iter().filter(|server| server.status == state).count();
    let total = servers.len();
    let (running, stopped, unknown) = (count(State::Running), count(State::Stopped), count(State::Unknown));
    let Some(newest_status) = newest_status else {
        return match (running, stopped, unknown) {
            _ if total == 0 => {
                (State::Unknown, Some("this inventory lists none of its current servers".into()))
            }
            (_, stopped, _) if stopped == total => (State::Stopped, None),
            (0, _, unknown) if unknown > 0 => {
                (State::Unknown, Some(format!("{unknown} of {total} servers do not answer")))
            }
            (0, _, _) => (State::Error, first_reason(servers)),
            _ => (State::Error, Some("servers run, but the ring has not been created: start cluster".into())),
        };
    };
    let without = newest_status.tablets_without_leader.len();
    if without > 0 || newest_status.meta_leader.is_none() {
        let reason = format!("{}; {running} of {total} servers running", leaderless(without));
        return (State::Error, Some(reason));
    }
    if let Some(outage) = problems.iter().find(|problem| problem.severity == Severity::Outage) {
        return (State::Error, Some(outage.sentence()));
    }
    let maintained = count(State::Maintenance);
    if running + maintained < total {
        return (State::Degraded, Some(format!("{running} of {total} servers running")));
    }
    match servers.iter().find_map(|server| server.why.clone()) {
        Some(reason) => (State::Degraded, Some(reason)),
        None => match problems.iter().find(|problem| problem.severity == Severity::Weak) {
            Some(problem) => (State::Degraded, Some(problem.sentence())),
            None if maintained > 0 => {
                (State::Maintenance, Some(format!("{maintained} of {total} servers in maintenance")))
            }
            None => (State::Running, None),
        },
    }
}

fn first_reason(servers: &[ServerReport]) -> Option<String> {
    servers.iter().find_map(|server| Some(format!("server {}: {}", server.number, server.why.as_ref()?)))
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::{NodeId, TabletId};

    use super::*;

    fn server(status: State) -> ServerReport {
        ServerReport {
            number: MemberNo(0),
            address: "h".into(),
            status,
            port: 8020,
            state: None,
            leads: None,
            replicas: None,
            why: None,
            notice: None,
            silent_s: None,
            restarts: 0,
            long: None,
        }
    }

    fn status_with(leader: Option<u64>, without_leader: usize) -> ServerStatus {
        ServerStatus {
            number: MemberNo(0),
            node_id: NodeId(1),
            address: "h:8020".parse().unwrap(),
            is_founded: true,
            meta_leader: leader.map(NodeId),
            members: Vec::new(),
            is_brief: false,
            tablets: Vec::new(),
            tablets_without_leader: (0..without_leader as u16).map(TabletId).collect(),
            tolerates: 1,
            disk_free_bytes: 0,
            quotas: Vec::new(),
            replica_problems: Default::default(),
            feed: Default::default(),
            trouble: None,
            is_disk_full: Some(false),
            merge: None,
            operation: None,
            holder_silent_ms: None,
            meta_voters: Vec::new(),
            transfers: Vec::new(),
            served: Default::default(),
            health: None,
            state: Default::default(),
        }
    }

    #[test]
    fn the_state_of_a_cluster_follows_from_its_servers() {
        use State::*;
        let check = |servers: &[State], newest_status: Option<ServerStatus>, want: State| {
            let reports: Vec<_> = servers.iter().map(|state| server(*state)).collect();
            assert_eq!(assess_state(&reports, newest_status.as_ref(), &[]).0, want, "{servers:?}");
        };
        check(&[Running, Running, Running], Some(status_with(Some(1), 0)), Running);
        check(&[Running, Stopped, Running], Some(status_with(Some(1), 0)), Degraded);
        check(&[Running, Maintenance, Running], Some(status_with(Some(1), 0)), Maintenance);
        check(&[Running, Maintenance, Stopped], Some(status_with(Some(1), 0)), Degraded);
        check(&[Running, Unknown, Running], Some(status_with(Some(1), 0)), Degraded);
        check(&[Running, Running, Running], Some(status_with(Some(1), 2)), Error);
        check(&[Running, Stopped, Stopped], Some(status_with(None, 0)), Error);
        check(&[Running, Running, Running], None, Error);
        check(&[Stopped, Stopped, Stopped], None, Stopped);
        check(&[Stopped, Stopped, Unknown], None, Unknown);
        check(&[Unknown, Unknown, Unknown], None, Unknown);
        check(&[Error, Stopped, Stopped], None, Error);
    }

    #[test]
    fn cluster_states_are_ordered_by_severity() {
        let check = |states: &[State], want: State| assert_eq!(states.iter().max(), Some(&want));
        check(&[State::Running, State::Degraded], State::Degraded);
        check(&[State::Unknown, State::Degraded], State::Unknown);
        check(&[State::Unknown, State::Stopped], State::Stopped);
    }
}
