//! Plans `standby create`, `standby promote` and `standby remove`.
//!
//! The clusters themselves store who follows whom, so neither the inventory nor a plan holds a token.

mod advice;
pub(super) mod link;

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, NodeUuid};
use dkc_base::ordering::Order;
use dkc_cluster::feed::{ClusterRole, StandbyStatus, is_link};
use dkc_cluster::meta::{RevokedSlave, TokenEnd, TokenView};
use dkc_cluster::promotion::PAUSE_MAX;

use super::apply::{ApplyRequest, apply_to};
use super::backup::{serving_ring, set_only_step};
use super::forecast::Draft;
use super::header::endpoints;
use super::launch::draft_launch;
use super::restore::present_records;
use super::{
    Action, ClusterAction, Danger, Endpoint, LaunchRequest, Operation, Plan, PlanRefusals, Refusal, Step,
};
use crate::edit::counted;
use crate::facts::enrolled;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::{RingFacts, amount};
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;

/// The arguments of `standby create`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandbyRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster to follow.
    pub primary: ClusterName,
    /// The cluster that becomes the standby.
    pub standby: ClusterName,
    /// The operator, for example `ann@admin1`.
    pub holder: String,
    /// The launch of the standby, if it is a new cluster.
    pub launch: Option<LaunchRequest>,
    /// The step that backs up a former primary, in case it has writes that the new primary lacks.
    pub backup: ClusterAction,
    /// Whether a renewal of the link leaves the replaced tokens valid (`--overlap`).
    pub has_overlap: bool,
}

impl StandbyRequest {
    /// Returns the request for a standby that exists already.
    pub fn new(
        operation: Operation,
        primary: ClusterName,
        standby: ClusterName,
        holder: String,
        backup: ClusterAction,
    ) -> StandbyRequest {
        StandbyRequest { operation, primary, standby, holder, launch: None, backup, has_overlap: false }
    }
}

fn refuse(message: String, advice: String) -> PlanRefusals {
    Refusal::new(error_ids::STANDBY, message).advise([advice]).into()
}

fn status_command(cluster: &ClusterName) -> String {
    format!("standby status -n {cluster}")
}

/// Adds the next step for a cluster's pair to a refusal. It replaces the advice to look at `standby status`,
/// which would only print the same.
fn with_pair_advice(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    mut refused: PlanRefusals,
) -> PlanRefusals {
    let Some(pair_advice) = observed.pair_advice(inventory, cluster) else { return refused };
    for reason in &mut refused.reasons {
        reason.advice.retain(|line| inventory.clusters.keys().all(|name| line.text != status_command(name)));
    }
    refused.instead.push(pair_advice);
    refused
}

/// Adds a step in a phase of its own.
fn append_phase(plan: &mut Plan, endpoints: &[Endpoint], action: ClusterAction) {
    let Some(host) = endpoints.first().map(|endpoint| endpoint.host.clone()) else { return };
    let (number, phase) = plan.steps.last().map_or((1, 1), |last| (last.number + 1, last.phase + 1));
    let action = Action::Cluster { endpoints: endpoints.to_vec(), action };
    plan.steps.push(Step { number, phase, host, node: None, action });
}

fn is_partner(inventory: &Inventory, status: &StandbyStatus, cluster: &ClusterName) -> bool {
    inventory.clusters.get(cluster).is_some_and(|known| known.id == status.partner_id)
}

/// Plans to make a new cluster, an empty one or a former primary the standby. It adds the `saved` revocations
/// that the ring of an interrupted launch lacks.
pub fn create_standby(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &StandbyRequest,
    saved: &BTreeMap<NodeUuid, RevokedSlave>,
) -> Result<Plan, PlanRefusals> {
    plan_pairing(inventory, observed, request, saved)
        .map_err(|refused| with_pair_advice(inventory, observed, &request.primary, refused))
}

