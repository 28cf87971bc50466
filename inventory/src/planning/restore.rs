//! Plans `restore`, which stores the records of a backup in an empty cluster. With `--into-live`, it stores
//! them in a cluster that applications are using.
//!
//! An interrupted restore leaves records behind. The journals of earlier operations distinguish that case
//! from a cluster that applications use, so that the same command can be run again.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, Namespace};

use super::backup::{set_only_step, writable_ring};
use super::forecast::{Draft, Growth};
use super::header::endpoints;
use super::steps::{Phase, Steps};
use super::{
    Action, ClusterAction, Danger, Endpoint, HostAction, LiveRestoration, Operation, Plan, PlanRefusals,
    Refusal, Restoration, Step,
};
use crate::edit::counted;
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::Inventory;
use crate::wording::error_ids;
use crate::wording::remedy::Remedy;

const NOT_ATOMIC_IMPACT: &str = "applications see the keys change one by one";

/// An earlier operation on this machine, read from its journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastPlan {
    /// The operation's plan.
    pub plan: Plan,
    /// The numbers of the completed steps.
    pub done: BTreeSet<u32>,
}

impl PastPlan {
    /// Combines a plan with its progress.
    pub fn new(plan: Plan, done: BTreeSet<u32>) -> PastPlan {
        PastPlan { plan, done }
    }
}

/// The arguments of `restore`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster to restore into.
    pub cluster: ClusterName,
    /// The backup and the selection of its records.
    pub records: Restoration,
    /// The earlier operations on this machine, newest first.
    pub past: Vec<PastPlan>,
}

impl RestoreRequest {
    /// Creates the request from its fields.
    pub fn new(
        operation: Operation,
        cluster: ClusterName,
        records: Restoration,
        past: Vec<PastPlan>,
    ) -> RestoreRequest {
        RestoreRequest { operation, cluster, records, past }
    }
}

/// Plans a restore, and checks that the records fit the disks and the quotas. Refuses a cluster that has
/// records, unless an interrupted restore of the same records left them.
pub fn restore(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RestoreRequest,
    mut growth: Growth,
) -> Result<Plan, PlanRefusals> {
    let RestoreRequest { operation, cluster, records, past } = request;
    let facts = writable_ring(inventory, observed, cluster)?;
    let earlier = EarlierRestore::from_history(past, records, &endpoints(inventory, observed, cluster));
    let present = present_records(&facts);
    if present > 0 && earlier != EarlierRestore::Started {
        return Err(refuse_not_empty(cluster, present).into());
    }
    let mut plan = Draft::new(inventory, operation, Danger::Disruptive);
    plan.ring_version = Some(facts.view.ring.version);
    if present > 0 {
        plan.impact.push(format!(
            "an earlier restore of this backup stored {} and was interrupted; it starts over",
            counted(present, "record")
        ));
    }
    plan.impact.push(format!("do not use {cluster} until all records are stored and counted"));
    plan.undo = format!("destroy cluster -n {cluster}, then deploy and start it: it is empty again");
    set_only_step(&mut plan, inventory, observed, cluster, ClusterAction::Restore(records.clone()));
    growth.restores_all = true;
    plan.inputs.restored_bytes = growth;
    plan.check(inventory, observed)
}

/// The effect of a restore on one namespace of a cluster that is in use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// The keys that the cluster does not have.
    pub added: u64,
    /// The keys that get the backup's value.
    pub replaced: u64,
    /// The keys that an undo deletes.
    pub deleted: u64,
}

/// The arguments of `restore --into-live`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveRestoreRequest {
    /// The operation's id and command line.
    pub operation: Operation,
    /// The cluster to restore into.
    pub cluster: ClusterName,
    /// The backup and the selection of its records.
    pub records: LiveRestoration,
    /// The effect on each namespace, as counted just now.
    pub counts: BTreeMap<Namespace, KeyCounts>,
    /// The name of the backup that saves the present values.
    pub undo_name: String,
    /// The directory of that backup.
    pub undo_directory: String,
    /// The public keys of its recipients.
    pub encrypt_to: Vec<String>,
    /// The earlier operations on this machine, newest first.
    pub past: Vec<PastPlan>,
}

