//! Produces the answers that the modelled hosts and servers would give to the shell.

use dkc_base::ids::{NodeId, RingVersion};
use dkc_cluster::control::{
    MemberView, MetaView, NodeStatus, QuotaStatus, RoleStatus, RunningProgram, ServerStatus, StateSize,
    TabletStatus,
};
use dkc_cluster::feed::{ConsumerKind, ConsumerStatus};
use dkc_cluster::ring::Node;
use dkc_inventory::model::NodeName;
use dkc_inventory::observed::{HostView, ObservedState, Silence};

use super::world::{Power, World, has_majority, node_name, versions};
use crate::lab;

pub const FOLLOWER: &str = "backup follow";

impl World {
    pub fn observe(&self) -> ObservedState {
        let mut observed = ObservedState::default();
        let view = MetaView::of(&self.meta);
        for (address, host) in &self.hosts {
            if host.power != Power::On {
                let silent = HostView::Silent { kind: Silence::Timeout, message: "no reply".into() };
                observed.hosts.insert(address.clone(), silent);
                continue;
            }
            let mut facts = host.facts.clone();
            facts.disk_free_bytes = self.free_bytes(address);
            for (node, found) in &mut facts.nodes {
                let Some(digest) = self.running.get(node) else { continue };
                let member = self.members().iter().find(|member| node_name(member) == *node);
                found.status = self.status(node, member, digest).map(Box::new);
                found.meta = view.clone().filter(|_| member.is_some()).map(Box::new);
            }
            observed.hosts.insert(address.clone(), HostView::Facts(Box::new(facts)));
        }
        observed
    }

    fn status(&self, node: &NodeName, member: Option<&Node>, digest: &str) -> Option<NodeStatus> {
        let NodeName::Server(cluster, number) = node else { return None };
        self.inventory.server(cluster, *number)?;
        let mut status = lab::server_status(&self.inventory, node, &[], 1);
        let has_data = member.is_some_and(|member| self.stored_bytes(member) > 0);
        let disk = dkc_cluster::versions::DiskFormats {
            state: if has_data { self.format } else { 1 },
            ..self.formats()
        };
        status.release = versions(digest).release;
        status.program = Some(RunningProgram {
            digest: Some(digest.into()),
            versions: versions(digest),
            disk: Some(disk),
        });
        status.config_in_use = self.configs.get(node).cloned();
        status.ring_version = self.meta.ring().map_or(RingVersion(0), |ring| ring.version);
        let RoleStatus::Server(server_status) = &mut status.role else { unreachable!() };
        let usage = |quota| QuotaStatus { namespace: Default::default(), quota, bytes: 0, evicted: 0 };
        server_status.quotas = self.quotas[node].map(usage).into_iter().collect();
        match member {
            Some(member) => self.describe(member, server_status),
            None => {
                server_status.state.reserve_bytes = StateSize::reserve_for(0);
                (server_status.is_founded, server_status.meta_leader, server_status.members) =
                    (false, None, Vec::new())
            }
        }
        Some(status)
    }

    fn describe(&self, member: &Node, server_status: &mut ServerStatus) {
        let up = self.up();
        let leader = |voters: &[NodeId]| {
            voters.iter().copied().find(|it| up.contains(it) && has_majority(voters, &up))
        };
        let peer = |node: &Node| {
            let is_up = up.contains(&node.node_id);
            MemberView {
                node: node.clone(),
                is_up,
                silent_ms: (!is_up).then_some(90_000),
                leaders: 0,
                replicas: 0,
            }
        };
        server_status.members = self.members().iter().map(peer).collect();
        (server_status.meta_leader, server_status.meta_voters) =
            (leader(&self.meta_voters), self.meta_voters.clone());
        let mut led_bytes = 0;
        for place in self.tablets() {
            let (tablet, leader, bytes) = (place.tablet, leader(&place.voters), self.tablet_bytes(place));
            server_status.tablets_without_leader.extend(leader.is_none().then_some(tablet));
            led_bytes += if leader == Some(member.node_id) { bytes } else { 0 };
            if place.voters.contains(&member.node_id) {
                let (term, last_index, applied_index, records) = (1, 1, 1, bytes / 1000);
                server_status.tablets.push(TabletStatus {
                    tablet,
                    leader,
                    term,
                    last_index,
                    applied_index,
                    records,
                    bytes,
                    operations: 0,
                });
            }
        }
        // The shell must compute the tolerance itself.
        server_status.tolerates = u32::MAX;
        server_status.disk_free_bytes = self.free_bytes(&member.address.host);
        server_status.trouble = self.is_full(member).then(|| "its disk is full".into());
        server_status.is_disk_full = Some(self.is_full(member));
        (server_status.merge, server_status.operation) =
            (self.meta.merge().cloned(), self.meta.operation().cloned());
        server_status.holder_silent_ms = server_status.operation.as_ref().map(|_| 600_000);
        let bytes = self.stored_bytes(member);
        server_status.state =
            StateSize { live_bytes: bytes, disk_bytes: bytes, reserve_bytes: StateSize::reserve_for(bytes) };
        server_status.quotas.iter_mut().for_each(|usage| usage.bytes = led_bytes);
        if self.is_followed() {
            let (name, kind) = (FOLLOWER.into(), ConsumerKind::Backup);
            server_status.feed.consumers.push(ConsumerStatus {
                name,
                kind,
                lag_ms: 0,
                is_copying: false,
                silent_ms: 0,
                check: None,
            });
        }
    }

    /// Returns whether a continuous backup can follow the cluster.
    pub fn is_followed(&self) -> bool {
        self.has_follower && self.meta.ring().is_some()
    }
}
