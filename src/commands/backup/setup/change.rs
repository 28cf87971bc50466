//! Does the work around a plan that adds, changes or removes a backup node. That concerns its secrets, its
//! access to the place, and the cluster's memory of that place.
//!
//! *Invariant:* nothing is saved or granted before the operator has confirmed the plan.
//!
//! *Invariant:* new secrets get a new revision, which makes the plan write the node's files.

use dkc_base::ids::ClusterName;
use dkc_cluster::backup_node::{Report, SECRETS_FILE, Secrets, consumer_name};
use dkc_cluster::feed::FeedRequest;
use dkc_inventory::backup_node::BackupNode;
use dkc_inventory::edit::{Change, EditOutcome};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::Plan;
use dkc_platform::clock::now_ms;
use uuid::Uuid;

use super::proof;
use crate::commands::backup::node::{self as backup_node, place};
use crate::errors::CommandError;
use crate::execution::operation::host_record::backups::RecordHosts;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::hosts::fleet::{HostError, STEP_LIMIT, Script};
use crate::hosts::observe::home_of;
use dkc_archive::BackupLocation;

const READ_IF_PRESENT: &str = r#"[ ! -e "$1" ] || cat "$1""#;
/// A server passes the end of a continuous backup on to all others, so a few are enough.
const TOLD_SERVERS_MAX: usize = 3;

/// The changes that a command makes to a node's secrets.
#[derive(Default)]
pub(super) struct SecretOptions {
    pub webhook: Change<String>,
    pub heartbeat: Change<String>,
    pub proxy: Change<String>,
    pub access: place::Access,
    /// The secrets of the node that a former primary had. They fill in what this node lacks.
    pub inherited: Option<Secrets>,
}

/// The backup node before the plan.
struct FormerNode {
    record: BackupNode,
    /// Its place, as this machine names it.
    place: Option<BackupLocation>,
    report: Option<Report>,
    /// The description of the backups that it has lost.
    loss: Option<String>,
}

impl FormerNode {
    /// Returns whether the node would keep reporting an earlier failure, or a backup that may be gone.
    /// A healthy node may finish a running backup or test, so that an interrupted wait can be repeated.
    fn must_start_over(&self, wanted: &BackupNode) -> bool {
        let Some(report) = &self.report else { return false };
        let is_idle = report.backup.running_since_ms.or(report.test.running_since_ms).is_none();
        proof::failure(report).is_some() || ((is_idle || self.loss.is_some()) && self.record == *wanted)
    }
}

/// A change of a cluster's backup node.
pub(crate) struct NodeChange {
    cluster: ClusterName,
    former: Option<FormerNode>,
    wanted: Option<(BackupNode, Secrets)>,
    /// Whether the node's access to the place must be set up.
    needs_grant: bool,
    /// Whether the command waits for the node's first backup, which may take hours.
    pub(super) is_awaited: bool,
}

impl NodeChange {
    pub(super) async fn removal(
        session: &Session,
        cluster: &ClusterName,
        before: &Inventory,
        observed: &ObservedState,
    ) -> NodeChange {
        let mut former = before.recorded_backup_node(cluster).map(|record| FormerNode {
            record,
            place: None,
            report: None,
            loss: None,
        });
        if let Some(former) = former.as_mut().filter(|_| before.backup_node_of(cluster).is_some()) {
            let node = former.record.node();
            former.place = place::for_admin(before, &node, &former.record.settings.to).ok();
            if observed.node(&node).is_some_and(|view| view.is_running()) {
                former.report = proof::read_report(session, before, &node).await.ok().flatten();
                if let Ok(mut client) = proof::connect(session, before, &node).await {
                    former.loss = backup_node::loss(&mut client).await;
                }
            }
        }
        NodeChange { cluster: cluster.clone(), former, wanted: None, needs_grant: false, is_awaited: true }
    }

    /// Prepares the change that a description makes. Returns `None` if it leaves the node as it is.
    pub(crate) async fn of_description(
        session: &Session,
        cluster: &ClusterName,
        before: &Inventory,
        edited: &mut EditOutcome,
        observed: &ObservedState,
    ) -> Result<Option<NodeChange>, CommandError> {
        let after = &edited.inventory;
        let is_installed =
            after.backup_node_of(cluster).is_none_or(|record| after.deployed_of(&record.node()).is_some());
        if is_installed && before.recorded_backup_node(cluster) == after.recorded_backup_node(cluster) {
            return Ok(None);
        }
        NodeChange::prepare(session, cluster, before, edited, observed, SecretOptions::default())
            .await
            .map(Some)
    }