impl LiveRestoreRequest {
    /// Creates the request from its fields.
    pub fn new(
        operation: Operation,
        cluster: ClusterName,
        records: LiveRestoration,
        counts: BTreeMap<Namespace, KeyCounts>,
        (undo_name, undo_directory): (String, String),
        encrypt_to: Vec<String>,
        past: Vec<PastPlan>,
    ) -> LiveRestoreRequest {
        LiveRestoreRequest {
            operation,
            cluster,
            records,
            counts,
            undo_name,
            undo_directory,
            encrypt_to,
            past,
        }
    }
}

/// Plans a restore into a cluster that is in use, and checks that the growth fits the disks and the quotas.
pub fn restore_live(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &LiveRestoreRequest,
    growth: Growth,
) -> Result<Plan, PlanRefusals> {
    let LiveRestoreRequest { operation, cluster, records, counts, undo_name, encrypt_to, past, .. } = request;
    writable_ring(inventory, observed, cluster)?;
    let mut plan = Draft::new(inventory, operation, Danger::Disruptive);
    for (namespace, KeyCounts { added, replaced, deleted }) in counts {
        let deletes = if *deleted > 0 { format!(", deletes {deleted}") } else { String::new() };
        let added = counted(*added, "key");
        plan.impact.push(format!("namespace {namespace}: adds {added}, replaces {replaced}{deletes}"));
        if namespace.is_settings() {
            let owner = namespace.owner();
            plan.impact.push(format!("{owner} gets the backup's function libraries, and loses all others"));
        }
    }
    plan.impact.push(NOT_ATOMIC_IMPACT.into());
    plan.impact.extend(interrupted_live_restore(past, cluster));
    let file = records.from.identity.as_deref().unwrap_or("FILE");
    let identity = if encrypt_to.is_empty() { String::new() } else { format!(" --identity {file}") };
    plan.undo = format!("restore -n {cluster} --into-live --backup {undo_name}{identity}");
    let save = ClusterAction::SaveReplaced {
        records: records.clone(),
        cluster: cluster.clone(),
        name: undo_name.clone(),
        directory: request.undo_directory.clone(),
        encrypt_to: encrypt_to.clone(),
    };
    let (mut steps, servers) = (Steps::default(), endpoints(inventory, observed, cluster));
    steps.cluster_action(Phase::Salvage, servers.clone(), save);
    steps.cluster_action(Phase::Restore, servers, ClusterAction::RestoreLive(records.clone()));
    plan.steps = steps.into_numbered();
    plan.inputs.restored_bytes = growth;
    let mut plan = plan.check(inventory, observed)?;
    // The check asks for the confirmation word whenever a quota may evict other keys.
    if plan.confirm.is_none()
        && let Some(line) = plan.impact.iter_mut().find(|line| *line == NOT_ATOMIC_IMPACT)
    {
        line.insert_str(0, "other keys stay as they are; ");
    }
    Ok(plan)
}

impl Growth {
    /// Judges the records of an import or a migration as if a restore stored them. The result has no steps,
    /// only the impact lines and the confirmation word.
    pub fn plan_as_restore(
        &self,
        inventory: &Inventory,
        observed: &ObservedState,
        cluster: &ClusterName,
    ) -> Result<Plan, PlanRefusals> {
        let operation = Operation { id: String::new(), command: String::new() };
        let mut draft = Draft::new(inventory, &operation, Danger::Reversible);
        // The step never runs, and the check takes its effect from the growth.
        let restoration = Restoration::default();
        set_only_step(&mut draft, inventory, observed, cluster, ClusterAction::Restore(restoration));
        draft.inputs.restored_bytes = self.clone();
        draft.check(inventory, observed).map(|plan| Plan { steps: Vec::new(), ..plan })
    }
}

