//! `recover` salvages the remaining data of a cluster that has permanently lost its quorum. It writes the
//! data to a backup and restores that into a new cluster.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress};
use dkc_base::ordering::Gather;
use dkc_cluster::salvage::SalvagedServer;
use dkc_inventory::edit::{self, RecoverCluster};
use dkc_inventory::model::{Cluster, Inventory};
use dkc_inventory::observed::{HostView, ObservedState};
use dkc_inventory::planning::{self, Endpoint, RecoverRequest, SalvageFindings, Survivors};
use dkc_platform::concurrent::join_all;
use uuid::Uuid;

use super::backup::create::{EncryptTo, SharedBackupArgs};
use super::backup::newest_data::{self, NewestData};
use super::{backup, deploy, status};
use crate::errors::{CommandError, Exit, remedy};
use crate::execution::operation::{self, InventoryChanges, loss};
use crate::execution::partner;
use crate::execution::session::Session;
use crate::hosts::observe::{self, Scope};
use crate::ui::Answer;
use crate::words::arguments::NamedCluster;
use crate::words::syntax::{Mark, Syntax};
use crate::words::target::Kind;
use dkc_archive::{self as archive, BackupLocation};

/// Recover the remaining data of a cluster that has permanently lost its quorum
///
/// Use this when a majority of the servers is permanently lost. recover reads the remaining, stopped servers
/// and picks the most recent replica of every tablet, or the cluster's newest backup where that has later
/// data. The plan lists which data is read, lost or possibly lost. recover then writes a backup and marks the
/// old servers so that they never start again (their directories stay). On the remaining hosts it creates a
/// cluster with the same name, a new id and a new certificate authority, restores the backup into it, and
/// starts its slaves. Nodes of the old cluster can never join the new one.
///
/// A server that still runs but cannot serve is stopped first. recover refuses if the remaining servers are a
/// majority, because start cluster then loses nothing. An unreachable server may still be serving with
/// others, so declare it lost (when asked, or with --lost) only if it will never return. The last line of the
/// output lists your next steps.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "After an interruption, continue with resume.\n\nEXAMPLES\n  recover -n c0 --dry-run\n  recover -n c0 --lost 1 --lost 2\n  recover -n c0 --only-backup --to /mnt/backups\n  \
                  recover -n c0 10.0.0.10:8020 10.0.0.14:8020 --confirm c0@g42"
)]
#[command(add = Syntax::new().instead(&[Kind::Server, Kind::Host], "help accidents").mark(Mark::Dangerous))]
pub struct Args {
    #[command(flatten)]
    pub of: NamedCluster,
    /// Servers of the new cluster, on registered hosts (default: those whose data is read)
    #[arg(value_name = "HOST:PORT", add = crate::words::complete::hosts())]
    pub servers: Vec<NodeAddress>,
    /// A server that is permanently lost; repeatable
    #[arg(long, value_name = "NO")]
    pub lost: Vec<MemberNo>,
    /// Also stop servers that can still serve some of the data
    #[arg(long)]
    pub allow_serving: bool,
    /// Write the backup, and leave the cluster as it is
    #[arg(long)]
    pub only_backup: bool,
    /// The backup's name (default: the cluster and the time)
    #[arg(long, value_name = "BACKUP", value_parser = archive::check_name)]
    pub backup: Option<String>,
    /// Where the backup goes: a directory, ssh://HOST/DIR or s3://BUCKET/PREFIX (default: backups beside the
    /// inventory)
    #[arg(long, value_name = "PLACE", value_parser = BackupLocation::parse)]
    pub to: Option<BackupLocation>,
    /// Encrypt the backup to this age recipient (age1…) or to those in a file; repeatable (default: those in
    /// backup-recipients.txt beside the inventory)
    #[arg(long, value_name = "RECIPIENT", value_parser = EncryptTo::parse, value_hint = clap::ValueHint::FilePath)]
    pub encrypt_to: Vec<EncryptTo>,
    /// Do not encrypt the backup, even if there is a backup-recipients.txt or an encrypted backup in the
    /// place
    #[arg(long, conflicts_with = "encrypt_to")]
    pub unencrypted: bool,
    #[command(flatten)]
    pub key: backup::IdentityArgs,
    /// Use only the servers, even if a backup has later writes
    #[arg(long, conflicts_with = "identity")]
    pub ignore_backups: bool,
}

