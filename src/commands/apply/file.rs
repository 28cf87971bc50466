//! `apply FILE` makes a cluster match its description.
//!
//! The command first adopts the cluster's present state, as `fetch` does. The plan is therefore the same from
//! an up-to-date, a stale or an empty inventory. Nothing but new host keys is saved before the plan is
//! confirmed.

use std::io::Read as _;
use std::path::Path;

use dkc_base::ids::{ClusterName, SlaveId};
use dkc_base::ordering::Gather;
use dkc_base::saved_text;
use dkc_cluster::config::PasswordHash;
use dkc_inventory::edit::{self, EditError, EditOutcome};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::{self, ConvergeRequest, Evidence};
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::spec::{self, BackupSpec, ClusterSpec, PasswordSpec, SPEC_MAX_BYTES};
use uuid::Uuid;

use super::hosts::{NamedLogins, resolve};
use crate::commands::app::password;
use crate::commands::backup::setup::{NodeChange, complete_spec};
use crate::commands::register::NewPassword;
use crate::commands::{deploy, launch, status};
use crate::errors::{CommandError, codes};
use crate::execution::discovery::{Discovery, Search, default_login, discover};
use crate::execution::new_hosts::NewHosts;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::partner::observe_for_slaves;
use crate::execution::session::Session;
use crate::ui::{Format, Listing};

/// The safety rules that the operator has waived.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    pub allow_silent: bool,
    pub allow_no_tolerance: bool,
}

/// The password that was generated for a pair.
#[derive(serde::Serialize)]
struct PairPassword {
    id: SlaveId,
    listen: String,
    password: String,
}

pub(crate) async fn run(session: &mut Session, path: &Path, options: Options) -> Result<(), CommandError> {
    let mut logins = NamedLogins::default();
    let (mut spec, text) = read_spec(path, &mut logins)?;
    let notes = read_passwords(&mut spec, path)?;
    let located = |spec: &ClusterSpec, inventory: &Inventory, error: EditError| {
        let place = spec::locate(&text, spec, inventory, &error);
        let place = place.map(|(line, column)| format!("see {}:{line}:{column}", path.display()));
        CommandError::from(error).causes(place)
    };
    if let BackupSpec::On { settings, .. } = &spec.backup {
        crate::commands::backup::node::place::meet_host(session, &settings.to).await?;
    }
    let inventory = session.inventory()?;
    spec::spec_hosts(&inventory, &spec).map_err(|error| located(&spec, &inventory, error))?;
    let new = resolve(session, &mut spec, logins).await?;
    let Baseline { saved, inventory: adopted, lines } = adopt(session, &spec, &new).await?;
    complete_spec(session, &adopted, &mut spec)?;
    // A backup node can prove itself only on a running cluster, so it gets a second plan after the launch.
    let is_deferred = !adopted.is_bootstrapped(&spec.cluster) && matches!(spec.backup, BackupSpec::On { .. });
    let deferred = is_deferred.then(|| std::mem::take(&mut spec.backup));
    let (mut passwords, mut failure) = (Vec::new(), None);
    let mut new_password = |id, listen: &str| {
        let generated = NewPassword::generate_if(true).map_err(|error| failure = Some(error));
        let password = generated.ok().flatten().map(|NewPassword(text)| text).unwrap_or_default();
        let hash = PasswordHash::of(password.as_bytes());
        passwords.push(PairPassword { id, listen: listen.to_owned(), password });
        hash
    };
    let matched = spec::match_spec(&adopted, &spec, &mut Uuid::new_v4, &mut new_password)
        .map_err(|error| located(&spec, &adopted, error))?;
    failure.map_or(Ok(()), Err)?;
    let mut edited = edit::with_initial_limits(matched.outcome);
    edited.inventory.generation = saved.generation;
    edited.is_changed = edited.inventory != saved;
    edited.before = saved;
    edited.lines.splice(0..0, lines);
    notes.iter().for_each(|note| session.ui.say(note));
    edited.lines.extend(is_deferred.then(|| "a second plan then adds the backup node".to_owned()));
    let result = if edited.inventory.is_bootstrapped(&spec.cluster) {
        converge(session, &spec, &adopted, edited, matched.retired, options).await
    } else {
        launch::carry_out(session, "apply", &spec.cluster, edited, None).await
    };
    // Even a plan that failed may have saved the passwords, and they cannot be shown later.
    print_saved(session, passwords);
    if adopted.is_bootstrapped(&spec.cluster) && !inventory.clusters.contains_key(&spec.cluster) {
        let now = session.inventory()?;
        for line in
            operation::host_record::backups::adopt(session, &inventory, &now, Some(&spec.cluster)).await?
        {
            session.ui.say(&line);
        }
    }
    result?;
    if let Some(BackupSpec::On { host, settings, .. }) = deferred.filter(|_| !session.settings.dry_run) {
        let launched = session.inventory()?;
        let edited = edit::set_backup_node(&launched, &spec.cluster, &host, settings, &mut Uuid::new_v4)?;
        let record = edited.inventory.backup_node_of(&spec.cluster);
        let retired = record.map(|record| record.retired(&launched)).unwrap_or_default();
        Box::pin(converge(session, &spec, &launched, edited, retired, options)).await?;
    }
    Ok(())
}

