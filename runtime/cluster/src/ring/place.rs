//! Decides which servers hold the replicas of each tablet, and which replica should lead.
//!
//! [`place`] keeps as much of the previous assignment as it can, and gives missing replicas to the least
//! loaded nodes. It then moves replicas along the shortest allowed chains until no node holds two more than
//! another, or the host and zone limits prevent further moves. A node's load is its number of replicas.
//!
//! *Invariant:* the result is deterministic. It does not depend on the order of the input nodes or on random
//! numbers.
//!
//! *Invariant:* a node never holds two replicas of a tablet. Replicas share a host or a zone only as far as
//! the number of hosts and zones requires.
//!
//! *Invariant:* the result is the same as in every earlier release, because in a small ring each server
//! computes it independently. An optimisation may only skip searches that would find nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dkc_base::ids::{HostAddress, NodeId};
use dkc_base::ordering::Gather;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Node, RingMap};

/// The properties of a node that affect placement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlaceNode {
    /// The node's Raft id. Ties are broken by ascending id, so that every server computes the same result.
    pub node_id: NodeId,
    /// The node's host. Nodes on the same host form one failure domain.
    pub host: HostAddress,
    /// The node's zone. A node without a zone counts as being in a zone that consists of its host.
    pub zone: Option<String>,
}
impl From<&Node> for PlaceNode {
    fn from(node: &Node) -> Self {
        PlaceNode { node_id: node.node_id, host: node.address.host.clone(), zone: node.zone.clone() }
    }
}

/// The placement of one tablet: its voters and its preferred leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TabletAssignment {
    /// The nodes that hold a replica, in ascending order and without duplicates.
    pub voters: Vec<NodeId>,
    /// The voter that should lead. Preferred leaders are balanced across the nodes.
    pub preferred_leader: NodeId,
}

/// The placement of all tablets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// One entry per tablet, in the order of [`RingMap::tablets`]. After a split, the index is not the tablet
    /// id.
    pub tablets: Vec<TabletAssignment>,
}
impl From<&RingMap> for Assignment {
    fn from(map: &RingMap) -> Self {
        let assigned = |place: &super::TabletPlace| TabletAssignment {
            voters: place.voters.clone(),
            preferred_leader: place.preferred_leader,
        };
        Assignment { tablets: map.tablets.iter().map(assigned).collect() }
    }
}
impl Assignment {
    /// Counts the replicas that must be copied to get from `previous` to this assignment.
    #[cfg(test)]
    pub(crate) fn moved_from(&self, previous: &Assignment) -> usize {
        let added = |(new, old): (&TabletAssignment, &TabletAssignment)| {
            new.voters.iter().filter(|node| !old.voters.contains(node)).count()
        };
        self.tablets.iter().zip(&previous.tablets).map(added).sum()
    }

    /// Counts the tablets of which the node holds a replica.
    pub fn replicas_of(&self, node: NodeId) -> usize {
        self.tablets.iter().filter(|tablet| tablet.voters.contains(&node)).count()
    }

    /// Counts the tablets whose preferred leader is the node.
    pub fn leaders_of(&self, node: NodeId) -> usize {
        self.tablets.iter().filter(|tablet| tablet.preferred_leader == node).count()
    }
}

/// Places `replicas` copies of each of `tablets` tablets on the nodes, staying as close to `previous` as
/// balance allows.
///
/// With fewer nodes than replicas, every node holds every tablet. Without nodes, the assignment is empty.
pub fn place(nodes: &[PlaceNode], tablets: u16, replicas: u32, previous: Option<&Assignment>) -> Assignment {
    if nodes.is_empty() {
        return Assignment::default();
    }
    let mut placement = Placement::new(nodes, usize::from(tablets), replicas as usize, previous);
    placement.keep_allowed_holders();
    placement.fill();
    placement.balance();
    placement.finish(previous)
}

