//! Checks the shell's claims against the model, by brute force. A violation begins with the name of the rule
//! that should have prevented it.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::NodeId;
use dkc_cluster::ring::{Node, ServiceState};
use dkc_inventory::planning::forecast::{self, Assessment};
use dkc_inventory::planning::{HostAction, Plan, Step};
use dkc_inventory::status::ClusterReport;

use super::Violation;
use super::observe::FOLLOWER;
use super::shell::Command;
use super::world::{World, has_majority, name, node_name, versions};

fn require(is_true: bool, violation: impl FnOnce() -> String) -> Result<(), Violation> {
    if is_true { Ok(()) } else { Err(violation()) }
}

/// Kills every combination of servers, and returns the largest number that never stops the cluster.
pub fn tolerance(world: &World) -> Option<u32> {
    fn survives(world: &World, writers: &BTreeSet<NodeId>, failures: u32, after: NodeId) -> bool {
        let without =
            |node: &NodeId| survives(world, &(writers - &[*node].into()), failures - 1, NodeId(node.0 + 1));
        world.groups_without(writers) == 0 && (failures == 0 || writers.range(after..).all(without))
    }
    let writers = world.writers();
    (0..4).take_while(|failures| survives(world, &writers, *failures, NodeId(0))).last()
}

/// Kills each host and each zone, and returns those whose loss stops a cluster that tolerates a failure. A
/// host or zone that contains all servers in service is left out.
fn critical_domains(world: &World) -> BTreeSet<String> {
    let domains = |member: &Node| {
        let zone = member.zone.as_ref().map(|zone| format!("zone {zone}"));
        zone.into_iter().chain([format!("host {}", member.address.host)]).collect::<Vec<_>>()
    };
    let writers = world.writers();
    let is_critical = |domain: &String| {
        let outside: Vec<&Node> =
            world.members().iter().filter(|member| !domains(member).contains(domain)).collect();
        let left = outside.iter().map(|member| member.node_id).filter(|id| writers.contains(id)).collect();
        outside.iter().any(|member| member.in_ring == ServiceState::ServiceIn)
            && world.groups_without(&left) > 0
    };
    let tolerates = tolerance(world) > Some(0);
    world.members().iter().flat_map(domains).filter(|domain| tolerates && is_critical(domain)).collect()
}

fn releases(world: &World) -> BTreeSet<String> {
    let reachable =
        world.members().iter().filter(|it| world.hosts[&it.address.host].power == super::world::Power::On);
    reachable.filter_map(|member| Some(versions(world.view(member)?.program.as_ref()?).release)).collect()
}

fn members_where(world: &World, test: impl Fn(&Node) -> bool) -> BTreeSet<NodeId> {
    world.members().iter().filter(|member| test(member)).map(|member| member.node_id).collect()
}

/// Returns the bytes by which the data exceeds the quota of each running member.
fn quota_excess(world: &World) -> BTreeMap<NodeId, u64> {
    let excess = |member: &Node| {
        let quota = world.quotas[&node_name(member)]?;
        Some((member.node_id, world.data_bytes.saturating_sub(quota.bytes_max)))
    };
    world.members().iter().filter(|member| world.runs(member)).filter_map(excess).collect()
}

fn fewest_replicas(world: &World) -> Option<usize> {
    world.tablets().iter().map(|place| place.voters.len()).min()
}

/// Checks what `status` says about tolerated failures and about servers that would not start.
pub fn check_status(world: &World) -> Result<(), Violation> {
    let report = ClusterReport::of(&world.inventory, &world.observe(), &name()).unwrap();
    // Data is served even if the meta group accepts no writes.
    let serves = world.tablets().iter().all(|place| has_majority(&place.voters, &world.writers()));
    let (claimed, real) = (report.tolerates, tolerance(world).or(serves.then_some(0)));
    require(claimed.is_none() || claimed == real, || {
        format!("status: it tolerates {real:?} failures, not {claimed:?}")
    })?;
    let problems: String = report.troubles.iter().map(|problem| problem.sentence() + "\n").collect();
    for domain in critical_domains(world).iter().filter(|_| world.writers().len() == world.members().len()) {
        require(problems.contains(domain), || format!("status: the cluster needs {domain}\n{problems}"))?;
    }
    for member in world.members().iter().filter(|member| world.runs(member) && world.cannot_start(member)) {
        let line = format!("No.{}: would not start again", member.number);
        require(problems.contains(&line), || format!("status: {line}\n{problems}"))?;
    }
    Ok(())
}

/// Compares the model with its state before a plan, while the plan runs.
pub struct Watch<'a> {
    before: World,
    plan: &'a Plan,
    command: Command<'a>,
    impact: String,
    tolerance: Option<u32>,
    groups_without_quorum: usize,
}