/// Returns the description and its text.
fn read_spec(path: &Path, logins: &mut NamedLogins) -> Result<(ClusterSpec, String), CommandError> {
    let name = path.display().to_string();
    let invalid = |cause: String| {
        CommandError::new(&codes::SPEC_INVALID, format!("{name}: invalid description")).cause(cause)
    };
    let mut bytes = Vec::new();
    let limit = SPEC_MAX_BYTES as u64 + 1;
    let read = match name.as_str() {
        "-" => std::io::stdin().lock().take(limit).read_to_end(&mut bytes),
        _ => std::fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
    };
    read.map_err(|error| {
        CommandError::new(&codes::FILE_UNREADABLE, format!("cannot read {name}"))
            .cause(error.to_string())
            .next("name the file that describes the cluster; for changed parameters: apply config")
    })?;
    if bytes.len() > SPEC_MAX_BYTES {
        return Err(invalid(format!("the file is larger than {} MiB", SPEC_MAX_BYTES >> 20)));
    }
    let text = saved_text::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
    Ok((spec::parse(&text, &name, &mut |word| logins.plain_names(word))?, text))
}

/// Reads the passwords to which the description refers. Returns a note for each variable that is not set.
fn read_passwords(spec: &mut ClusterSpec, path: &Path) -> Result<Vec<String>, CommandError> {
    let mut notes = Vec::new();
    for (name, app) in &mut spec.apps {
        let found = match &app.password {
            Some(PasswordSpec::File(file)) => {
                let cause =
                    format!("it is the password file of {name}; its path is relative to the description");
                let read = password::from_file(&path.with_file_name("").join(file));
                Some(read.map_err(|error| error.cause(cause))?)
            }
            Some(PasswordSpec::Variable(variable)) => password::from_variable(variable)?.or_else(|| {
                let variable = PasswordSpec::unset_variable(variable);
                notes.push(format!("note: {variable} is not set, so {name} keeps its password"));
                None
            }),
            _ => None,
        };
        app.digest = found.as_ref().map(NewPassword::hash);
    }
    Ok(notes)
}

/// The starting point of the comparison with a description.
struct Baseline {
    /// The inventory on disk.
    saved: Inventory,
    /// A copy that has the description's hosts and the cluster's present state.
    inventory: Inventory,
    /// Messages about the changes of other operators. The plan lists them, because applying the description
    /// may revert those changes.
    lines: Vec<String>,
}

