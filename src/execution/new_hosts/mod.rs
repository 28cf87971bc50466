//! Adds hosts for every command that takes new ones. For each host, it finds a login that works, the
//! machine's identity, and the address at which the other hosts reach it.
//!
//! A command names its hosts with [`NewHosts::add`], and checks its request against [`NewHosts::edit`]. It
//! then calls [`NewHosts::meet`], and makes its edit again with the addresses that were found.
//!
//! *Invariant:* nothing is saved here, and a registered host keeps its settings.

mod backup_login;
mod choice;
mod destination;
mod hosts_file;
mod newcomer;
mod options;
mod peers;
mod survey;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub(crate) use backup_login::login_in_location;
pub(crate) use backup_login::offer_logins_to_backups;
pub(crate) use choice::Network;
pub(crate) use destination::{Destination, HostSettings, key_path};
use dkc_base::ids::{HostAddress, NodeAddress};
use dkc_inventory::edit::EditOutcome;
use dkc_inventory::model::{DEFAULT_USER, Inventory};
use dkc_inventory::observed::{HostView, Silence};
use dkc_platform::concurrent::join_limited;
use hosts_file::read_hosts_file;
use newcomer::{Contact, Newcomer};
pub(crate) use options::{HOSTS_FILE, HostsFileArgs, NewHostArgs, destinations, selected_hosts};
use peers::Peers;

use crate::errors::{CommandError, codes, remedy};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::fleet::Fleet;
use crate::hosts::fleet::names::SshAlias;
pub(crate) use crate::hosts::fleet::ssh_word::split_user;
use crate::hosts::observe::{self, WIDTH};
use crate::words::target::{Entity, Resolver};

/// The most users of registered hosts to try. Many failed logins could get this machine banned.
const REGISTERED_USERS_MAX: usize = 2;

/// The hosts that one command names.
pub(crate) struct NewHosts {
    inventory: Inventory,
    /// The registered hosts that will work with the new ones. Their logins are tried first.
    members: Vec<HostAddress>,
    network: Network,
    hosts: Vec<Newcomer>,
}

/// Stands for a host whose address may not be known yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HostRef {
    Registered(HostAddress),
    New(usize),
}

impl NewHosts {
    pub(crate) fn new(inventory: &Inventory, members: Vec<HostAddress>, network: Network) -> NewHosts {
        NewHosts { inventory: inventory.clone(), members, network, hosts: Vec::new() }
    }

    /// Finds each host in the inventory, or else notes it as new. It does not connect.
    pub(crate) fn add(
        &mut self,
        session: &Session,
        hosts: Vec<Destination>,
        is_server: impl Fn(&Destination) -> bool,
    ) -> Result<Vec<HostRef>, CommandError> {
        let unknown = hosts.iter().filter(|host| self.find_by_name(host).is_none());
        let configs = SshAlias::of_each(unknown.map(Destination::ssh_name));
        let add = |host: Destination| {
            let (config, is_server) = (configs.get(host.ssh_name()), is_server(&host));
            self.add_one(session, host, config, is_server)
        };
        hosts.into_iter().map(add).collect()
    }

    fn find_by_name(&self, Destination { name, settings, .. }: &Destination) -> Option<HostAddress> {
        let Entity::Host(address) = Resolver::new(&self.inventory, None).host(name.as_str())? else {
            return None;
        };
        let port = self.inventory.host(&address)?.port;
        (settings.ssh_port.is_none_or(|wanted| wanted == port) && settings.interface.is_none())
            .then_some(address)
    }

