//! Builds this server's status report from its own state and its view of the cluster, without asking other
//! nodes.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{Namespace, NodeId, NodeUuid, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::control::{
    MemberView, NodeStatus, QuotaStatus, ReplicaProblems, RequestCounters, RoleStatus, RollCallAnswer,
    ServerStatus, StateSize, TabletStatus, TokensView, Transfer,
};
use dkc_cluster::feed::FeedStatus;
use dkc_cluster::ring::{MemberAction, Node, RingMap, TabletPlace};
use dkc_cluster::versions::{DiskFormats, LOG_FORMAT};
use dkc_kv::quota::Limit;
use dkc_platform::resident::resident_bytes;
use dkc_raft::Group;

use super::Server;

impl Server {
    pub fn status(&self) -> NodeStatus {
        self.status_as(false)
    }

    /// Builds the status report. With `may_be_brief`, a server that is not connected to all others omits the
    /// servers outside its peer set, and the running merge. It does so only if it has recent gossip, which
    /// shows that a voter of the meta group can report on those servers instead.
    pub fn status_as(&self, may_be_brief: bool) -> NodeStatus {
        NodeStatus { config_in_use: self.local.in_use().text(), ..self.status_without_config(may_be_brief) }
    }

    /// Builds the reply to a roll call, in which another server collects statuses for the shell. This also
    /// reloads the certificates. Returns `None` if that fails, or if the shell should inspect this host for
    /// another reason (`NodeHome::config_digest`).
    pub(super) async fn roll_call_reply(&self) -> Option<RollCallAnswer> {
        let (home, certificates) = (self.home.clone(), self.certificates.clone());
        let reading =
            dkc_platform::task::spawn_blocking(move || certificates.reload().ok().and(home.config_digest()));
        let config_digest = reading.await.ok()??;
        let (status, tokens) = (self.status_without_config(true), self.tokens(true));
        Some(RollCallAnswer { status, tokens, config_digest })
    }

    /// Lists the join tokens and the enrolled slaves. The brief form omits the tokens and lists only the
    /// slaves that are connected to this server.
    pub fn tokens(&self, is_brief: bool) -> TokensView {
        let (state, connected) = (self.meta.state(), self.connections.slaves());
        let (tokens, mut enrolled): (_, std::collections::BTreeMap<_, _>) = if is_brief {
            let enrolled = |uuid: &NodeUuid| Some((*uuid, state.enrolled_slave(*uuid)?.clone()));
            (Vec::new(), connected.keys().filter_map(enrolled).gather())
        } else {
            (state.tokens(), state.enrolled().map(|(uuid, slave)| (*uuid, slave.clone())).gather())
        };
        enrolled.extend(self.connections.unrecorded_slaves(&state));
        TokensView {
            tokens,
            enrolled,
            connected,
            certificates_until_s: self.connections.certificates_until_s(),
        }
    }

    fn status_without_config(&self, may_be_brief: bool) -> NodeStatus {
        let is_brief = may_be_brief
            && !self.transport.peer_set().is_whole
            && self.liveness.with_gossip(|_| ()).is_some();
        NodeStatus {
            release: env!("CARGO_PKG_VERSION").into(),
            cluster: self.local.config().cluster.clone(),
            cluster_id: self.local.config().cluster_id,
            node_uuid: self.local.config().node_uuid,
            pid: std::process::id(),
            uptime_s: self.local.uptime().as_secs(),
            role: RoleStatus::Server(self.server_status(is_brief)),
            ring_version: self.ring.version(),
            memory_bytes: resident_bytes(),
            memory_max_bytes: self.local.parameters().memory_bytes,
            connections: self.connections.count(),
            config_in_use: None,
            certificate: self.certificates.status(),
            program: Some(dkc_node::versions::running(Some(self.disk_formats()))),
        }
    }

    fn disk_formats(&self) -> DiskFormats {
        DiskFormats {
            state: self.disk.store().format_version(),
            log: LOG_FORMAT,
            meta: self.meta.state().format_version().into(),
        }
    }