/// The working state of [`place`]. It uses indexes instead of ids: a `node` is an index into `nodes`, which
/// is sorted by id, and a `tablet` is an index into `holders`.
struct Placement {
    nodes: Vec<NodeId>,
    host_of: Vec<usize>,
    zone_of: Vec<usize>,
    replicas: usize,
    replicas_on_host_max: usize,
    replicas_in_zone_max: usize,
    previous: Vec<BTreeSet<usize>>,
    holders: Vec<BTreeSet<usize>>,
    /// For each node, the tablets that it holds. This is the inverse of `holders`.
    held: Vec<BTreeSet<usize>>,
    /// For each zone, the number of tablets that have `replicas_in_zone_max` replicas in it.
    full_in: Vec<usize>,
    /// For each node, the number of tablets that it holds now but did not hold before.
    gained: Vec<usize>,
    /// For each node, the number of tablets that it held before but does not hold now.
    lost: Vec<usize>,
}

impl Placement {
    fn new(nodes: &[PlaceNode], tablets: usize, replicas: usize, previous: Option<&Assignment>) -> Self {
        let sorted: BTreeMap<NodeId, &PlaceNode> = nodes.iter().map(|node| (node.node_id, node)).gather();
        let host_of = names_to_numbers(sorted.values().map(|node| node.host.as_str().to_owned()));
        // A node without a zone counts as being in a zone that consists of its host.
        let zone_name = |node: &&PlaceNode| match &node.zone {
            Some(zone) => format!("zone {zone}"),
            None => format!("host {}", node.host),
        };
        let zone_of = names_to_numbers(sorted.values().map(zone_name));
        let replicas = replicas.clamp(1, sorted.len());
        let replicas_on_host_max = smallest_limit(&count_occurrences(&host_of), replicas);
        let in_host = |size: usize| size.min(replicas_on_host_max);
        let zone_sizes: Vec<usize> = (0..zone_of.len())
            .map(|zone| {
                let hosts: Vec<usize> =
                    (0..sorted.len()).filter(|n| zone_of[*n] == zone).map(|n| host_of[n]).collect();
                count_occurrences(&hosts).into_iter().map(in_host).sum()
            })
            .collect();
        let replicas_in_zone_max = smallest_limit(&zone_sizes, replicas);
        let nodes: Vec<NodeId> = sorted.into_keys().collect();
        let index_of = |id: &NodeId| nodes.binary_search(id).ok();
        let previous_of = |tablet: usize| match previous.and_then(|p| p.tablets.get(tablet)) {
            Some(assigned) => assigned.voters.iter().filter_map(index_of).gather(),
            None => BTreeSet::new(),
        };
        let previous: Vec<BTreeSet<usize>> = (0..tablets).map(previous_of).collect();
        let mut lost = vec![0; nodes.len()];
        previous.iter().flatten().for_each(|node| lost[*node] += 1);
        Placement {
            previous,
            lost,
            gained: vec![0; nodes.len()],
            holders: vec![BTreeSet::new(); tablets],
            held: vec![BTreeSet::new(); nodes.len()],
            full_in: vec![0; nodes.len()],
            nodes,
            host_of,
            zone_of,
            replicas,
            replicas_on_host_max,
            replicas_in_zone_max,
        }
    }

    /// Returns whether `node` may take a replica of `tablet`: it has none yet, and the limits per host and
    /// zone allow one more. The replica on `leaving` is not counted, because that replica would move to
    /// `node`.
    fn is_allowed(&self, tablet: usize, node: usize, leaving: Option<usize>) -> bool {
        self.has_room(self.holders[tablet].iter().copied(), node, leaving)
    }

    fn has_room(&self, holders: impl Iterator<Item = usize>, node: usize, leaving: Option<usize>) -> bool {
        let (mut on_host, mut in_zone) = (0, 0);
        for holder in holders {
            if holder == node {
                return false;
            }
            if Some(holder) != leaving {
                on_host += usize::from(self.host_of[holder] == self.host_of[node]);
                in_zone += usize::from(self.zone_of[holder] == self.zone_of[node]);
            }
        }
        on_host < self.replicas_on_host_max && in_zone < self.replicas_in_zone_max
    }

