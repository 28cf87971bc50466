//! Plans `tls rotate`, which renews all node certificates and optionally the authority, and `tls revoke`,
//! which revokes a slave's identity.
//!
//! A rotation is refused if any node's host is unreachable.
//!
//! *Invariant:* every node trusts the new authority before any node presents a certificate signed by it. The
//! old authority is removed only after all nodes have stopped presenting its certificates.

use std::collections::BTreeMap;
use std::str::FromStr;

use dkc_base::ids::{ClusterName, NodeUuid, SlaveId};
use dkc_cluster::certificate::LEAF_DAYS;
use dkc_cluster::config::paths;
use dkc_cluster::feed::{ClusterRole, is_link};
use dkc_cluster::meta::TokenView;

use super::authority::{AuthorityView, issue_certificate, replaced_authorities};
use super::forecast::Draft;
use super::header::{endpoints, ring_version};
use super::revoke_access::{replacement_steps, revocation_steps};
use super::ring_rules::require_ring;
use super::start::is_running;
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::{
    AuthorityStep, ClusterAction, Danger, HostAction, Operation, Plan, PlanRefusals, Refusal, Target,
    UNREGISTERED,
};
use crate::edit::counted;
use crate::facts::enrolled::tokens;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// The arguments of `tls rotate`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RotateRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster whose servers and slaves get new certificates.
    pub cluster: ClusterName,
    /// The cluster's authority, if it is present.
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
    /// Also replace the certificate authority (`--ca`).
    pub ca: bool,
}

/// A slave as the operator names it, by id or by identity. A slave that is no longer registered can be named
/// only by its identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum NamedSlave {
    /// The slave's id, as `status` shows it.
    Id(SlaveId),
    /// The UUID in the slave's certificate.
    Identity(NodeUuid),
}

impl FromStr for NamedSlave {
    type Err = String;

    fn from_str(text: &str) -> Result<NamedSlave, String> {
        let id = text.parse().map(NamedSlave::Id);
        let named = id.or_else(|_| text.parse().map(NamedSlave::Identity));
        named.map_err(|_| "neither an id such as 7 nor an identity, which status shows".into())
    }
}

/// The arguments of `tls revoke`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokeRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster that revokes the identity.
    pub cluster: ClusterName,
    /// The slave, which must belong to that cluster or to its partner.
    pub slave: NamedSlave,
    /// Also revoke the token with which the slave joined (`--with-token`).
    pub with_token: bool,
    /// Leave that token valid (`--keep-token`).
    pub keeps_token: bool,
    /// The operator, for example `ann@admin1`.
    pub holder: String,
}

/// Plans the first of two steps to a new authority: all nodes trust it, and it signs nothing yet. Clients can
/// then get both authorities, before [`rotate`] completes the change.
pub fn prepare_authority(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RotateRequest,
) -> Result<Plan, PlanRefusals> {
    let name = &request.cluster;
    let installed = nodes_to_rotate(inventory, observed, request, false)?;
    let mut builder = RotationBuilder { inventory, nodes: &installed, steps: Steps::default(), next_turn: 0 };
    builder.prepare_authority(name);
    let mut plan = Draft::new(inventory, &request.operation, Danger::Reversible);
    plan.ring_version = ring_version(observed, &inventory.nodes_of(name));
    plan.steps = builder.steps.into_numbered();
    plan.impact.push("every node also trusts a new authority, and keeps its certificate".into());
    plan.undo = format!("not needed; the new authority signs nothing before: tls rotate -n {name} --ca");
    plan.check(inventory, observed)
}

/// Returns the installed nodes of the cluster, if all of them can take part in a rotation.
fn nodes_to_rotate<'a>(
    inventory: &'a Inventory,
    observed: &'a ObservedState,
    request: &RotateRequest,
    may_be_lost: bool,
) -> Result<Vec<ObservedNode<'a>>, PlanRefusals> {
    let name = &request.cluster;
    Target::Servers { cluster: name.clone(), numbers: Vec::new() }.nodes(inventory)?;
    let nodes = inventory.nodes_of(name);
    let mut refusals = Vec::new();
    let observed_nodes = nodes_with_facts(inventory, observed, &nodes, &mut refusals);
    PlanRefusals::unless_empty(refusals)?;
    let (installed, others): (Vec<ObservedNode<'_>>, Vec<ObservedNode<'_>>) =
        observed_nodes.into_iter().partition(|place| place.view().exists);
    if installed.is_empty() {
        let refusal = |place: ObservedNode<'_>| Refusal::not_installed(&place.host, &place.node);
        PlanRefusals::unless_empty(others.into_iter().map(refusal).collect())?;
    }
    PlanRefusals::unless_empty(installed.iter().filter_map(cannot_read_key).collect())?;
    if !may_be_lost && !request.authorities.contains_key(name) {
        return Err(Refusal::authority_lost(name).into());
    }
    PlanRefusals::unless_empty(replaced_authorities(inventory, observed, &request.authorities))?;
    Ok(installed)
}