async fn adopt(session: &mut Session, spec: &ClusterSpec, new: &NewHosts) -> Result<Baseline, CommandError> {
    let (name, read) = (&spec.cluster, session.inventory()?);
    let inventory = spec::spec_hosts(&new.edit(&read).inventory, spec)?.inventory;
    let named: std::collections::BTreeSet<_> = spec.servers.iter().map(|item| item.host.clone()).gather();
    let mut also = spec.node_hosts();
    also.extend(super::hosts(&inventory, std::slice::from_ref(name)));
    let follow = Some(default_login(&inventory, named.iter()));
    let search = Search { inventory, named, also, cluster: Some(name), follow };
    let Discovery { saved, fetch } = discover(session, search).await?;
    planning::check_unchanged(&read, &saved).map_err(operation::refused("apply"))?;

    let added = new.edit(&saved);
    let mut inventory = spec::spec_hosts(&added.inventory, spec)?.inventory;
    for (address, login) in &fetch.hosts {
        inventory.hosts.entry(address.clone()).and_modify(|host| host.host_key.clone_from(&login.host_key));
    }
    let EditOutcome { mut inventory, mut lines, .. } = edit::fetch(&inventory, &fetch)?;
    if !saved.is_bootstrapped(name) {
        lines.clear();
    }
    lines.iter_mut().for_each(|line| line.insert_str(0, "before this command: "));
    lines.extend(added.lines);
    // `fetch` takes any server that has ever run for a sign of a ring. This inventory knows better if its own
    // launch was interrupted before the ring was created.
    let is_launching = saved.clusters.get(name).is_some_and(|cluster| !cluster.founded);
    let in_ring = RingFacts::of(&inventory, &fetch.observed, name).map(|facts| facts.view.ring.replicas);
    inventory.clusters.entry(name.clone()).and_modify(|cluster| {
        cluster.founded &= !is_launching || in_ring.is_some();
        // A description without `replicas` keeps the ring's number, whatever this inventory has asked for.
        cluster.replicas = in_ring.unwrap_or(cluster.replicas);
    });
    Ok(Baseline { saved, inventory, lines })
}

async fn converge(
    session: &mut Session,
    spec: &ClusterSpec,
    adopted: &Inventory,
    edited: EditOutcome,
    retired: Vec<SlaveId>,
    Options { allow_silent, allow_no_tolerance }: Options,
) -> Result<(), CommandError> {
    let name: &ClusterName = &spec.cluster;
    let hosts = super::hosts(&edited.inventory, std::slice::from_ref(name));
    let (mut edited, observed) = observe_for_slaves(session, "apply", name, edited, hosts, &retired).await?;
    let backup = Box::pin(NodeChange::of_description(session, name, adopted, &mut edited, &observed)).await?;
    let request = ConvergeRequest {
        operation: operation::begin(session),
        lock: operation::new_lock(),
        cluster: name.clone(),
        servers: spec.servers.clone(),
        retired,
        base: edited.before.generation,
        program: deploy::own_program()?,
        authorities: deploy::authorities_of(session, &edited.inventory, [name].into_iter())?,
        allow_silent,
        allow_no_tolerance,
    };
    let mut plan =
        planning::converge(&edited.inventory, &observed, &request).map_err(operation::refused("apply"))?;
    plan.impact.extend(edited.messages());
    let nodes = edited.inventory.nodes_of(name);
    plan.verify_if_empty(
        (&edited.inventory, &observed),
        &nodes,
        Evidence::Installed,
        session.settings.exit_code,
    )
    .map_err(operation::refused("apply"))?;
    let notes = plan.notes_if_empty();
    let is_carried_out = !plan.is_empty() && !session.settings.dry_run;
    if let Some(backup) = backup {
        Box::pin(backup.carry_out(session, plan, edited, &observed)).await?;
    } else {
        let record = InventoryChanges { first: Some(edited), ..InventoryChanges::of_plan(&plan) };
        operation::carry_out(session, plan, record).await?;
    }
    notes.iter().for_each(|note| session.ui.say(note));
    if is_carried_out {
        let summary = status::summary_line(session, name).await?;
        session.ui.say(&summary);
    }
    Ok(())
}

/// Prints the new passwords whose digests are in the inventory on disk.
fn print_saved(session: &Session, passwords: Vec<PairPassword>) {
    let Ok(inventory) = session.inventory() else { return };
    let mut listing = Listing::new(&["slave", "listen", "password"]);
    for new in passwords {
        let hash = Some(PasswordHash::of(new.password.as_bytes()));
        let pairs = inventory.slaves.get(&new.id).map(|slave| &slave.pairs[..]).unwrap_or_default();
        if pairs.iter().any(|pair| pair.password_sha256 == hash) {
            listing.push(vec![new.id.to_string(), new.listen.clone(), new.password.clone()], new);
        }
    }
    if !listing.rows.is_empty() {
        session.ui.say("keep these new passwords, because dkc cannot show them again:");
        session.show(Format::Table, &listing);
    }
}
