//! Plans `backup create`, a single step that does not change the cluster's data.

use dkc_base::ids::ClusterName;
use dkc_cluster::feed::ClusterRole;

use super::forecast::Draft;
use super::header::endpoints;
use super::ring_rules::require_ring;
use super::steps::{Phase, Steps};
use super::{ClusterAction, Danger, Operation, Plan, PlanRefusals, Refusal, Target};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::{RingFacts, amount};
use crate::wanted::model::Inventory;
use crate::wording::error_ids;

/// The arguments of `backup create`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster to back up.
    pub cluster: ClusterName,
    /// The backup's name.
    pub name: String,
    /// The operator's description of the backup.
    pub description: String,
    /// The backup's directory, or its location in a bucket.
    pub directory: String,
    /// The public keys of the recipients. If the list is empty, the backup is not encrypted.
    pub encrypt_to: Vec<String>,
    /// The name of the parent, for an incremental backup.
    pub parent: Option<String>,
    /// The file with the key for the block digests, which later incremental backups need.
    pub blocks_key: Option<String>,
}

/// Plans a backup. Refuses if some records cannot be read.
pub fn backup(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &BackupRequest,
) -> Result<Plan, PlanRefusals> {
    let BackupRequest { operation, cluster, name, description, directory, encrypt_to, parent, blocks_key } =
        request;
    let facts = serving_ring(inventory, observed, cluster)?;
    let mut plan = Draft::new(inventory, operation, Danger::Reversible);
    plan.ring_version = Some(facts.view.ring.version);
    plan.impact.push(format!("reads {}, and pauses writes briefly", amount(facts.data_bytes())));
    plan.impact.push(if encrypt_to.is_empty() {
        "the backup is not encrypted: anyone who can read its files can read the records".into()
    } else {
        format!("readable only with one of these keys: {}", encrypt_to.join(", "))
    });
    if let Some(parent) = parent {
        plan.impact
            .push(format!("stores only the changes since {parent}, and cannot be restored without it"));
    }
    plan.undo = format!("backup delete {name}");
    let action = ClusterAction::BackUp {
        cluster: cluster.clone(),
        name: name.clone(),
        description: description.clone(),
        directory: directory.clone(),
        operation: operation.id.clone(),
        encrypt_to: encrypt_to.clone(),
        parent: parent.clone(),
        blocks_key: blocks_key.clone(),
    };
    set_only_step(&mut plan, inventory, observed, cluster, action);
    plan.check(inventory, observed)
}

/// Returns the observed ring. Refuses if no server answers or a tablet has no leader.
pub(super) fn serving_ring<'a>(
    inventory: &Inventory,
    observed: &'a ObservedState,
    cluster: &ClusterName,
) -> Result<RingFacts<'a>, PlanRefusals> {
    Target::Servers { cluster: cluster.clone(), numbers: Vec::new() }.nodes(inventory)?;
    let facts = require_ring(inventory, observed, cluster)?;
    if facts.lacks_leader() {
        return Err(Refusal::not_serving(cluster, "a tablet has no leader").into());
    }
    Ok(facts)
}

/// Like [`serving_ring`], but also refuses a standby and a fenced cluster.
pub(super) fn writable_ring<'a>(
    inventory: &Inventory,
    observed: &'a ObservedState,
    cluster: &ClusterName,
) -> Result<RingFacts<'a>, PlanRefusals> {
    let facts = serving_ring(inventory, observed, cluster)?;
    match facts.standby().filter(|status| status.role != ClusterRole::Primary) {
        Some(status) => {
            let message = format!("{cluster} accepts no writes, because {} is the primary", status.partner);
            Err(Refusal::new(error_ids::STANDBY, message)
                .advise([format!("standby status -n {cluster}")])
                .into())
        }
        None => Ok(facts),
    }
}

/// Makes `action` the plan's only step, addressed to the servers that answered.
pub(super) fn set_only_step(
    plan: &mut Plan,
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    action: ClusterAction,
) {
    let mut steps = Steps::default();
    steps.cluster_action(Phase::Finish, endpoints(inventory, observed, cluster), action);
    plan.steps = steps.into_numbered();
}