/// Plans new certificates for all installed nodes, and a new authority if the request asks for one.
pub fn rotate(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RotateRequest,
) -> Result<Plan, PlanRefusals> {
    let name = &request.cluster;
    let installed = nodes_to_rotate(inventory, observed, request, request.ca)?;
    let (nodes, is_lost) = (inventory.nodes_of(name), !request.authorities.contains_key(name));
    let mut builder = RotationBuilder { inventory, nodes: &installed, steps: Steps::default(), next_turn: 0 };
    if is_lost {
        builder.replace_lost_authority(name)?
    } else if request.ca {
        builder.authority(name)
    } else {
        builder.rotate_leaves()
    }
    for place in &installed {
        let phase = Phase::Sequential(builder.next_turn);
        let end = if request.ca { revocation_steps } else { replacement_steps };
        end(&mut builder.steps, phase, (inventory, observed), &request.operation, place);
    }
    let danger = if request.ca { Danger::Disruptive } else { Danger::Reversible };
    let mut plan = Draft::new(inventory, &request.operation, danger);
    plan.ring_version = ring_version(observed, &nodes);
    plan.steps = builder.steps.into_numbered();
    plan.impact = rotation_impact(request, &nodes, &installed);
    if is_lost {
        plan.danger = Danger::LosesData;
        plan.confirm = Some(format!("{name}@g{}", inventory.generation));
        plan.impact.extend([
            format!("the certificate authority of {name} is not on this machine, so a new one replaces it"),
            "exports of the old one, and the copies of other operators, become useless".into(),
        ]);
    }
    if request.ca {
        plan.impact.extend(disconnection_impact(inventory, observed, name));
    }
    if !request.ca {
        note_remaining_access(&mut plan, (inventory, observed), name, &installed);
    }
    let known = tokens(inventory, observed, name).into_iter().flat_map(|view| view.tokens);
    let known = known.filter(|token| !is_link(NodeUuid(token.id.0)));
    for token in known.filter(|token| request.ca && token.is_reusable() && token.end.is_none()) {
        plan.impact
            .push(format!("no new slave can join with the reusable token {}; issue another one", token.id));
    }
    plan.undo = if request.ca {
        format!("run again: tls rotate -n {name} --ca   (another new authority)")
    } else {
        format!(
            "not needed; a copy of a server's old keys stays valid for {LEAF_DAYS} days or more, unless you add --ca"
        )
    };
    plan.check(inventory, observed)
}