pub(crate) async fn run(session: &mut Session, mut args: Args) -> Result<(), CommandError> {
    let saved = session.inventory()?;
    args.servers.iter_mut().for_each(|server| server.host = saved.address_of(&server.host));
    let name = args.of.name.clone();
    let hosts = operation::cluster_hosts("recover", &session.inventory()?, &name)?;
    // Read the recipients first, so that a mistake in them stops no server.
    let (to, encrypt_to) = (args.to.clone(), args.encrypt_to.clone());
    let options = SharedBackupArgs { to, encrypt_to, unencrypted: args.unencrypted, incremental: false };
    let recipients = backup::create::recipients_of_cluster(session, &name, &options)?;
    if args.only_backup {
        // The confirmation word of a whole recovery covers the plan's line about that.
        backup::create::require_encryption_choice(session, &name, &options, &recipients)?;
    }
    if !args.only_backup {
        partner::warn_before_recovery(session, &name).await?;
    }
    let (inventory, mut observed) = operation::observe(session, hosts.clone()).await?;
    let lost = declared_lost(session, &args, &inventory, &observed);
    let left = |observed: &ObservedState| {
        planning::survivors(&inventory, observed, &name, &lost, args.allow_serving)
            .map_err(operation::refused("recover"))
    };
    let survivors = left(&observed)?;
    if survivors.running.is_empty() {
        return begin(session, &args, &recipients, &inventory, observed, survivors).await;
    }
    stop_running_survivors(session, &args, &inventory, &observed, &survivors).await?;
    if session.settings.dry_run {
        return Ok(());
    }
    let rest = async {
        let answered: Vec<_> = hosts.into_iter().filter(|host| observed.facts(host).is_some()).collect();
        observed.hosts.extend(operation::observe(session, answered).await?.1.hosts);
        let stopped = left(&observed)?;
        begin(session, &args, &recipients, &inventory, observed, stopped).await
    };
    rest.await.map_err(|error| after_stop(error, &name, &survivors))
}

/// Adapts an error that follows the stop of the running survivors. It says how to start them again, and has
/// no exit status that means "nothing changed".
fn after_stop(mut error: CommandError, name: &ClusterName, survivors: &Survivors) -> CommandError {
    match error.exit {
        Exit::PartlyApplied => return error,
        Exit::Refused | Exit::NotConfirmed | Exit::Busy => error.exit = Exit::Failed,
        _ => {}
    }
    error.also(format!("start cluster -n {name} {}     (undoes the stop)", number_options(survivors)))
}

fn number_options(survivors: &Survivors) -> String {
    Vec::from_iter(survivors.running.iter().map(|number| format!("--no {number}"))).join(" ")
}

/// Returns the servers that are declared lost, with `--lost` or in answer to a question at the terminal.
fn declared_lost(
    session: &Session,
    args: &Args,
    inventory: &Inventory,
    observed: &ObservedState,
) -> BTreeSet<MemberNo> {
    let mut lost: BTreeSet<MemberNo> = args.lost.iter().copied().gather();
    let silent = planning::silent_servers(inventory, observed, &args.of.name, &lost);
    if !silent.is_empty() && session.is_interactive {
        let names: Vec<String> =
            silent.iter().map(|(number, address)| format!("No.{number} ({address})")).collect();
        let question = match names.as_slice() {
            [one] => format!("{one} does not answer. Is it lost for good?"),
            several => format!("{} do not answer. Are they lost for good?", several.join(", ")),
        };
        if session.ui.ask_yes(&question) == Answer::Yes {
            lost.extend(silent.into_iter().map(|(number, _)| number));
        }
    }
    lost
}