    fn add_one(
        &mut self,
        session: &Session,
        mut wanted: Destination,
        config: Option<&SshAlias>,
        is_server: bool,
    ) -> Result<HostRef, CommandError> {
        if let Some(address) = self.find_by_name(&wanted) {
            return Ok(self.registered(session, address, &wanted.settings));
        }
        let given = wanted.settings.clone();
        let keys =
            self.members.iter().filter_map(|member| self.inventory.hosts.get(member)?.ssh_key.as_ref());
        wanted.settings.ssh_key =
            wanted.settings.ssh_key.or_else(|| keys.map(PathBuf::from).find(|file| file.is_file()));
        let mut new = Newcomer::new(wanted, config, is_server)?;
        let registered = self.inventory.hosts.iter().find(|(address, host)| {
            **address == new.address
                || (host.ssh_address.as_ref().unwrap_or(address), host.port)
                    == (&new.ssh_address, new.entry.port)
                    && host.ssh_interface == new.wanted.settings.interface
        });
        if let Some((address, _)) = registered {
            return Ok(self.registered(session, address.clone(), &given));
        }
        if let Some(at) = self.hosts.iter().position(|other| other.address == new.address) {
            let other = &mut self.hosts[at];
            let is_second_server = is_server
                && other.is_server
                && other.name != new.name
                && other.wanted.node_port == new.wanted.node_port;
            if !is_second_server {
                other.is_server |= is_server;
                return Ok(HostRef::New(at));
            }
            // Behind two jump hosts, one `HostName` leads to two machines. Only the logins can tell.
            other.move_to(other.name.clone());
            new.move_to(new.name.clone());
        }
        self.hosts.push(new);
        Ok(HostRef::New(self.hosts.len() - 1))
    }

    fn registered(&mut self, session: &Session, address: HostAddress, given: &HostSettings) -> HostRef {
        if let Some(host) = self.inventory.hosts.get(&address).filter(|_| !given.may_have_nodes) {
            for (option, wanted, present) in [
                ("user", &given.user, &Some(host.user.clone())),
                ("zone", &given.zone, &host.zone),
                ("data-dir", &given.data_dir, &host.data_dir),
                ("ssh-key", &given.ssh_key.as_ref().map(|file| file.display().to_string()), &host.ssh_key),
            ] {
                if let Some(value) = wanted.as_ref().filter(|_| wanted != present) {
                    let command = format!("modify host {address} --{option} {}", crate::ui::word(value));
                    session
                        .ui
                        .warn(&format!("{address} keeps its registered settings; to change them: {command}"));
                }
            }
        }
        self.members.push(address.clone());
        HostRef::Registered(address)
    }

    /// Adds the hosts of these servers, and then makes the edit that `add_servers` returns for their
    /// addresses. Returns both edits as one, and the addresses.
    pub(crate) async fn edit_with_servers(
        mut self,
        session: &Session,
        verb: &str,
        servers: &[Destination],
        add_servers: impl Fn(&Inventory, Vec<NodeAddress>) -> Result<EditOutcome, CommandError>,
    ) -> Result<(EditOutcome, Vec<NodeAddress>), CommandError> {
        let named = self.add(session, servers.to_vec(), |_| true)?;
        let make_edit = |hosts: &NewHosts| {
            let address = |(host, server): (_, &Destination)| NodeAddress {
                host: hosts.address(host),
                ..server.server()
            };
            let addresses = Vec::from_iter(named.iter().zip(servers).map(address));
            let edited = hosts.edit(&hosts.inventory);
            add_servers(&edited.inventory, addresses.clone()).map(|added| (edited.and(added), addresses))
        };
        // A mistake in the request is reported before any login.
        make_edit(&self)?;
        self.meet(session, verb).await?;
        make_edit(&self)
    }

    pub(crate) fn address(&self, host: &HostRef) -> HostAddress {
        match host {
            HostRef::Registered(address) => address.clone(),
            HostRef::New(at) => self.hosts[*at].address.clone(),
        }
    }