/// Names the slaves' old certificates that a rotation under the same authority cannot revoke.
fn note_remaining_access(
    plan: &mut Plan,
    (inventory, observed): (&Inventory, &ObservedState),
    name: &ClusterName,
    installed: &[ObservedNode<'_>],
) {
    if installed.iter().all(|place| place.node.is_server()) || !inventory.is_bootstrapped(name) {
        return;
    }
    let Some(ring) = RingFacts::of(inventory, observed, name) else {
        return plan.impact.push("no server answers, so the slaves' old certificates stay valid too".into());
    };
    plan.impact.extend(ring.standby().map(|pair| {
        format!(
            "the slaves' certificates for {} end when you renew the link: help standby create",
            pair.partner
        )
    }));
}

/// Refuses a node whose program might not find the new key, and so could not start again.
fn cannot_read_key(place: &ObservedNode<'_>) -> Option<Refusal> {
    let text = "certificates from this release";
    (!place.view().is_supported()).then(|| Refusal::program_too_old(&place.host, &place.node, text))
}

fn rotation_impact(
    request: &RotateRequest,
    nodes: &[NodeName],
    installed: &[ObservedNode<'_>],
) -> Vec<String> {
    let mut lines: Vec<String> = if request.ca {
        vec![
            "every node trusts both authorities until all have new certificates".into(),
            "nodes replace their connections, and then close those that use the old authority".into(),
        ]
    } else {
        vec!["applications stay connected, while slaves replace their connections to the servers".into()]
    };
    let is_left = |node: &&NodeName| !installed.iter().any(|place| place.node == **node);
    let left: Vec<String> = nodes.iter().filter(is_left).map(|node| node.to_string()).collect();
    if !left.is_empty() {
        lines.push(format!("not installed, gets its certificate from deploy: {}", left.join(", ")));
    }
    lines
}

/// Returns impact lines about the peers that get no certificate of the new authority, and are disconnected.
fn disconnection_impact(inventory: &Inventory, observed: &ObservedState, name: &ClusterName) -> Vec<String> {
    let mut connected = tokens(inventory, observed, name).unwrap_or_default().connected;
    for uuid in inventory.nodes_of(name).iter().filter_map(|node| inventory.uuid_of(node)) {
        connected.remove(&uuid);
    }
    let mut lines = Vec::new();
    if !connected.is_empty() {
        lines.push(format!(
            "cuts off {} outside this inventory; adopt each one first, or let it join again afterwards",
            counted(connected.len() as u64, "connected slave")
        ));
    }
    let parameters =
        inventory.servers_of(name).first().and_then(|node| crate::render::node_config(inventory, node));
    if inventory.pairs_of(name).any(|pair| pair.password_sha256.is_some() && pair.certificate.is_none()) {
        lines.push(format!(
            "applications that use TLS cannot connect until they trust the new authority: tls show -n {name} --ca"
        ));
    }
    if parameters.is_some_and(|config| config.parameters.metrics_access().is_ok_and(|it| it.token.is_some()))
    {
        lines.push(format!(
            "Prometheus cannot scrape until it trusts the new authority: tls show -n {name} --ca"
        ));
    }
    if let Some(facts) = RingFacts::of(inventory, observed, name)
        && let Some(partner) = facts.partner(inventory)
    {
        let is_primary = facts.standby().is_some_and(|it| it.role == ClusterRole::Primary);
        let (primary, standby) = if is_primary { (name, partner) } else { (partner, name) };
        lines.push(format!(
            "the servers and slaves of {partner} cannot reach {name} until you renew the link: \
             standby create -n {primary} --as {standby}"
        ));
    }
    lines
}

/// Builds the steps of a rotation. Each stage is a phase, so all nodes complete it before any node starts the
/// next.
struct RotationBuilder<'a> {
    inventory: &'a Inventory,
    nodes: &'a [ObservedNode<'a>],
    steps: Steps,
    next_turn: usize,
}

impl RotationBuilder<'_> {
    fn prepare_authority(&mut self, name: &ClusterName) {
        self.rotate(name, AuthorityStep::Begin);
        self.update_trust();
    }

    fn authority(&mut self, name: &ClusterName) {
        self.prepare_authority(name);
        self.rotate(name, AuthorityStep::Switch);
        self.rotate_leaves();
        self.rotate(name, AuthorityStep::End);
        self.update_trust();
    }

    /// Uses the anchors that most servers have, so that a single host cannot add one of its own.
    fn replace_lost_authority(&mut self, name: &ClusterName) -> Result<(), Refusal> {
        let servers = self.nodes.iter().filter(|place| place.node.is_server());
        let found =
            Vec::from_iter(servers.filter_map(|it| Some((it, it.view().files.remove(paths::TLS_CA)?))));
        let holders = |digest: &String| found.iter().filter(|(_, other)| other == digest).count();
        let usual = found.iter().rev().max_by_key(|(_, digest)| holders(digest));
        let (place, anchors) = usual.ok_or_else(|| {
            let message = format!("no server of {name} has the authority's certificate, {}", paths::TLS_CA);
            Refusal::new(error_ids::AUTHORITY_LOST, message)
                .because("the nodes must trust the old authority until all have new certificates")
                .advise([format!(
                    "copy {} from a slave into a server's directory, or: authority import --from FILE",
                    paths::TLS_CA
                )])
        })?;
        let action = HostAction::ReplaceAuthority { dir: place.dir(), anchors: anchors.clone() };
        self.steps.node(Phase::PrepareHosts, place, action);
        self.update_trust();
        self.rotate_leaves();
        self.rotate(name, AuthorityStep::End);
        self.update_trust();
        Ok(())
    }

    fn update_trust(&mut self) {
        self.on_each_node(|place| Some(HostAction::TrustAuthorities { dir: place.dir() }));
        self.reload();
    }

    fn rotate_leaves(&mut self) {
        let inventory = self.inventory;
        self.on_each_node(|place| Some(issue_certificate(inventory, place, inventory.uuid_of(&place.node)?)));
        self.reload();
    }

    /// Makes the running nodes reload their certificates. A stopped node reads them when it starts.
    fn reload(&mut self) {
        self.on_each_node(|place| {
            is_running(place).then(|| HostAction::ReloadCertificates { dir: place.dir() })
        });
    }

    fn on_each_node(&mut self, action_for: impl Fn(&ObservedNode<'_>) -> Option<HostAction>) {
        for place in self.nodes {
            let Some(action) = action_for(place) else { continue };
            self.steps.node(Phase::Sequential(self.next_turn), place, action);
        }
        self.next_turn += 1;
    }

    /// Adds one stage of the authority's rotation. It runs on the operator's machine but is listed under the
    /// first host.
    fn rotate(&mut self, cluster: &ClusterName, step: AuthorityStep) {
        if let Some(place) = self.nodes.first() {
            let (root, cluster) = (place.facts.root.clone(), cluster.clone());
            let action = HostAction::RotateAuthority { root, cluster, step };
            self.steps.host(Phase::Sequential(self.next_turn), &place.host, action);
        }
        self.next_turn += 1;
    }
}

