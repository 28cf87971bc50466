//! Models hosts, disks, programs and one cluster, and carries out a plan's steps on them.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress, NodeId};
use dkc_cluster::config::{NodeConfig, paths};
use dkc_cluster::control::StateSize;
use dkc_cluster::meta::{InitialMember, MemberChange, MergeStep, MetaCommand, MetaReply, MetaState};
use dkc_cluster::ring::{Node, RingMap, SLOTS, ServiceState, TabletPlace, spread_voters_of_meta};
use dkc_cluster::versions::{DiskFormats, ProgramVersions, VersionRange};
use dkc_inventory::edit::{self, RegisterHosts};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{HostFacts, NodeView, RunState};
use dkc_inventory::planning::{Action, ClusterAction, HostAction, Step};
use dkc_kv::quota::Quota;
use uuid::Uuid;

use crate::{lab, symbolic_executor};

pub const HOSTS: u32 = 12;
pub const MIB: u64 = 1 << 20;
pub const PROGRAM_BYTES: u64 = 30 * MIB;
pub const LARGE_DISK: u64 = 100_000 * MIB;
const LOG_BYTES: u64 = 64 * MIB;
/// The digests of three consecutive releases.
pub const RELEASES: [&str; 3] = ["aaaaaaaaaaaaaaaa", "bbbbbbbbbbbbbbbb", "cccccccccccccccc"];

pub fn versions(digest: &str) -> ProgramVersions {
    let index = RELEASES.iter().position(|known| *known == digest).expect("a release") as u32;
    let own = ProgramVersions::own(&format!("1.{index}.0"));
    let wire = own.wire.newest + index;
    ProgramVersions { wire: VersionRange::new(1, wire), state: VersionRange::new(1, 20 + index), ..own }
}

pub fn name() -> ClusterName {
    "c0".parse().unwrap()
}