    fn server_status(&self, is_brief: bool) -> ServerStatus {
        let ring = self.ring.map();
        let tablets_without_leader =
            ring.as_deref().map(|ring| self.without_leader(ring)).unwrap_or_default();
        let disk_trouble = self.disk.trouble();
        ServerStatus {
            number: self.local.role().number,
            node_id: self.local.id(),
            address: self.local.role().listen.clone(),
            is_founded: self.meta.state().is_founded(),
            meta_leader: self.meta.group().leader().filter(|_| self.has_quorum(&self.meta_voters())),
            members: ring.as_deref().map(|ring| self.members(ring, is_brief)).unwrap_or_default(),
            is_brief,
            tablets: self.replicas.tablets().iter().filter_map(|group| tablet_status(group)).collect(),
            tablets_without_leader,
            tolerates: ring.as_deref().map_or(0, |ring| self.fault_tolerance(ring)),
            disk_free_bytes: self.disk.free_bytes().unwrap_or(0),
            is_disk_full: Some(disk_trouble.is_some()),
            trouble: disk_trouble.or_else(|| self.rollback_check.problem()),
            merge: self.meta.state().merge().filter(|_| !is_brief).cloned(),
            operation: self.meta.state().operation().cloned(),
            holder_silent_ms: self.holder_silent_ms(),
            meta_voters: self.meta.group().voters().into_iter().collect(),
            transfers: self.transfers(),
            served: RequestCounters {
                reads: self.requests.reads(),
                writes: self.requests.writes(),
                write_latency: self.local.write_latency().counted(),
            },
            health: Some(self.health_monitor.health()),
            state: StateSize {
                live_bytes: self.replicas.live_bytes(),
                disk_bytes: self.disk.store().disk_bytes(),
                reserve_bytes: self.disk.reserve_bytes(),
            },
            quotas: self.quotas(),
            replica_problems: ReplicaProblems {
                locked_keys: self.coordinator().locked_keys(),
                ..self.replica_checks.problems()
            },
            feed: FeedStatus {
                consumers: self.feed.consumers(),
                buffered_bytes: self.feed.buffer.bytes(),
                standby: self.standby.status(),
            },
        }
    }

    fn transfers(&self) -> Vec<Transfer> {
        let mut transfers = self.transport.sending.transfers();
        transfers.extend(self.replicas.tablets().iter().flat_map(|group| group.log_transfers()));
        transfers
    }

    /// Returns the namespaces of the tablets on this server, in sorted order. The list can include namespaces
    /// that no longer have any keys.
    pub fn namespaces(&self) -> Vec<Namespace> {
        let tablets = self.replicas.tablets();
        let all: BTreeSet<Namespace> = tablets.iter().flat_map(|group| group.machine.namespaces()).gather();
        all.into_iter().collect()
    }

    pub(super) fn quotas(&self) -> Vec<QuotaStatus> {
        let tablets = self.replicas.tablets();
        let summaries: Vec<_> =
            tablets.iter().filter(|group| group.is_leader()).map(|group| group.machine.summary()).collect();
        let status = |limit: &Limit| {
            let led = summaries.iter().filter_map(|summary| summary.namespaces.as_ref()?.usage(limit));
            let (bytes, evicted) =
                led.fold((0, 0), |sum, usage| (sum.0 + usage.bytes, sum.1 + usage.evicted));
            QuotaStatus { namespace: limit.name().clone(), quota: limit.quota, bytes, evicted }
        };
        self.local.tuning().quotas.all().iter().map(|limit| status(limit)).collect()
    }

    fn holder_silent_ms(&self) -> Option<u64> {
        let id = self.meta.state().operation()?.id;
        let silent = self.lock_heartbeats.silent_for(id, self.local.uptime())?;
        Some(u64::try_from(silent.as_millis()).unwrap_or(u64::MAX))
    }

    /// Describes the members of the ring map as this server sees them.
    fn members(&self, ring: &RingMap, is_brief: bool) -> Vec<MemberView> {
        let (mut leaders, mut replicas) = (BTreeMap::new(), BTreeMap::new());
        for place in &ring.tablets {
            *leaders.entry(self.leader_of(place)).or_default() += 1;
            place.replicas().for_each(|node| *replicas.entry(node).or_default() += 1);
        }
        let view = |node: &Node| MemberView {
            node: node.clone(),
            is_up: self.liveness.is_up(node.node_id),
            silent_ms: self.liveness.silent_for(node.node_id).map(|silent| silent.as_millis() as u64),
            leaders: leaders.get(&Some(node.node_id)).copied().unwrap_or(0),
            replicas: replicas.get(&node.node_id).copied().unwrap_or(0),
        };
        ring.nodes
            .iter()
            .filter(|node| !is_brief || self.liveness.is_watched(node.node_id))
            .map(view)
            .collect()
    }

    /// Returns the tablet's leader as its local replica knows it. Without a local replica, this guesses that
    /// the preferred leader leads, or returns `None` if that server is down.
    fn leader_of(&self, place: &TabletPlace) -> Option<NodeId> {
        match self.replicas.get(place.tablet.group()) {
            Some(group) => group.leader(),
            None => Some(place.preferred_leader).filter(|node| self.liveness.is_up(*node)),
        }
    }

    pub(super) fn without_leader(&self, ring: &RingMap) -> Vec<TabletId> {
        let is_leaderless = |place: &&TabletPlace| {
            let group = self.replicas.get(place.tablet.group());
            !self.has_quorum(&place.voters) || group.is_some_and(|group| group.leader().is_none())
        };
        ring.tablets.iter().filter(is_leaderless).map(|place| place.tablet).collect()
    }

    /// Returns whether a majority of `voters` is up. Callers cannot infer this from `Group::leader`, because
    /// a group that has lost its quorum keeps naming its last leader.
    fn has_quorum(&self, voters: &[NodeId]) -> bool {
        self.count_up(voters) > voters.len() / 2
    }

    fn count_up(&self, voters: &[NodeId]) -> usize {
        voters.iter().filter(|node| self.liveness.is_up(**node)).count()
    }

