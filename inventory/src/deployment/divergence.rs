//! Detects the ways in which a cluster has moved on without this inventory, usually because another operator
//! changed it.
//!
//! The ring is the authority on members and revoked slaves. A node's configuration file is the authority on
//! parameters, pairs, the wanted zone and the wanted number of replicas, if dkc wrote it from another
//! inventory. A file that was edited by hand has no author, so it is drift and not divergence.
//!
//! *Invariant:* a slave's file speaks only for that slave's pairs. Application hosts are trusted less than
//! servers, and a parameter such as `before_start_command` would run on every server.
//!
//! *Invariant:* `status` reports these differences, plans refuse to undo them, and `fetch` adopts them. All
//! three use this module.

mod merge;

use dkc_base::ids::{ClusterName, HostAddress, MemberNo, SlaveId};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::PARAMETERS;
use dkc_cluster::config::{NodeConfig, Role, paths};
use dkc_cluster::ring::Node;

use crate::deployment::pair_changes::pair_changes;
use crate::deployment::render;
use crate::facts::lock_purpose::LockPurpose;
use crate::facts::observed::{Author, NodeView, ObservedState};
use crate::facts::ring_facts::RingFacts;
use crate::facts::zones::describe_zone;
use crate::wanted::model::{Inventory, NodeName, Server};

/// One difference between a cluster and the inventory.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Divergence<'a> {
    /// The ring has a member that the inventory lacks.
    ServerAdded(&'a Node),
    /// The ring has removed a member that the inventory still lists.
    ServerRemoved(MemberNo),
    /// A slave was revoked and removed from its host.
    SlaveRemoved { id: SlaveId, by: &'a str },
    /// Another operator gave a server's host another zone.
    Zone { number: MemberNo, host: HostAddress, zone: Option<String>, by: &'a str },
    /// Another operator gave a node other parameters, pairs, replicas or server addresses.
    Settings(Box<ForeignSettings<'a>>),
}

/// Two configurations of one node. Another inventory deployed `written`, and this inventory would deploy
/// `wanted`. If it is known which settings this inventory has changed itself, `written` has those too, so the
/// two differ only in what a deploy would undo.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ForeignSettings<'a> {
    pub node: NodeName,
    pub author: &'a Author,
    pub written: NodeConfig,
    pub wanted: NodeConfig,
}

impl<'a> ForeignSettings<'a> {
    fn for_node(inventory: &Inventory, node: &NodeName, view: &'a NodeView) -> Option<ForeignSettings<'a>> {
        let author = foreign_author(inventory, node, view)?;
        let written = view.written_config()?;
        let wanted = render::as_read(&render::installed_config(inventory, node, view)?, view);
        let is_same_node = written.node_uuid == wanted.node_uuid;
        let base =
            view.base_config_text.as_deref().and_then(|text| NodeConfig::parse(text, paths::CONFIG).ok());
        let written =
            base.and_then(|base| merge::with_own_changes(&base, &written, &wanted)).unwrap_or(written);
        let settings = ForeignSettings { node: node.clone(), author, written, wanted };
        (is_same_node && !settings.changes().is_empty()).then_some(settings)
    }

    /// Returns the other operator's number of replicas, if it differs.
    pub(crate) fn other_replicas(&self) -> Option<u32> {
        self.written.replicas().filter(|count| Some(*count) != self.wanted.replicas())
    }

    /// Describes each setting that differs, such as `log_level=debug`.
    pub(crate) fn changes(&self) -> Vec<String> {
        let ForeignSettings { written, wanted, node, .. } = self;
        if !node.is_server() {
            let (wanted, written) = (wanted.registered_pairs(), written.registered_pairs());
            let changes = pair_changes(&wanted, &written);
            let changes = if changes.is_empty() { "in another order".into() } else { changes.join(", ") };
            let text = format!("the pairs of {} ({changes})", node.spoken());
            return Vec::from_iter((written != wanted).then_some(text));
        }
        let parameters = PARAMETERS.iter().filter_map(|row| {
            let value = row.value_in(&written.parameters);
            (value != row.value_in(&wanted.parameters)).then(|| match row.name {
                crate::wanted::backup_node::RECORD => "the backup node".to_owned(),
                name => format!("{name}={}", row.spell(&value)),
            })
        });
        let is_moved = written.moved.iter().any(|(uuid, address)| wanted.moved.get(uuid) != Some(address));
        let replicas = self.other_replicas().map(|count| format!("replicas={count}"));
        parameters.chain(replicas).chain(is_moved.then(|| "the addresses of servers".to_owned())).collect()
    }
}

impl Divergence<'_> {
    /// Describes the difference, such as `No.3 joined at 10.0.0.14:8020`.
    pub(crate) fn describe(&self) -> String {
        match self {
            Divergence::ServerAdded(node) => format!("No.{} joined at {}", node.number, node.address),
            Divergence::ServerRemoved(number) => format!("No.{number} was removed"),
            Divergence::SlaveRemoved { id, by } => format!("{by} removed slave {id}"),
            Divergence::Zone { number, zone, by, .. } => {
                format!("{by} moved No.{number} to {}", describe_zone(zone.as_deref()))
            }
            Divergence::Settings(settings) => {
                format!("{} set {}", settings.author.who, settings.changes().join(", "))
            }
        }
    }
}

/// Returns the author of a node's configuration file, if another operator wrote it and this inventory has not
/// adopted it.
pub(crate) fn foreign_author<'a>(
    inventory: &Inventory,
    node: &NodeName,
    view: &'a NodeView,
) -> Option<&'a Author> {
    view.other_author.as_ref().filter(|author| inventory.deployed_of(node) != Some(&author.digest))
}

