//! `backup follow` stores a cluster's change feed next to its backups, or installs a service that does so.

mod base;
mod evidence;
mod stream;
mod upload;

use dkc_base::ids::ClusterName;
use dkc_cluster::control::{ControlReply, ControlRequest, RoleStatus};
use dkc_cluster::feed::{ConsumerKind, FeedRequest};

use super::create::{SharedBackupArgs, recipients};
use super::schedule::units;
use super::systemd::{Units, UnitsArg};
use super::{DEFAULT_DIRECTORY, absolute_text, backup_command_line, cluster_id, location};
use crate::arguments::OptionalCluster;
use crate::commands::feed_client::FeedClient;
use crate::error::{CommandError, codes};
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(
    mut_arg("incremental", |arg| arg.hide(true)),
    after_help = "It runs until Ctrl-C, and stores the changes every few seconds, compressed and encrypted like other backups. \
                  It first makes an incremental backup as its base, and another one whenever it has missed changes. A \
                  restore replays the changes since the nearest earlier backup in the same place, so also use backup \
                  schedule. It keeps checking its files, and makes a full base if some are lost. backup list and status \
                  show the moments that can be restored.\n\n\
                  --install writes the systemd service dkc-follow-CLUSTER on this machine, like backup schedule does.\n\n\
                  EXAMPLES\n  backup follow -n c0 --to /mnt/backups\n  \
                  backup follow -n c0 --to s3://backups/production --encrypt-to team.txt --install\n  \
                  backup follow -n c0 --uninstall"
)]
pub struct FollowArgs {
    #[command(flatten)]
    of: OptionalCluster,
    #[command(flatten)]
    how: SharedBackupArgs,
    /// Install and start a systemd service that follows, instead of following now
    #[arg(long)]
    install: bool,
    /// Remove that service, and stop reporting the lag of a backup that no longer follows
    #[arg(long, conflicts_with = "install")]
    uninstall: bool,
    #[command(flatten)]
    units: UnitsArg,
}

pub async fn run(session: &Session, args: &FollowArgs) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let (service, inventory) = (format!("dkc-follow-{cluster}.service"), absolute_text(session.store.dir())?);
    if args.uninstall {
        return uninstall(session, &Units::from_arg(session, &args.units)?, &cluster, &service).await;
    }
    let cluster_id = cluster_id(session, "follow", &cluster)?;
    let (place, recipients) = (location(session, args.how.to.as_ref())?, recipients(session, &args.how)?);
    let how = SharedBackupArgs { incremental: false, ..args.how.clone() };
    let command = |verb: &str| -> Result<Vec<String>, CommandError> {
        Ok([backup_command_line(verb, &cluster)?, vec!["--yes".into()], how.words(session)?].concat())
    };
    if args.install {
        let units = Units::from_arg(session, &args.units)?;
        let text = units::follow_service(&cluster, &inventory, &command("follow")?, units.is_of_system);
        return install(session, &units, &service, text);
    }
    if session.ui.is_remote() {
        let message = "backup follow runs until Ctrl-C, so it needs a terminal or --install";
        return Err(CommandError::unchanged(&codes::USAGE, message));
    }
    let sealed = if recipients.is_empty() { "not encrypted" } else { "encrypted" };
    session.ui.say(&format!("stores every change of {cluster} in {place}, {sealed}, until Ctrl-C"));
    if session.settings.dry_run {
        return Ok(());
    }
    if args.how.to.is_none() {
        session.store.keep_out_of_git(DEFAULT_DIRECTORY)?;
    }
    let base = base::BaseBackup::new(command("create")?, inventory, cluster.clone(), place.clone());
    let consumer = format!("backup to {place}");
    let stream = stream::Stream { session, cluster: &cluster, place: &place, options: &args.how, consumer };
    stream.run(cluster_id, recipients, base).await.or_else(CommandError::ignore_interruption)
}

/// Refuses a service of the same name that belongs to another inventory.
fn check_owner(session: &Session, installed: &str, service: &str) -> Result<(), CommandError> {
    let written = units::read("", installed);
    if units::uses_inventory(&written, &absolute_text(session.store.dir())?) {
        return Ok(());
    }
    let message = format!("{service} belongs to another inventory: {}", written.environment);
    Err(CommandError::unchanged(&codes::SCHEDULE, message).next("uninstall it with that inventory"))
}

fn install(session: &Session, units: &Units, service: &str, text: String) -> Result<(), CommandError> {
    units.read(service)?.map_or(Ok(()), |installed| check_owner(session, &installed, service))?;
    session.ui.say(&format!("{}:\n{text}", units.path(service).display()));
    if session.settings.dry_run {
        return Ok(());
    }
    session.confirm("Apply?")?;
    units.write(&[(service, text)])?;
    if units.is_enabled {
        units.enable(service)?;
    }
    session.ui.say(&format!(
        "{service} is {}",
        if units.is_enabled { "running" } else { "written, but not enabled" }
    ));
    Ok(())
}

async fn uninstall(
    session: &Session,
    units: &Units,
    cluster: &ClusterName,
    service: &str,
) -> Result<(), CommandError> {
    let installed = units.read(service)?;
    if let Some(installed) = &installed {
        check_owner(session, installed, service)?;
        session.ui.say(&format!("removes {service} from {}; backups stay", units.directory.display()));
    }
    session.ui.say(&format!("{cluster} stops reporting the lag of continuous backups that are not running"));
    if session.settings.dry_run {
        return Ok(());
    }
    session.confirm("Apply?")?;
    if installed.is_some() {
        units.remove(&[service])?;
    }
    let mut feed = FeedClient::new(session, cluster);
    for _ in session.inventory()?.servers_of(cluster) {
        let Ok(ControlReply::Status(status)) = feed.request_once(&ControlRequest::STATUS).await? else {
            continue;
        };
        let RoleStatus::Server(server) = status.role else { continue };
        for consumer in server.feed.consumers.into_iter().filter(|item| item.kind == ConsumerKind::Backup) {
            if let Err(reason) = feed.request_once(&FeedRequest::Forget(consumer.name).to_control()).await? {
                session.ui.warn(&reason);
            }
        }
    }
    Ok(())
}
