//! Runs the operations of all commands that change hosts.
//!
//! An operation has five stages, each in its own file: observe, confirm, carry out, record and report.
//! Between the first two, a pure function in [`dkc_inventory::planning`] makes the plan. The `steps` module
//! executes the individual steps.
//!
//! *Invariant:* a plan is carried out only if the inventory, the ring and the roles that it changes are the
//! same as when it was made.
//!
//! *Invariant:* while a plan runs, no other operation changes what it has claimed, and no edit changes the
//! inventory's part of a claimed cluster. The inventory's lock is held only to read and to write the file, so
//! a long plan excludes nothing else.
//!
//! *Invariant:* the operator always learns which steps were completed and how to continue.

mod activity;
mod carry_out;
mod claims;
mod confirm;
mod details;
mod each_host;
mod host_facts;
pub(crate) mod host_record;
mod journal;
pub(crate) mod load;
pub(crate) mod loss;
mod observe;
mod recall;
mod record;
mod report;
mod roles;
mod steps;

use std::collections::BTreeSet;

pub(crate) use activity::activity;
pub(crate) use activity::{ask_running, figures_of};
pub(crate) use carry_out::{approve, carry_out_approved, carry_out_with, check_revocations};
pub(crate) use carry_out::{carry_out, resume};
pub(crate) use claims::cluster_at;
pub(crate) use details::details;
use dkc_base::ids::{ClusterName, HostAddress};
use dkc_cluster::meta::OperationId;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{Lock, Operation, PlanRefusals, Target};
pub(crate) use each_host::{HostResults, on_each_host};
pub(crate) use host_facts::complete_inventory;
pub(crate) use journal::{JournalContent, past};
pub(crate) use journal::{is_outdated, mark_outdated};
pub(crate) use observe::{observe, observe_planned, observe_provisional, observe_scope, pin_learned};
pub(crate) use recall::recall;
pub(crate) use record::InventoryChanges;
pub(crate) use steps::{SNAPSHOT_TIMEOUT, ask_layout, new_snapshot_id, trial_restore};
pub(crate) use steps::{STAGED_ANCHORS, STAGED_NODE, log, stop_service};

use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::hosts::fleet::HostError;

/// Creates an operation with a random id and the session's command line.
pub(crate) fn begin(session: &Session) -> Operation {
    let id = format!("op-{}", &uuid::Uuid::new_v4().simple().to_string()[..8]);
    // Confirmation flags are not part of the command.
    let is_kept = |word: &&str| !matches!(*word, "--yes" | "-y" | "--dry-run" | "--exit-code");
    let words: Vec<&str> = session.line.split(' ').filter(is_kept).collect();
    Operation { id, command: words.join(" ") }
}

/// Returns a cluster's servers. Fails if the cluster is not registered, and names `verb` in that error.
pub(crate) fn cluster_servers(
    verb: &str,
    inventory: &Inventory,
    cluster: &ClusterName,
) -> Result<Vec<NodeName>, CommandError> {
    all_servers(cluster).nodes(inventory).map_err(refused(verb))
}

/// Returns the hosts of a cluster's servers and slaves. Fails like [`cluster_servers`].
pub(crate) fn cluster_hosts(
    verb: &str,
    inventory: &Inventory,
    cluster: &ClusterName,
) -> Result<BTreeSet<HostAddress>, CommandError> {
    all_servers(cluster).hosts(inventory).map_err(refused(verb))
}

/// Like [`cluster_hosts`], for several clusters.
pub(crate) fn hosts_of_clusters(
    verb: &str,
    inventory: &Inventory,
    clusters: &[&ClusterName],
) -> Result<BTreeSet<HostAddress>, CommandError> {
    let mut hosts = BTreeSet::new();
    for cluster in clusters {
        hosts.extend(cluster_hosts(verb, inventory, cluster)?);
    }
    Ok(hosts)
}

/// Observes the hosts of a cluster's servers and slaves. Fails like [`cluster_servers`].
pub(crate) async fn observe_cluster(
    session: &mut Session,
    verb: &str,
    cluster: &ClusterName,
) -> Result<(Inventory, ObservedState), CommandError> {
    let hosts = cluster_hosts(verb, &session.inventory()?, cluster)?;
    observe(session, hosts).await
}

fn all_servers(cluster: &ClusterName) -> Target {
    Target::Servers { cluster: cluster.clone(), numbers: Vec::new() }
}

/// Makes the first contact with the hosts of these nodes, for commands without a plan. It asks about their
/// new host keys in one question. The login to each host happens when the command first uses that host.
pub(crate) async fn connect(session: &Session, inventory: &Inventory, nodes: &[NodeName]) {
    session.fleet.expect(inventory.hosts.iter());
    let hosts = inventory.hosts_of(nodes);
    session.fleet.meet(inventory.hosts.iter().filter(|(address, _)| hosts.contains(*address))).await;
}

/// Queries all nodes concurrently, and pins any newly accepted host keys. Returns the answers, and an error
/// message for each node that failed.
pub(crate) async fn ask_each<'n, T, F>(
    session: &Session,
    nodes: &'n [NodeName],
    query: impl Fn(&'n NodeName) -> F,
) -> Result<(Vec<(&'n NodeName, T)>, Vec<String>), CommandError>
where
    F: Future<Output = Result<T, HostError>>,
{
    let answers = futures::future::join_all(nodes.iter().map(query)).await;
    pin_learned(session)?;
    let (mut replies, mut failures) = (Vec::new(), Vec::new());
    for (node, answer) in nodes.iter().zip(answers) {
        match answer {
            Ok(answer) => replies.push((node, answer)),
            Err(error) => failures.push(format!("{node}: {error}")),
        }
    }
    Ok((replies, failures))
}

/// Converts a host error that occurred outside a plan into a command error.
pub(crate) fn host_error(error: HostError) -> CommandError {
    match crate::hosts::observe::silence(error) {
        dkc_inventory::observed::HostView::Silent { kind, message } => unreachable_error(kind, message),
        dkc_inventory::observed::HostView::Facts(_) => CommandError::bug("an error yields facts"),
    }
}

pub(crate) fn unreachable_error(kind: dkc_inventory::observed::Silence, message: String) -> CommandError {
    use dkc_inventory::observed::Silence;
    let code = match kind {
        Silence::Unreachable => &codes::UNREACHABLE,
        Silence::Timeout | Silence::Hangs => &codes::HOST_TIMEOUT,
        Silence::Login => &codes::LOGIN,
        Silence::HostKeyUnknown => &codes::HOST_KEY_UNKNOWN,
        Silence::HostKeyChanged => &codes::HOST_KEY_CHANGED,
        Silence::Other => &codes::HOST_TROUBLE,
    };
    CommandError::new(code, message)
}

/// Returns a function that converts a refusal into a command error, prefixed with `verb`.
pub(crate) fn refused(verb: &str) -> impl Fn(PlanRefusals) -> CommandError + '_ {
    move |refused| CommandError::refused(verb, &refused)
}

/// Returns a membership lock with a new id, held by this operator.
pub(crate) fn new_lock() -> Lock {
    Lock { id: OperationId::of_speaking_holder(uuid::Uuid::new_v4()), holder: crate::local::store::holder() }
}
