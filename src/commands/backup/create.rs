//! `backup create` writes a new backup, as a plan with a single step.

pub(crate) mod retry;

use std::path::PathBuf;

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Order;
use dkc_inventory::planning::{self, BackupRequest};

use self::retry::RetryArgs;
use super::{
    DEFAULT_DIRECTORY, absolute_text, describe, format_from_option, location, location_text, parent,
    path_text,
};
use crate::commands::backup::node::place::for_admin;
use crate::errors::{CommandError, codes, remedy};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::local::store::RECIPIENTS_FILE;
use crate::words::arguments::{CLUSTER, OptionalCluster};
use dkc_archive::owners::{Owners, short_id};
use dkc_archive::{self as archive, ArchiveError, Backup, BackupLocation, seal};

/// File in the inventory's directory with the key that incremental backups use to recognise unchanged blocks.
/// If it is lost, no data is lost, but the next backup is a full one.
const BLOCKS_KEY_FILE: &str = "backup-blocks.key";

/// The word that confirms the first unencrypted backup in a remote place.
const UNENCRYPTED: &str = "unencrypted";

#[derive(Debug, clap::Args)]
#[command(
    // Here `--name` names the backup, so the cluster's option is `--cluster`.
    mut_arg(CLUSTER, |arg| arg.long("cluster").alias(None::<&str>).alias("css")),
    after_help = "Continue an interrupted backup with resume. Within ten minutes it keeps its snapshot, and \
                  later it starts over.\n\n\
                  ENCRYPTION\n  Every file of records is an age file (https://age-encryption.org/v1); names of namespaces, counts and the \
                  description stay readable. Recipients are public: the machine that writes backups needs no secret. Without \
                  --encrypt-to, the recipients are those in backup-recipients.txt beside the inventory, if it is there. backup key \
                  makes a key. The backup cannot be read without the key, so keep it safe and apart from the backups.\n\n\
                  BUCKETS\n  s3://BUCKET/PREFIX uses AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN, AWS_REGION, AWS_ENDPOINT_URL \
                  and AWS_CA_BUNDLE, or the profile AWS_PROFILE in ~/.aws/config and ~/.aws/credentials. The manual's page on \
                  buckets lists all supported settings. resume needs them again: they are stored nowhere.\n\n\
                  OTHER HOSTS\n  ssh://[USER@]HOST[:PORT]/DIR is reached by your own ssh, without questions: if `ssh HOST true` works, it does. The host \
                  needs no dkc.\n\n\
                  INCREMENTS\n  With --incremental or --parent, records that have not changed since an earlier backup are not stored again. All records are \
                  read from the servers nevertheless. The earlier backup is needed from then on: backup delete and prune leave it.\n\n\
                  EXAMPLES\n  backup create -n c0\n  backup create -n c0 --incremental\n  backup create -n c0 --to s3://backups/production --encrypt-to team.txt\n  backup create -n c0 --to ssh://nas/srv/backups --unencrypted\n  backup create -n c0 --name before-upgrade --to file:///mnt/backups\n  \
                  backup create -n c0 --encrypt-to age1lggyhqrw2nlhcxprm67z43rta597azn8gknawjehu9d9dl0jq3yqqvfafg\n  \
                  backup create -n c0 --encrypt-to team.txt"
)]
pub struct CreateArgs {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// The backup's name (default: the cluster and the time)
    #[arg(long = "name", visible_alias = "backup", value_name = "BACKUP", value_parser = archive::check_name)]
    pub backup: Option<String>,
    /// A short description of the backup
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub description: String,
    #[command(flatten)]
    pub how: SharedBackupArgs,
    /// Store only what has changed since this backup, in the same place
    #[arg(long, value_name = "BACKUP", value_parser = archive::check_name, conflicts_with = "incremental")]
    pub parent: Option<String>,
    #[command(flatten)]
    pub retry: RetryArgs,
}

// The options that `backup create`, `backup schedule` and `backup follow` share.
#[derive(Debug, Clone, clap::Args)]
pub struct SharedBackupArgs {
    /// Where the backup goes: a directory, ssh://HOST/DIR or s3://BUCKET/PREFIX (default: backups beside the
    /// inventory)
    #[arg(long, value_name = "PLACE", value_parser = BackupLocation::parse)]
    pub to: Option<BackupLocation>,
    /// Encrypt to this age recipient (age1…) or to those in a file; repeatable
    #[arg(long, value_name = "RECIPIENT", value_parser = EncryptTo::parse, value_hint = clap::ValueHint::FilePath)]
    pub encrypt_to: Vec<EncryptTo>,
    /// Do not encrypt, even in a new remote place, or despite a backup-recipients.txt or an encrypted backup
    #[arg(long, conflicts_with = "encrypt_to")]
    pub unencrypted: bool,
    /// Store only the changes since the cluster's newest backup in that place; the first backup is a full one
    #[arg(long)]
    pub incremental: bool,
}

