//! `fetch` brings the inventory up to date with its clusters, or rebuilds a lost one from the hosts.

mod named;

use std::collections::BTreeSet;
use std::path::PathBuf;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_inventory::edit::{self, RegisterHosts};
use dkc_inventory::model::{Host, Inventory};
use dkc_inventory::observed::{HostView, ObservedState};
use named::NamedHosts;

use crate::errors::{CommandError, codes};
use crate::execution::discovery::{Discovery, Search, default_login, discover};
use crate::execution::new_hosts::{Destination, Network, NewHosts, key_path};
use crate::execution::operation::{self, host_record};
use crate::execution::session::Session;
use crate::ui::{Format, Listing, numbers};
use crate::words::arguments::ClusterNameFilter;
use crate::words::syntax::{Mark, Syntax};

/// Adopt other operators' changes, or rebuild the inventory from hosts
///
/// Without hosts, fetch asks the hosts of the registered clusters, and adopts the servers, slaves, parameters
/// and pairs that others have changed. These can replace a change of yours that is not deployed yet, so try
/// --dry-run first. New hosts get the names and logins that are recorded on the servers' hosts.
///
/// With hosts, fetch reads the configuration of every node on them, and the ring from running servers. From
/// these it registers clusters, with their identity, members and parameters, and slaves. The hosts of other
/// members are registered and listed, and --follow reads them too. A cluster with a registered name but
/// another identity is refused.
///
/// fetch also learns the places of the backups, and recovers a missing backup-recipients.txt.
///
/// fetch changes nothing on the hosts. It cannot recover the key of a certificate authority (kept in
/// authority/ next to the inventory), the names of configuration groups, or host groups.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  fetch -n c0 --dry-run\n  fetch -n c0\n  fetch 10.0.0.10 10.0.0.11 10.0.0.12\n  fetch --follow --accept-new 10.0.0.10\n  fetch --dry-run 10.0.0.10"
)]
#[command(add = Syntax::new().mark(Mark::AnyHosts).search("discover"))]
pub struct Args {
    /// Hosts with nodes, as HOST, USER@HOST or SSH aliases (default: all hosts of the registered clusters)
    #[arg(value_name = "HOST", value_parser = host_name, add = crate::words::complete::hosts())]
    pub hosts: Vec<Destination>,
    #[command(flatten)]
    pub of: ClusterNameFilter,
    /// Login user (default: the user that ssh would use, or dkc)
    #[arg(short = 'u', long, value_name = "USER")]
    pub user: Option<String>,
    /// SSH port (default: 22)
    #[arg(short = 'p', long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Pin the key a host presents at first contact without asking
    #[arg(long)]
    pub accept_new: bool,
    /// Data directory on the hosts (default: where the login user's nodes are)
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// This is the local machine: read without SSH
    #[arg(long, conflicts_with = "follow")]
    pub local: bool,
    /// Also ask the hosts of all servers and connected slaves that are found
    #[arg(long)]
    pub follow: bool,
    /// Private key for new hosts, as for ssh -i
    #[arg(short = 'i', long, value_name = "FILE", value_parser = key_path, conflicts_with = "local")]
    pub ssh_key: Option<PathBuf>,
}

fn host_name(word: &str) -> Result<Destination, String> {
    let host: Destination = word.parse()?;
    if host.node_port.is_some() { Err("give the SSH port with --port".into()) } else { Ok(host) }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let NamedHosts { inventory, addresses: named } = named_hosts(session, &args).await?;
    let also = if named.is_empty() { registered_hosts(&inventory, &args)? } else { BTreeSet::new() };
    let follow = (args.follow || named.is_empty())
        .then(|| with_login_options(&args, default_login(&inventory, named.iter().chain(&also))));
    let search = Search { inventory, named: named.clone(), also, cluster: args.of.name.as_ref(), follow };
    let Discovery { saved, fetch: found } = discover(session, search).await?;
    check_answers(session, &found.observed, &named)?;
    // A script may use `--data-dir` to ask whether a directory has nodes.
    if !named.is_empty() && args.data_dir.is_none() {
        check_nodes_found(&found.observed)?;
    }
    if !named.is_empty() || session.settings.output.is_some() {
        show(session, &found.observed);
    }
    let fetched = edit::fetch(&saved, &found)?.inventory;
    let lines = host_record::backups::adopt(session, &saved, &fetched, args.of.name.as_ref()).await?;
    // Apply the edit to the current inventory, which another process may have changed meanwhile.
    session.edit(|inventory| {
        let mut edited = edit::fetch(inventory, &found)?;
        edited.lines.extend(lines);
        Ok(edited)
    })
}