    /// Collects the secrets of the node in `edited`, and adds their revision and notes to that edit.
    pub(super) async fn prepare(
        session: &Session,
        cluster: &ClusterName,
        before: &Inventory,
        edited: &mut EditOutcome,
        observed: &ObservedState,
        mut options: SecretOptions,
    ) -> Result<NodeChange, CommandError> {
        let change = NodeChange::removal(session, cluster, before, observed).await;
        let Some(mut record) = edited.inventory.backup_node_of(cluster) else { return Ok(change) };
        let installed = before.backup_node_of(cluster).map(|former| former.node());
        let on_host = match installed.filter(|node| observed.node(node).is_some()) {
            Some(node) => read_secrets(session, before, &node).await.map_err(operation::host_error)?,
            None => None,
        };
        let (former, known) =
            (change.former.as_ref(), session.store.backup_secrets(&record)?.or(on_host.clone()));
        if known.is_none() && former.is_some() {
            session.ui.warn(
                "the secrets of the backup node are lost with its files; if it had a webhook or a heartbeat, set \
                 them again with backup enable",
            );
        }
        // An SSH key is not passed on, because it ends with the node that it was granted to.
        let bucket = match BackupLocation::parse(&record.settings.to) {
            Ok(BackupLocation::Bucket { bucket, .. }) => Some(format!("s3://{bucket}")),
            _ => None,
        };
        let mut inherited = options.inherited.take().unwrap_or_default();
        if bucket.is_none() {
            inherited.environment.retain(|name, _| name == place::PROXY_VARIABLE);
            inherited = Secrets { files: Default::default(), prepared_for: None, ..inherited };
        }
        // This shell's keys may allow much more than those of the former node.
        let has_inherited_keys = known.is_none() && bucket.is_some() && inherited.prepared_for == bucket;
        let mut secrets = known.unwrap_or_else(|| inherited.clone());
        secrets.webhook = secrets.webhook.or(inherited.webhook);
        secrets.heartbeat = secrets.heartbeat.or(inherited.heartbeat);
        let mut proxy = secrets.environment.remove(place::PROXY_VARIABLE);
        for (url, option, name) in [
            (&mut proxy, options.proxy, "proxy"),
            (&mut secrets.webhook, options.webhook, "webhook"),
            (&mut secrets.heartbeat, options.heartbeat, "heartbeat"),
        ] {
            let wanted = if option == Change::Keep { url.clone() } else { option.given() };
            if wanted != *url {
                edited
                    .lines
                    .push(format!("{} the {name}", if wanted.is_some() { "sets" } else { "removes" }));
                *url = wanted;
            }
        }
        secrets.environment.extend(proxy.map(|url| (place::PROXY_VARIABLE.to_owned(), url)));
        let (node, to) = (record.node(), record.settings.to.clone());
        let is_same =
            |former: &FormerNode| former.record.uuid == record.uuid && former.record.settings.to == to;
        let report = former.and_then(|former| former.report.as_ref());
        // Outdated access keys can make a backup fail. The advice for a failure is to run this command
        // without options, so it must renew the keys.
        let may_need_keys = report
            .is_some_and(|it| it.backup.error.is_some() || it.continuous.error.is_some())
            && matches!(BackupLocation::parse(&to), Ok(BackupLocation::Bucket { .. }));
        let is_new_access = options.access.is_renewed
            || place::has_outdated_key(&to, &secrets)
            || may_need_keys
            || on_host.is_none()
            || !former.is_some_and(is_same);
        if has_inherited_keys {
            edited.lines.push("the backup node gets the former node's keys for the bucket".to_owned());
        } else if is_new_access {
            let lines =
                place::prepare(session, &edited.inventory, &node, &to, &options.access, &mut secrets).await?;
            edited.lines.extend(lines);
        } else if place::has_other_keys(&to, &secrets) {
            let advice = format!("backup enable -n {cluster} --to {}", crate::ui::word(&to));
            session
                .ui
                .warn(&format!("the backup node keeps its keys; to give it those of this shell: {advice}"));
        }
        let new_place = place::for_admin(&edited.inventory, &node, &to)?;
        if let Some(old) = former.and_then(|former| former.place.as_ref()).filter(|old| **old != new_place) {
            edited.lines.push(format!("the backups in {old} stay there, and are no longer pruned"));
        }
        let has_own_key = !record.settings.encrypt_to.is_empty() && record.settings.test_every_s.is_some();
        if has_own_key && former.is_none_or(|former| former.record != record) {
            edited
                .lines
                .push("the node adds its own key as a recipient, so it can test the backups".to_owned());
        }
        // A node that cannot back up is set up and started again, because it may lack a file or a directory.
        let works = report.is_some_and(|report| report.backup.error.is_none());
        if !works || on_host.as_ref() != Some(&secrets) {
            record.revision = Uuid::new_v4().as_fields().0;
            record.record_in(&mut edited.inventory);
            (edited.is_changed, edited.inventory.generation) = (true, edited.before.generation.next());
        }
        let accepted =
            former.filter(|former| former.must_start_over(&record)).and_then(|it| it.loss.as_ref());
        edited.lines.extend(accepted.map(|loss| format!("accepts the loss of stored backups: {loss}")));
        Ok(NodeChange { wanted: Some((record, secrets)), needs_grant: is_new_access || !works, ..change })
    }