/// Plans to revoke a slave's identity, and optionally the token with which it joined.
pub fn revoke(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RevokeRequest,
) -> Result<Plan, PlanRefusals> {
    let name = &request.cluster;
    Target::Servers { cluster: name.clone(), numbers: Vec::new() }.nodes(inventory)?;
    let Some((uuid, id)) = identity_of(inventory, observed, name, request.slave) else {
        let known: Vec<String> = inventory.slaves_of(name).iter().map(ToString::to_string).collect();
        return Err(Refusal::unknown_name("slave", &request.slave.to_string(), &known).into());
    };
    let facts = require_ring(inventory, observed, name)?;
    let mut plan = Draft::new(inventory, &request.operation, Danger::Disruptive);
    plan.ring_version = Some(facts.view.ring.version);
    let token = valid_token(inventory, observed, name, uuid);
    if let Some(token) = token.as_ref().filter(|_| !request.with_token && !request.keeps_token) {
        let revoke = format!("tls revoke -n {name} --slave {}", request.slave);
        let others = if token.is_reusable() { ", and cuts off all its slaves" } else { "" };
        let message = format!("slave {} could join again with its token {}", request.slave, token.id);
        let advice = [
            format!("{revoke} --with-token     (revokes the token{others})"),
            format!("{revoke} --keep-token"),
        ];
        return Err(Refusal::new(error_ids::IN_USE, message).advise(advice).into());
    }
    let mut builder =
        RevocationBuilder { inventory, observed, request, uuid, id, plan, steps: Steps::default() };
    if !facts.view.revoked.contains_key(&uuid) {
        builder.revoke_slave();
    }
    if let Some(token) = token.as_ref().filter(|_| request.with_token) {
        builder.revoke_token(token);
    }
    if let Some(partner) = facts.partner(inventory) {
        if request.with_token && token.is_none() {
            builder.plan.impact.push(format!(
                "{name} has no valid token of this slave; if it joined {partner}, revoke its token there: token list -n {partner}"
            ));
        }
        builder.revoke_in_partner(partner);
    }
    let RevocationBuilder { mut plan, steps, .. } = builder;
    plan.steps = steps.into_numbered();
    if plan.steps.is_empty() {
        return plan.check(inventory, observed);
    }
    if token.as_ref().is_some_and(|it| request.with_token && it.is_reusable() && !is_link(NodeUuid(it.id.0)))
    {
        super::standby::link::cut_off_from_partner(&mut plan, inventory, observed, name, &request.holder);
    }
    let remaining = token.filter(|_| !request.with_token);
    plan.impact.extend(remaining.as_ref().map(valid_token_warning));
    plan.undo = revocation_undo(inventory, id, remaining.is_some());
    plan.check(inventory, observed)
}

/// Builds the steps of a revocation, and the lines that describe their impact.
struct RevocationBuilder<'a> {
    inventory: &'a Inventory,
    observed: &'a ObservedState,
    request: &'a RevokeRequest,
    uuid: NodeUuid,
    id: SlaveId,
    plan: Draft,
    steps: Steps,
}