    fn put(&mut self, tablet: usize, node: usize) {
        self.holders[tablet].insert(node);
        self.held[node].insert(tablet);
        if self.previous[tablet].contains(&node) {
            self.lost[node] -= 1;
        } else {
            self.gained[node] += 1;
        }
        self.full_in[self.zone_of[node]] += usize::from(self.is_zone_exactly_full(tablet, node));
    }

    /// Returns whether the tablet has exactly the maximum number of replicas in the node's zone.
    fn is_zone_exactly_full(&self, tablet: usize, node: usize) -> bool {
        let in_zone =
            self.holders[tablet].iter().filter(|holder| self.zone_of[**holder] == self.zone_of[node]);
        in_zone.count() == self.replicas_in_zone_max
    }

    /// Returns whether every tablet has its maximum number of replicas in the node's zone, so that no replica
    /// can move in from another zone. This is the case with three zones and three replicas, for example.
    fn is_in_closed_zone(&self, node: usize) -> bool {
        self.full_in[self.zone_of[node]] == self.holders.len()
    }

    fn take(&mut self, tablet: usize, node: usize) {
        self.full_in[self.zone_of[node]] -= usize::from(self.is_zone_exactly_full(tablet, node));
        self.holders[tablet].remove(&node);
        self.held[node].remove(&tablet);
        if self.previous[tablet].contains(&node) {
            self.lost[node] += 1;
        } else {
            self.gained[node] -= 1;
        }
    }

    fn load(&self, node: usize) -> usize {
        self.held[node].len()
    }

    /// Keeps the previous holders that are still among the nodes and fit the limits per host and zone. If a
    /// tablet then has too many holders, the most loaded ones are dropped.
    fn keep_allowed_holders(&mut self) {
        for tablet in 0..self.holders.len() {
            for node in self.previous[tablet].clone() {
                if self.is_allowed(tablet, node, None) {
                    self.put(tablet, node);
                }
            }
        }
        for tablet in 0..self.holders.len() {
            while self.holders[tablet].len() > self.replicas {
                let most = self.holders[tablet].iter().copied().max_by_key(|node| self.load(*node));
                self.take(tablet, most.expect("an over-replicated tablet has a holder"));
            }
        }
    }

    /// Gives each missing replica to the least loaded node that is allowed to hold it.
    fn fill(&mut self) {
        let mut by_load: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        (0..self.nodes.len()).for_each(|node| by_load.entry(self.load(node)).or_default().push(node));
        for tablet in 0..self.holders.len() {
            while self.holders[tablet].len() < self.replicas {
                let holders = Vec::from_iter(self.holders[tablet].iter().copied());
                let node = self
                    .least_loaded(tablet, &by_load, |node| self.has_room(holders.iter().copied(), node, None))
                    // The limits per host and per zone can conflict if a host is in two zones. They are then
                    // ignored, because a missing replica would be worse.
                    .or_else(|| self.least_loaded(tablet, &by_load, |node| !holders.contains(&node)))
                    .expect("replicas are clamped to the number of nodes");
                by_load.entry(self.load(node)).or_default().retain(|other| *other != node);
                self.put(tablet, node);
                by_load.entry(self.load(node)).or_default().push(node);
                by_load.retain(|_, nodes| !nodes.is_empty());
            }
        }
    }

    /// Returns the least loaded node that `may` accepts. A hash breaks ties, so that the other replicas of
    /// one node's tablets are spread over many nodes.
    fn least_loaded(
        &self,
        tablet: usize,
        by_load: &BTreeMap<usize, Vec<usize>>,
        may: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let scatter = |node: usize| {
            xxh3_64([(tablet as u64).to_be_bytes(), self.nodes[node].0.to_be_bytes()].as_flattened())
        };
        by_load.values().find_map(|nodes| {
            nodes.iter().copied().filter(|node| may(*node)).min_by_key(|node| (scatter(*node), *node))
        })
    }

