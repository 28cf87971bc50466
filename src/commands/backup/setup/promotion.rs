//! Moves the backups and alerts of a former primary to the standby that has been promoted.

use dkc_archive::BackupLocation;
use dkc_base::ids::ClusterName;
use dkc_cluster::backup_node::Settings;
use dkc_inventory::backup_node::BackupNode;
use dkc_inventory::edit::EditOutcome;

use super::change::{SecretOptions, read_secrets};
use super::{options_for, remove, set_up, usual_host};
use crate::errors::{CommandError, Exit};
use crate::execution::operation;
use crate::execution::session::Session;

/// Gives `new` the backup node that `old` had, if any, and removes the old node unless `is_old_lost`.
/// `is_confirmed` says that the operator has confirmed a plan that announces these steps.
pub(crate) async fn follow_promotion(
    session: &mut Session,
    (old, new): (&ClusterName, &ClusterName),
    is_old_lost: bool,
    is_confirmed: bool,
) -> Result<(), CommandError> {
    let Some(former) = session.inventory()?.recorded_backup_node(old) else { return Ok(()) };
    let given = (session.settings.yes, session.settings.confirm.take());
    session.settings.yes |= is_confirmed;
    let mut outcome = set_up_like(session, &former, new, is_old_lost).await.map_err(|error| {
        let options = options_for(&former.settings);
        error
            .now(format!("{new} is the primary, but its backups and alerts are not proved"))
            .also(format!("backup enable -n {new} {options}     (add your webhook and heartbeat)"))
    });
    if outcome.is_ok() && is_old_lost {
        session.ui.say(&format!("once {old} answers again, remove its backup node: backup disable -n {old}"));
    } else if outcome.is_ok() {
        outcome = remove(session, old).await.map_err(|error| {
            error
                .now(format!("{new} is the primary, and has its backups"))
                .also(format!("backup disable -n {old}"))
        });
    }
    (session.settings.yes, session.settings.confirm) = given;
    outcome.map_err(|error| error.exit(Exit::PartlyApplied))
}

/// A cluster that already has a backup node keeps its place and its schedule.
async fn set_up_like(
    session: &mut Session,
    former: &BackupNode,
    new: &ClusterName,
    is_old_lost: bool,
) -> Result<(), CommandError> {
    let (inventory, node) = (session.inventory()?, former.node());
    let old_host = inventory.host_of(&node);
    let observed = operation::observe(session, old_host.clone()).await?.1;
    let old_host = old_host.filter(|host| observed.facts(host).is_some());
    let mut inherited = session.store.backup_secrets(former)?;
    if inherited.is_none() && old_host.is_some() {
        inherited = read_secrets(session, &inventory, &node).await.map_err(operation::host_error)?;
    }
    if inherited.is_none() {
        session.ui.warn(&format!(
            "the webhook and the heartbeat of {} are unknown here; set them for {new}",
            former.cluster
        ));
    }
    let own = inventory.recorded_backup_node(new).map(|own| own.settings);
    let is_on_old_host = own.is_none()
        && matches!(BackupLocation::parse(&former.settings.to), Ok(BackupLocation::Directory(_)));
    let host = match old_host.filter(|_| is_on_old_host) {
        Some(host) => host,
        None => usual_host(session, new).await?,
    };
    let mut settings = own.unwrap_or_else(|| former.settings.clone());
    settings =
        Settings { is_continuous: settings.is_continuous || former.settings.is_continuous, ..settings };
    let options = SecretOptions { inherited, ..SecretOptions::default() };
    let hosts = EditOutcome::nothing(&session.inventory()?);
    // A failover must not wait for a backup. Otherwise the old node stays until the new one works.
    let wishes = super::Wishes { is_awaited: !is_old_lost, names_continuous: false };
    Box::pin(set_up(session, new, settings, (host, hosts), options, wishes)).await
}
