//! `backup enable` gives a cluster a backup node, or changes or moves it. `backup disable` removes it.

mod change;
mod encryption;
mod promotion;
mod proof;

use std::path::{Path, PathBuf};

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_cluster::backup_node::Settings;
use dkc_cluster::feed::ClusterRole;
use dkc_inventory::backup_node::{OFF, default_settings, parse_interval, parse_optional_interval};
use dkc_inventory::edit::{self, EditOutcome};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning;
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::spec::{BackupSpec, ClusterSpec};
use dkc_platform::secrets;
use uuid::Uuid;

pub(crate) use self::change::NodeChange;
use self::change::SecretOptions;
pub(crate) use self::promotion::follow_promotion;
use super::create::EncryptTo;
use super::node::place;
use crate::commands::deploy::observe_for_slave_plan;
use crate::errors::{CommandError, codes, remedy};
use crate::execution::new_hosts::{NewHostArgs, NewHosts, destinations};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::words::arguments::{OptionalCluster, SecretText};
use crate::words::syntax::{Mark, Shape, Syntax};
use dkc_archive::{BackupLocation, seal};

const URL_FILE_MAX_BYTES: usize = 16 * 1024;

const ENABLE: &str = "backup enable";
const DISABLE: &str = "backup disable";
/// Each host that does not answer costs a timeout.
const TRIED_HOSTS_MAX: usize = 8;

/// Deploy a node that backs up the cluster, tests the backups, and sends alerts
///
/// The backup node is a slave without pairs, whose certificate can only read. It works while this machine is
/// off. You confirm one plan, and dkc then waits for the node's first backup and test. Ctrl-C ends only the
/// wait.
///
/// Run the command again to change the options that you give. Another --on moves the node, also from a lost
/// host. With --to, the node gets this shell's credentials for a bucket.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  backup enable -n c0 --to s3://backups/c0 --on 10.0.0.21\n  backup enable -n c0 --to /mnt/backups --every 6h --keep-daily 14\n  backup enable -n c0 --webhook https://hooks.example.com/T0/B0\n  backup enable -n c0 --on 10.0.0.22"
)]
#[command(add = syntax().main("to", Shape::Path).search("webhook slack"))]
pub struct EnableArgs {
    #[command(flatten)]
    of: OptionalCluster,
    /// Where the backups go: s3://BUCKET/PREFIX, ssh://HOST/DIR, or a directory on the node's host
    #[arg(long, value_name = "PLACE", value_parser = BackupLocation::parse)]
    to: Option<BackupLocation>,
    /// The node's host, which may be new (default: a registered host, if possible without a server)
    #[arg(long = "on", value_name = "HOST", add = crate::words::complete::hosts())]
    node_host: Option<String>,
    /// Time between backups: hourly, daily, weekly, or a time such as 6h (default: daily)
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    every: Option<u64>,
    /// Keep the newest backup of each of the last COUNT days (default: 7)
    #[arg(long, value_name = "COUNT")]
    keep_daily: Option<u32>,
    /// Keep the newest backup of each of the last COUNT weeks (default: 5)
    #[arg(long, value_name = "COUNT")]
    keep_weekly: Option<u32>,
    /// Also store every change, for restore --at (the default)
    #[arg(long)]
    continuous: bool,
    /// Make only the regular backups
    #[arg(long, conflicts_with = "continuous")]
    no_continuous: bool,
    /// Time between backup tests, or off (default: weekly)
    #[arg(long, value_name = "TIME", value_parser = test_interval)]
    test_every: Option<TestInterval>,
    /// Encrypt to this age recipient, or to all in a file; repeatable (default: backup-recipients.txt)
    #[arg(long, value_name = "RECIPIENT", value_parser = EncryptTo::parse, value_hint = clap::ValueHint::FilePath)]
    encrypt_to: Vec<EncryptTo>,
    /// Do not encrypt, even in a new remote place, or despite a backup-recipients.txt or an encrypted backup
    #[arg(long, conflicts_with = "encrypt_to")]
    unencrypted: bool,
    /// Post each new and each resolved problem to this URL, or off
    #[arg(long, value_name = "URL")]
    webhook: Option<SecretText>,
    /// Read the webhook's URL from this file, so that other users cannot see it in ps
    #[arg(long, value_name = "FILE", conflicts_with = "webhook")]
    webhook_file: Option<PathBuf>,
    /// Request this URL regularly, so that another service notices the node's silence, or off
    #[arg(long, value_name = "URL")]
    heartbeat: Option<SecretText>,
    /// Read the heartbeat's URL from this file
    #[arg(long, value_name = "FILE", conflicts_with = "heartbeat")]
    heartbeat_file: Option<PathBuf>,
    /// Get the bucket's keys from the EC2 instance role of the node's host; URL is another metadata service
    #[arg(long, value_name = "URL", num_args = 0..=1, require_equals = true,
        default_missing_value = dkc_archive::store::INSTANCE_ROLE_URL)]
    instance_role: Option<SecretText>,
    /// Reach the bucket, the webhook and the heartbeat through this HTTP proxy, or off
    #[arg(long, value_name = "URL")]
    proxy: Option<SecretText>,
    #[command(flatten)]
    new_hosts: NewHostArgs,
}