impl SharedBackupArgs {
    /// Returns these options as arguments for a command that runs in another working directory.
    pub(crate) fn as_options(&self, session: &Session) -> Result<Vec<String>, CommandError> {
        let mut args = Vec::new();
        if self.to.is_some() {
            args.extend(["--to".into(), location_text(&location(session, self.to.as_ref())?)?]);
        }
        for recipient in &self.encrypt_to {
            let word = match recipient {
                EncryptTo::Recipient(recipient) => recipient.clone(),
                EncryptTo::File(path) => absolute_text(path)?,
            };
            args.extend(["--encrypt-to".into(), word]);
        }
        args.extend(self.unencrypted.then(|| "--unencrypted".into()));
        args.extend(self.incremental.then(|| "--incremental".into()));
        Ok(args)
    }
}

/// A value of `--encrypt-to`: an age recipient, or a file that lists recipients.
#[derive(Debug, Clone)]
pub enum EncryptTo {
    Recipient(String),
    File(PathBuf),
}

impl EncryptTo {
    pub fn parse(word: &str) -> Result<EncryptTo, String> {
        if word.starts_with("age1") || word.starts_with("AGE-SECRET-KEY-") {
            seal::parse_recipient(word).map(EncryptTo::Recipient)
        } else {
            Ok(EncryptTo::File(word.into()))
        }
    }

    /// Returns all recipients, including the ones listed in files, sorted and without duplicates.
    pub(crate) fn recipients(named: &[EncryptTo]) -> Result<Vec<String>, CommandError> {
        let mut recipients = Vec::new();
        for one in named {
            match one {
                EncryptTo::Recipient(recipient) => recipients.push(recipient.clone()),
                EncryptTo::File(path) => {
                    recipients.extend(seal::read_recipients(path)?);
                }
            }
        }
        recipients.order();
        recipients.dedup();
        if recipients.len() <= seal::RECIPIENTS_MAX {
            Ok(recipients)
        } else {
            Err(CommandError::usage(format!(
                "{} recipients; the limit is {}",
                recipients.len(),
                seal::RECIPIENTS_MAX
            )))
        }
    }
}

pub(crate) async fn run(session: &mut Session, args: CreateArgs) -> Result<(), CommandError> {
    let mut attempt = 1;
    while let Err(error) = create(session, &args).await {
        args.retry.pause_after(session, attempt, error).await?;
        attempt += 1;
    }
    Ok(())
}

async fn create(session: &mut Session, args: &CreateArgs) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let encrypt_to = recipients_of_cluster(session, &cluster, &args.how)?;
    if let Err(refusal) = require_encryption_choice(session, &cluster, &args.how, &encrypt_to) {
        let confirmed =
            session.confirm_word(&format!("The backup of {cluster} is not encrypted."), UNENCRYPTED);
        confirmed.map_err(|_| refusal.cause(format!("to confirm: {UNENCRYPTED}")))?;
        // Like every confirmation word, it also answers the plan's question.
        session.settings.yes |= session.settings.confirm.is_some();
    }
    let name = match &args.backup {
        Some(name) => name.clone(),
        None => default_name_in(session, args.how.to.as_ref(), &cluster)?,
    };
    let directory = new_backup_location(session, args.how.to.as_ref(), &name)?;
    let parent = match (&args.parent, args.how.incremental) {
        (None, false) => None,
        (named, _) => parent::choose(session, args.how.to.as_ref(), &cluster, &encrypt_to, named.as_deref())?,
    };
    let (inventory, observed) = operation::observe_cluster(session, "backup", &cluster).await?;
    let request = BackupRequest {
        operation: operation::begin(session),
        cluster,
        name,
        description: args.description.clone(),
        directory: directory.clone(),
        encrypt_to,
        parent,
        blocks_key: Some(path_text(&session.store.dir().join(BLOCKS_KEY_FILE))?),
    };
    let mut plan = planning::backup(&inventory, &observed, &request).map_err(operation::refused("backup"))?;
    plan.undo += &format_from_option(session, args.how.to.as_ref())?;
    operation::carry_out(session, plan, InventoryChanges::default()).await?;
    if !session.settings.dry_run {
        if args.how.to.is_none() {
            session.store.keep_out_of_git(DEFAULT_DIRECTORY)?;
        }
        let place = location(session, args.how.to.as_ref())?.join(&request.name);
        let backup = Backup::open(&place)?;
        session.ui.say(&format!("{directory}: {}", describe(&backup.manifest)));
        if backup.manifest.records() == 0 {
            session.ui.warn(&format!("{} is empty, because {} has no keys", request.name, request.cluster));
        }
    }
    Ok(())
}

/// Returns the recipients from `--encrypt-to`. Without that option or `--unencrypted`, they come from
/// [`RECIPIENTS_FILE`], if it exists.
pub(crate) fn recipients(session: &Session, options: &SharedBackupArgs) -> Result<Vec<String>, CommandError> {
    let default = session.store.dir().join(RECIPIENTS_FILE);
    if options.encrypt_to.is_empty() && !options.unencrypted && default.symlink_metadata().is_ok() {
        EncryptTo::recipients(&[EncryptTo::File(default)])
    } else {
        EncryptTo::recipients(&options.encrypt_to)
    }
}