fn plan_pairing(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &StandbyRequest,
    saved: &BTreeMap<NodeUuid, RevokedSlave>,
) -> Result<Plan, PlanRefusals> {
    let StandbyRequest { operation, primary, standby, holder, .. } = request;
    let source = serving_ring(inventory, observed, primary)?;
    if let Some(StandbyStatus { partner, .. }) =
        source.standby().filter(|reported| reported.role != ClusterRole::Primary)
    {
        let message = format!("only a primary can have a standby, and the primary of {primary} is {partner}");
        return Err(refuse(message, status_command(primary)));
    }
    if let Some(other) = source.standby().filter(|status| !is_partner(inventory, status, standby)) {
        let message = format!("{primary} is already paired with {}", other.partner);
        let advice = format!("a primary has one standby; to replace it: standby remove -n {primary}");
        return Err(refuse(message, advice));
    }
    let target = RingFacts::of(inventory, observed, standby).and_then(|facts| facts.standby());
    if source.standby().is_none() && target.is_some_and(|reported| is_partner(inventory, reported, primary)) {
        let message = format!(
            "{primary} no longer knows {standby}; if it was rebuilt, {standby} has the only copy of the data"
        );
        let advice = format!(
            "to keep that data: standby remove -n {standby}; to discard it: destroy cluster -n {standby}"
        );
        return Err(refuse(message, advice));
    }
    check_value_limit(inventory, primary, standby)?;
    let mut plan = match &request.launch {
        Some(request) => draft_launch(inventory, observed, request, saved)?,
        None => Draft::new(inventory, operation, Danger::Disruptive),
    };
    let launched = plan.steps.iter().rev().find_map(|step| match &step.action {
        Action::Cluster { endpoints, .. } => Some(endpoints.clone()),
        Action::Host(_) => None,
    });
    let servers = launched.unwrap_or_else(|| endpoints(inventory, observed, standby));
    if request.launch.is_none() || RingFacts::of(inventory, observed, standby).is_some() {
        let was_forced = source.standby().is_none_or(|status| status.was_forced);
        if is_former_primary(inventory, &serving_ring(inventory, observed, standby)?, request)? && was_forced
        {
            plan.impact.push(format!(
                "{standby} may have writes that {primary} never got; they are saved in a backup first"
            ));
            append_phase(&mut plan, &servers, request.backup.clone());
        }
    }
    plan.impact.extend([
        format!(
            "{standby} copies what it lacks of the {} in {primary}, follows every change, and refuses writes",
            amount(source.data_bytes())
        ),
        format!("the servers of both clusters and the slaves of {primary} must reach the servers of both"),
        "neither cluster can be rolled back to a release without standby clusters afterwards".into(),
    ]);
    plan.undo = format!("standby remove -n {standby}");
    // A former primary's slaves have all switched, and must not be cut off when it becomes the standby.
    let ends_tokens = !request.has_overlap && target.is_some_and(|it| it.role == ClusterRole::Standby);
    let links = [(primary, standby), (standby, primary)];
    if let Some(paired) = target {
        plan.impact.push("the link is renewed with new tokens".into());
        for (issuer, partner) in links.into_iter().filter(|_| !ends_tokens) {
            plan.impact.extend(link::note_on_replaced_token(inventory, observed, issuer, partner));
        }
        if paired.role == ClusterRole::Standby {
            plan.undo = "not needed, because both clusters keep their roles".into();
        }
    }
    let follow = ClusterAction::BecomeStandby {
        cluster: standby.clone(),
        primary: primary.clone(),
        primary_endpoints: endpoints(inventory, observed, primary),
        by: holder.clone(),
    };
    append_phase(&mut plan, &servers, follow);
    append_phase(&mut plan, &servers, ClusterAction::WaitStandby);
    for link in links.into_iter().filter(|_| ends_tokens) {
        link::revoke_replaced_token(&mut plan, (inventory, observed), link, holder);
    }
    plan.check(inventory, observed)
}

fn check_value_limit(
    inventory: &Inventory,
    primary: &ClusterName,
    standby: &ClusterName,
) -> Result<(), PlanRefusals> {
    let limit = |name| Some(inventory.parameters_of(inventory.clusters.get(name)?).ok()?.value_max_bytes);
    match limit(primary).zip(limit(standby)) {
        Some((needed, most)) if most < needed => Err(refuse(
            format!("{primary} accepts values of {needed} bytes, but {standby} only of {most}"),
            format!("give {standby} the parameter value_max_bytes={needed}"),
        )),
        _ => Ok(()),
    }
}