/// Remove the backup node; its backups stay
///
/// The node's certificate is revoked, so its host need not answer. The node's alerts end too.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  backup disable -n c0", add = syntax())]
pub struct DisableArgs {
    #[command(flatten)]
    of: OptionalCluster,
}

fn syntax() -> Syntax {
    Syntax::new().mark(Mark::YieldsToCluster)
}

/// The seconds between tests, or `None` for no tests.
#[derive(Debug, Clone, Copy)]
struct TestInterval(Option<u64>);

fn test_interval(word: &str) -> Result<TestInterval, String> {
    parse_optional_interval(word).map(TestInterval)
}

/// Reads an option that takes a URL or `off`, or its twin that takes a file. An error of the parser would
/// quote the URL.
fn url_change(
    option: &str,
    given: Option<&SecretText>,
    file: Option<&Path>,
) -> Result<edit::Change<String>, CommandError> {
    let read = |file| {
        let unreadable = |error: std::io::Error| {
            CommandError::usage(format!("cannot read the file of {option}-file")).cause(error.to_string())
        };
        secrets::read_file(file, URL_FILE_MAX_BYTES).map_err(unreadable)
    };
    let saved = file.map(read).transpose()?;
    let word: &str = match (&saved, given) {
        (Some(text), _) => text.trim(),
        (None, Some(given)) => given,
        (None, None) => return Ok(edit::Change::Keep),
    };
    let rest = word.strip_prefix("https://").or(word.strip_prefix("http://")).unwrap_or_default();
    if word == OFF {
        Ok(edit::Change::Reset)
    } else if rest.is_empty() || rest.starts_with('/') || !rest.bytes().all(|byte| byte.is_ascii_graphic()) {
        Err(CommandError::usage(format!("{option} needs an https:// or http:// URL, or off"))
            .next("help backup enable"))
    } else {
        Ok(edit::Change::Set(word.to_owned()))
    }
}

/// Returns the text that the inventory records for a place.
fn place_text(place: &BackupLocation) -> Result<String, CommandError> {
    let refusal = match place {
        BackupLocation::Directory(path) if path.is_absolute() => {
            return Ok(PathBuf::from_iter(path.components()).display().to_string());
        }
        BackupLocation::Directory(_) => {
            "a directory on the node's host needs an absolute path; a bucket is s3://BUCKET/PREFIX"
        }
        BackupLocation::Host { host, .. }
            if host.rsplit_once('@').is_some_and(|(user, _)| user.contains(':')) =>
        {
            "the place of backups must not contain a password"
        }
        _ => return Ok(place.to_string()),
    };
    Err(CommandError::usage(refusal).next("help backup enable"))
}

/// Returns the recipients of a node for which the operator names none.
fn usual_recipients(
    session: &Session,
    inventory: &Inventory,
    cluster: &ClusterName,
) -> Result<Vec<String>, CommandError> {
    let listed = session.store.backup_recipients()?;
    let Some(present) = inventory.recorded_backup_node(cluster) else { return Ok(listed) };
    if !listed.is_empty() && listed != present.settings.encrypt_to {
        let file = session.store.dir().join(crate::local::store::RECIPIENTS_FILE).display().to_string();
        session.ui.warn(&format!(
            "the backup node does not use the keys in your recipients file; to change that: backup enable -n {cluster} \
             --encrypt-to {}",
            crate::ui::word(&file)
        ));
    }
    Ok(present.settings.encrypt_to)
}

