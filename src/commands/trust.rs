//! `trust` shows and updates the pinned keys of registered hosts and jump hosts. A pinned key is never
//! replaced automatically.

use dkc_base::ids::HostAddress;
use dkc_inventory::edit;
use dkc_inventory::model::{DEFAULT_SSH_PORT, Host, Inventory};
use serde::Serialize;

use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::fleet::login::KeyVerdict;
use crate::ui::{Format, Listing};
use crate::words::behaviour::{Behaviour, DryRun, Local, NoDryRun, Read};
use crate::words::syntax::Syntax;

/// Show or update pinned host keys
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  trust show\n  trust show 10.0.0.10\n  trust update 10.0.0.10 --host-key SHA256:…"
)]
#[command(add = Syntax::new().by_default("show").search("fingerprint known_hosts"))]
pub enum Args {
    /// Show pinned host keys
    Show {
        #[arg(value_name = "HOST", add = crate::words::complete::hosts())]
        hosts: Vec<String>,
    },
    /// Show both fingerprints, then pin the key that the host presents now
    #[command(add = Syntax::new().synonyms("accept add refresh"))]
    Update {
        #[arg(value_name = "HOST", add = crate::words::complete::hosts())]
        host: String,
        /// Expected fingerprint, for unattended use
        #[arg(long, value_name = "SHA256:…")]
        host_key: Option<String>,
    },
}

#[derive(Serialize)]
struct Pins<'a> {
    hostname: &'a str,
    is_jump_host: bool,
    host_key: &'a [String],
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            Args::Show { .. } => Read(DryRun),
            Args::Update { .. } => Local(NoDryRun),
        }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::Show { hosts } => show(session, &hosts),
        Args::Update { host, host_key } => update_pinned_key(session, host, host_key).await,
    }
}

fn show(session: &Session, names: &[String]) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    for name in names {
        find_pinned_host(&inventory, name)?;
    }
    let is_requested = |name: &str| names.is_empty() || names.iter().any(|requested| requested == name);
    let mut listing = Listing::new(&["host", "pinned host key"]);
    for (address, host) in inventory.hosts.iter().filter(|(_, host)| !host.local) {
        if is_requested(address.as_str()) {
            push_pins_row(&mut listing, address.as_str(), false, &host.host_key);
        }
    }
    for (name, keys) in inventory.jump_hosts.iter().filter(|(name, _)| is_requested(name)) {
        push_pins_row(&mut listing, name, true, keys);
    }
    session.show(Format::Table, &listing);
    Ok(())
}

fn push_pins_row(listing: &mut Listing, name: &str, is_jump_host: bool, host_key: &[String]) {
    let keys = if host_key.is_empty() { "none yet".to_owned() } else { host_key.join("\n") };
    let display_name = if is_jump_host { format!("{name} (jump host)") } else { name.to_owned() };
    listing.push(vec![display_name, keys], Pins { hostname: name, is_jump_host, host_key });
}

/// A host whose key may be pinned, and how it is reached.
struct PinnedHost {
    address: HostAddress,
    host: Host,
    is_jump_host: bool,
}

fn find_pinned_host(inventory: &Inventory, name: &str) -> Result<PinnedHost, CommandError> {
    let address: Option<HostAddress> = name.parse().ok();
    if let Some((address, host)) =
        address.and_then(|address| Some((address.clone(), inventory.hosts.get(&address)?.clone())))
    {
        return Ok(PinnedHost { address, host, is_jump_host: false });
    }
    let unknown = || {
        CommandError::new(&codes::UNKNOWN_HOST, format!("host {name} is not registered"))
            .next("list host, or trust show for jump hosts")
    };
    let pins = inventory.jump_hosts.get(name).ok_or_else(unknown)?.clone();
    let (host, port) = match name.strip_prefix('[').and_then(|name| name.rsplit_once("]:")) {
        Some((host, port)) => (host, port.parse().map_err(|_| unknown())?),
        None => (name, DEFAULT_SSH_PORT),
    };
    let host_key = Host { port, host_key: pins, ..Host::with_defaults() };
    Ok(PinnedHost { address: host.parse().map_err(|_| unknown())?, host: host_key, is_jump_host: true })
}

/// Shows the pinned key and the presented key. Pins the presented key only if it matches `wanted` or the
/// operator confirms.
async fn update_pinned_key(
    session: &mut Session,
    name: String,
    wanted: Option<String>,
) -> Result<(), CommandError> {
    let PinnedHost { address, host, is_jump_host } = find_pinned_host(&session.inventory()?, &name)?;
    let shown = match session.fleet.shown_key(&address, &host).await {
        Ok(KeyVerdict::Trusted) => {
            return session.nothing_to_do(&format!("{address}: the pinned key is current; nothing changed"));
        }
        Ok(KeyVerdict::Changed(shown) | KeyVerdict::Unknown(shown)) => shown,
        Err(error) => return Err(operation::host_error(error)),
    };
    let pinned = if host.host_key.is_empty() { "none".to_owned() } else { host.host_key.join(" or ") };
    session.ui.say(&format!("{address}\n  pinned:    {pinned}\n  presented: {shown}"));
    match wanted {
        Some(wanted) if wanted == shown => {}
        Some(wanted) => {
            return Err(CommandError::unchanged(
                &codes::HOST_KEY_CHANGED,
                format!("{address} presents a different key"),
            )
            .cause(format!("expected {wanted}, presented {shown}")));
        }
        None => session.confirm("Pin the presented key?")?,
    }
    let locked = session.lock()?;
    let edited = if is_jump_host {
        edit::set_jump_pins(&locked.load()?, &name, &[shown])?
    } else {
        edit::set_pins(&locked.load()?, &address, &[shown])?
    };
    session.ui.note_change(edited.is_changed);
    locked.save(&edited.inventory)
}