/// Returns whether the future standby is fenced. Refuses a cluster whose data would be lost.
fn is_former_primary(
    inventory: &Inventory,
    facts: &RingFacts<'_>,
    request: &StandbyRequest,
) -> Result<bool, PlanRefusals> {
    let StandbyRequest { primary, standby, .. } = request;
    match facts.standby() {
        Some(status) if !is_partner(inventory, status, primary) => Err(refuse(
            format!("{standby} is already paired with {}", status.partner),
            status_command(standby),
        )),
        Some(status) if status.role == ClusterRole::Primary => Err(refuse(
            format!(
                "{standby} still accepts writes; the promoted cluster fences the other as soon as it reaches it"
            ),
            status_command(primary),
        )),
        Some(status) => Ok(status.role == ClusterRole::Fenced),
        None => match present_records(facts) {
            0 => Ok(false),
            present => {
                let message = format!("{standby} is not empty: it has {}", counted(present, "record"));
                let advice = format!("name a new cluster: standby create -n {primary} --as NEW HOST:PORT…");
                Err(Refusal::new(error_ids::NOT_EMPTY, message).advise([advice]).into())
            }
        },
    }
}

fn pair_status<'a>(
    inventory: &Inventory,
    observed: &'a ObservedState,
    cluster: &ClusterName,
) -> Result<&'a StandbyStatus, PlanRefusals> {
    serving_ring(inventory, observed, cluster)?.standby().ok_or_else(|| {
        Refusal::new(error_ids::STANDBY, format!("{cluster} is not paired with another cluster"))
            .advise([
                format!("standby create -n {cluster} --as NEW HOST:PORT…"),
                "help maintenance   (leaders fail over automatically; this moves them off a host)".into(),
            ])
            .into()
    })
}

/// Plans to make a standby the primary. The plan is empty if the cluster is the primary already.
pub fn promote_standby(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    cluster: &ClusterName,
    is_forced: bool,
) -> Result<Plan, PlanRefusals> {
    draft_promotion(inventory, observed, operation, cluster, is_forced)?.check(inventory, observed)
}

/// Like [`promote_standby`], but the standby's nodes first reload their files, which have new quotas.
/// Returns `None` if that takes more than a reload, because nothing may delay or prevent a failover.
pub fn promote_with_quotas(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &ApplyRequest,
    is_forced: bool,
) -> Option<Plan> {
    let cluster = request.clusters.first()?;
    let mut nodes = inventory.nodes_of(cluster);
    nodes.retain(|node| inventory.deployed_of(node).is_some());
    let mut plan =
        apply_to(inventory, observed, request, &nodes).ok().filter(|it| it.danger <= Danger::Reversible)?;
    let promotion = draft_promotion(inventory, observed, &request.operation, cluster, is_forced).ok()?;
    plan.undo.clone_from(&promotion.undo);
    plan.append(promotion);
    plan.accepted.no_quorum = None;
    plan.check(inventory, observed).ok()
}

fn draft_promotion(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    cluster: &ClusterName,
    is_forced: bool,
) -> Result<Draft, PlanRefusals> {
    let pair_advice = |refused| with_pair_advice(inventory, observed, cluster, refused);
    let status = pair_status(inventory, observed, cluster).map_err(pair_advice)?;
    if status.role == ClusterRole::Primary {
        return Ok(Draft::new(inventory, operation, Danger::Read));
    }
    check_promotion(cluster, status, is_forced).map_err(pair_advice)?;
    let partner = &status.partner;
    let mut plan = Draft::new(inventory, operation, Danger::Disruptive);
    if is_forced {
        plan.impact.extend(forced_impact(cluster, status));
    } else {
        plan.impact.extend(planned_impact(cluster, partner));
    }
    plan.impact.push(format!("the slaves of {partner} switch to {cluster} automatically"));
    if !inventory.proxies_of(partner).is_empty() {
        plan.impact
            .push(format!("to keep their applications in {cluster} for good: replace {partner} {cluster}"));
    }
    if inventory.recorded_backup_node(partner).is_some() {
        plan.impact.push(format!(
            "afterwards, the backups and alerts of {partner} move to a backup node of {cluster}"
        ));
    }
    plan.impact.push(format!("data watch and backup timers do not switch: set them up for {cluster}"));
    for slave in stranded_slaves(inventory, observed, partner) {
        plan.impact.push(format!("{slave} has not reached {cluster}, so it may not switch"));
    }
    plan.undo = format!("standby create -n {cluster} --as {partner}, then standby promote -n {partner}");
    set_only_step(&mut plan, inventory, observed, cluster, ClusterAction::Promote { is_forced });
    Ok(plan)
}