    /// Returns the edit that registers the new hosts.
    pub(crate) fn edit(&self, inventory: &Inventory) -> EditOutcome {
        let mut added = EditOutcome::nothing(inventory);
        for new in self.hosts.iter().filter(|new| !inventory.hosts.contains_key(&new.address)) {
            added.inventory.hosts.insert(new.address.clone(), new.entry.clone());
            added.lines.push(new.line());
        }
        EditOutcome::nothing(inventory).and(added)
    }

    /// Logs in to the new hosts and finds their addresses. Fails if a host does not let dkc in.
    pub(crate) async fn meet(&mut self, session: &Session, verb: &str) -> Result<(), CommandError> {
        self.log_in(session, &session.fleet).await;
        if let Some((address, view)) = self.take_silent().pop_first() {
            return Err(self.refusal(verb, &address, view));
        }
        self.settle(session, &session.fleet).await
    }

    /// Finds a login for each new host. [`NewHosts::take_silent`] has the failures.
    pub(crate) async fn log_in(&mut self, session: &Session, fleet: &Fleet) {
        let keys = self.hosts.iter().map(|new| async move {
            if fleet.adopt_key_from_ssh(&new.address, &new.entry).await == Some(false) {
                session.ui.warn(&format!("{} presents another key than known_hosts has for it", new.name));
            }
        });
        run_all(keys).await;
        fleet.meet(self.hosts.iter().map(|new| (&new.address, &new.entry))).await;
        let of_cluster = self.users_of(self.members.iter());
        let own = Some(dkc_platform::names::user_name());
        let mut guesses = Vec::from_iter(own.clone());
        guesses.push(DEFAULT_USER.into());
        guesses.extend(self.users_of(self.inventory.hosts.keys()));
        run_all(self.hosts.iter_mut().map(|new| new.try_keys(fleet, &of_cluster, &guesses))).await;
        if fleet.is_interactive() {
            self.try_passwords(fleet, &of_cluster, own).await;
        }
    }

