//! Derives facts about a cluster's ring from its servers' answers: which members are up, how many failures
//! the cluster tolerates, how much data a membership change would move, and how far a merge has progressed.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, MemberNo, NodeId, TabletId};
use dkc_base::ordering::{Gather, Order};
use dkc_base::text::count;
use dkc_cluster::control::{MetaView, NodeStatus, ServerStatus, Transfer};
use dkc_cluster::feed::{ConsumerStatus, StandbyStatus};
use dkc_cluster::meta::MoveState;
use dkc_cluster::ring::{
    Assignment, MemberAction, Node, PlaceNode, RingMap, ServiceState, TabletPlace, members_after,
    placement_after,
};
use serde::Serialize;

use crate::facts::liveness::ClusterLiveness;
use crate::facts::observed::ObservedState;
use crate::facts::tolerance::{Quorums, spare_voters};
use crate::wanted::model::{DEPLOYED_UNSEEN, Inventory, NodeName};
use crate::wording::duration::duration;

/// The most progress that a new replica shows before it has caught up.
const UNFINISHED_MAX_PERCENT: u64 = 99;

/// The combined answers of a cluster's reachable servers. The newest view of the ring wins.
#[derive(Debug, Clone)]
pub struct RingFacts<'a> {
    /// The view with the highest ring version.
    pub view: &'a MetaView,
    /// The status of every server that answered.
    pub statuses: Vec<&'a ServerStatus>,
    /// The status of the server that supplied `view`, which also lists the voters of the meta group. If
    /// several servers have the newest view, a server that is in touch with its peers is preferred.
    pub speaker: &'a ServerStatus,
    liveness: ClusterLiveness,
    /// The size of each tablet's largest replica, in bytes.
    bytes: BTreeMap<TabletId, u64>,
    /// The replicas that have stopped. They still vote, but are no copy of the data.
    stopped: BTreeSet<(TabletId, NodeId)>,
    /// The voters that are still catching up, on servers that accept writes.
    incomplete: BTreeSet<(TabletId, NodeId)>,
}

/// The predicted result and cost of a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebalanceEstimate {
    /// The placement after the change.
    pub target: Assignment,
    /// The number of members that hold replicas after the change.
    pub servers_after: usize,
    /// The number of tablets whose voters change.
    pub tablets: usize,
    /// The number of replicas to copy.
    pub replicas: usize,
    /// The bytes to copy, estimated from the sizes that the servers report.
    pub bytes: u64,
    /// The number of server failures tolerated now. It is `None` if a tablet has no quorum.
    pub tolerates_now: Option<u32>,
    /// The number of server failures tolerated after the change, assuming that the joining members are up.
    pub tolerates_after: Option<u32>,
    /// The number of tablets that would have no quorum after the change.
    pub weak_tablets: usize,
}

/// The progress of a merge, which moves replicas between servers after a membership change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct MergeProgress {
    /// The number of tablets whose new replicas have caught up. Once the merge is completing, it counts only
    /// tablets whose voters have changed.
    pub tablets_done: usize,
    /// The total number of tablets that the merge moves.
    pub tablets: usize,
    /// The bytes that the new replicas have received so far.
    pub bytes_done: u64,
    /// The estimated total of bytes to copy.
    pub bytes: u64,
    /// The combined rate of all transfers.
    pub bytes_per_s: u64,
    /// The remaining time at the current rate. It is `None` while no data is moving, and while a transfer
    /// exceeds its estimated size.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds_left: Option<u64>,
    /// Whether the final phase (COMPMERGE) has started. After that, `abortmerge` is no longer possible.
    pub is_completing: bool,
    /// One line per running transfer, such as `tablet 3 to No.4: 45 %`, and per new replica that is
    /// applying its log.
    pub moving: Vec<String>,
}