/// Returns the members of the ring that the inventory does not list.
pub(crate) fn unlisted_members<'a>(
    inventory: &Inventory,
    cluster: &ClusterName,
    ring: &RingFacts<'a>,
) -> Vec<&'a Node> {
    let Some(cluster) = inventory.clusters.get(cluster) else { return Vec::new() };
    // A server that this inventory has removed can still be in the ring map of a server that lags behind.
    let known: std::collections::BTreeSet<_> =
        cluster.servers.iter().chain(&cluster.removed).map(|server| server.node_uuid).gather();
    ring.view.ring.nodes.iter().filter(|node| !known.contains(&node.uuid)).collect()
}

/// Returns whether the cluster has removed this server, according to the ring or to the server's directory.
pub(crate) fn has_left(
    observed: &ObservedState,
    cluster: &ClusterName,
    ring: Option<&RingFacts<'_>>,
    server: &Server,
) -> bool {
    let node = NodeName::Server(cluster.clone(), server.number);
    let view = observed.facts(&server.address.host).and_then(|facts| facts.nodes.get(&node));
    ring.is_some_and(|ring| ring.view.removed.contains_key(&server.node_uuid))
        || view.is_some_and(|view| view.is_removed && view.marker == Some(server.node_uuid))
}

/// Returns all differences, with changes of settings last and ordered by time. Members are not compared while
/// a membership operation runs, because even its own operator records them only at the end.
pub(crate) fn divergences<'a>(
    inventory: &Inventory,
    observed: &'a ObservedState,
    name: &ClusterName,
) -> Vec<Divergence<'a>> {
    let Some(cluster) = inventory.clusters.get(name) else { return Vec::new() };
    let ring = RingFacts::of(inventory, observed, name);
    let mut found = Vec::new();
    let running = ring.as_ref().and_then(|ring| ring.view.operation.as_ref());
    if running.is_none_or(|running| !matches!(LockPurpose::of(&running.what), LockPurpose::Members(_))) {
        let added = ring.iter().flat_map(|ring| unlisted_members(inventory, name, ring));
        found.extend(added.map(Divergence::ServerAdded));
        let removed = cluster.servers.iter().filter(|server| has_left(observed, name, ring.as_ref(), server));
        found.extend(removed.map(|server| Divergence::ServerRemoved(server.number)));
    }
    if let Some(ring) = &ring {
        for id in inventory.slaves_of(name) {
            let by = removed_by(inventory, observed, ring, id);
            found.extend(by.map(|by| Divergence::SlaveRemoved { id, by }));
        }
    }
    let view = |node: &NodeName| observed.facts(&inventory.host_of(node)?)?.nodes.get(node);
    found.extend(
        inventory.servers_of(name).iter().filter_map(|server| foreign_zone(inventory, server, view(server)?)),
    );
    // A server that missed a rollout still has older settings, which must not replace the newer ones.
    let servers = inventory.servers_of(name);
    let newest = servers.iter().filter_map(view).max_by_key(|view| &view.config_written_at);
    let time = newest.and_then(|view| view.config_written_at.as_ref());
    let newest = newest.and_then(|view| view.written_config());
    let is_superseded = |server: &ForeignSettings<'_>| {
        let is_older = server.node.is_server() && time.is_some_and(|time| server.author.time < *time);
        let differs = |newest: &NodeConfig| {
            newest.parameters != server.written.parameters || newest.replicas() != server.written.replicas()
        };
        is_older && newest.as_ref().is_some_and(differs)
    };
    let settings = |node: &NodeName| ForeignSettings::for_node(inventory, node, view(node)?);
    let mut settings: Vec<_> = inventory.nodes_of(name).iter().filter_map(settings).collect();
    settings.retain(|server| !is_superseded(server));
    settings.order_by_key(|settings| &settings.author.time);
    found.extend(settings.into_iter().map(|settings| Divergence::Settings(Box::new(settings))));
    found
}