pub fn host(index: u32) -> HostAddress {
    lab::host(&format!("10.0.0.{}", 10 + index))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Power {
    On,
    Off,
    /// The host never returns.
    Lost,
}

#[derive(Clone, Debug)]
pub struct Host {
    pub facts: HostFacts,
    pub power: Power,
    /// The space that the disk would have free without dkc.
    pub disk_bytes: u64,
}

#[derive(Clone)]
pub struct World {
    pub inventory: Inventory,
    pub hosts: BTreeMap<HostAddress, Host>,
    pub meta: MetaState,
    pub meta_voters: Vec<NodeId>,
    /// The program that each running server was started with.
    pub running: BTreeMap<NodeName, String>,
    /// The configuration that each server has last read.
    pub configs: BTreeMap<NodeName, String>,
    /// The newest state format in the cluster's data.
    pub format: u32,
    /// The size of the cluster's only namespace.
    pub data_bytes: u64,
    /// The quota that each server read at its last start or reload.
    pub quotas: BTreeMap<NodeName, Option<Quota>>,
    pub has_follower: bool,
    pub history: Vec<String>,
    /// The verb and the outcome of each command.
    pub outcomes: Vec<String>,
    last_uuid: u128,
}

impl World {
    /// Creates empty hosts, either without zones or in two to four zones.
    pub fn new(random: &mut fastrand::Rng) -> World {
        let (mut inventory, mut hosts) = (Inventory::empty(), BTreeMap::new());
        let zones = [0, 2, 3, 3, 4][random.usize(..5)];
        for index in 0..HOSTS {
            let zone = (zones > 0).then(|| format!("z{}", index % zones));
            let request = RegisterHosts { hosts: vec![host(index)], zone, ..RegisterHosts::default() };
            inventory = edit::register_hosts(&inventory, &request).unwrap().inventory;
            let program_versions = RELEASES.map(|digest| (digest.to_owned(), versions(digest))).into();
            let facts = HostFacts { program_versions, ..lab::bare_host() };
            hosts.insert(host(index), Host { facts, power: Power::On, disk_bytes: LARGE_DISK });
        }
        World {
            inventory,
            hosts,
            meta: MetaState::default(),
            meta_voters: Vec::new(),
            running: BTreeMap::new(),
            configs: BTreeMap::new(),
            format: 1,
            data_bytes: 0,
            quotas: BTreeMap::new(),
            has_follower: false,
            history: Vec::new(),
            outcomes: Vec::new(),
            last_uuid: 0,
        }
    }

    pub fn uuid(&mut self) -> Uuid {
        self.last_uuid += 1;
        Uuid::from_u128(0x1000_0000_0000_4000_8000_0000_0000_0000 + self.last_uuid)
    }

    pub fn members(&self) -> &[Node] {
        self.meta.ring().map_or(&[], |ring| &ring.nodes)
    }

    pub fn tablets(&self) -> &[TabletPlace] {
        self.meta.ring().map_or(&[], |ring| &ring.tablets)
    }

    pub fn view(&self, member: &Node) -> Option<&NodeView> {
        self.hosts[&member.address.host].facts.nodes.get(&node_name(member)).filter(|view| view.exists)
    }

    pub fn runs(&self, member: &Node) -> bool {
        self.running.contains_key(&node_name(member))
    }

    pub fn tablet_bytes(&self, place: &TabletPlace) -> u64 {
        self.data_bytes * (u64::from(place.last_slot.0 - place.first_slot.0) + 1) / u64::from(SLOTS)
    }

    pub fn stored_bytes(&self, member: &Node) -> u64 {
        let held = self.tablets().iter().filter(|place| place.voters.contains(&member.node_id));
        held.filter(|_| self.view(member).is_some()).map(|place| self.tablet_bytes(place)).sum()
    }

    pub fn free_bytes(&self, address: &HostAddress) -> u64 {
        let Host { facts, disk_bytes, .. } = &self.hosts[address];
        let members = self.members().iter().filter(|member| member.address.host == *address);
        let logs = facts.nodes.values().filter(|view| view.identity.is_some()).count() as u64 * LOG_BYTES;
        let data: u64 = members.map(|member| self.stored_bytes(member)).sum();
        disk_bytes.saturating_sub(facts.programs.values().sum::<u64>() + logs + data)
    }

    pub fn is_full(&self, member: &Node) -> bool {
        self.free_bytes(&member.address.host) < StateSize::reserve_for(self.stored_bytes(member))
    }

    /// Returns the members that can acknowledge a write.
    pub fn writers(&self) -> BTreeSet<NodeId> {
        let able = self.members().iter().filter(|member| self.runs(member) && !self.is_full(member));
        able.map(|member| member.node_id).collect()
    }

    pub fn up(&self) -> BTreeSet<NodeId> {
        self.members().iter().filter(|member| self.runs(member)).map(|member| member.node_id).collect()
    }

    /// Counts the Raft groups that have no majority among these servers.
    pub fn groups_without(&self, servers: &BTreeSet<NodeId>) -> usize {
        let groups = self.tablets().iter().map(|place| &place.voters).chain([&self.meta_voters]);
        groups.filter(|voters| !has_majority(voters, servers)).count()
    }

    pub fn formats(&self) -> DiskFormats {
        DiskFormats { state: self.format, log: 1, meta: 1 }
    }

    /// Returns whether the member's next start would fail, because its program cannot read the data.
    pub fn cannot_start(&self, member: &Node) -> bool {
        let program = self.view(member).and_then(|view| view.program.as_deref());
        self.stored_bytes(member) > 0 && program.is_some_and(|it| versions(it).state.newest < self.format)
    }

    /// Kills all servers on a host.
    pub fn kill_all(&mut self, address: &HostAddress) {
        for (node, view) in &mut self.hosts.get_mut(address).unwrap().facts.nodes {
            view.run = RunState::Stopped;
            self.running.remove(node);
        }
    }

    /// Carries out a step, or says why it fails.
    pub fn carry_out(&mut self, step: &Step) -> Result<(), String> {
        match &step.action {
            Action::Host(action) => self.on_host(step, action),
            Action::Cluster { action, .. } => self.on_cluster(action),
        }
    }

    fn on_host(&mut self, step: &Step, action: &HostAction) -> Result<(), String> {
        let node: Option<NodeName> = action.node_dir().and_then(|dir| dir.rsplit('/').next()?.parse().ok());
        let member = self.members().iter().find(|member| Some(node_name(member)) == node).cloned();
        match (action, &member) {
            (HostAction::UploadProgram { bytes, .. }, _) if self.free_bytes(&step.host) < *bytes => {
                return Err("the disk is full".into());
            }
            (HostAction::CheckProgram { digest, .. }, Some(member))
                if self.stored_bytes(member) > 0 && versions(digest).state.newest < self.format =>
            {
                return Err("the program cannot read the disk".into());
            }
            (HostAction::StartNode { .. }, Some(member)) if self.cannot_start(member) => {
                let message =
                    format!("dkcd: data has state format {}, this program knows fewer", self.format);
                let nodes = &mut self.hosts.get_mut(&step.host).unwrap().facts.nodes;
                nodes.get_mut(&node_name(member)).unwrap().run = RunState::failed(message.clone());
                return Err(message);
            }
            (HostAction::WaitReady { .. } | HostAction::WaitJoined { .. }, Some(member))
                if self.is_full(member) =>
            {
                return Err("the server's disk is full".into());
            }
            (HostAction::WaitReady { .. }, Some(_)) if self.leaderless() > 0 => {
                return Err("tablets have no leader".into());
            }
            _ => {}
        }
        let facts = &mut self.hosts.get_mut(&step.host).unwrap().facts;
        symbolic_executor::carry_out(facts, &changed!(step.clone(), node: node.clone()));
        let Some(node) = node else { return Ok(()) };
        let view = facts.nodes.get_mut(&node).unwrap();
        match action {
            HostAction::StartNode { .. } | HostAction::ReloadNode { .. } => {
                if matches!(action, HostAction::StartNode { .. }) {
                    self.running.insert(node.clone(), view.program.clone().unwrap());
                    view.has_run = true;
                }
                let text = view.config_text.clone().unwrap();
                let config = NodeConfig::parse(&text, paths::CONFIG).unwrap();
                self.configs.insert(node.clone(), text);
                self.quotas.insert(node, config.parameters.quotas().unwrap().into_values().next());
            }
            HostAction::StopNode { .. } => _ = self.running.remove(&node),
            HostAction::FoundCluster { .. } => self.bootstrap(),
            HostAction::RemoveNode { .. }
                if self.members().iter().all(|member| self.view(member).is_none()) =>
            {
                (self.meta, self.data_bytes, self.format) = (MetaState::default(), 0, 1);
                (self.meta_voters, self.has_follower) = (Vec::new(), false);
            }
            _ => {}
        }
        Ok(())
    }

    /// Counts the tablets that cannot elect a leader.
    pub fn leaderless(&self) -> usize {
        let up = self.up();
        self.tablets().iter().filter(|place| !has_majority(&place.voters, &up)).count()
    }

    fn bootstrap(&mut self) {
        let cluster = &self.inventory.clusters[&name()];
        let servers = self.inventory.servers_of(&name());
        // A server that has left the inventory may still run with its old configuration.
        let first = &self.configs[self.running.keys().find(|node| servers.contains(node)).unwrap()];
        let nodes = NodeConfig::parse(first, paths::CONFIG)
            .unwrap()
            .servers
            .iter()
            .map(InitialMember::from)
            .collect();
        self.meta = MetaState::default();
        let (tablets, replicas) = (cluster.tablets, cluster.replicas);
        self.meta.apply(&MetaCommand::Found { cluster: cluster.id, nodes, tablets, replicas });
        self.meta_voters = dkc_cluster::ring::voters_of_meta(self.members());
        self.format = 1;
        self.settle();
    }

    fn on_cluster(&mut self, action: &ClusterAction) -> Result<(), String> {
        use ClusterAction::*;
        match action {
            BeginOperation { id, holder, what, .. } => self.submit(&MetaCommand::BeginOperation {
                id: *id,
                holder: holder.clone(),
                what: what.clone(),
            }),
            TakeOver { id, .. } | EndOperation { id } => self.submit(&MetaCommand::EndOperation { id: *id }),
            ChangeMembers { operation, change, .. } => {
                self.submit(&MetaCommand::Change { operation: *operation, change: change.clone() })
            }
            WaitSplit { .. } => {
                let mut splits = self.meta.splits().to_vec().into_iter();
                splits.try_for_each(|split| self.submit(&MetaCommand::TabletSplit { child: split.child }))
            }
            Merge { operation, .. } | MergeReplicas { operation, .. } | MergeZones { operation, .. } => {
                for change in [MemberChange::Merge, MemberChange::CompleteMerge] {
                    let _ = self.submit(&MetaCommand::Change { operation: Some(*operation), change });
                    self.settle();
                }
                self.meta.merge().map_or(Ok(()), |_| Err("the merge makes no progress".into()))
            }
            RequireTolerance { failures } | WaitHealthy { failures } => {
                let tolerates = super::claims::tolerance(self);
                let is_met = tolerates >= Some(*failures) && self.meta.merge().is_none();
                is_met.then_some(()).ok_or(format!("it tolerates {tolerates:?} failures"))
            }
            Canary => (self.groups_without(&self.writers()) == 0).then_some(()).ok_or("no quorum".into()),
            RestoreLive(restored) => {
                self.data_bytes += restored.from.records * MIB;
                Ok(())
            }
            Salvage { .. } | RestoreSalvaged { .. } | BackUp { .. } | SaveReplaced { .. } => Ok(()),
            other => panic!("not modelled: {other:?}"),
        }
    }

    fn submit(&mut self, command: &MetaCommand) -> Result<(), String> {
        if !has_majority(&self.meta_voters, &self.up()) {
            return Err("the meta group has no leader".into());
        }
        match self.meta.apply(command) {
            MetaReply::Refused(reason) => Err(reason.to_string()),
            _ => Ok(()),
        }
    }

    /// Does what the servers do on their own: they advance splits and merges, and choose the meta group's
    /// voters.
    pub fn settle(&mut self) {
        for split in self.meta.splits().to_vec() {
            let _ = self.submit(&MetaCommand::TabletSplit { child: split.child });
        }
        while self.advance_merge() {}
        let (up, present) = (self.up(), BTreeSet::from_iter(self.meta_voters.iter().copied()));
        let Some(ring) = self.meta.ring().filter(|_| has_majority(&self.meta_voters, &up)) else { return };
        let may_vote = |node: &&Node| {
            let has_joined = node.in_ring == ServiceState::ServiceIn
                && node.action != dkc_cluster::ring::MemberAction::Add;
            has_joined && (present.contains(&node.node_id) || up.contains(&node.node_id))
        };
        let wanted = spread_voters_of_meta(
            &Vec::from_iter(ring.nodes.iter().filter(may_vote)),
            ring.replicas,
            &present,
            &up,
        );
        if has_majority(&wanted, &up) {
            self.meta_voters = wanted;
        }
    }

    /// Takes the next steps of a merge, and returns whether any succeeded.
    fn advance_merge(&mut self) -> bool {
        let (up, mut has_advanced) = (self.up(), false);
        for left in self.meta.leaving().to_vec() {
            let _ = self.submit(&MetaCommand::ReplicaDropped {
                tablet: left.tablet,
                node: left.node,
                since: left.since,
            });
        }
        let Some(ring) = self.meta.ring().cloned() else { return false };
        let merge = self.meta.merge().map_or(ring.version, |merge| merge.id);
        let is_led = |ring: &RingMap, tablet| has_majority(&ring.place_of(tablet).unwrap().voters, &up);
        for step in self.meta.steps(usize::MAX) {
            let command = match step {
                MergeStep::AddLearners { tablet, .. } if is_led(&ring, tablet) => {
                    MetaCommand::MoveStarted { merge, tablet }
                }
                MergeStep::AwaitCaughtUp { tablet, learners }
                    if learners.iter().all(|node| up.contains(node)) =>
                {
                    MetaCommand::CaughtUp { merge, tablet }
                }
                MergeStep::ChangeVoters { tablet, voters }
                    if is_led(&ring, tablet) && has_majority(&voters, &up) =>
                {
                    MetaCommand::MoveDone { merge, tablet }
                }
                MergeStep::Propose(command) => command,
                _ => continue,
            };
            has_advanced |= self.submit(&command).is_ok();
        }
        has_advanced
    }
}

pub fn node_name(member: &Node) -> NodeName {
    NodeName::Server(name(), member.number)
}

pub fn has_majority(voters: &[NodeId], servers: &BTreeSet<NodeId>) -> bool {
    2 * voters.iter().filter(|voter| servers.contains(voter)).count() > voters.len()
}