/// Like [`recipients`], but a backup in the place of the cluster's backup node falls back to the node's
/// recipients, and any other to [`earlier_recipients`].
pub(crate) fn recipients_of_cluster(
    session: &Session,
    cluster: &ClusterName,
    options: &SharedBackupArgs,
) -> Result<Vec<String>, CommandError> {
    let own = recipients(session, options)?;
    if options.unencrypted || !own.is_empty() {
        return Ok(own);
    }
    let place = location(session, options.to.as_ref())?;
    let inventory = session.inventory()?;
    let shared = inventory.recorded_backup_node(cluster).filter(|node| {
        for_admin(&inventory, &node.node(), &node.settings.to).is_ok_and(|to| to.shown() == place.shown())
    });
    shared.map_or_else(|| earlier_recipients(session, cluster, &place), |node| Ok(node.settings.encrypt_to))
}

/// Returns the recipients of the cluster's newest encrypted backup in the place, so that the place stays
/// encrypted.
pub(crate) fn earlier_recipients(
    session: &Session,
    cluster: &ClusterName,
    place: &BackupLocation,
) -> Result<Vec<String>, CommandError> {
    let manifests = archive::list(place)?.into_iter().filter_map(|(_, manifest)| manifest.ok());
    let encrypted = manifests.filter(|it| it.cluster == *cluster && !it.encrypted_to.is_empty());
    let Some(newest) = encrypted.max_by_key(|manifest| manifest.taken_at_ms) else { return Ok(Vec::new()) };
    session.ui.say(&format!("encrypting to the keys of {}; --unencrypted prevents that", newest.name));
    Ok(newest.encrypted_to)
}

/// Refuses the cluster's first backup in a bucket or on another host if it has no recipients, unless the
/// operator has asked for that. A place that has the cluster's backups shows an earlier choice.
pub(crate) fn require_encryption_choice(
    session: &Session,
    cluster: &ClusterName,
    options: &SharedBackupArgs,
    recipients: &[String],
) -> Result<(), CommandError> {
    let place = location(session, options.to.as_ref())?;
    if options.unencrypted || !recipients.is_empty() || matches!(place, BackupLocation::Directory(_)) {
        return Ok(());
    }
    let is_own = |(_, read): &archive::BackupEntry| read.as_ref().is_ok_and(|it| it.cluster == *cluster);
    if archive::list(&place).is_ok_and(|all| all.iter().any(is_own)) {
        return Ok(());
    }
    Err(CommandError::unchanged(&codes::REFUSED, format!("the records would go to {place} unencrypted"))
        .cause("anyone who can read that place could read them")
        .next("make a key with backup key FILE, and add --encrypt-to RECIPIENT")
        .also(remedy::add(&["--unencrypted"], "or add --unencrypted")))
}

/// Returns the recipients of a backup that another command makes.
pub(crate) fn default_recipients(
    session: &Session,
    cluster: &ClusterName,
) -> Result<Vec<String>, CommandError> {
    let options =
        SharedBackupArgs { to: None, encrypt_to: Vec::new(), unencrypted: false, incremental: false };
    recipients_of_cluster(session, cluster, &options)
}

/// Returns the location of a new backup called `name`, as a string for a plan. Fails if the name is taken.
pub(crate) fn new_backup_location(
    session: &Session,
    to: Option<&BackupLocation>,
    name: &str,
) -> Result<String, CommandError> {
    let place = location(session, to)?.join(name);
    if archive::is_taken(&place)? {
        return Err(ArchiveError::Exists { path: place.shown() }.into());
    }
    location_text(&place)
}

/// Returns [`default_name`], followed by the cluster's id if another cluster of that name has backups in the
/// place. The timers of the two would otherwise choose the same name in the same second.
fn default_name_in(
    session: &Session,
    to: Option<&BackupLocation>,
    cluster: &ClusterName,
) -> Result<String, CommandError> {
    let (name, place) = (default_name(cluster)?, location(session, to)?);
    let Some(id) = session.inventory()?.clusters.get(cluster).map(|cluster| cluster.id) else {
        return Ok(name);
    };
    // The backup itself reports a place that cannot be used.
    let found = archive::list(&place).unwrap_or_default();
    if Owners::new(&place, &found, None).cluster_ids_named(cluster).iter().all(|other| *other == id) {
        return Ok(name);
    }
    Ok(archive::check_name(&format!("{name}-{}", short_id(id))).unwrap_or(name))
}

pub(crate) fn default_name(cluster: &ClusterName) -> Result<String, CommandError> {
    let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    archive::check_name(&format!("{cluster}-{now}"))
        .map_err(|reason| CommandError::usage(reason).next("add --backup NAME"))
}
