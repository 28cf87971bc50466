//! Plans `token issue` and `token revoke`. Any reachable server can handle their steps. A plan never contains
//! the secret of a token.

use dkc_base::ids::{ClusterName, Namespace, NodeUuid};
use dkc_cluster::certificate::abbreviated;
use dkc_cluster::config::Pair;
use dkc_cluster::feed::is_link;
use dkc_cluster::meta::{NewToken, TokenEnd};
use dkc_cluster::token::TokenId;
use dkc_kv::quota::Limit;

use super::backup::{serving_ring, set_only_step};
use super::forecast::Draft;
use super::standby::link::{cut_off_from_partner, describe_revocation};
use super::{ClusterAction, Danger, Operation, Plan, PlanRefusals, Refusal};
use crate::edit::counted;
use crate::facts::enrolled::{granted, tokens};
use crate::facts::observed::ObservedState;
use crate::wanted::model::Inventory;
use crate::wording::plural::plural;

/// The arguments of `token issue`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssueTokenRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster that slaves can join with the token.
    pub cluster: ClusterName,
    /// The token, without its secret.
    pub token: NewToken,
    /// The token's time to live, formatted for the operator.
    pub ttl: String,
}

/// The arguments of `token revoke`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokeTokenRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster that issued the token.
    pub cluster: ClusterName,
    /// The token to revoke.
    pub id: TokenId,
    /// The operator, for example `ann@admin1`.
    pub holder: String,
}

/// Plans to issue a token. Refuses if the cluster is unreachable or a tablet has no leader.
pub fn issue_token(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &IssueTokenRequest,
) -> Result<Plan, PlanRefusals> {
    let (cluster, token) = (&request.cluster, &request.token);
    let facts = serving_ring(inventory, observed, cluster)?;
    let mut plan = Draft::new(inventory, &request.operation, Danger::Reversible);
    plan.ring_version = Some(facts.view.ring.version);
    let namespaces: Vec<String> = token.namespaces.iter().map(ToString::to_string).collect();
    let names = abbreviated(namespaces.iter().map(String::as_str)).join(", ");
    let slaves =
        if token.is_reusable() { "any number of slaves".to_owned() } else { counted(token.uses, "slave") };
    plan.impact = vec![
        format!(
            "anyone who has the token can add {slaves} with access to {} {names}, within {}",
            plural(namespaces.len(), "namespace"),
            request.ttl
        ),
        "the token is printed once, at the end; the cluster keeps only its SHA-256".into(),
    ];
    for (id, slave) in inventory.slaves.iter().filter(|(_, slave)| slave.cluster == *cluster) {
        let others = slave.pairs.iter().filter(|pair| !token.namespaces.contains(&pair.namespace));
        if let Some(shared) =
            others.flat_map(Pair::other_databases).find(|namespace| token.namespaces.contains(namespace))
        {
            plan.impact.push(format!(
                "{shared} is a Redis database of slave {id}, until the next deploy takes it away"
            ));
        }
    }
    let (earlier, quotas) = (granted(inventory, observed, cluster), inventory.quotas_of(cluster));
    for name in &token.namespaces {
        let is_owner =
            |owner: &&Namespace| !token.namespaces.contains(owner) && name.number_in(owner).is_some();
        if let Some(owner) = earlier.iter().filter(|all| all.contains(name)).flatten().find(is_owner) {
            plan.impact.push(format!("an earlier token for {owner} also grants {name}, as a Redis database"));
        }
        if let Some(limit) = Limit::of(name, &quotas).filter(|limit| !token.namespaces.contains(limit.name()))
        {
            plan.impact.push(format!(
                "{name} shares the quota of {} ({}), as a Redis database",
                limit.name(),
                limit.quota.policy
            ));
        }
    }
    plan.undo = format!("token revoke -n {cluster} {}", token.id);
    let action = ClusterAction::IssueToken { token: token.clone() };
    set_only_step(&mut plan, inventory, observed, cluster, action);
    plan.check(inventory, observed)
}

/// Plans to revoke a token. The plan is empty if the token is already revoked.
pub fn revoke_token(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RevokeTokenRequest,
) -> Result<Plan, PlanRefusals> {
    let (cluster, id) = (&request.cluster, request.id);
    let facts = serving_ring(inventory, observed, cluster)?;
    let known = tokens(inventory, observed, cluster).map(|view| view.tokens).unwrap_or_default();
    let Some(token) = known.iter().find(|token| token.id == id) else {
        let known = known.iter().filter(|token| token.end.is_none()).map(|token| token.id.to_string());
        return Err(Refusal::unknown_name("token", &id.to_string(), &known.collect::<Vec<_>>()).into());
    };
    let mut plan = Draft::new(inventory, &request.operation, Danger::Disruptive);
    plan.ring_version = Some(facts.view.ring.version);
    if matches!(token.end, Some(TokenEnd::Revoked(_))) {
        return plan.check(inventory, observed);
    }
    let joined = (token.uses - token.uses_left.min(token.uses)) as usize;
    plan.impact = vec!["the token is permanently revoked".into()];
    plan.undo = format!("not possible; for another one: token issue -n {cluster}");
    if let Some((impact, undo)) = describe_revocation(inventory, observed, cluster, id) {
        plan.impact.push(impact);
        plan.undo = undo;
    } else if token.is_reusable() {
        plan.impact
            .push("all slaves that joined with it are cut off, and their applications get errors".into());
    } else if joined > 0 {
        plan.impact.push(format!(
            "{} that joined with it {} connected: tls revoke -n {cluster} --slave ID disconnects one",
            counted(joined, "slave"),
            if joined == 1 { "stays" } else { "stay" },
        ));
    }
    let action = ClusterAction::RevokeToken { id, by: request.holder.clone() };
    set_only_step(&mut plan, inventory, observed, cluster, action);
    if token.is_reusable() && !is_link(NodeUuid(id.0)) {
        cut_off_from_partner(&mut plan, inventory, observed, cluster, &request.holder);
    }
    plan.check(inventory, observed)
}
