//! Refuses a plan whose new nodes could not work on their hosts.
//!
//! *Invariant:* only a fault that involves a new node refuses a plan. Nodes that leave or are already down
//! never do, because the plan may be their repair.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_inventory::check::Grade;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{NodeView, ObservedState};
use dkc_inventory::planning::{ClusterAction, HostAction, Plan, Step};
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::sizing::small_host;

use super::faults::{self, Fault, Kind};
use super::links::{self, Link};
use super::sizes::measure;
use super::survey::{Survey, is_own_machine, server_addresses, survey};
use crate::errors::{Advice, CommandError, codes, remedy};
use crate::execution::session::Session;
use crate::hosts::observe::{self, Scope};

/// The number of faults that an error describes. A closed network has a fault for each host.
const FAULTS_SHOWN_MAX: usize = 8;

/// Checks the hosts on which the plan installs nodes. Faults that do not refuse the plan join its impact.
/// `edited` is the inventory that the plan saves before its first step, if any.
pub(crate) async fn check_plan(
    session: &Session,
    plan: &mut Plan,
    edited: Option<&Inventory>,
) -> Result<(), CommandError> {
    let installs = |step: &&Step| matches!(step.action.on_host(), Some(HostAction::InitialiseData { .. }));
    let new = plan.steps.iter().filter(installs).filter_map(|step| step.node.clone()).gather::<BTreeSet<_>>();
    if new.is_empty() {
        return Ok(());
    }
    let saved = session.inventory()?;
    let inventory = edited.unwrap_or(&saved);
    let mut refusals = Vec::new();
    for cluster in new.iter().map(NodeName::cluster).gather::<BTreeSet<_>>() {
        check_memory(session, plan, inventory, cluster, &new).await?;
        let nodes = peers(inventory, plan, cluster);
        if inventory.hosts_of(&nodes).iter().all(|host| is_own_machine(inventory, host)) {
            continue;
        }
        let mut addition = Addition { inventory, cluster, new: BTreeSet::new(), nodes: BTreeSet::new() };
        for node in nodes {
            let Some(host) = inventory.host_of(&node) else { continue };
            if session.fleet.connected(&host).await.is_some() {
                addition.new.extend(new.get(&node).cloned());
                addition.nodes.insert(node);
            }
        }
        check_roots(session, plan, inventory, &addition.nodes).await?;
        let (refusing, others) = addition.check(session, &saved).await;
        refusals.extend(refusing);
        plan.impact.extend(others.into_iter().map(|fault| match fault.kind {
            // `register host` does not connect, so this is the first chance to recommend an address.
            Kind::ForeignAddress if saved.hosts.contains_key(&fault.hosts[0]) => {
                format!("{}; to avoid that, {}", fault.message, fault.advice)
            }
            _ => fault.message,
        }));
    }
    if refusals.is_empty() { Ok(()) } else { Err(refusal(plan, &refusals)) }
}

/// Refuses hosts of these nodes that share their root. A dry run must not write the files of that test.
async fn check_roots(
    session: &Session,
    plan: &Plan,
    inventory: &Inventory,
    nodes: &BTreeSet<NodeName>,
) -> Result<(), CommandError> {
    let root_of = |host: &HostAddress| {
        let mut actions =
            plan.steps.iter().filter(|step| step.host == *host).filter_map(|it| it.action.on_host());
        actions
            .next()
            .map(|action| action.root().to_owned())
            .or_else(|| inventory.host(host)?.data_dir.clone())
    };
    let roots = BTreeMap::from_iter(
        inventory.hosts_of(nodes).into_iter().filter_map(|it| Some((it.clone(), root_of(&it)?))),
    );
    if roots.len() < 2 || session.settings.dry_run || session.settings.skip_checks {
        return Ok(());
    }
    let Some((one, other)) = super::shared_root::find(&session.fleet, &roots).await else { return Ok(()) };
    let message = format!("{one} and {other} share the directory {}", roots[one]);
    let advice = "choose a directory on each host's own disk, with --data-dir DIRECTORY".into();
    Err(host_error(plan, &message, vec![advice]).cause("one failure of that storage would lose all replicas"))
}

/// Compares the cluster's memory budget with the hosts of its `new` servers.
async fn check_memory(
    session: &Session,
    plan: &mut Plan,
    inventory: &Inventory,
    cluster: &ClusterName,
    new: &BTreeSet<NodeName>,
) -> Result<(), CommandError> {
    let hosts = inventory.hosts_of(new.iter().filter(|node| node.is_server() && node.cluster() == cluster));
    if hosts.is_empty() {
        return Ok(());
    }
    let sizes = measure(session, inventory, None, cluster).await?.unwrap_or_default();
    for found in hosts.iter().filter_map(|host| small_host(inventory, cluster, host, *sizes.get(host)?)) {
        // `recover` has no running cluster that could take a lower budget first.
        if found.grade == Grade::Fail && inventory.is_bootstrapped(cluster) && !session.settings.skip_checks {
            return Err(host_error(plan, &found.what, Vec::from_iter(found.advice)));
        }
        plan.impact.push(found.what);
    }
    Ok(())
}

/// Returns the nodes that stay in the cluster, and in its primary if the plan makes it a standby.
fn peers(inventory: &Inventory, plan: &Plan, cluster: &ClusterName) -> Vec<NodeName> {
    let mut nodes = inventory.nodes_of(cluster);
    for step in &plan.steps {
        if let Some(ClusterAction::BecomeStandby { primary, .. }) = step.action.on_cluster() {
            nodes.extend(inventory.nodes_of(primary));
        }
    }
    nodes.retain(|node| !plan.leaves.contains(node));
    nodes
}