/// Checks the place and the recipients in a description, and fills in the recipients if it names none.
pub(crate) fn complete_spec(
    session: &Session,
    inventory: &Inventory,
    spec: &mut ClusterSpec,
) -> Result<(), CommandError> {
    let BackupSpec::On { host, settings, has_recipients } = &mut spec.backup else { return Ok(()) };
    let invalid = |cause: String| {
        CommandError::unchanged(&codes::SPEC_INVALID, "invalid backup section")
            .cause(cause)
            .next("help backup enable")
    };
    settings.to = place_text(&BackupLocation::parse(&settings.to).map_err(invalid)?)?;
    settings.encrypt_to = if *has_recipients {
        let keys = settings.encrypt_to.iter().map(|key| seal::parse_recipient(key).map(EncryptTo::Recipient));
        EncryptTo::recipients(&keys.collect::<Result<Vec<_>, _>>().map_err(invalid)?)?
    } else {
        usual_recipients(session, inventory, &spec.cluster)?
    };
    if *has_recipients {
        return Ok(());
    }
    protect_new_place(session, inventory, (&spec.cluster, host), settings).map_err(|error| {
        error.next("in the backup section, list the keys in encrypt_to, or write encrypt_to: []")
    })
}

impl EnableArgs {
    /// Returns the present or the default settings, with the given options.
    fn settings(
        &self,
        session: &Session,
        inventory: &Inventory,
        cluster: &ClusterName,
    ) -> Result<Settings, CommandError> {
        let to = self.to.as_ref().map(place_text).transpose()?;
        let present = inventory.recorded_backup_node(cluster).map(|record| record.settings);
        let Some(base) = present.or(to.clone().map(default_settings)) else {
            return Err(CommandError::usage(format!("{cluster} has no backup node yet, so --to is needed"))
                .next(format!("backup enable -n {cluster} --to s3://BUCKET/PREFIX\nhelp backup enable")));
        };
        let has_recipients = self.unencrypted || !self.encrypt_to.is_empty();
        Ok(Settings {
            to: to.unwrap_or(base.to),
            encrypt_to: if has_recipients {
                EncryptTo::recipients(&self.encrypt_to)?
            } else {
                usual_recipients(session, inventory, cluster)?
            },
            every_s: self.every.unwrap_or(base.every_s),
            keep_daily: self.keep_daily.unwrap_or(base.keep_daily),
            keep_weekly: self.keep_weekly.unwrap_or(base.keep_weekly),
            is_continuous: self.continuous || (base.is_continuous && !self.no_continuous),
            test_every_s: self.test_every.map_or(base.test_every_s, |given| given.0),
        })
    }

    /// Returns the node's host, and the edit that registers it if it is new.
    async fn host(
        &self,
        session: &mut Session,
        cluster: &ClusterName,
    ) -> Result<(HostAddress, EditOutcome), CommandError> {
        let Some(word) = &self.node_host else {
            let host = usual_host(session, cluster).await?;
            return Ok((host, EditOutcome::nothing(&session.inventory()?)));
        };
        let inventory = session.inventory()?;
        let wanted = self.new_hosts.applied_to_all(destinations(&inventory, std::slice::from_ref(word))?);
        if wanted.len() != 1 || wanted[0].node_port.is_some() {
            return Err(CommandError::usage("--on needs one host, without a port").next("help backup enable"));
        }
        let members = Vec::from_iter(inventory.hosts_of(inventory.servers_of(cluster)));
        let mut new = NewHosts::new(&inventory, members, self.new_hosts.network());
        let named = new.add(session, wanted, |_| false)?;
        new.meet(session, ENABLE).await?;
        Ok((new.address(&named[0]), new.edit(&inventory)))
    }
}

/// Returns the host of the present node, or else the best host that answers.
async fn usual_host(session: &mut Session, cluster: &ClusterName) -> Result<HostAddress, CommandError> {
    let inventory = session.inventory()?;
    if let Some(host) = inventory.backup_node_of(cluster).and_then(|record| inventory.host_of(&record.node()))
    {
        return Ok(host);
    }
    for host in edit::backup_hosts(&inventory, cluster).into_iter().take(TRIED_HOSTS_MAX) {
        if operation::observe(session, [host.clone()]).await?.1.facts(&host).is_some() {
            let has_server = inventory.nodes_on(&host).iter().any(|node| node.is_server());
            let (name, servers) = (inventory.name_of(&host), if has_server { "a" } else { "no" });
            session.ui.say(&format!(
                "the backup node goes on {name}, which has {servers} server; --on chooses another host"
            ));
            return Ok(host);
        }
    }
    Err(CommandError::unchanged(&codes::UNREACHABLE, "no host for the backup node answers")
        .next(format!("name a host with --on\nstatus cluster -n {cluster}")))
}