    /// Moves replicas until no chain of allowed moves leads from a node to a node with at least two fewer
    /// replicas. The loop terminates because each chain lowers the sum of the squared loads.
    fn balance(&mut self) {
        let mut free = vec![BTreeSet::new(); self.nodes.len()];
        (0..self.holders.len()).for_each(|tablet| self.update_free_to_move(tablet, &mut free));
        while let Some(chain) = self.improving_chain(&free) {
            for (tablet, from, to) in chain {
                free[from].remove(&tablet);
                self.take(tablet, from);
                self.put(tablet, to);
                self.update_free_to_move(tablet, &mut free);
            }
        }
    }

    /// Updates `free` for one tablet. For each node, `free` lists its tablets whose holders already differ
    /// from the previous assignment. Any other tablet would cost an extra copy of its data to move.
    fn update_free_to_move(&self, tablet: usize, free: &mut [BTreeSet<usize>]) {
        let is_changed = self.holders[tablet] != self.previous[tablet];
        for &node in &self.holders[tablet] {
            if is_changed {
                free[node].insert(tablet);
            } else {
                free[node].remove(&tablet);
            }
        }
    }

    /// Finds a chain of moves `(tablet, from, to)` that improves the balance, starting at the fullest nodes.
    fn improving_chain(&self, free: &[BTreeSet<usize>]) -> Option<Vec<(usize, usize, usize)>> {
        let mut by_load: Vec<usize> = (0..self.nodes.len()).collect();
        by_load.sort_by_key(|node| std::cmp::Reverse(self.load(*node)));
        let mut emptiest_first = by_load.clone();
        emptiest_first.sort_by_key(|node| (self.load(*node), *node));
        let (mut least_in, mut least_open) = (vec![usize::MAX; self.nodes.len()], usize::MAX);
        for &node in emptiest_first.iter().rev() {
            least_in[self.zone_of[node]] = self.load(node);
            if !self.is_in_closed_zone(node) {
                least_open = self.load(node);
            }
        }
        by_load.retain(|node| self.load(*node) >= least_in[self.zone_of[*node]].min(least_open) + 2);
        // Try chains that need no extra copy of data first. They redirect replicas that are moving anyway.
        // From a node that has gained no replica, such moves lead only to nodes that have lost one, so
        // `may_find` skips searches that cannot succeed.
        let losers = || emptiest_first.iter().filter(|node| self.lost[**node] > 0);
        let leads_anywhere = losers().any(|node| self.gained[*node] > 0);
        let least_reached = losers().next().map(|node| self.load(*node));
        let may_find = |node: usize| {
            leads_anywhere
                || self.gained[node] > 0
                || least_reached.is_some_and(|least| least + 2 <= self.load(node))
        };
        let moving = by_load.iter().filter(|node| !free[**node].is_empty() && may_find(**node));
        let starts = moving.map(|node| (*node, Some(free))).chain(by_load.iter().map(|node| (*node, None)));
        starts.into_iter().find_map(|(node, free)| self.shortest_chain(node, &emptiest_first, free))
    }

