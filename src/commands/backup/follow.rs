//! `backup follow` stores a cluster's change feed next to its backups, or installs a service that does so.

mod base;
mod copies;
mod evidence;
mod stream;
mod upload;

use std::time::{Duration, Instant};

use dkc_archive::BackupLocation;
use dkc_base::ids::ClusterName;
use dkc_cluster::backup_node::consumer_name;
use dkc_cluster::control::{ControlReply, ControlRequest, RoleStatus};
use dkc_cluster::feed::{ConsumerKind, ConsumerStatus, FeedRequest};
use dkc_platform::retry::Retry;

use super::create::{SharedBackupArgs, recipients, recipients_of_cluster, require_encryption_choice};
use super::schedule::trial::Trial;
use super::schedule::units;
use super::systemd::{Units, UnitsArg};
use super::{DEFAULT_DIRECTORY, absolute_text, backup_command_line, cluster_id, location};
use crate::errors::{CommandError, codes};
use crate::execution::feed_client::FeedClient;
use crate::execution::session::Session;
use crate::words::arguments::OptionalCluster;

/// How long a new service may take to check its stored files and to reach a server.
const START_LIMIT: Duration = Duration::from_secs(120);
const START_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
#[command(
    mut_arg("incremental", |arg| arg.hide(true)),
    after_help = "It runs until Ctrl-C, and stores the changes every few seconds, compressed and encrypted like other backups. \
                  It first makes an incremental backup as its base, and another one whenever it has missed changes. A \
                  restore replays the changes since the nearest earlier backup in the same place, so also use backup \
                  schedule. It keeps checking its files, and makes a full base if some are lost. backup list and status \
                  show the moments that can be restored.\n\n\
                  --install writes the systemd service dkc-follow-CLUSTER on this machine, like backup schedule does. It \
                  first waits for a backup in the environment of that service.\n\n\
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

pub(crate) async fn run(session: &Session, args: &FollowArgs) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let (service, inventory) = (format!("dkc-follow-{cluster}.service"), absolute_text(session.store.dir())?);
    if args.uninstall {
        return uninstall(session, &Units::from_arg(session, &args.units)?, &cluster, &service).await;
    }
    let cluster_id = cluster_id(session, "follow", &cluster)?;
    let place = location(session, args.how.to.as_ref())?;
    let how = SharedBackupArgs { incremental: false, ..args.how.clone() };
    let command = |verb: &str| -> Result<Vec<String>, CommandError> {
        Ok([backup_command_line(verb, &cluster)?, vec!["--yes".into()], how.as_options(session)?].concat())
    };
    if args.install {
        // Only the options are checked, because the service may have keys for the place that this shell
        // lacks.
        require_encryption_choice(session, &cluster, &args.how, &recipients(session, &args.how)?)?;
        let units = Units::from_arg(session, &args.units)?;
        let text = units::follow_service(&cluster, &inventory, &command("follow")?, units.is_of_system);
        let create = [command("create")?, vec!["--incremental".into()]].concat();
        let trial = Trial { cluster: &cluster, place: &place, service: &service, text: &text, create };
        return install(session, &units, &trial).await;
    }
    if session.ui.is_remote() {
        let message = "backup follow runs until Ctrl-C, so it needs a terminal or --install";
        return Err(CommandError::unchanged(&codes::USAGE, message));
    }
    let recipients = recipients_of_cluster(session, &cluster, &args.how)?;
    require_encryption_choice(session, &cluster, &args.how, &recipients)?;
    let sealed = if recipients.is_empty() { "not encrypted" } else { "encrypted" };
    session.ui.say(&format!("stores every change of {cluster} in {place}, {sealed}, until Ctrl-C"));
    if session.settings.dry_run {
        return Ok(());
    }
    if args.how.to.is_none() {
        session.store.keep_out_of_git(DEFAULT_DIRECTORY)?;
    }
    let base = base::BaseBackup::new(command("create")?, inventory, cluster.clone(), place.clone());
    let consumer = consumer_name(&place);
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

async fn install(session: &Session, units: &Units, trial: &Trial<'_>) -> Result<(), CommandError> {
    let (service, text) = (trial.service, trial.text);
    units.read(service)?.map_or(Ok(()), |installed| check_owner(session, &installed, service))?;
    session.ui.say(&format!("{}:\n{text}", units.path(service).display()));
    if session.settings.dry_run {
        return Ok(());
    }
    session.confirm("Apply?")?;
    trial.run(session, units).await?;
    units.write(&[(service, text.to_owned())])?;
    if !units.is_enabled {
        session.ui.say(&format!("{service} is written, but not enabled"));
        return Ok(());
    }
    units.enable(service)?;
    if !session.interrupt.until_ctrl_c(starts_reading(session, trial.cluster, trial.place)).await?? {
        let message = format!("{service} has not begun to read the changes of {}", trial.cluster);
        let option = if units.is_of_system { "-u" } else { "--user-unit" };
        return Err(CommandError::new(&codes::SCHEDULE, message)
            .now("the service is installed, and keeps trying")
            .next(format!("read its log: journalctl {option} {service}\nstatus -n {}", trial.cluster)));
    }
    session.ui.say(&format!("{service} is running"));
    Ok(())
}

/// Waits until a server gets a new request from the backup to `place`. Returns false after [`START_LIMIT`].
async fn starts_reading(
    session: &Session,
    cluster: &ClusterName,
    place: &BackupLocation,
) -> Result<bool, CommandError> {
    let (mut feed, started) = (FeedClient::new(session, cluster), Instant::now());
    let mut retry = Retry::within(START_LIMIT, START_PAUSE);
    while retry.pause().await {
        let waited = started.elapsed();
        let is_new = |item: &ConsumerStatus| {
            Duration::from_millis(item.silent_ms) < waited && item.is_backup_to(place)
        };
        if followers(&mut feed).await?.iter().any(is_new) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Asks one server for the continuous backups. The list is empty if the server does not answer.
async fn followers(feed: &mut FeedClient<'_>) -> Result<Vec<ConsumerStatus>, CommandError> {
    let Ok(ControlReply::Status(status)) = feed.request_once(&ControlRequest::STATUS).await? else {
        return Ok(Vec::new());
    };
    let RoleStatus::Server(server) = status.role else { return Ok(Vec::new()) };
    Ok(server.feed.consumers.into_iter().filter(|item| item.kind == ConsumerKind::Backup).collect())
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
        for consumer in followers(&mut feed).await? {
            if let Err(reason) = feed.request_once(&FeedRequest::Forget(consumer.name).to_control()).await? {
                session.ui.warn(&reason);
            }
        }
    }
    Ok(())
}
