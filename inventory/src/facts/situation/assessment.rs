//! Measures how safe a situation is.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{HostAddress, MemberNo, Namespace};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::feed::ClusterRole;
use dkc_cluster::ring::Node;
use dkc_cluster::versions::{ProgramVersions, STATE_FORMAT_TREES};

use super::disk_space::DiskSpace;
use super::quotas::Excess;
use super::ring::{Ring, is_in_service};
use super::{Formats, NodeState, Situation};
use crate::wanted::model::NodeName;

/// A set of servers that can fail together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Domain {
    /// The servers on one host.
    #[display("host {_0}")]
    Host(HostAddress),
    /// The servers in one zone.
    #[display("zone {_0}")]
    Zone(String),
}

/// The fault tolerance and the risks of a cluster. Without a ring, the fields about members and tablets are
/// zero or empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assessment {
    /// The number of members, in and out of service.
    pub members: usize,
    /// The number of members in service.
    pub in_service: usize,
    /// The number of members that run.
    pub running: usize,
    /// The number of members that cannot acknowledge writes, whether they run or not.
    pub unable: usize,
    /// The members in service that do not run.
    pub down: Vec<MemberNo>,
    /// The number of tablets.
    pub tablets: usize,
    /// The fewest replicas that a tablet has.
    pub replicas: u32,
    /// The configured number of replicas.
    pub replicas_wanted: u32,
    /// The further server failures that the cluster survives, or `None` if a tablet has no quorum.
    pub tolerates: Option<u32>,
    /// The server failures that it would survive if all members could acknowledge writes.
    pub tolerates_at_best: u32,
    /// The number of tablets without a quorum.
    pub tablets_without_quorum: usize,
    /// The number of Raft groups without a quorum, including the meta group.
    pub groups_without_quorum: usize,
    /// The hosts and zones whose loss stops the cluster, although it tolerates the failure of a server.
    pub critical: BTreeSet<Domain>,
    /// The domains that are critical once all running servers accept writes. It is empty if they already do.
    pub critical_once_writable: BTreeSet<Domain>,
    /// The number of hosts that have a member in service.
    pub hosts: usize,
    /// The number of zones that have a member in service. A host without a zone counts as a zone of its own.
    pub zones: usize,
    /// The host and the zone that contain all members in service, if there are such.
    pub only: BTreeSet<Domain>,
    /// The nodes whose disk is full or nearly full.
    pub short_of_room: BTreeMap<NodeName, DiskSpace>,
    /// The servers whose next start would fail, because their program cannot read their disk. Each has the
    /// reason.
    pub unreadable: BTreeMap<NodeName, String>,
    /// The reason why two of the running or linked programs cannot communicate.
    pub wire_conflict: Option<String>,
    /// The servers that are linked to each release.
    pub releases: BTreeMap<String, Vec<MemberNo>>,
    /// The nodes that return to an earlier release at their next start, each with that release.
    pub rolling_back: BTreeMap<NodeName, String>,
    /// The quotas that the servers enforce.
    pub quotas: dkc_kv::quota::Quotas,
    /// The namespaces that exceed their quota, or may do so.
    pub over_quota: BTreeMap<Namespace, Excess>,
    /// The continuous backups that can follow the cluster.
    pub followers: BTreeSet<String>,
}

impl Assessment {
    /// Returns whether the cluster has a ring that is known.
    pub fn has_ring(&self) -> bool {
        self.members > 0
    }

    /// Describes the mixed releases, such as `0.5.0 on No.0 No.1; 0.6.0 on No.2`.
    pub(crate) fn mixed_releases(&self) -> Option<String> {
        let of_release = |(release, numbers): (&String, &Vec<MemberNo>)| match &numbers[..] {
            [_, _, _, _, ..] => format!("{release} on {} servers", numbers.len()),
            nodes => format!("{release} on {}", crate::facts::replicas::listed(nodes)),
        };
        (self.releases.len() > 1).then(|| self.releases.iter().map(of_release).collect::<Vec<_>>().join("; "))
    }
}

impl Situation {
    /// Measures the situation. `used_bytes` is the space that a plan has taken on each host since it was
    /// observed.
    pub(crate) fn assess(&self, used_bytes: &BTreeMap<HostAddress, u64>) -> Assessment {
        let mut assessment = self.ring.as_ref().map(assess_ring).unwrap_or_default();
        let mut digests = BTreeSet::from_iter(&self.observed_programs);
        for (name, node) in self.nodes.iter().filter(|(_, node)| node.is_installed) {
            let space = disk_space(node, used_bytes.get(&node.host).copied().unwrap_or(0));
            let space = space.filter(|space| space.left_bytes().is_none() || space.left_if_low().is_some());
            assessment.short_of_room.extend(space.map(|space| (name.clone(), space)));
            digests.extend(node.running.iter().chain(&node.linked));
            self.assess_program(name, node, &mut assessment);
        }
        let mut digests = Vec::from_iter(digests);
        // The reason names a new program first.
        digests.order_by_key(|digest| self.observed_programs.contains(*digest));
        let programs = || digests.iter().filter_map(|digest| self.programs.get(*digest));
        assessment.wire_conflict =
            programs().find_map(|one| programs().find_map(|other| one.cannot_speak_with(other)));
        assessment.quotas = self.quotas.in_force(self.ring.as_ref().map(Ring::map));
        assessment.over_quota = self.quotas.over_quota(self.ring.as_ref().map(Ring::map), self.has_trees());
        if self.has_feed() {
            assessment.followers.clone_from(&self.followers);
        }
        assessment
    }