impl<'a> Watch<'a> {
    pub fn new(world: &World, plan: &'a Plan, command: Command<'a>) -> Watch<'a> {
        let (before, impact) = (world.clone(), plan.impact.join("\n"));
        let groups_without_quorum = world.groups_without(&world.writers());
        Watch { before, plan, command, impact, tolerance: tolerance(world), groups_without_quorum }
    }

    fn mentions(&self, fragment: &str) -> bool {
        self.impact.contains(fragment)
    }

    /// Returns whether the plan replaces the cluster or creates it.
    fn is_another_cluster(&self, world: &World) -> bool {
        self.before.meta.cluster() != world.meta.cluster()
    }

    pub fn step(&mut self, world: &World, step: &Step) -> Result<(), Violation> {
        match step.action.on_host() {
            Some(HostAction::RemoveNode { .. }) => {
                let is_named = self.plan.confirm.is_some() && self.mentions("data");
                require(is_named, || "Data: a directory was deleted without the word".into())
            }
            Some(HostAction::StopNode { .. }) if !self.is_another_cluster(world) => self.check_stop(world),
            _ => Ok(()),
        }
    }

    fn check_stop(&self, world: &World) -> Result<(), Violation> {
        if self.mentions("all data in c0 is lost") || self.command.verb() == "destroy" {
            return Ok(());
        }
        if world.groups_without(&world.writers()) > self.groups_without_quorum {
            require(self.mentions("unavailable"), || {
                "Availability: keys became unavailable unannounced".into()
            })?;
            let stops = |member: &Node| self.plan.nodes().contains(&node_name(member));
            let (writers, is_rolling) = (self.before.writers(), self.command.has("--rolling"));
            let is_down = |member: &Node| {
                !writers.contains(&member.node_id)
                    && (!stops(member) || (is_rolling && !world.runs(member) && !self.before.runs(member)))
            };
            let has_others_down = self.before.members().iter().any(is_down);
            let is_complete =
                self.before.members().iter().all(|member| !self.before.runs(member) || stops(member));
            let is_accepted =
                self.command.has("--allow-no-quorum") || (is_complete && !self.command.has("--rolling"));
            return require(!has_others_down || is_accepted, || "Availability: an avoidable outage".into());
        }
        let now = tolerance(world);
        let is_named = |count| self.mentions(&format!("tolerates {count} ")) || self.mentions("unavailable");
        let is_named = now.is_some_and(|now| (0..=now).any(is_named));
        require(now >= self.tolerance || is_named, || {
            format!("Availability: it tolerates only {now:?} failures")
        })
    }

    /// `failure` is the reason why the plan stopped early.
    pub fn finish(
        self,
        world: &World,
        failure: Option<&str>,
        predicted: &Assessment,
    ) -> Result<(), Violation> {
        let before = &self.before;
        let is_stopped_by = |fragment| failure.is_some_and(|reason| reason.contains(fragment));
        let (was_full, is_full) =
            (members_where(before, |it| before.is_full(it)), members_where(world, |it| world.is_full(it)));
        let has_filled = is_full.difference(&was_full).any(|id| world.up().contains(id));
        let is_other = self.is_another_cluster(world);
        require((is_other || !has_filled) && !is_stopped_by("the disk is full"), || {
            "Disks: a disk became full".into()
        })?;
        let broken = &members_where(world, |it| world.cannot_start(it))
            - &members_where(before, |it| before.cannot_start(it));
        require(broken.is_empty(), || format!("Programs: {broken:?} cannot start any more"))?;
        if failure.is_some() {
            return Ok(());
        }
        if fewest_replicas(world).is_some_and(|now| Some(now) < fewest_replicas(before)) {
            let is_named =
                self.mentions("replica") && (self.plan.confirm.is_some() || self.command.verb() == "ring");
            require(is_named || !self.is_own_merge(), || {
                "Redundancy: tablets lost a replica unannounced".into()
            })?;
        }
        for domain in
            critical_domains(world).difference(&critical_domains(before)).filter(|_| self.is_own_merge())
        {
            require(self.mentions(domain), || format!("Domains: the cluster now needs {domain}"))?;
        }
        let now = releases(world);
        for release in now.iter().filter(|_| now.len() > 1 && now != releases(before)) {
            require(self.mentions(&format!("{release} on")), || {
                format!("Releases: {now:?} are mixed unannounced")
            })?;
        }
        // A server that starts or joins has no earlier excess, so compare it with the largest of the others.
        let earlier = quota_excess(before);
        let evicts_more = quota_excess(world)
            .iter()
            .any(|(node, bytes)| Some(bytes) > earlier.get(node).or(earlier.values().max()));
        let is_measured = !earlier.is_empty() && before.leaderless() == 0 && !is_other;
        require(!evicts_more || !is_measured || self.mentions("quota"), || {
            "Quotas: keys are evicted".into()
        })?;
        let has_stopped = before.is_followed() && !before.up().is_empty() && !world.is_followed();
        require(!has_stopped || self.mentions(FOLLOWER), || {
            "Followers: the backup stopped unannounced".into()
        })?;
        self.check_prediction(world, predicted)
    }

    /// Returns whether every merge that has ended was begun or awaited by this plan. Starting a server also
    /// lets a merge go on that an earlier plan has announced, and a stopped cluster shows no placement.
    fn is_own_merge(&self) -> bool {
        let is_pending = |member: &Node| member.action != dkc_cluster::ring::MemberAction::None;
        let meta = &self.before.meta;
        let was_merging = meta.merge().is_some()
            || meta.has_pending_replicas()
            || self.before.members().iter().any(is_pending);
        !was_merging && (!self.before.up().is_empty() || meta.ring().is_none())
    }

    fn check_prediction(&self, world: &World, predicted: &Assessment) -> Result<(), Violation> {
        let real = forecast::assess(&world.inventory, &world.observe(), &name());
        if !self.is_own_merge() || world.meta.merge().is_some() || !real.has_ring() || !predicted.has_ring() {
            return Ok(());
        }
        let measures = |it: &Assessment| {
            let ring = (it.members, it.in_service, it.running, it.down.clone(), it.tablets, it.replicas);
            (ring, it.tolerates, it.tablets_without_quorum, it.critical.clone(), it.releases.clone())
        };
        // A server that sheds replicas may regain free space, which the prediction does not assume.
        let is_comparable = real.unable == predicted.unable;
        let (real, predicted) = (measures(&real), measures(predicted));
        require(real == predicted || !is_comparable, || {
            format!("prediction:\n{predicted:?}\nreal:\n{real:?}")
        })
    }
}