/// Stops the surviving servers that still run. Without a terminal, the recovery's confirmation word is
/// required before anything is stopped.
async fn stop_running_survivors(
    session: &mut Session,
    args: &Args,
    inventory: &Inventory,
    observed: &ObservedState,
    survivors: &Survivors,
) -> Result<(), CommandError> {
    let name = &args.of.name;
    let plan = planning::stop_survivors(inventory, observed, &operation::begin(session), name, survivors);
    let is_confirmed_once = !session.is_interactive && !args.only_backup && !session.settings.dry_run;
    let yes = session.settings.yes;
    if is_confirmed_once {
        let word = format!("{name}@g{}", inventory.generation);
        session.confirm_word("This operation loses data.", &word).map_err(|mut error| {
            let (numbers, unseen) = (number_options(survivors), std::mem::take(&mut error.next));
            error
                .cause("the plan with the losses is known only once the remaining servers are stopped")
                .next(format!("stop cluster -n {name} {numbers}, then repeat this line with --dry-run"))
                .also(unseen)
        })?;
        session.settings.yes = true;
    }
    let stopped = operation::carry_out(session, plan, InventoryChanges::default()).await;
    session.settings.yes = yes;
    stopped
}

async fn begin(
    session: &mut Session,
    args: &Args,
    recipients: &[String],
    inventory: &Inventory,
    observed: ObservedState,
    survivors: Survivors,
) -> Result<(), CommandError> {
    let refused = operation::refused("recover");
    let name = &args.of.name;
    let old =
        inventory.clusters.get(name).cloned().ok_or_else(|| CommandError::bug("the cluster has gone"))?;
    let found = inspect_survivors(session, inventory, &old, survivors.stopped).await;
    planning::check_found(name, &found).map_err(&refused)?;
    let ignore = || {
        remedy::add(&["--ignore-backups"], "to give up any later writes in the backup, add --ignore-backups")
    };
    let NewestData { newer, computed, notes } = if args.ignore_backups {
        NewestData::default()
    } else {
        newest_data::find(session, (inventory, &observed), (name, old.id), &found, &args.key)
            .map_err(|error| error.also(ignore()))?
    };
    let outcome = async {
        let request = RecoverRequest { newer, ..build_request(session, args, inventory, old, found)? };
        if !args.only_backup {
            return recover(session, args, (recipients, notes), inventory, observed, request).await;
        }
        let mut plan = planning::salvage(inventory, &request).map_err(&refused)?;
        plan.encrypt_salvage(recipients);
        plan.impact.extend(notes);
        plan.undo += &backup::format_from_option(session, args.to.as_ref())?;
        operation::carry_out(session, plan, InventoryChanges::default()).await
    }
    .await;
    if let Some(computed) = computed {
        computed.discard(session, outcome.is_ok());
    }
    outcome
}

async fn recover(
    session: &mut Session,
    args: &Args,
    (recipients, notes): (&[String], Vec<String>),
    before: &Inventory,
    first: ObservedState,
    mut request: RecoverRequest,
) -> Result<(), CommandError> {
    let name = request.cluster.clone();
    let wanted = RecoverCluster { name: name.clone(), servers: new_servers(args, &request) };
    let edited = edit::recover_cluster(before, &wanted, &mut Uuid::new_v4).map(edit::with_initial_limits)?;
    let mut hosts = operation::cluster_hosts("recover", &edited.inventory, &name)?;
    hosts.extend(request.old.servers.iter().map(|server| server.address.host.clone()));
    // Do not wait again for hosts that did not answer a moment ago.
    let silent = first.hosts.into_iter().filter(|(_, view)| matches!(view, HostView::Silent { .. }));
    let silent: BTreeMap<_, _> = silent.gather();
    hosts.retain(|host| !silent.contains_key(host));
    let scope = Scope { wants_manager: true, ..Scope::of(hosts, session.timeout()) };
    let (edited, mut observed) = operation::observe_planned(session, "recover", edited, scope).await?;
    observed.hosts.extend(silent);
    request.base = edited.before.generation;
    let mut plan =
        planning::recover(&edited.inventory, &observed, &request).map_err(operation::refused("recover"))?;
    plan.encrypt_salvage(recipients);
    plan.impact.extend(notes);
    if !recipients.is_empty() && !session.settings.dry_run {
        // The temporary key goes there, and the directory may have been lost with the old authority.
        session.store.keep_out_of_git("authority")?;
    }
    let left = planning::left_to_do(&edited.inventory, &observed, &name, &request.old);
    let record = InventoryChanges { first: Some(edited), ..InventoryChanges::of_plan(&plan) };
    // A server that has returned may have the writes that the recovery gives up.
    let check = |_: &Inventory, now: &ObservedState| {
        let mut hosts = request.old.servers.iter().map(|server| &server.address.host);
        match hosts.find(|host| observed.facts(host).is_none() && now.facts(host).is_some()) {
            Some(host) => Err(loss::changed_error(&format!("the host {host} has returned"))),
            None => Ok(()),
        }
    };
    operation::carry_out_with(session, plan, record, Some((&name, &check))).await?;
    if !session.settings.dry_run {
        let summary = status::summary_line(session, &name).await?;
        session.ui.say(&summary);
        left.iter().for_each(|line| session.ui.say(line));
    }
    Ok(())
}