    fn assess_program(&self, name: &NodeName, node: &NodeState, assessment: &mut Assessment) {
        let Some(linked) = self.versions(&node.linked) else { return };
        let reason = match &node.formats {
            Formats::Any => None,
            Formats::Reported(formats) => linked.cannot_read(formats),
            Formats::AtMost(formats) => linked.might_not_read(formats),
        };
        assessment.unreadable.extend(reason.map(|reason| (name.clone(), reason)));
        if self.versions(&node.running).is_some_and(|running| linked.wire.newest < running.wire.newest) {
            assessment.rolling_back.insert(name.clone(), linked.release.clone());
        }
        if let NodeName::Server(_, number) = name {
            match assessment.releases.get_mut(&linked.release) {
                Some(numbers) => numbers.push(*number),
                None => _ = assessment.releases.insert(linked.release.clone(), vec![*number]),
            }
        }
    }

    /// Returns whether the cluster accepts writes as a primary, and can report them to followers.
    fn has_feed(&self) -> bool {
        let is_primary = self.pairing.as_ref().is_none_or(|(role, _)| *role == ClusterRole::Primary);
        self.ring.is_some() && is_primary
    }

    /// Returns whether no server is known to run, or to start with, a program that cannot store trees.
    pub(super) fn has_trees(&self) -> bool {
        let servers = self.nodes.values().filter(|node| node.node_id.is_some());
        let mut programs = servers.filter_map(|assessment| {
            self.versions(&assessment.running).or(self.versions(&assessment.linked))
        });
        programs.all(|program| program.state.newest >= STATE_FORMAT_TREES)
    }

    pub(crate) fn versions(&self, digest: &Option<String>) -> Option<&ProgramVersions> {
        self.programs.get(digest.as_ref()?)
    }
}

fn disk_space(node: &NodeState, used_bytes: u64) -> Option<DiskSpace> {
    let NodeState { free_bytes, reserve_bytes, stored_bytes, .. } = *node;
    Some(DiskSpace { free_bytes: free_bytes?, used_bytes, reserve_bytes, stored_bytes })
}

fn assess_ring(ring: &Ring) -> Assessment {
    let (map, can_write) = (ring.map(), |node| ring.can_write(node));
    let quorums = ring.quorums(&can_write);
    let in_service: Vec<&Node> = map.nodes.iter().filter(|node| is_in_service(node)).collect();
    let down = in_service.iter().filter(|node| !ring.up.contains(&node.node_id));
    let mut assessment = Assessment {
        members: map.nodes.len(),
        in_service: in_service.len(),
        running: map.nodes.iter().filter(|node| ring.up.contains(&node.node_id)).count(),
        unable: map.nodes.iter().filter(|node| !can_write(node.node_id)).count(),
        down: down.map(|node| node.number).collect(),
        tablets: map.tablets.len(),
        replicas: map.tablets.iter().map(|place| place.voters.len() as u32).min().unwrap_or(0),
        replicas_wanted: map.replicas,
        tolerates: quorums.tolerates(),
        tolerates_at_best: ring.tolerates_at_best(),
        tablets_without_quorum: quorums.tablets_without_quorum(),
        groups_without_quorum: quorums.groups_without_quorum(),
        ..Assessment::default()
    };
    let host_of = |node: &Node| Some(Domain::Host(node.address.host.clone()));
    let zone_of = |node: &Node| node.zone.clone().map(Domain::Zone);
    assessment.hosts = in_service.iter().map(|node| host_of(node)).gather::<BTreeSet<_>>().len();
    assessment.zones =
        in_service.iter().map(|node| zone_of(node).or_else(|| host_of(node))).gather::<BTreeSet<_>>().len();
    let is_up = |node| ring.up.contains(&node);
    let once_writable = ring.quorums(&is_up);
    for domain_of in [host_of, zone_of] {
        if !ring.unwritable.is_empty() && once_writable.tolerates() > Some(0) {
            assessment.critical_once_writable.extend(once_writable.critical(domain_of));
        }
        if assessment.tolerates > Some(0) {
            assessment.critical.extend(quorums.critical(domain_of));
        }
        let first = in_service.first().and_then(|node| domain_of(node));
        assessment.only.extend(
            first.filter(|first| in_service.iter().all(|node| domain_of(node).as_ref() == Some(first))),
        );
    }
    assessment
}
