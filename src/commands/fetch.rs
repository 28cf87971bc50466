//! `fetch` rebuilds a lost inventory from the nodes that are installed on the hosts.

use std::collections::BTreeSet;

use dkc_base::ids::HostAddress;
use dkc_inventory::edit::{self, EditOutcome, Fetch, RegisterHosts};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::{HostView, ObservedState};

use crate::error::{CommandError, codes};
use crate::observe::Scope;
use crate::operation;
use crate::session::Session;
use crate::ui::{Format, Listing, numbers};

/// Maximum number of rounds of `--follow`. Each round adds the hosts that the previous one discovered.
const ROUNDS_MAX: usize = 8;

/// Rebuild the inventory from the nodes installed on hosts
///
/// Reads the configuration of every node on these hosts, and the ring from running servers. From these it
/// registers clusters, with their identity, members and parameters, and slaves. It changes nothing on the
/// hosts. Existing entries are kept, and a cluster with the same name but another identity is refused. The
/// hosts of other members are registered and listed, and --follow reads them too.
///
/// fetch cannot recover the key of a certificate authority (kept in authority/ next to the inventory), the
/// names of configuration groups, or host groups.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  fetch 10.0.0.10 10.0.0.11 10.0.0.12\n  fetch --follow --accept-new 10.0.0.10\n  fetch --dry-run 10.0.0.10"
)]
pub struct Args {
    /// Hosts on which nodes are installed
    #[arg(required = true, value_name = "HOST", add = crate::complete::hosts())]
    pub hosts: Vec<HostAddress>,
    /// Login user (default: dkc)
    #[arg(short = 'u', long, value_name = "USER")]
    pub user: Option<String>,
    /// SSH port (default: 22)
    #[arg(short = 'p', long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Pin the key a host presents at first contact without asking
    #[arg(long)]
    pub accept_new: bool,
    /// Data directory on the hosts (default: /var/lib/dkc, or ~/.local/share/dkc)
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// This is the local machine: read without SSH
    #[arg(long, conflicts_with = "follow")]
    pub local: bool,
    /// Ask the hosts of all members that are found, too
    #[arg(long)]
    pub follow: bool,
}

pub async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let mut asked: BTreeSet<HostAddress> = args.hosts.iter().cloned().collect();
    let mut found = look(session, &args, &asked).await?;
    for _ in 1..ROUNDS_MAX {
        let next = found.further_hosts(&asked);
        if !args.follow || next.is_empty() {
            break;
        }
        session.ui.say(&format!("asking {}", words(&next)));
        asked.extend(next);
        found = look(session, &args, &asked).await?;
    }
    show(session, &found.fetch.observed);
    // Apply the edit to the current inventory, which another process may have changed meanwhile.
    session.edit(|inventory| edit::fetch(inventory, &found.fetch))
}

/// The facts collected in one round, and the inventory that would result from them.
struct FetchRound {
    fetch: Fetch,
    edited: EditOutcome,
}

impl FetchRound {
    /// Returns the hosts in the resulting inventory that have not been queried yet.
    fn further_hosts(&self, asked: &BTreeSet<HostAddress>) -> BTreeSet<HostAddress> {
        let nodes = self.edited.inventory.node_names();
        let hosts = nodes.iter().filter_map(|node| self.edited.inventory.host_of(node));
        hosts.filter(|host| !asked.contains(host)).collect()
    }
}

async fn look(
    session: &mut Session,
    args: &Args,
    hosts: &BTreeSet<HostAddress>,
) -> Result<FetchRound, CommandError> {
    let before = session.inventory()?;
    let provisional = with_hosts(&before, args, hosts)?;
    let scope = Scope { wants_unregistered: true, ..Scope::of(hosts.iter().cloned(), session.timeout()) };
    let (_, planned, observed) = operation::observe_provisional(session, &provisional, scope).await?;
    silence(&observed)?;
    let asked = hosts.iter().filter_map(|host| Some((host.clone(), planned.host(host)?.into_owned())));
    let fetch = Fetch { hosts: asked.collect(), observed };
    let edited = edit::fetch(&session.inventory()?, &fetch)?;
    Ok(FetchRound { fetch, edited })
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

/// Fails if any host did not answer, so that the inventory is not rebuilt from incomplete facts.
fn silence(observed: &ObservedState) -> Result<(), CommandError> {
    let silent = observed.hosts.iter().filter_map(|(host, view)| match view {
        HostView::Silent { message, .. } => Some(format!("{host}: {message}")),
        HostView::Facts(_) => None,
    });
    let silent: Vec<String> = silent.collect();
    if silent.is_empty() {
        return Ok(());
    }
    let error = CommandError::new(
        &codes::UNREACHABLE,
        format!("fetch: {} did not answer", numbers::count(silent.len(), "host")),
    )
    .now("nothing changed")
    .next("name only hosts that answer; the others are named by them");
    Err(silent.into_iter().fold(error, CommandError::cause))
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
            let row = Row { node: name.to_string(), host: host.to_string(), uuid, status };
            listing.push(vec![row.node.clone(), row.host.clone(), row.uuid.clone(), status.into()], row);
        }
    }
    session.show(Format::Table, &listing);
}

fn words(hosts: &BTreeSet<HostAddress>) -> String {
    hosts.iter().map(HostAddress::as_str).collect::<Vec<_>>().join(" ")
}