/// Returns the servers of the new cluster. By default, these are the old servers whose data is read.
fn new_servers(args: &Args, request: &RecoverRequest) -> Vec<NodeAddress> {
    if !args.servers.is_empty() {
        return args.servers.clone();
    }
    let is_read = |number: MemberNo| request.found.read.contains_key(&number);
    let servers = request.old.servers.iter().filter(|server| is_read(server.number));
    servers.map(|server| server.address.clone()).collect()
}

fn build_request(
    session: &Session,
    args: &Args,
    inventory: &Inventory,
    old: Cluster,
    found: SalvageFindings,
) -> Result<RecoverRequest, CommandError> {
    let cluster = args.of.name.clone();
    let name = match &args.backup {
        Some(name) => name.clone(),
        None => backup::create::default_name(&cluster)?,
    };
    let directory = backup::create::new_backup_location(session, args.to.as_ref(), &name)?;
    Ok(RecoverRequest {
        operation: operation::begin(session),
        cluster,
        base: inventory.generation,
        program: deploy::own_program()?,
        old,
        found,
        newer: None,
        backup: name,
        directory,
        time_of: backup::time_of,
    })
}

/// Asks each stopped server which replicas it has. A server counts as damaged if that fails, or if its data
/// belongs to another cluster or server.
async fn inspect_survivors(
    session: &Session,
    inventory: &Inventory,
    old: &Cluster,
    stopped: BTreeMap<MemberNo, Endpoint>,
) -> SalvageFindings {
    let each = stopped.into_iter().map(|(number, endpoint)| async move {
        let found = inspect_server(session, inventory, &endpoint).await.and_then(|found| {
            let server = old.servers.iter().find(|server| server.number == number);
            let is_own = server.is_some_and(|server| {
                (old.id, server.node_id, server.node_uuid)
                    == (found.cluster_id, found.node_id, found.node_uuid)
            });
            if is_own { Ok(found) } else { Err("its data belongs to another server".to_owned()) }
        });
        (number, endpoint, found)
    });
    let (mut read, mut damaged) = (BTreeMap::new(), BTreeMap::new());
    for (number, endpoint, found) in join_all(each).await {
        match found {
            Ok(found) => drop(read.insert(number, (endpoint, found))),
            Err(reason) => drop(damaged.insert(number, reason)),
        }
    }
    SalvageFindings { read, damaged }
}

async fn inspect_server(
    session: &Session,
    inventory: &Inventory,
    endpoint: &Endpoint,
) -> Result<SalvagedServer, String> {
    let inspection = async {
        let host = observe::open(&session.fleet, inventory, &endpoint.host).await?;
        let salvager = host.salvager(&endpoint.dir).await?;
        let found = salvager.found.clone();
        salvager.end().await;
        Ok(found)
    };
    inspection.await.map_err(|error: crate::hosts::fleet::HostError| error.to_string())
}