/// The nodes that a plan adds to one cluster.
struct Addition<'a> {
    inventory: &'a Inventory,
    cluster: &'a ClusterName,
    new: BTreeSet<NodeName>,
    /// The new nodes and their peers, without the nodes on hosts that did not answer.
    nodes: BTreeSet<NodeName>,
}

impl Addition<'_> {
    /// Returns the faults that refuse the plan, and the other faults.
    async fn check(&self, session: &Session, saved: &Inventory) -> (Vec<Fault>, Vec<Fault>) {
        let (inventory, is_skipped) = (self.inventory, session.settings.skip_checks);
        let new_servers = server_addresses(inventory, &self.new);
        let links = if is_skipped { BTreeSet::new() } else { self.links() };
        let members = self.nodes.iter().filter(|node| node.cluster() == self.cluster);
        let members = server_addresses(inventory, members);
        let mut hosts = members.iter().map(|server| server.host.clone()).gather::<BTreeSet<_>>();
        hosts.extend(links.iter().flat_map(|link| [link.from.clone(), link.to.host.clone()]));
        let found = survey(&session.fleet, &hosts, &links, &new_servers).await;

        let mut all = faults::of_addresses(&found, saved, &new_servers);
        all.extend(faults::of_machines(&found, self.cluster, &members).into_iter().filter(|fault| {
            new_servers.iter().any(|server| fault.hosts.contains(&server.host))
                && !fault.hosts.iter().all(|host| is_own_machine(inventory, host))
        }));
        let (mut refusing, mut others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|fault| fault.kind == Kind::SameMachine && !is_skipped);
        if !found.broken.is_empty() {
            let observed = self.observe(session, &found).await;
            let needed = self.new_or_working(&observed);
            let (sources, targets) = (inventory.hosts_of(&needed), server_addresses(inventory, &needed));
            let is_needed = |link: &Link| sources.contains(&link.from) && targets.contains(&link.to);
            let (in_use, unused): (BTreeMap<_, _>, BTreeMap<_, _>) =
                found.broken.into_iter().partition(|(link, _)| is_needed(link));
            // A wrong address may be the reason why its server is not reachable.
            refusing.extend(others.extract_if(.., |fault| {
                fault.kind == Kind::ForeignAddress && in_use.keys().any(|link| link.to.host == fault.hosts[0])
            }));
            refusing.extend(faults::of_links(&in_use, &observed));
            others.extend(faults::of_links(&unused, &observed));
        }
        (refusing, others)
    }

    /// Returns the paths to the new servers, and from the new nodes to the other servers.
    fn links(&self) -> BTreeSet<Link> {
        let between = |from: &BTreeSet<NodeName>, to: &BTreeSet<NodeName>| {
            links::between(&self.inventory.hosts_of(from), &server_addresses(self.inventory, to))
        };
        let old = &self.nodes - &self.new;
        between(&self.nodes, &self.new).into_iter().chain(between(&self.new, &old)).gather()
    }

    /// Finds out which nodes are down, and which firewalls the hosts run.
    async fn observe(&self, session: &Session, found: &Survey) -> ObservedState {
        let scope = Scope {
            wants_manager: true,
            is_supervised: session.store.is_supervised(),
            ..Scope::of(found.machines.keys().cloned(), session.timeout())
        };
        observe::observe(&session.fleet, self.inventory, &scope).await
    }

    /// A slave beside a server that is down does not count as working, because their host may be cut off.
    fn new_or_working(&self, observed: &ObservedState) -> Vec<NodeName> {
        let mut down = BTreeSet::new();
        for name in self.nodes.iter().map(NodeName::cluster).gather::<BTreeSet<_>>() {
            let Some(ring) = RingFacts::of(self.inventory, observed, name) else { continue };
            // A server that is cut off from its peers may still answer the shell.
            let servers = self.inventory.members_of(name).iter();
            let unheard = servers.filter(|server| ring.unheard_ms(server.node_id).is_some());
            down.extend(unheard.map(|server| server.address.host.clone()));
        }
        let works = |node: &NodeName| {
            observed.node(node).is_some_and(NodeView::is_running)
                && self.inventory.host_of(node).is_some_and(|host| !down.contains(&host))
        };
        self.nodes.iter().filter(|node| self.new.contains(node) || works(node)).cloned().collect()
    }
}

fn refusal(plan: &Plan, faults: &[Fault]) -> CommandError {
    let (shown, more) = faults.split_at(faults.len().min(FAULTS_SHOWN_MAX));
    let mut advice = Vec::from_iter(shown.iter().map(|fault| fault.advice.clone()));
    advice.dedup();
    host_error(plan, &shown[0].message, advice)
        .causes(shown[1..].iter().map(|fault| fault.message.clone()))
        .causes((!more.is_empty()).then(|| format!("and {} more", more.len())))
}

fn host_error(plan: &Plan, message: &str, advice: Vec<String>) -> CommandError {
    let verb = plan.command.split(' ').next().filter(|word| !word.starts_with('-')).unwrap_or(&plan.command);
    CommandError::unchanged(&codes::HOST_CHECK, format!("{verb}: {message}"))
        .next(Advice::from_iter(advice))
        .also(remedy::add(&["--skip-checks"], "or, if the check is wrong, add --skip-checks"))
}