/// Refuses a standby without a complete copy. Unless the promotion is forced, it also refuses a cluster that
/// cannot catch up with its partner.
fn check_promotion(
    cluster: &ClusterName,
    status: &StandbyStatus,
    is_forced: bool,
) -> Result<(), PlanRefusals> {
    let partner = &status.partner;
    let (message, advice) = match (status.role, status.moment_ms, &status.trouble) {
        (ClusterRole::Standby, None, _) => {
            (format!("{cluster} has no complete copy yet"), status_command(cluster))
        }
        _ if is_forced => return Ok(()),
        (ClusterRole::Fenced, ..) => (
            format!("{cluster} is fenced, and lacks the writes that {partner} has accepted since"),
            status_command(cluster),
        ),
        (_, _, None) if status.copied_percent.is_some() => (
            format!("{cluster} is still comparing its keys with those of {partner}"),
            format!("wait until it follows again: standby status -n {cluster}"),
        ),
        (_, _, Some(problem)) => (
            format!("{cluster} cannot follow {partner}: {problem}"),
            format!(
                "if {partner} is lost, accept the loss of its last writes: standby promote -n {cluster} --force"
            ),
        ),
        _ => return Ok(()),
    };
    Err(refuse(message, advice))
}

/// Describes the pause of a planned promotion.
fn planned_impact(cluster: &ClusterName, partner: &ClusterName) -> [String; 2] {
    let pause = format!(
        "writes pause for at most {} s; if {cluster} needs longer, {partner} stays the primary",
        PAUSE_MAX.as_secs()
    );
    [pause, format!("no write is lost, and {partner} refuses all requests afterwards")]
}

/// Describes the writes that a forced promotion loses.
fn forced_impact(cluster: &ClusterName, status: &StandbyStatus) -> Vec<String> {
    let partner = &status.partner;
    let mut lines = Vec::new();
    if status.role == ClusterRole::Standby && status.trouble.is_none() {
        lines.push(format!("{cluster} reports no problem with {partner}; without --force, no write is lost"));
    }
    lines.push(match status.moment_ms.zip(status.lag_ms) {
        Some((moment_ms, lag_ms)) => {
            let moment = crate::wording::calendar::to_the_second(moment_ms);
            format!("writes that {partner} accepted after {moment}, {} s ago, will be missing", lag_ms / 1000)
        }
        None => format!("writes that {partner} accepted since {cluster} was fenced will be missing"),
    });
    lines.push(format!(
        "{partner} may accept writes until {cluster} reaches and fences it; stop it if you can"
    ));
    lines
}

/// Returns the running slaves of a cluster that have no connection to its partner.
fn stranded_slaves(inventory: &Inventory, observed: &ObservedState, cluster: &ClusterName) -> Vec<NodeName> {
    let is_running = |node: &NodeName| observed.node(node).is_some_and(|view| view.status.is_some());
    let is_stranded = |node: &NodeName| {
        is_running(node) && !observed.partner_link(node).is_some_and(|link| link.is_reached)
    };
    inventory.slave_nodes_of(cluster).into_iter().filter(is_stranded).collect()
}