/// Logs in to the named hosts, and finds their nodes.
async fn named_hosts(session: &mut Session, args: &Args) -> Result<NamedHosts, CommandError> {
    let saved = session.inventory()?;
    if args.local || args.hosts.is_empty() {
        let addresses = args.hosts.iter().map(|host| host.name.clone()).gather();
        return Ok(NamedHosts { inventory: with_hosts(&saved, args, &addresses)?, addresses });
    }
    let (mut new, mut hosts) = (NewHosts::new(&saved, Vec::new(), Network::Named), Vec::new());
    for mut host in args.hosts.iter().cloned() {
        let settings = &mut host.settings;
        settings.user = settings.user.take().or_else(|| args.user.clone());
        settings.ssh_port = settings.ssh_port.or(args.port);
        (settings.ssh_key, settings.data_dir) = (args.ssh_key.clone(), args.data_dir.clone());
        settings.accept_new = args.accept_new;
        settings.may_have_nodes = true;
        hosts.push(host);
    }
    let hosts = new.add(session, hosts, |_| false)?;
    new.meet(session, "fetch").await?;
    let addresses = hosts.iter().map(|host| new.address(host)).gather();
    let mut named = NamedHosts { inventory: new.edit(&saved).inventory, addresses };
    let options = [
        args.of.name.as_ref().map(|name| format!(" -n {name}")),
        args.follow.then(|| " --follow".into()),
        args.accept_new.then(|| " --accept-new".into()),
        args.ssh_key
            .as_ref()
            .map(|file| format!(" --ssh-key {}", crate::ui::word(&file.display().to_string()))),
    ];
    named.locate(session, &format!("fetch{}", String::from_iter(options.into_iter().flatten()))).await?;
    Ok(named)
}

fn check_nodes_found(observed: &ObservedState) -> Result<(), CommandError> {
    let answers = || observed.hosts.iter().filter_map(|(host, view)| Some((host, view.facts()?)));
    if answers().any(|(_, facts)| facts.nodes.values().any(|view| view.exists)) {
        return Ok(());
    }
    Err(named::no_nodes(answers()).next(
        "name the user who installed the nodes with --user, or their directory with --data-dir\nhelp fetch",
    ))
}

/// Returns the hosts of the selected cluster, or of all clusters.
fn registered_hosts(inventory: &Inventory, args: &Args) -> Result<BTreeSet<HostAddress>, CommandError> {
    if inventory.clusters.is_empty() {
        return Err(CommandError::usage("fetch: no cluster is registered, so a host is needed")
            .next("fetch --follow HOST     (the host of any server)"));
    }
    match &args.of.name {
        Some(name) => operation::cluster_hosts("fetch", inventory, name),
        None => Ok(inventory.hosts_of(inventory.node_names())),
    }
}

/// Applies the login options to the login for discovered hosts.
fn with_login_options(args: &Args, default_login: Host) -> Host {
    Host {
        user: args.user.clone().unwrap_or(default_login.user),
        port: args.port.unwrap_or(default_login.port),
        accept_new: args.accept_new || default_login.accept_new,
        data_dir: args.data_dir.clone().or(default_login.data_dir),
        ..default_login
    }
}

/// Returns a copy of the inventory with these hosts registered. Hosts that are already registered keep their
/// login settings.
fn with_hosts(
    inventory: &Inventory,
    args: &Args,
    hosts: &BTreeSet<HostAddress>,
) -> Result<Inventory, CommandError> {
    let request = RegisterHosts {
        hosts: hosts.iter().filter(|host| inventory.host(host).is_none()).cloned().collect(),
        user: args.user.clone(),
        port: args.port,
        accept_new: args.accept_new,
        data_dir: args.data_dir.clone(),
        local: args.local,
        ..RegisterHosts::default()
    };
    if request.hosts.is_empty() {
        Ok(inventory.clone())
    } else {
        Ok(edit::register_hosts(inventory, &request)?.inventory)
    }
}

/// Fails if a named host did not answer, or if none did. Other hosts only cause a warning, because a cluster
/// with a dead server must still be fetched.
fn check_answers(
    session: &Session,
    observed: &ObservedState,
    named: &BTreeSet<HostAddress>,
) -> Result<(), CommandError> {
    let silent = observed.hosts.iter().filter_map(|(host, view)| match view {
        HostView::Silent { message, .. } => Some(format!("{host}: {message}")),
        HostView::Facts(_) => None,
    });
    let silent: Vec<String> = silent.collect();
    if silent.len() < observed.hosts.len() && named.iter().all(|host| observed.facts(host).is_some()) {
        silent.iter().for_each(|line| session.ui.warn(&format!("{line}; fetch again when it answers")));
        return Ok(());
    }
    let what = format!("fetch: {} did not answer", numbers::count(silent.len(), "host"));
    Err(CommandError::unchanged(&codes::UNREACHABLE, what)
        .causes(silent)
        .next("name only hosts that answer; they list the other hosts"))
}

#[derive(serde::Serialize)]
struct Row {
    node: String,
    host: String,
    uuid: String,
    status: &'static str,
}

fn show(session: &Session, observed: &ObservedState) {
    let mut listing = Listing::new(&["node", "host", "uuid", "status"]);
    for (host, view) in &observed.hosts {
        let HostView::Facts(facts) = view else { continue };
        for (name, view) in facts.nodes.iter().filter(|(_, view)| view.exists) {
            let status = match (view.is_removed, view.is_running()) {
                (true, _) => "removed",
                (false, true) => "running",
                (false, false) => "stopped",
            };
            let uuid = view.marker.map(|uuid| uuid.to_string()).unwrap_or_default();
            listing.add(Row { node: name.to_string(), host: host.to_string(), uuid, status }, &[]);
        }
    }
    session.show(Format::Table, &listing);
}