/// Returns the zone that another operator has written into a server's file, if the inventory has another.
fn foreign_zone<'a>(inventory: &Inventory, node: &NodeName, view: &'a NodeView) -> Option<Divergence<'a>> {
    let by = &foreign_author(inventory, node, view)?.who;
    let written = view.written_config()?;
    let Role::Server(role) = written.role else { return None };
    let host = inventory.host_of(node)?;
    // The other operator has not changed a zone that this inventory had deployed before.
    let base = view.base_config_text.as_deref().and_then(|text| NodeConfig::parse(text, paths::CONFIG).ok());
    let is_unchanged = base.is_some_and(|base| matches!(base.role, Role::Server(it) if it.zone == role.zone));
    let is_same_node = inventory.uuid_of(node) == Some(written.node_uuid);
    let differs = is_same_node && !is_unchanged && inventory.hosts.get(&host)?.zone != role.zone;
    differs.then_some(Divergence::Zone { number: role.number, host, zone: role.zone, by })
}

/// Returns the operator who revoked a slave, if the inventory records it as deployed and its directory is
/// gone.
pub(crate) fn removed_by<'a>(
    inventory: &Inventory,
    observed: &ObservedState,
    ring: &RingFacts<'a>,
    id: SlaveId,
) -> Option<&'a str> {
    let (slave, node) = (inventory.slaves.get(&id)?, inventory.slave_node(id)?);
    let revoked = ring.view.revoked.get(&slave.node_uuid)?;
    let view = observed.facts(&inventory.host_of(&node)?)?.nodes.get(&node);
    let is_installed = view.is_some_and(|view| view.is_closed || view.marker == Some(slave.node_uuid));
    (slave.deployed.is_some() && !is_installed).then_some(&revoked.by)
}

/// Describes differences in one line. A change that many nodes share appears once.
pub(crate) fn summary(found: &[Divergence<'_>]) -> String {
    let mut seen = std::collections::BTreeSet::new();
    let text = found.iter().map(Divergence::describe).filter(|text| seen.insert(text.clone()));
    text.collect::<Vec<_>>().join("; ")
}

/// Returns the command that adopts all differences of a cluster.
pub(crate) fn fetch_command(cluster: &ClusterName) -> String {
    format!("fetch -n {cluster}")
}