/// Returns a warning if the cluster's last restore stopped while it wrote keys. Another restore would save
/// the values that it has written, not the original ones.
fn interrupted_live_restore(past: &[PastPlan], cluster_name: &ClusterName) -> Option<String> {
    let (last, name) =
        past.iter().find_map(|past| match past.plan.steps.first()?.action.on_cluster()? {
            ClusterAction::SaveReplaced { cluster, name, .. }
                if cluster == cluster_name && !past.done.is_empty() =>
            {
                Some((past, name))
            }
            _ => None,
        })?;
    let operation = &last.plan.operation;
    (last.done.len() < last.plan.steps.len()).then(|| {
        format!(
            "the restore {operation} was interrupted; only the backup {name} has the values from before it"
        )
    })
}

/// Returns whether a cluster that is being launched still needs this restore. Refuses if the cluster has
/// other records.
pub(super) fn needs_restore(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    (records, past): (&Restoration, &[PastPlan]),
    endpoints: &[Endpoint],
) -> Result<bool, Refusal> {
    match EarlierRestore::from_history(past, records, endpoints) {
        EarlierRestore::Done => Ok(false),
        EarlierRestore::Started => Ok(true),
        EarlierRestore::Never => {
            let Some(facts) = RingFacts::of(inventory, observed, cluster) else {
                let reason = "it was started before, and no server reports whether it has records".to_owned();
                return Err(Refusal::refuse_silent_ring(cluster, &reason));
            };
            match present_records(&facts) {
                0 => Ok(true),
                present => Err(refuse_not_empty(cluster, present)),
            }
        }
    }
}

/// The progress of an earlier restore of the same records into the same servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EarlierRestore {
    Never,
    /// The restore was planned but did not complete. It may not have started at all.
    Started,
    Done,
}

impl EarlierRestore {
    /// Decides from the latest step that restored into these servers, bootstrapped them or removed them.
    fn from_history(past: &[PastPlan], records: &Restoration, servers: &[Endpoint]) -> EarlierRestore {
        let classify = |step: &Step, is_done: bool| match &step.action {
            Action::Cluster { endpoints, action: ClusterAction::Restore(earlier) }
                if endpoints.iter().any(|endpoint| servers.contains(endpoint)) =>
            {
                Some(match (earlier.is_same(records), is_done) {
                    (false, _) => EarlierRestore::Never,
                    (true, false) => EarlierRestore::Started,
                    (true, true) => EarlierRestore::Done,
                })
            }
            Action::Host(HostAction::FoundCluster { dir } | HostAction::RemoveNode { dir, .. })
                if is_done && servers.iter().any(|server| server.host == step.host && server.dir == *dir) =>
            {
                Some(EarlierRestore::Never)
            }
            _ => None,
        };
        let steps = |past: &PastPlan| {
            past.plan.steps.iter().rev().find_map(|step| classify(step, past.done.contains(&step.number)))
        };
        past.iter().find_map(steps).unwrap_or(EarlierRestore::Never)
    }
}

/// Returns the number of records in the cluster. For each tablet, it takes the replica with the highest
/// count.
pub(super) fn present_records(facts: &RingFacts<'_>) -> u64 {
    let of_tablet = |tablet| {
        let replicas = facts.statuses.iter().flat_map(|status| &status.tablets);
        replicas.filter(|replica| replica.tablet == tablet).map(|replica| replica.records).max().unwrap_or(0)
    };
    facts.view.ring.tablets.iter().map(|place| of_tablet(place.tablet)).sum()
}

/// The cluster may be in use, so the advice never suggests removing its records.
fn refuse_not_empty(cluster: &ClusterName, present: u64) -> Refusal {
    let present = counted(present, "record");
    let advice: [String; 2] = [
        "restore into a new cluster: launch cluster --backup BACKUP, or restore -n NEW --backup BACKUP HOST:PORT…".into(),
        format!("to bring keys back into {cluster}: restore -n {cluster} --into-live --backup BACKUP"),
    ];
    Refusal::new(error_ids::NOT_EMPTY, format!("{cluster} is not empty: it has {present}"))
        .offer(advice.map(|text| Remedy::InBackupLocation.described(text)))
}