    /// Carries out the plan, and waits until the node has shown that it works.
    pub(crate) async fn carry_out(
        self,
        session: &mut Session,
        plan: Plan,
        edited: EditOutcome,
        observed: &ObservedState,
    ) -> Result<(), CommandError> {
        let (inventory, cluster) = (edited.inventory.clone(), &self.cluster);
        let mut changes = InventoryChanges { first: Some(edited), ..InventoryChanges::of_plan(&plan) };
        // An interrupted run may have installed the node without recording it.
        changes.deployed.extend(self.wanted.iter().map(|(record, _)| record.node()));
        let revoked = operation::check_revocations(&plan);
        let Some(approved) = operation::approve(session, plan, changes).await? else { return Ok(()) };
        if let Some((record, secrets)) = &self.wanted {
            if self.needs_grant {
                place::grant(&session.fleet, &inventory, &record.node(), &record.settings.to, secrets)
                    .await?;
            }
            session.store.save_backup_secrets(record, secrets)?;
        }
        if let Some(FormerNode { place: Some(place), report: Some(report), .. }) = &self.former {
            self.remember(session, &inventory, place, report).await;
        }
        Box::pin(operation::carry_out_approved(session, approved)).await?;
        let released = self.release_former(session, &inventory, observed).await.and(revoked);
        session.store.prune_backup_secrets(cluster, self.wanted.as_ref().map(|(record, _)| record))?;
        let Some((record, _)) = &self.wanted else {
            session.ui.say(&format!("the backup node of {cluster} is removed, and its backups stay"));
            return released;
        };
        let (inventory, node) = (session.inventory()?, record.node());
        if self.former.as_ref().is_some_and(|former| former.must_start_over(record)) {
            let mut client =
                proof::connect(session, &inventory, &node).await.map_err(operation::host_error)?;
            if let Some(reason) = backup_node::start_over(&mut client).await.map_err(operation::host_error)? {
                session.ui.warn(&format!("{} keeps its earlier errors and results: {reason}", node.spoken()));
            }
        }
        if !self.is_awaited {
            session.ui.say(&format!(
                "{} has begun the first backup of {cluster}; status shows the result",
                node.spoken()
            ));
            return released;
        }
        let mut report = Report::default();
        let result = proof::wait(session, &inventory, record, &mut report).await;
        let place = place::for_admin(&inventory, &node, &record.settings.to)?;
        self.remember(session, &inventory, &place, &report).await;
        result?;
        let name = report.backup.backup.unwrap_or_default();
        session.ui.say(&format!(
            "backups of {cluster} are enabled: {} has written {name} to {place}",
            node.spoken()
        ));
        released
    }

    /// Records a place that has a backup, so that commands still find it when the node is gone.
    async fn remember(
        &self,
        session: &Session,
        inventory: &Inventory,
        place: &BackupLocation,
        report: &Report,
    ) {
        if let (Some(cluster), Some(time_ms)) =
            (inventory.clusters.get(&self.cluster), report.backup.succeeded_at_ms)
        {
            let hosts = RecordHosts::of(session, inventory, &self.cluster);
            Box::pin(hosts.publish(|record| record.set_newest(place, cluster.id, time_ms, now_ms()))).await;
        }
    }

    /// Withdraws the access that is no longer needed, and ends the reports about a follower that has stopped.
    async fn release_former(
        &self,
        session: &Session,
        inventory: &Inventory,
        observed: &ObservedState,
    ) -> Result<(), CommandError> {
        let (Some(former), Some(cluster)) = (&self.former, inventory.clusters.get(&self.cluster)) else {
            return Ok(());
        };
        let (old, wanted) = (&former.record.settings.to, self.wanted.as_ref());
        if !wanted.is_some_and(|(record, _)| record.settings.is_continuous && record.settings.to == *old) {
            let mut servers = inventory.servers_of(&self.cluster);
            servers.retain(|node| observed.node(node).is_some_and(|view| view.status.is_some()));
            servers.truncate(TOLD_SERVERS_MAX);
            let forget = FeedRequest::Forget(consumer_name(old)).to_control();
            operation::ask_running(&session.fleet, inventory, observed, servers, &forget).await;
        }
        if self.needs_grant || wanted.is_none() {
            place::withdraw(cluster.id, old, wanted.map(|(_, secrets)| secrets)).await?;
        }
        Ok(())
    }
}

/// Returns `None` if the node has no valid file of secrets.
pub(super) async fn read_secrets(
    session: &Session,
    inventory: &Inventory,
    node: &NodeName,
) -> Result<Option<Secrets>, HostError> {
    const ACTION: &str = "read the secrets of the backup node";
    let (host, dir) = home_of(&session.fleet, inventory, node).await?;
    let path = format!("{dir}/{SECRETS_FILE}");
    let output =
        host.run_as_owner(&dir, Script::new(ACTION, READ_IF_PRESENT, &[path.as_str()], STEP_LIMIT)).await?;
    if output.status != 0 {
        return Err(host.script_error(ACTION, output.status, &output.stderr));
    }
    Ok(serde_yaml::from_slice(&output.stdout).ok().filter(|_| !output.stdout.is_empty()))
}