pub(crate) async fn enable(session: &mut Session, args: EnableArgs) -> Result<(), CommandError> {
    let (inventory, cluster) = (session.inventory()?, session.cluster_name(args.of.name.as_ref())?);
    operation::cluster_servers(ENABLE, &inventory, &cluster)?;
    let options = SecretOptions {
        webhook: url_change("--webhook", args.webhook.as_ref(), args.webhook_file.as_deref())?,
        heartbeat: url_change("--heartbeat", args.heartbeat.as_ref(), args.heartbeat_file.as_deref())?,
        proxy: url_change("--proxy", args.proxy.as_ref(), None)?,
        access: place::Access {
            is_renewed: args.to.is_some() || args.instance_role.is_some(),
            role_url: args.instance_role.as_ref().map(|url| url.to_string()),
        },
        inherited: None,
    };
    let mut settings = args.settings(session, &inventory, &cluster)?;
    place::meet_host(session, &settings.to).await?;
    let (host, hosts) = args.host(session, &cluster).await?;
    if !args.unencrypted {
        protect_new_place(session, &hosts.inventory, (&cluster, &host), &mut settings)?;
    }
    let wishes = Wishes { is_awaited: true, names_continuous: args.continuous };
    set_up(session, &cluster, settings, (host, hosts), options, wishes).await
}

/// Fills in the recipients if the node gets a new place and has none.
fn protect_new_place(
    session: &Session,
    inventory: &Inventory,
    (cluster, host): (&ClusterName, &HostAddress),
    settings: &mut Settings,
) -> Result<(), CommandError> {
    let is_new =
        inventory.recorded_backup_node(cluster).is_none_or(|present| present.settings.to != settings.to);
    if is_new && settings.encrypt_to.is_empty() {
        let place = place::on_host(inventory, host, &settings.to)?;
        settings.encrypt_to = encryption::recipients_for(session, cluster, &settings.to, &place)?;
    }
    Ok(())
}

/// How the caller of [`set_up`] has asked for the node.
#[derive(Clone, Copy)]
struct Wishes {
    /// Whether the command waits for the first backup.
    is_awaited: bool,
    /// Whether the line has `--continuous`, which the advice of a refusal must then replace.
    names_continuous: bool,
}

/// Plans and deploys a backup node on `host`. `hosts` is the edit that registers that host.
async fn set_up(
    session: &mut Session,
    cluster: &ClusterName,
    settings: Settings,
    (host, hosts): (HostAddress, EditOutcome),
    options: SecretOptions,
    Wishes { is_awaited, names_continuous }: Wishes,
) -> Result<(), CommandError> {
    let (inventory, cluster) = (hosts.before.clone(), cluster.clone());
    let node = edit::set_backup_node(&hosts.inventory, &cluster, &host, settings, &mut Uuid::new_v4)?;
    let recorded = |edited: &EditOutcome| {
        edited
            .inventory
            .backup_node_of(&cluster)
            .ok_or_else(|| CommandError::bug("no backup node is recorded"))
    };
    let retired = recorded(&node)?.retired(&node.inventory);
    let (mut edited, observed, request) =
        observe_for_slave_plan(session, ENABLE, &cluster, hosts.and(node), retired).await?;
    if let Some(record) = inventory.backup_node_of(&cluster).filter(|_| observed.facts(&host).is_none())
        && inventory.host_of(&record.node()).as_ref() == Some(&host)
    {
        let message = format!("{host}, the host of the backup node, does not answer");
        return Err(CommandError::unchanged(&codes::UNREACHABLE, message)
            .next(format!("check host {host}\nif it is lost: backup enable -n {cluster} --on HOST")));
    }
    let pairing = RingFacts::of(&inventory, &observed, &cluster).and_then(|ring| ring.standby());
    if pairing.is_some_and(|it| it.role == ClusterRole::Standby) && recorded(&edited)?.settings.is_continuous
    {
        let message = format!("{cluster} is a standby, and only its primary can have a continuous backup");
        let advice = if names_continuous {
            "for regular backups and alerts, replace --continuous with --no-continuous".into()
        } else {
            remedy::add(&["--no-continuous"], "for regular backups and alerts, add --no-continuous")
        };
        return Err(CommandError::unchanged(&codes::BACKUP_NODE, message).next(advice));
    }
    let plan_for = |edited: &EditOutcome| {
        planning::enable_backup_node(&edited.inventory, &observed, &request, &recorded(edited)?)
            .map_err(operation::refused(ENABLE))
    };
    // The refusals of the cluster and its hosts come before any contact with the place.
    plan_for(&edited)?;
    let mut change =
        NodeChange::prepare(session, &cluster, &inventory, &mut edited, &observed, options).await?;
    change.is_awaited = is_awaited;
    let mut plan = plan_for(&edited)?;
    plan.impact.extend(edited.messages());
    plan.undo = match inventory.recorded_backup_node(&cluster) {
        Some(_) => "backup enable with the previous options".into(),
        None => format!("backup disable -n {cluster}"),
    };
    change.carry_out(session, plan, edited, &observed).await
}