    /// Returns the tablet's voters, except for replicas that are known to have stopped or to be incomplete.
    /// Such a replica still votes, but it is no copy of the data.
    fn intact_voters(&self, place: &TabletPlace) -> Vec<NodeId> {
        let group = self.replicas.get(place.tablet.group());
        let has_stopped = |node: NodeId| {
            let is_own = node == self.local.id();
            group
                .as_ref()
                .is_some_and(|item| if is_own { item.machine.is_stopped() } else { item.is_stopped_at(node) })
        };
        let incomplete = group.as_ref().map(|group| group.incomplete_replicas()).unwrap_or_default();
        place
            .voters
            .iter()
            .copied()
            .filter(|node| !has_stopped(*node) && !incomplete.contains(node))
            .collect()
    }

    fn meta_voters(&self) -> Vec<NodeId> {
        self.meta.group().voters().into_iter().collect()
    }

    /// Returns the number of tablets that have fewer intact voters up than they should have. That target is
    /// the replication factor, or the number of servers in service if that is lower. While a raised
    /// replication factor is still being carried out, the replicas that it will add do not count as missing.
    pub(super) fn missing_replicas(&self, ring: &RingMap) -> usize {
        let holders = ring.nodes.iter().filter(|node| node.stays() && node.action != MemberAction::Add);
        let (wanted, is_changing) =
            (holders.count().min(ring.replicas as usize), self.meta.state().has_pending_replicas());
        let is_short = |place: &&TabletPlace| {
            self.count_up(&self.intact_voters(place))
                < if is_changing { wanted.min(place.voters.len()) } else { wanted }
        };
        ring.tablets.iter().filter(is_short).count()
    }

    /// Returns whether a request to set the replication factor to `replicas` must be refused. That is so if a
    /// member is down and the request would lead to a new placement of replicas, which could leave a tablet
    /// with replicas only on members that are down.
    pub(crate) fn blocks_replica_change(&self, replicas: u32) -> bool {
        let state = self.meta.state();
        let awaits_merge = state.has_pending_replicas() && state.merge().is_none();
        state.ring().is_some_and(|ring| {
            (ring.replicas != replicas || awaits_merge)
                && ring.nodes.iter().any(|node| !self.liveness.is_up(node.node_id))
        })
    }

    pub(super) fn fault_tolerance(&self, ring: &RingMap) -> u32 {
        let of_tablet = |place: &TabletPlace| {
            let intact = self.intact_voters(place);
            tolerable_failures([&place.voters[..]].into_iter(), |node| {
                intact.contains(&node) && self.takes_writes(node)
            })
        };
        let of_meta =
            tolerable_failures([&self.meta_voters()[..]].into_iter(), |node| self.takes_writes(node));
        ring.tablets.iter().map(of_tablet).fold(of_meta, u32::min)
    }

    /// Returns whether `node` accepts writes. Another server counts as accepting them if it is up and does
    /// not decline leadership, as it does when its disk is full or it is about to stop.
    fn takes_writes(&self, node: NodeId) -> bool {
        if node == self.local.id() {
            self.disk.trouble().is_none()
        } else {
            self.liveness.is_up(node) && !self.liveness.is_declining(node)
        }
    }
}

/// Returns the number of servers that the weakest group can lose and still accept writes.
fn tolerable_failures<'a>(
    groups: impl Iterator<Item = &'a [NodeId]>,
    takes_writes: impl Fn(NodeId) -> bool,
) -> u32 {
    let spare = |voters: &[NodeId]| {
        let able = voters.iter().filter(|node| takes_writes(**node)).count();
        able.saturating_sub(voters.len() / 2 + 1) as u32
    };
    groups.map(spare).min().unwrap_or(0)
}

fn tablet_status(group: &Group) -> Option<TabletStatus> {
    let progress = group.progress();
    let (records, bytes) = group.machine.summary().counted;
    let (lower, upper) = group.operations.by_half();
    Some(TabletStatus {
        tablet: group.id.tablet()?,
        leader: group.leader(),
        term: progress.term,
        // Raft's metrics can lag behind the state machine. Take the higher index, so that the status includes
        // every write that a client has seen acknowledged.
        last_index: progress.last_index.max(group.machine.published_next_index().saturating_sub(1)),
        applied_index: progress.applied_index,
        records,
        bytes,
        operations: lower.saturating_add(upper),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writable_servers_count_towards_tolerated_failures() {
        let (all, pair) = ([1, 2, 3].map(NodeId), [1, 2].map(NodeId));
        let check = |groups: &[&[NodeId]], unable: &[u64], want: u32| {
            let spare = tolerable_failures(groups.iter().copied(), |node| !unable.contains(&node.0));
            assert_eq!(spare, want, "{groups:?} without {unable:?}");
        };
        check(&[&all], &[], 1);
        check(&[&all], &[3], 0);
        check(&[&all], &[2, 3], 0);
        check(&[&all, &pair], &[], 0);
        check(&[&[1, 2, 3, 4, 5].map(NodeId)], &[5], 1);
        check(&[], &[], 0);
    }
}
