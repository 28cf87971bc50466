//! Brings an edit of an application to the nodes in one plan.
//!
//! *Invariant:* a new password is printed whenever its digest was saved, even if the plan has failed.

use dkc_base::ids::ClusterName;
use dkc_base::text::join;
use dkc_inventory::edit::{self, App, EditOutcome};
use dkc_inventory::model::NodeName;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, InactiveSlaves, SlavesRequest};
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::yaml::FileVersion;
use dkc_kv::quota::Quota;

use super::connections::{Connections, Login};
use crate::commands::deploy;
use crate::errors::CommandError;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::partner::unobserved_hosts;
use crate::execution::session::Session;
use crate::hosts::observe::Scope;

/// The value of `--quota`. `None` lifts the quota.
#[derive(Debug, Clone, Copy)]
pub(super) struct NewQuota(pub Option<Quota>);

/// [`SlavesRequest`] explains the fields that both have.
pub(super) struct Rollout {
    pub verb: &'static str,
    pub app: App,
    pub slaves: Vec<NodeName>,
    pub inactive: InactiveSlaves,
    pub allow_silent: bool,
    pub quota: Option<NewQuota>,
    /// The password, which the edit may not have used.
    pub login: Option<Login>,
    pub undo: Option<String>,
}

impl Rollout {
    /// Carries out the plan. If it is for any slaves, it then tests and prints their connections.
    pub(super) async fn run(
        self,
        session: &mut Session,
        mut edited: EditOutcome,
        mut observed: ObservedState,
    ) -> Result<(), CommandError> {
        let Rollout { verb, app, slaves, inactive, allow_silent, quota, login, undo } = self;
        let mut clusters = vec![app.cluster.clone()];
        if let Some(NewQuota(quota)) = quota {
            let partner = partner_of(&edited, &observed, &app);
            if let Some(partner) = &partner {
                let scope =
                    Scope::of(unobserved_hosts(&edited.inventory, &observed, partner), session.timeout());
                let (pinned, of_partner) = operation::observe_planned(session, verb, edited, scope).await?;
                edited = pinned;
                observed.hosts.extend(of_partner.hosts);
            }
            let has_old_shell = session.store.file_version() == FileVersion::One;
            let limited = edit::set_app_quota(
                &edited.inventory,
                &observed,
                &app,
                partner.as_ref(),
                quota,
                has_old_shell,
            );
            edited = edited.and(limited);
            clusters.extend(partner);
        }
        let planned = &edited.inventory;
        let limited = clusters.iter().filter(|_| quota.is_some()).flat_map(|name| planned.nodes_of(name));
        let request = SlavesRequest {
            operation: operation::begin(session),
            cluster: app.cluster.clone(),
            others: limited.filter(|it| !slaves.contains(it) && planned.deployed_of(it).is_some()).collect(),
            slaves,
            base: edited.before.generation,
            inactive,
            authorities: deploy::authorities_of(session, planned, clusters.iter())?,
            allow_silent,
        };
        let (mut plan, deployed) =
            planning::update_slaves(planned, &observed, &request).map_err(operation::refused(verb))?;
        plan.impact.extend(edited.messages());
        let mut pending = edited.before.undeployed();
        pending.retain(|node| request.others.contains(node) && plan.nodes().contains(node));
        plan.impact.extend(pending_changes_line(&pending));
        plan.undo = undo.unwrap_or(plan.undo);
        let record = InventoryChanges { first: Some(edited), deployed, ..InventoryChanges::default() };
        let result = operation::carry_out(session, plan, record).await;
        let Ok(inventory) = session.inventory() else { return result };
        let is_saved = |login: &Login| {
            app.pairs(&inventory)
                .iter()
                .any(|(_, pair)| pair.passwords().any(|it| it == login.password.hash()))
        };
        let login = login.filter(is_saved);
        let is_new = login.as_ref().is_some_and(|login| login.is_generated);
        if session.settings.dry_run || request.slaves.is_empty() || (result.is_err() && !is_new) {
            return result;
        }
        let mut connections = Connections::new(&inventory, &observed, &app, &request.slaves, login);
        if result.is_ok() {
            connections.test(session, request.inactive != InactiveSlaves::Leave).await;
        }
        connections.print(session);
        result.and_then(|()| connections.require_success(verb))
    }
}

/// A node has one file, so no part of it can be written without the rest of its configuration.
pub(super) fn pending_changes_line(nodes: &[NodeName]) -> Option<String> {
    let names = Some(join(nodes, ", ")).filter(|names| !names.is_empty())?;
    Some(format!("this also applies the other pending changes of {names}; diff shows them"))
}

/// Returns the standby or primary of the application's cluster.
fn partner_of(edited: &EditOutcome, observed: &ObservedState, app: &App) -> Option<ClusterName> {
    RingFacts::of(&edited.inventory, observed, &app.cluster)?.partner(&edited.inventory).cloned()
}