pub(crate) async fn disable(session: &mut Session, args: DisableArgs) -> Result<(), CommandError> {
    remove(session, &session.cluster_name(args.of.name.as_ref())?).await
}

async fn remove(session: &mut Session, cluster: &ClusterName) -> Result<(), CommandError> {
    let (inventory, cluster) = (session.inventory()?, cluster.clone());
    operation::cluster_servers(DISABLE, &inventory, &cluster)?;
    let Some(record) = inventory.recorded_backup_node(&cluster) else {
        session.ui.note_change(false);
        session.ui.say(&format!(
            "{cluster} has no backup node in this inventory; backup schedule list shows timers"
        ));
        return Ok(());
    };
    let mut retired = record.retired(&inventory);
    let edited = if inventory.backup_node_of(&cluster).is_some() {
        retired.push(record.id);
        EditOutcome::nothing(&inventory)
    } else {
        edit::forget_backup_node(&inventory, &cluster)
    };
    let (edited, observed, request) =
        observe_for_slave_plan(session, DISABLE, &cluster, edited, retired).await?;
    let mut plan = planning::disable_backup_node(&edited.inventory, &observed, &request, &record)
        .map_err(operation::refused(DISABLE))?;
    let to = &record.settings.to;
    plan.impact.push(format!("ends the backups and alerts of the backup node; the backups in {to} stay"));
    plan.undo = format!("backup enable -n {cluster} {}", options_for(&record.settings));
    if let Some(host) = inventory.backup_node_of(&cluster).and_then(|node| inventory.host_of(&node.node())) {
        plan.undo.push_str(&format!(" --on {host}"));
    }
    let change = NodeChange::removal(session, &cluster, &inventory, &observed).await;
    change.carry_out(session, plan, edited, &observed).await
}

/// Returns the options of `backup enable` that give a new node these settings.
fn options_for(settings: &Settings) -> String {
    let words = |of: &Settings| {
        [
            format!("--every {}s", of.every_s),
            format!("--keep-daily {}", of.keep_daily),
            format!("--keep-weekly {}", of.keep_weekly),
            String::from(if of.is_continuous { "--continuous" } else { "--no-continuous" }),
            format!(
                "--test-every {}",
                of.test_every_s.map_or(OFF.to_owned(), |seconds| format!("{seconds}s"))
            ),
        ]
    };
    let defaults = words(&default_settings(String::new()));
    let mut options = vec![format!("--to {}", crate::ui::word(&settings.to))];
    options.extend(words(settings).into_iter().filter(|option| !defaults.contains(option)));
    options.extend(settings.encrypt_to.iter().map(|key| format!("--encrypt-to {}", crate::ui::word(key))));
    if settings.encrypt_to.is_empty() {
        options.push("--unencrypted".to_owned());
    }
    options.join(" ")
}

#[cfg(test)]
mod tests {
    use super::{Settings, default_settings, options_for};

    #[test]
    fn the_undo_of_disable_keeps_the_settings() {
        let usual = default_settings("/b".into());
        assert_eq!(options_for(&usual), "--to /b --unencrypted");
        let changed = Settings { encrypt_to: vec!["age1x".into()], every_s: 60, test_every_s: None, ..usual };
        assert_eq!(options_for(&changed), "--to /b --every 60s --test-every off --encrypt-to age1x");
    }
}