    /// Searches breadth first for a chain of moves from `start` to a node with at least two fewer replicas.
    /// If `free` is given (see `update_free_to_move`), only moves that need no extra copy are used.
    fn shortest_chain(
        &self,
        start: usize,
        emptiest_first: &[usize],
        free: Option<&[BTreeSet<usize>]>,
    ) -> Option<Vec<(usize, usize, usize)>> {
        let mut came_by: Vec<Option<(usize, usize)>> = vec![None; self.nodes.len()];
        let mut waiting = VecDeque::from([start]);
        while let Some(from) = waiting.pop_front() {
            let used = chain_tablets(&came_by, start, from);
            let mut tablets = Vec::from_iter(free.unwrap_or(&self.held)[from].iter().copied());
            tablets.retain(|tablet| !used.contains(tablet));
            let preferred = free.and_then(|_| self.former_holders(from, &tablets));
            for &to in preferred.as_deref().unwrap_or(emptiest_first) {
                let is_barred = self.is_in_closed_zone(to) && self.zone_of[to] != self.zone_of[from];
                if to == start || came_by[to].is_some() || is_barred {
                    continue;
                }
                let Some(tablet) = self.cheapest_move(from, to, free.is_some(), &tablets) else { continue };
                came_by[to] = Some((tablet, from));
                if self.load(to) + 2 <= self.load(start) {
                    return Some(trace_moves(&came_by, start, to));
                }
                waiting.push_back(to);
            }
        }
        None
    }

    /// Returns the nodes to which `from` can move one of `tablets` without an extra copy, least loaded first.
    /// Returns `None` if one of the tablets is new on `from`, because that replica can go anywhere for free.
    fn former_holders(&self, from: usize, tablets: &[usize]) -> Option<Vec<usize>> {
        let mut nodes: Vec<usize> = Vec::new();
        for &tablet in tablets {
            self.previous[tablet].get(&from)?;
            nodes.extend(self.previous[tablet].difference(&self.holders[tablet]));
        }
        nodes.sort_by_key(|node| (self.load(*node), *node));
        nodes.dedup();
        Some(nodes)
    }

    /// Returns the tablet among `tablets` that can move from `from` to `to` with the fewest extra copies of
    /// data. With `is_free_only`, it returns only a tablet whose move adds no copy.
    ///
    /// The caller uses a tablet at most once per chain, because the limits per host and zone are checked
    /// against the tablet's current holders.
    fn cheapest_move(&self, from: usize, to: usize, is_free_only: bool, tablets: &[usize]) -> Option<usize> {
        let cost = |tablet: usize| {
            i32::from(!self.previous[tablet].contains(&to))
                - i32::from(!self.previous[tablet].contains(&from))
        };
        let mut possible = tablets
            .iter()
            .copied()
            .filter(|tablet| !self.holders[*tablet].contains(&to))
            .filter(|tablet| !is_free_only || cost(*tablet) <= 0)
            .filter(|tablet| self.is_allowed(*tablet, to, Some(from)));
        let all_cost_the_same = self.gained[from] == 0 && self.lost[to] == 0;
        if all_cost_the_same { possible.next() } else { possible.min_by_key(|tablet| cost(*tablet)) }
    }

    fn finish(self, previous: Option<&Assignment>) -> Assignment {
        let led_before = |tablet: usize| {
            let leader = previous?.tablets.get(tablet)?.preferred_leader;
            self.nodes.binary_search(&leader).ok()
        };
        let before: Vec<Option<usize>> = (0..self.holders.len()).map(led_before).collect();
        let leaders = choose_leaders(&self.holders, self.nodes.len(), &before);
        let assigned = |(holders, leader): (&BTreeSet<usize>, usize)| TabletAssignment {
            voters: holders.iter().map(|node| self.nodes[*node]).collect(),
            preferred_leader: self.nodes[leader],
        };
        let assignment = Assignment { tablets: self.holders.iter().zip(leaders).map(assigned).collect() };
        debug_assert!(
            assignment.tablets.iter().all(|tablet| {
                tablet.voters.is_sorted_by(|one, next| one < next)
                    && tablet.voters.contains(&tablet.preferred_leader)
            }),
            "a tablet's replicas lie on different nodes, and one of them leads: {assignment:?}"
        );
        assignment
    }
}