/// Plans to separate a cluster from its partner, and to revoke their link tokens. A partner that does not
/// answer keeps its role and its tokens. A former primary stays fenced, because a slave may not have left it
/// yet.
pub fn remove_standby(
    inventory: &Inventory,
    observed: &ObservedState,
    operation: &Operation,
    cluster: &ClusterName,
) -> Result<Plan, PlanRefusals> {
    let own = pair_status(inventory, observed, cluster)
        .map_err(|refused| with_pair_advice(inventory, observed, cluster, refused))?;
    let partner = &own.partner;
    let other = pair_status(inventory, observed, partner).ok();
    let other =
        other.filter(|status| is_partner(inventory, own, partner) && is_partner(inventory, status, cluster));
    let mut plan = Draft::new(inventory, operation, Danger::Disruptive);
    if other.is_none() {
        plan.impact.push(format!("{partner} does not answer as its partner, and is not changed"));
    }
    let mut both: Vec<_> =
        [(cluster, own)].into_iter().chain(other.map(|status| (partner, status))).collect();
    both.order_by_key(|(_, status)| status.role == ClusterRole::Primary);
    let has_primary = both.iter().any(|(_, status)| status.role == ClusterRole::Primary);
    for &(name, status) in &both {
        if status.role == ClusterRole::Fenced && has_primary {
            plan.impact.push(format!(
                "{name} stays fenced, so slaves that still use it get errors; to discard it: destroy cluster -n {name}"
            ));
            continue;
        }
        if status.role == ClusterRole::Fenced || status.must_fence {
            let (old, new) =
                if status.must_fence { (&status.partner, name) } else { (name, &status.partner) };
            plan.impact.push(format!("{old} can then acknowledge writes that {new} never gets"));
            plan.danger = Danger::LosesData;
            plan.confirm = Some(format!("{name}@g{}", inventory.generation));
        }
        if status.role == ClusterRole::Standby && status.moment_ms.is_none() {
            plan.impact
                .push(format!("{name} has no complete copy and stays unusable: destroy cluster -n {name}"));
            continue;
        }
        plan.impact.push(match status.role {
            ClusterRole::Primary => format!("{name} has no standby afterwards"),
            _ => format!("{name} keeps its present data and accepts writes; every slave stays with the cluster that it uses now"),
        });
        let unpair = ClusterAction::Unpair { cluster: name.clone() };
        append_phase(&mut plan, &endpoints(inventory, observed, name), unpair);
    }
    for (name, status) in both {
        revoke_link_tokens(&mut plan, inventory, observed, name, status);
    }
    plan.undo = "standby create, with a new or an empty cluster".into();
    plan.check(inventory, observed)
}

/// Returns the label of the token with which `partner` connects. Clusters store it, so it must not change.
pub fn link_token_label(partner: &ClusterName) -> String {
    format!("link from {partner}")
}

/// Returns the link tokens that `issuer` has issued to clusters named `partner`, also the revoked ones.
fn link_tokens(
    inventory: &Inventory,
    observed: &ObservedState,
    issuer: &ClusterName,
    partner: &ClusterName,
) -> Vec<TokenView> {
    let label = link_token_label(partner);
    let mut all = enrolled::tokens(inventory, observed, issuer).map(|view| view.tokens).unwrap_or_default();
    all.retain(|token| is_link(NodeUuid(token.id.0)) && token.label == label);
    all
}

/// Revokes the tokens that a cluster has issued to its partner. A token stays valid if applications may
/// depend on it, because a revocation cuts off the partner's slaves that have switched to this cluster.
fn revoke_link_tokens(
    plan: &mut Plan,
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    status: &StandbyStatus,
) {
    let partner = &status.partner;
    let mut links = link_tokens(inventory, observed, cluster, partner);
    if links.is_empty() {
        plan.impact.push(format!("{cluster} reports no link token to revoke: token list -n {cluster}"));
    }
    // Slaves switch only to a promoted cluster. They may be stopped, or missing from the inventory.
    let has_taken_over =
        status.generation > 0 && (status.role == ClusterRole::Primary || status.order.is_some());
    let newest = links.iter().max_by_key(|token| token.issued_at_ms).map(|token| token.id);
    links.retain(|token| !matches!(token.end, Some(TokenEnd::Revoked(_))));
    for id in links.iter().map(|token| token.id) {
        // An older token may still serve the slaves of an earlier partner of the same name.
        let mut holders =
            enrolled::views(inventory, observed, cluster).flat_map(|view| view.enrolled.values());
        if has_taken_over || (Some(id) != newest && holders.any(|slave| slave.token == id)) {
            plan.impact.push(format!(
                "slaves of {partner} may be using {cluster}, so their link token stays valid; after you have \
                 replaced them: token revoke -n {cluster} {id}"
            ));
        } else {
            let revoke = ClusterAction::RevokeToken { id, by: plan.operation.clone() };
            append_phase(plan, &endpoints(inventory, observed, cluster), revoke);
        }
    }
}