impl<'a> RingFacts<'a> {
    /// Combines the answers of a cluster's servers. Returns `None` if no server with a bootstrapped ring
    /// answered.
    pub fn of(
        inventory: &Inventory,
        observed: &'a ObservedState,
        cluster: &ClusterName,
    ) -> Option<RingFacts<'a>> {
        let views = inventory.servers_of(cluster).into_iter().filter_map(|node| observed.node(&node));
        let answers = views.filter_map(|view| Some((view.meta.as_deref(), view.status.as_deref()?)));
        let mut facts = RingFacts::from_answers(answers)?;
        // A server whose directory was deleted keeps answering its peers until it next needs a file.
        for server in &inventory.clusters.get(cluster)?.servers {
            let host = observed.facts(&server.address.host).filter(|host| !host.root.is_empty());
            let view =
                host.and_then(|host| host.nodes.get(&NodeName::Server(cluster.clone(), server.number)));
            let was_seen = server.deployed.as_deref().is_some_and(|digest| digest != DEPLOYED_UNSEEN);
            if was_seen && view.is_some_and(|view| view.identity.is_none() && !view.is_closed) {
                facts.liveness.mark_down(server.node_id);
            }
        }
        Some(facts)
    }

    /// Combines the given answers. Returns `None` if none of them includes a view of the ring. A server with
    /// a brief status counts even without a view, because it may not have been asked for one.
    pub fn from_answers(
        answers: impl IntoIterator<Item = (Option<&'a MetaView>, &'a NodeStatus)>,
    ) -> Option<RingFacts<'a>> {
        let server = |(view, status): (Option<&'a MetaView>, &'a NodeStatus)| {
            Some((view, status.server().filter(|server| view.is_some() || server.is_brief)?))
        };
        let answers: Vec<(Option<&MetaView>, &ServerStatus)> =
            answers.into_iter().filter_map(server).collect();
        let statuses: Vec<&ServerStatus> = answers.iter().map(|(_, server)| *server).collect();
        let liveness = ClusterLiveness::of(&statuses);
        let rank = |(view, server): &(&MetaView, &ServerStatus)| {
            (view.ring.version, liveness.is_in_touch(server.node_id), !server.is_brief)
        };
        // `max_by_key` returns the last maximum, so reverse the list to prefer the first server on a tie.
        let with_view = answers.iter().rev().filter_map(|(view, server)| Some(((*view)?, *server)));
        let (view, speaker) = with_view.max_by_key(rank)?;
        let mut bytes = BTreeMap::new();
        for held in statuses.iter().flat_map(|status| &status.tablets) {
            let most = bytes.entry(held.tablet).or_insert(0);
            *most = held.bytes.max(*most);
        }
        let stopped = statuses.iter().flat_map(|status| {
            status.replica_problems.stopped.iter().map(|replica| (replica.tablet, status.node_id))
        });
        let is_voter =
            |tablet, node| view.ring.place_of(tablet).is_some_and(|place| place.voters.contains(&node));
        let incomplete = statuses
            .iter()
            .flat_map(|status| &status.transfers)
            .map(|transfer| (transfer.tablet, transfer.to))
            .filter(|&(tablet, node)| is_voter(tablet, node) && liveness.takes_writes(node))
            .gather();
        Some(RingFacts { view, stopped: stopped.gather(), incomplete, statuses, speaker, liveness, bytes })
    }

    /// Looks up a member of the ring by its member number.
    pub fn node(&self, number: MemberNo) -> Option<&'a Node> {
        self.view.ring.node_of_number(number)
    }

    /// Returns whether an operator has begun the maintenance of this server or slave.
    pub(crate) fn is_in_maintenance(&self, inventory: &Inventory, node: &NodeName) -> bool {
        let marked = &self.view.maintenance;
        !marked.is_empty() && inventory.uuid_of(node).is_some_and(|uuid| marked.contains(&uuid))
    }

    /// Returns whether the member is SERVICE OUT with no pending action. Such a member holds no data that
    /// applications need.
    pub fn holds_nothing(&self, number: MemberNo) -> bool {
        let is_idle =
            |node: &Node| node.in_ring == ServiceState::ServiceOut && node.action == MemberAction::None;
        self.node(number).is_some_and(is_idle)
    }

    /// See [`ClusterLiveness::is_up`].
    pub fn is_up(&self, node: NodeId) -> bool {
        self.liveness.is_up(node)
    }

    /// See [`ClusterLiveness::silent_ms`].
    pub fn silent_ms(&self, node: NodeId) -> Option<u64> {
        self.liveness.silent_ms(node)
    }

    /// See [`ClusterLiveness::unheard_ms`].
    pub fn unheard_ms(&self, node: NodeId) -> Option<u64> {
        self.liveness.unheard_ms(node)
    }

    /// See [`ClusterLiveness::takes_writes`].
    pub fn takes_writes(&self, node: NodeId) -> bool {
        self.liveness.takes_writes(node)
    }

    /// Returns the number of SERVICE IN members that can accept writes, and the total number of SERVICE IN
    /// members.
    pub fn able(&self) -> (usize, usize) {
        let in_service = self.view.ring.nodes.iter().filter(|node| node.in_ring == ServiceState::ServiceIn);
        let (able, unwritable): (Vec<&Node>, Vec<&Node>) =
            in_service.partition(|node| self.takes_writes(node.node_id));
        (able.len(), able.len() + unwritable.len())
    }

    /// Returns the number of tablets in which fewer than a quorum of voters can accept writes.
    pub(crate) fn tablets_without_writers(&self) -> usize {
        self.quorums(&|node| self.takes_writes(node)).tablets_without_quorum()
    }

    /// Returns the SERVICE IN members that are down.
    pub fn down(&self) -> Vec<&'a Node> {
        let is_down = |node: &&Node| node.in_ring == ServiceState::ServiceIn && !self.is_up(node.node_id);
        self.view.ring.nodes.iter().filter(is_down).collect()
    }

    /// Returns a message if the meta group or some tablets have no leader, which prevents changes to the
    /// cluster.
    pub fn trouble(&self) -> Option<String> {
        if self.statuses.iter().all(|status| status.meta_leader.is_none()) {
            return Some("the meta group has no leader".into());
        }
        let without = self.statuses.iter().map(|s| s.tablets_without_leader.len()).min().unwrap_or(0);
        (without > 0).then(|| leaderless(without))
    }

    /// Returns the cluster's role and partner, if it has a partner.
    pub fn standby(&self) -> Option<&'a StandbyStatus> {
        self.statuses
            .iter()
            .filter_map(|status| status.feed.standby.as_ref())
            .max_by_key(|status| status.generation)
    }

    /// Returns the name of this cluster's standby or primary. Returns `None` if the cluster is not paired, or
    /// if the other cluster is not in the inventory.
    pub fn partner<'i>(&self, inventory: &'i Inventory) -> Option<&'i ClusterName> {
        inventory.name_of_cluster(self.standby()?.partner_id)
    }

    /// Returns the consumers of the change feed, each as reported by the server that heard from it last.
    pub fn consumers(&self) -> Vec<&'a ConsumerStatus> {
        let mut all: Vec<_> = self.statuses.iter().flat_map(|status| &status.feed.consumers).collect();
        all.order_by_key(|consumer| (&consumer.name, consumer.silent_ms));
        all.dedup_by_key(|consumer| &consumer.name);
        all
    }

    /// Returns whether any server reports a Raft group without a leader, which may only be a brief election.
    pub fn lacks_leader(&self) -> bool {
        self.statuses
            .iter()
            .any(|status| status.meta_leader.is_none() || !status.tablets_without_leader.is_empty())
    }

    /// Returns the size of the tablet's largest replica, in bytes.
    pub fn tablet_bytes(&self, tablet: TabletId) -> u64 {
        self.bytes.get(&tablet).copied().unwrap_or(0)
    }

    /// Returns the size of one replica of all tablets, in bytes.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.view.ring.tablets.iter().map(|place| self.tablet_bytes(place.tablet)).sum()
    }

    /// Returns the number of replicas that each tablet should have: the configured number, capped at the
    /// number of SERVICE IN members.
    pub fn copies_wanted(&self) -> usize {
        let in_service = self.view.ring.nodes.iter().filter(|node| node.in_ring == ServiceState::ServiceIn);
        (self.view.ring.replicas as usize).min(in_service.count())
    }

    /// Returns the number of tablets that have fewer running voters than [`RingFacts::copies_wanted`].
    pub fn tablets_below_target(&self) -> usize {
        let wanted = self.copies_wanted();
        let up_count = |place| self.intact_voters(place).filter(|node| self.is_up(*node)).count();
        self.view.ring.tablets.iter().filter(|place| up_count(place) < wanted).count()
    }

    /// Returns the tablet's voters whose replica is complete and has not stopped.
    fn intact_voters(&self, place: &'a TabletPlace) -> impl Iterator<Item = NodeId> {
        place.voters.iter().copied().filter(|node| {
            let replica = (place.tablet, *node);
            !self.stopped.contains(&replica) && !self.incomplete.contains(&replica)
        })
    }

    /// Returns how many more server failures every Raft group survives. Only servers that can accept writes
    /// now, and complete replicas that run, are counted. Returns `None` if a tablet has lost its quorum.
    pub fn tolerates(&self) -> Option<u32> {
        let tolerates = self.quorums(&|node| self.takes_writes(node)).tolerates()?;
        // The server also knows which of its peers are about to stop.
        Some(tolerates.min(self.speaker.tolerates))
    }

    /// Returns the hosts or zones whose loss would take a group's quorum, even if all servers were healthy.
    pub fn critical_domains<D: Ord + Clone>(&self, domain_of: impl Fn(&Node) -> Option<D>) -> BTreeSet<D> {
        let (none, can_write) = (BTreeSet::new(), |_: NodeId| true);
        Quorums { incomplete: &none, ..self.quorums(&can_write) }.critical(domain_of)
    }

    fn quorums<'q>(&'q self, can_write: &'q dyn Fn(NodeId) -> bool) -> Quorums<'q> {
        let (ring, meta_voters) = (&self.view.ring, &self.speaker.meta_voters);
        Quorums { ring, meta_voters, can_write, stopped: &self.stopped, incomplete: &self.incomplete }
    }

    pub(crate) fn incomplete_replicas(&self) -> &BTreeSet<(TabletId, NodeId)> {
        &self.incomplete
    }

    /// Describes a member that must catch up before some tablet has a majority of complete replicas. Servers
    /// that are down do not count, and neither does `leaving`.
    pub(crate) fn awaited_copy(&self, leaving: Option<NodeId>) -> Option<String> {
        let awaited = self.view.ring.tablets.iter().find_map(|place| {
            let up = place.voters.iter().copied().filter(|node| Some(*node) != leaving && self.is_up(*node));
            let (behind, complete): (Vec<NodeId>, Vec<NodeId>) =
                up.partition(|node| self.incomplete.contains(&(place.tablet, *node)));
            behind.first().copied().filter(|_| complete.len() <= place.voters.len() / 2)
        })?;
        let number = self.view.ring.node(awaited)?.number;
        let (_, progress) = self.catching_up().into_iter().find(|(member, _)| *member == number)?;
        Some(format!("No.{number} {progress}"))
    }

    /// Returns the transfers to incomplete voters.
    fn catch_up_transfers(&self) -> impl Iterator<Item = &Transfer> {
        let transfers = self.statuses.iter().flat_map(|status| &status.transfers);
        transfers.filter(|transfer| self.incomplete.contains(&(transfer.tablet, transfer.to)))
    }

    /// Returns the bytes that the incomplete voters have received, or `None` if all voters are complete.
    pub fn catch_up_bytes(&self) -> Option<u64> {
        self.catch_up_transfers().map(|transfer| transfer.bytes_sent).reduce(u64::saturating_add)
    }

    /// Describes each member that has incomplete replicas, as in `is catching up on 2 tablets: 45 %, about
    /// 3 min left`.
    pub fn catching_up(&self) -> Vec<(MemberNo, String)> {
        let describe = |node: &Node| {
            let each: Vec<&Transfer> = self.catch_up_transfers().filter(|it| it.to == node.node_id).collect();
            let all = Transfer {
                bytes_sent: each.iter().map(|transfer| transfer.bytes_sent).sum(),
                bytes_total: each.iter().map(|transfer| transfer.bytes_total).sum(),
                ..**each.first()?
            };
            let left_s =
                |it: &&Transfer| it.bytes_total.saturating_sub(it.bytes_sent).checked_div(it.bytes_per_s);
            let left_s = each.iter().filter_map(left_s).max().filter(|left_s| *left_s > 0);
            let left = left_s.map(|left_s| format!(", about {} left", duration(left_s))).unwrap_or_default();
            let (tablets, progress) = (count(each.len(), "tablet"), transfer_progress(&all));
            Some((node.number, format!("is catching up on {tablets}: {progress}{left}")))
        };
        self.view.ring.nodes.iter().filter_map(describe).collect()
    }

    /// Returns the replicas that have stopped.
    pub(crate) fn stopped_replicas(&self) -> &BTreeSet<(TabletId, NodeId)> {
        &self.stopped
    }

    /// Returns how many more failures these voters survive, or `None` if they have no quorum. The joining
    /// members in `joining` are assumed to be up.
    fn spare_failures(&self, tablet: TabletId, voters: &[NodeId], joining: &[NodeId]) -> Option<u32> {
        let is_able = |node| self.takes_writes(node) && !self.incomplete.contains(&(tablet, node));
        spare_voters(voters, |node| joining.contains(&node) || is_able(node))
    }

    /// Predicts the placement that the meta group will compute after the members in `joining` join and those
    /// in `leave` leave. If a merge is running, its target is used instead. `sizes` gives each tablet's size
    /// in bytes.
    pub fn reshape(
        &self,
        ring: &RingMap,
        sizes: &BTreeMap<TabletId, u64>,
        joining: &[PlaceNode],
        leave: &[NodeId],
    ) -> RebalanceEstimate {
        let new: Vec<NodeId> = joining.iter().map(|node| node.node_id).collect();
        let target = match &self.view.merge {
            Some(merge) => Assignment::clone(&merge.target),
            None => placement_after(ring, joining, leave),
        };
        let places = ring.tablets.iter().zip(&target.tablets);
        let spare: Vec<Option<u32>> = places
            .map(|(place, assigned)| self.spare_failures(place.tablet, &assigned.voters, &new))
            .collect();
        let mut reshape = RebalanceEstimate {
            tablets: 0,
            replicas: 0,
            bytes: 0,
            tolerates_now: self.tolerates(),
            tolerates_after: spare.iter().copied().min().unwrap_or(None),
            weak_tablets: spare.iter().filter(|spare| spare.is_none()).count(),
            servers_after: members_after(ring, joining, leave).len(),
            target,
        };
        for (place, assigned) in ring.tablets.iter().zip(&reshape.target.tablets) {
            let added = assigned.voters.iter().filter(|node| !place.voters.contains(node)).count();
            reshape.tablets += usize::from(place.voters != assigned.voters);
            reshape.replicas += added;
            reshape.bytes += added as u64 * sizes.get(&place.tablet).copied().unwrap_or(0);
        }
        reshape
    }

    /// Returns the progress of the running merge, if any.
    pub fn progress(&self) -> Option<MergeProgress> {
        let merge = self.view.merge.as_ref()?;
        let transfers: Vec<_> = self.statuses.iter().flat_map(|status| &status.transfers).collect();
        let mut progress = MergeProgress {
            tablets: merge.moves.len(),
            bytes_per_s: transfers.iter().map(|transfer| transfer.bytes_per_s).sum(),
            is_completing: merge.is_completing(),
            ..MergeProgress::default()
        };
        let reached = if merge.is_completing() { MoveState::Done } else { MoveState::CaughtUp };
        let line = |tablet: TabletId, to: NodeId, text: &str| {
            let to = self.view.ring.node(to).map_or("?".into(), |node| node.number.to_string());
            format!("tablet {tablet} to No.{to}: {text}")
        };
        progress.moving = transfers.iter().map(|t| line(t.tablet, t.to, &transfer_progress(t))).collect();
        let mut bytes_to_send = 0_u64;
        for one in &merge.moves {
            let bytes = self.tablet_bytes(one.tablet);
            progress.tablets_done += usize::from(one.state >= reached);
            for &to in &one.add {
                let percent = if one.state >= MoveState::CaughtUp {
                    100
                } else if let Some(transfer) = transfers.iter().find(|t| (t.tablet, t.to) == (one.tablet, to))
                {
                    // A snapshot is larger than the keys and values, so only its share is comparable.
                    bytes_to_send += transfer.bytes_total.saturating_sub(transfer.bytes_sent);
                    percent_sent(transfer).unwrap_or(UNFINISHED_MAX_PERCENT)
                } else if one.state == MoveState::CatchingUp && self.has_applied_entries(one.tablet, to) {
                    progress.moving.push(line(one.tablet, to, "applying the log"));
                    UNFINISHED_MAX_PERCENT
                } else {
                    bytes_to_send += bytes;
                    0
                };
                progress.bytes += bytes;
                progress.bytes_done += bytes * percent / 100;
            }
        }
        if transfers.iter().all(|transfer| percent_sent(transfer).is_some()) {
            progress.seconds_left = bytes_to_send.checked_div(progress.bytes_per_s);
        }
        Some(progress)
    }

    fn has_applied_entries(&self, tablet: TabletId, node: NodeId) -> bool {
        let of_node = self.statuses.iter().filter(|status| status.node_id == node);
        of_node.flat_map(|status| &status.tablets).any(|held| held.tablet == tablet && held.applied_index > 0)
    }
}