/// Chooses the preferred leaders. It keeps each previous leader that still holds its tablet, and then
/// reassigns leaders until they are balanced. A leadership transfer copies no data, so only balance matters.
fn choose_leaders(holders: &[BTreeSet<usize>], nodes: usize, before: &[Option<usize>]) -> Vec<usize> {
    let mut load = vec![0_usize; nodes];
    let mut leaders = vec![usize::MAX; holders.len()];
    for (tablet, held_by) in holders.iter().enumerate() {
        if let Some(leader) = before[tablet].filter(|node| held_by.contains(node)) {
            (leaders[tablet], load[leader]) = (leader, load[leader] + 1);
        }
    }
    for (tablet, held_by) in holders.iter().enumerate() {
        if leaders[tablet] == usize::MAX {
            let leader = held_by.iter().copied().min_by_key(|node| load[*node]);
            let leader = leader.expect("every tablet has a holder");
            (leaders[tablet], load[leader]) = (leader, load[leader] + 1);
        }
    }
    while let Some(chain) = improving_leader_chain(holders, &leaders, &load) {
        for (tablet, from, to) in chain {
            leaders[tablet] = to;
            (load[from], load[to]) = (load[from] - 1, load[to] + 1);
        }
    }
    leaders
}

fn improving_leader_chain(
    holders: &[BTreeSet<usize>],
    leaders: &[usize],
    load: &[usize],
) -> Option<Vec<(usize, usize, usize)>> {
    let least = load.iter().min().copied()?;
    let mut starts: Vec<usize> = (0..load.len()).filter(|node| load[*node] >= least + 2).collect();
    starts.sort_by_key(|node| std::cmp::Reverse(load[*node]));
    let mut led = vec![Vec::new(); load.len()];
    leaders.iter().enumerate().for_each(|(tablet, leader)| led[*leader].push(tablet));
    starts.into_iter().find_map(|start| {
        let mut came_by: Vec<Option<(usize, usize)>> = vec![None; load.len()];
        let mut waiting = VecDeque::from([start]);
        while let Some(from) = waiting.pop_front() {
            for &tablet in &led[from] {
                for &to in &holders[tablet] {
                    if to == start || came_by[to].is_some() {
                        continue;
                    }
                    came_by[to] = Some((tablet, from));
                    if load[to] + 2 <= load[start] {
                        return Some(trace_moves(&came_by, start, to));
                    }
                    waiting.push_back(to);
                }
            }
        }
        None
    })
}

/// Reconstructs the moves `(tablet, from, to)` that lead from `start` to `end`, last move first. For each
/// node, `came_by` holds the tablet and the node through which the search reached it.
fn trace_moves(came_by: &[Option<(usize, usize)>], start: usize, end: usize) -> Vec<(usize, usize, usize)> {
    let mut moves = Vec::new();
    let mut to = end;
    while to != start {
        let (tablet, from) = came_by[to].expect("every node on the path is visited");
        moves.push((tablet, from, to));
        to = from;
    }
    moves
}

fn chain_tablets(came_by: &[Option<(usize, usize)>], start: usize, end: usize) -> Vec<usize> {
    trace_moves(came_by, start, end).into_iter().map(|(tablet, _, _)| tablet).collect()
}

/// Replaces each name with a number. Distinct names are numbered in the order of their first appearance.
fn names_to_numbers(names: impl Iterator<Item = String>) -> Vec<usize> {
    let mut seen = BTreeMap::new();
    names
        .map(|name| {
            let next = seen.len();
            *seen.entry(name).or_insert(next)
        })
        .collect()
}

/// Counts how often each number occurs.
fn count_occurrences(numbers: &[usize]) -> Vec<usize> {
    let mut sizes = vec![0; numbers.iter().max().map_or(0, |max| max + 1)];
    for number in numbers {
        sizes[*number] += 1;
    }
    sizes
}

/// Returns the smallest limit of replicas per group (host or zone) with which `replicas` replicas fit into
/// groups of these sizes.
fn smallest_limit(sizes: &[usize], replicas: usize) -> usize {
    let capacity = |limit: usize| sizes.iter().map(|size| (*size).min(limit)).sum::<usize>();
    (1..=replicas).find(|limit| capacity(*limit) >= replicas).unwrap_or(replicas)
}