    fn users_of<'a>(&self, hosts: impl Iterator<Item = &'a HostAddress>) -> Vec<String> {
        let mut users = Vec::new();
        for host in hosts.filter_map(|address| self.inventory.hosts.get(address)) {
            if !host.local && !users.contains(&host.user) && users.len() < REGISTERED_USERS_MAX {
                users.push(host.user.clone());
            }
        }
        users
    }

    /// Asks for passwords one host at a time, and stops at the first host that refuses them.
    async fn try_passwords(&mut self, fleet: &Fleet, of_cluster: &[String], own: Option<String>) {
        let waits =
            |new: &&mut Newcomer| matches!(new.contact, Contact::Refused { takes_password: true, .. });
        let mut waiting = Vec::from_iter(self.hosts.iter_mut().filter(waits));
        let mut unknown =
            Vec::from_iter(waiting.iter_mut().filter(|new| new.known_users(of_cluster).is_empty()));
        if let (Some(first), Some(own)) = (unknown.first(), own.filter(|own| own != DEFAULT_USER)) {
            let question = format!(
                "{} accepts none of your keys. Log in as {own}, rather than {DEFAULT_USER}?",
                first.name
            );
            let user = if fleet.confirm(question).await { own } else { DEFAULT_USER.into() };
            unknown.iter_mut().for_each(|new| new.entry.user.clone_from(&user));
        }
        fleet.expect(waiting.iter().map(|new| (&new.address, &new.entry)));
        for new in waiting {
            if !new.log_in(fleet, &new.entry.user.clone(), true).await {
                break;
            }
        }
    }

    /// Returns the reason for each host that did not let dkc in. Such a host gets the address of its login.
    pub(crate) fn take_silent(&mut self) -> BTreeMap<HostAddress, HostView> {
        let mut silent = BTreeMap::new();
        for new in self.hosts.iter_mut().filter(|new| new.open().is_none()) {
            let error = match std::mem::replace(&mut new.contact, Contact::Untried) {
                Contact::Refused { error, .. } | Contact::Failed(error) => error,
                Contact::Untried | Contact::Open(..) => continue,
            };
            let address = new.wanted.settings.address.as_ref().unwrap_or(new.names()[0]).clone();
            if !silent.contains_key(&address) && !self.inventory.hosts.contains_key(&address) {
                new.name = new.wanted.name.clone();
                new.move_to(address);
            }
            silent.insert(new.address.clone(), observe::silence(error));
        }
        silent
    }

    /// Gives each host that has answered the address at which its peers reach it.
    pub(crate) async fn settle(&mut self, session: &Session, fleet: &Fleet) -> Result<(), CommandError> {
        let open = self.hosts.iter().filter_map(|new| new.open().map(|(host, survey)| (new, host, survey)));
        let peers =
            Peers { fleet, inventory: &self.inventory, members: &self.members, network: self.network };
        let addresses = peers.addresses(&Vec::from_iter(open)).await?;
        let mut owners = BTreeMap::new();
        let registered =
            self.inventory.hosts.iter().map(|(key, host)| host.ssh_alias.as_ref().unwrap_or(key));
        let names = Vec::from_iter(self.hosts.iter().map(|new| &new.wanted.name).chain(registered).cloned());
        for (new, address) in self.hosts.iter_mut().filter(|new| new.open().is_some()).zip(addresses) {
            if let Some(other) = owners.insert(address.clone(), new.name.clone()) {
                let message = format!("{other} and {} would both have the address {address}", new.name);
                return Err(CommandError::unchanged(&codes::REFUSED, message)
                    .next("use one name for each machine, or choose other addresses with --network"));
            }
            if address != new.address && !self.inventory.hosts.contains_key(&address) {
                fleet.rename(&new.address, &address).await;
            }
            // The port stays in the name only if it tells two hosts apart.
            if new.names().contains(&&address)
                || names.iter().filter(|name| **name == new.wanted.name).count() == 1
            {
                new.name = new.wanted.name.clone();
            }
            new.move_to(address);
            new.entry.machine_id = new.open().and_then(|(_, survey)| survey.machine.clone());
        }
        session.store.sightings().has_new_hosts |= !self.hosts.is_empty();
        Ok(())
    }

    /// Returns the error for a host that [`NewHosts::take_silent`] has reported.
    pub(crate) fn refusal(&self, verb: &str, address: &HostAddress, view: HostView) -> CommandError {
        let new = self.hosts.iter().find(|new| new.address == *address);
        let (Some(new), HostView::Silent { kind, message }) = (new, view) else {
            return CommandError::bug(format!("{address} is not a new host that is silent"));
        };
        let name = &new.wanted.name;
        let advice = match (kind, verb) {
            (Silence::HostKeyUnknown, "apply") => {
                format!("in the file, give {name} a host_key or accept_new: true").into()
            }
            (Silence::Login, "apply") => {
                format!("in the file, give {name} its user or ssh_key, or install your key: ssh-copy-id")
                    .into()
            }
            (Silence::HostKeyUnknown | Silence::Login, "attach" | "plan show" | "plan apply") => {
                remedy::repeat(format!(
                    "register host --accept-new --user USER {name}, then run the command again"
                ))
            }
            (Silence::HostKeyUnknown, _) => {
                remedy::add(&["--accept-new"], "add --accept-new, to trust the keys that the hosts present")
            }
            (Silence::Login, _) => {
                format!("name the login as for ssh, with USER@{name} or --ssh-key FILE").into()
            }
            (Silence::HostKeyChanged, _) => format!("find out why {name} presents another key").into(),
            _ => remedy::repeat(format!(
                "correct the name {name}, or make the host reachable with ssh, and run the command again"
            )),
        };
        let error = operation::unreachable_error(kind, format!("{verb}: {name}: {message}"));
        error.now_unchanged().next(advice)
    }
}

async fn run_all(tasks: impl Iterator<Item = impl Future<Output = ()> + Send>) {
    join_limited(WIDTH, tasks).await;
}