/// Returns `None` once the transfer has reached its estimated size, because the rest is then unknown.
fn percent_sent(transfer: &Transfer) -> Option<u64> {
    (transfer.bytes_sent * 100).checked_div(transfer.bytes_total).filter(|percent| *percent < 100)
}

/// Describes a running transfer as `45 %`, or as `3.0 GiB sent` if it has reached its estimated size.
pub fn transfer_progress(transfer: &Transfer) -> String {
    match percent_sent(transfer) {
        Some(percent) => format!("{percent} %"),
        None => format!("{} sent", amount(transfer.bytes_sent)),
    }
}

impl MergeProgress {
    /// Formats the progress as one line, such as `merging: 2 of 6 tablets done, …, 6 s left; tablet 3 to
    /// No.4: 45 %`.
    pub fn words(&self) -> String {
        let verb = if self.is_completing { "completing" } else { "merging" };
        let mut text = format!(
            "{verb}: {} of {} done, {} of {}",
            self.tablets_done,
            count(self.tablets, "tablet"),
            amount(self.bytes_done),
            amount(self.bytes)
        );
        if self.bytes_per_s > 0 {
            text.push_str(&format!(", {}/s", amount(self.bytes_per_s)));
        }
        if let Some(seconds) = self.seconds_left {
            text.push_str(&format!(", {seconds} s left"));
        }
        if !self.moving.is_empty() {
            text.push_str(&format!("; {}", self.moving.join(", ")));
        }
        text
    }
}

/// Formats a size in bytes, such as `340 KiB`. This is an alias of [`dkc_base::units::format_size`].
pub fn amount(bytes: u64) -> String {
    dkc_base::units::format_size(bytes)
}

/// Returns a message such as `1 tablet has no leader` or `2 tablets have no leader`.
pub fn leaderless(tablets: usize) -> String {
    let have = if tablets == 1 { "has" } else { "have" };
    format!("{} {have} no leader", count(tablets, "tablet"))
}