impl RevocationBuilder<'_> {
    fn revoke_slave(&mut self) {
        let request = self.request;
        self.slave_step(&request.cluster);
        self.plan.impact.extend([
            format!(
                "every server disconnects slave {} within seconds, permanently; its applications get errors",
                request.slave
            ),
            "nothing is deleted from its host, including data that it has already read".into(),
        ]);
    }

    fn revoke_token(&mut self, token: &TokenView) {
        let request = self.request;
        self.step(&request.cluster, ClusterAction::RevokeToken { id: token.id, by: request.holder.clone() });
        self.plan.impact.push(format!("the token {} is permanently revoked", token.id));
        if token.is_reusable() {
            self.plan
                .impact
                .push("it is reusable, so all other slaves that joined with it are cut off, too".into());
        }
    }

    /// Revokes the slave in the partner of its cluster, where it has the same identity.
    fn revoke_in_partner(&mut self, partner: &ClusterName) {
        let uuid = self.uuid;
        let Some(facts) = RingFacts::of(self.inventory, self.observed, partner) else {
            self.plan.impact.push(format!(
                "the partner cluster {partner} does not answer; when it does, run: tls revoke -n {partner} --slave {uuid}"
            ));
            self.plan.open_revocations.push(format!("tls revoke -n {partner} --slave {uuid}"));
            return;
        };
        if !facts.view.revoked.contains_key(&uuid) {
            self.slave_step(partner);
            self.plan.impact.push(format!("the partner cluster {partner} revokes the slave too"));
            // The two rings have unrelated versions, and a revocation depends on neither.
            self.plan.ring_version = None;
        }
    }

    fn slave_step(&mut self, cluster: &ClusterName) {
        let action =
            ClusterAction::RevokeSlave { uuid: self.uuid, id: self.id, by: self.request.holder.clone() };
        self.step(cluster, action);
    }

    fn step(&mut self, cluster: &ClusterName, action: ClusterAction) {
        self.steps.cluster_action(Phase::Finish, endpoints(self.inventory, self.observed, cluster), action);
    }
}

/// Warns that the token of a revoked slave can still enrol slaves.
fn valid_token_warning(token: &TokenView) -> String {
    if token.is_reusable() {
        format!(
            "its reusable token {} is still valid: anyone who has it can join again; --with-token revokes it \
             and cuts off all its slaves",
            token.id
        )
    } else {
        format!(
            "its token {} is still valid ({} of {} uses left): anyone who has it can join again; \
             --with-token revokes it, too",
            token.id, token.uses_left, token.uses
        )
    }
}

/// Describes how the host of a revoked slave gets a new identity.
fn revocation_undo(inventory: &Inventory, id: SlaveId, has_valid_token: bool) -> String {
    match (inventory.slaves.contains_key(&id), has_valid_token) {
        (true, _) => format!(
            "not possible for this identity; with another one: destroy slave --id {id}, unregister slave --id {id}, register slave, \
             deploy"
        ),
        (false, true) => "not possible for this identity; its host can join again with its token".into(),
        (false, false) => "not possible for this identity; its host can join again with another token".into(),
    }
}

/// Returns the token with which the slave joined, if that token can still enrol other slaves.
fn valid_token(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    slave: NodeUuid,
) -> Option<TokenView> {
    let view = tokens(inventory, observed, cluster)?;
    let shown = view.enrolled.get(&slave)?.token;
    view.tokens.into_iter().find(|token| token.id == shown && token.end.is_none() && token.uses_left > 0)
}

/// Resolves the operator's name for a slave to its identity and id. It searches the inventory, then the
/// slaves that joined with a token. An unknown identity gets the id [`UNREGISTERED`].
fn identity_of(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    named: NamedSlave,
) -> Option<(NodeUuid, SlaveId)> {
    let is_selected = |id: SlaveId, uuid: NodeUuid| match named {
        NamedSlave::Id(wanted) => id == wanted,
        NamedSlave::Identity(wanted) => uuid == wanted,
    };
    if let Some((id, slave)) = inventory.slaves.iter().find(|(id, slave)| is_selected(**id, slave.node_uuid))
    {
        let partner = RingFacts::of(inventory, observed, cluster).and_then(|facts| facts.partner(inventory));
        return (slave.cluster == *cluster || partner == Some(&slave.cluster))
            .then_some((slave.node_uuid, *id));
    }
    let enrolled = tokens(inventory, observed, cluster).map(|view| view.enrolled).unwrap_or_default();
    let joined = enrolled.into_iter().find(|(uuid, slave)| is_selected(slave.id, *uuid));
    joined.map(|(uuid, slave)| (uuid, slave.id)).or(match named {
        NamedSlave::Id(_) => None,
        NamedSlave::Identity(uuid) => Some((uuid, UNREGISTERED)),
    })
}
