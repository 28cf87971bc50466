//! Finds the nodes on the hosts that the operator has named, and gives each new host the address, name and
//! zone under which its cluster knows it.

use std::collections::BTreeSet;

use dkc_base::ids::HostAddress;
use dkc_inventory::model::{DEFAULT_SSH_PORT, Inventory};
use dkc_inventory::observed::HostFacts;

use crate::errors::{CommandError, codes};
use crate::execution::discovery::{is_free_name, read_records};
use crate::execution::operation;
use crate::execution::operation::host_record::{FoundRoot, RecordedHost, find_roots};
use crate::execution::session::Session;
use crate::hosts::observe::{self, Scope};
use crate::ui::word;

pub(crate) struct NamedHosts {
    /// The saved inventory with the new hosts.
    pub inventory: Inventory,
    pub addresses: BTreeSet<HostAddress>,
}

fn has_readable_nodes(facts: &HostFacts) -> bool {
    facts.nodes.values().any(|view| view.exists && !view.is_closed)
}

impl NamedHosts {
    /// Fails if a host has only nodes that this login cannot manage. `command` starts the advised line.
    pub(crate) async fn locate(&mut self, session: &mut Session, command: &str) -> Result<(), CommandError> {
        let is_remote =
            |address: &&HostAddress| self.inventory.hosts.get(*address).is_some_and(|host| !host.local);
        let mut next = Vec::from_iter(self.addresses.iter().filter(is_remote).cloned());
        // A host is asked a second time only after it has got a data directory.
        while !next.is_empty() {
            let scope = Scope { wants_unregistered: true, ..Scope::of(next.drain(..), session.timeout()) };
            let (saved, pinned, observed) =
                operation::observe_provisional(session, &self.inventory, scope).await?;
            self.inventory = pinned;
            for (address, view) in &observed.hosts {
                let Some(facts) = view.facts() else { continue };
                let is_new = !saved.hosts.contains_key(address);
                if !has_readable_nodes(facts) {
                    if self.search(session, address, facts, is_new.then_some(command)).await? {
                        next.push(address.clone());
                    }
                } else if is_new {
                    let records = read_records(session, &self.inventory, address, facts).await;
                    if let Some(recorded) = records.iter().find_map(|record| record.own_entry()) {
                        self.adopt(session, address, facts, recorded).await;
                    }
                }
            }
        }
        Ok(())
    }

    /// Looks for nodes outside the directory in `facts`, and returns whether the host has got another one.
    /// A registered host has no `command`.
    async fn search(
        &mut self,
        session: &Session,
        address: &HostAddress,
        facts: &HostFacts,
        command: Option<&str>,
    ) -> Result<bool, CommandError> {
        let host =
            observe::open(&session.fleet, &self.inventory, address).await.map_err(operation::host_error)?;
        let mut roots = find_roots(&host).await.map_err(operation::host_error)?;
        roots.retain(|root| root.path != facts.root || root.owner != facts.user);
        let Some(entry) = self.inventory.hosts.get_mut(address).filter(|_| !roots.is_empty()) else {
            return Ok(false);
        };
        let own = Vec::from_iter(roots.iter().filter(|root| root.owner == facts.user));
        if let ([root], None, Some(_)) = (&own[..], &entry.data_dir, command) {
            entry.data_dir = Some(root.path.clone());
            return Ok(true);
        }
        let name = entry.ssh_alias.as_ref().unwrap_or(address);
        let port =
            if entry.port == DEFAULT_SSH_PORT { String::new() } else { format!(" --port {}", entry.port) };
        let line = |FoundRoot { owner, path }: &FoundRoot| match command {
            Some(command) => {
                format!("{command}{port} --data-dir {path} {}", word(&format!("{owner}@{name}")))
            }
            None => format!("modify host {address} --user {} --data-dir {path}", word(owner)),
        };
        let mut advice = Vec::from_iter(roots.iter().map(line));
        advice
            .extend(roots.iter().find(|root| root.owner != facts.user).map(|FoundRoot { owner, .. }| {
            format!(
                "if {owner} does not accept your key, add it to ~{owner}/.ssh/authorized_keys on every host"
            )
        }));
        let found =
            roots.iter().map(|root| format!("{} has nodes, and belongs to {}", root.path, root.owner));
        Err(no_nodes([(name, facts)]).causes(found).next(advice.join("\n")))
    }

    /// Moves a new host to its recorded address. SSH keeps the login that has just worked.
    async fn adopt(
        &mut self,
        session: &Session,
        typed: &HostAddress,
        facts: &HostFacts,
        recorded: &RecordedHost,
    ) {
        let address = &recorded.address;
        if let (Some(then), Some(now)) = (&recorded.machine, &facts.machine_id)
            && then != now
        {
            session.ui.warn(&format!(
                "{typed} has the files of {address}, but is another machine: it is a clone, or the disk has moved"
            ));
        }
        let Some(mut entry) = self.inventory.hosts.remove(typed) else { return };
        if !is_free_name(&self.inventory, address) {
            // Only the host key can show that this is a registered host under another name.
            let known = self.inventory.hosts.get(address);
            if known.is_some_and(|known| known.host_key.iter().any(|key| entry.host_key.contains(key))) {
                self.addresses.remove(typed);
                self.addresses.insert(address.clone());
            } else {
                self.inventory.hosts.insert(typed.clone(), entry);
            }
            return;
        }
        let ssh_address = entry.ssh_address.take().unwrap_or_else(|| typed.clone());
        let typed_name = entry.ssh_alias.take().unwrap_or_else(|| typed.clone());
        // A typed name selects the operator's settings in `~/.ssh/config`, so only an IP address gives way.
        let is_replaced = typed_name.ip().is_some();
        let name = recorded.name.clone().filter(|name| is_replaced && is_free_name(&self.inventory, name));
        let ssh_address = Some(ssh_address).filter(|target| target != address);
        entry.ssh_alias =
            Some(name.unwrap_or(typed_name)).filter(|name| name != address || ssh_address.is_some());
        entry.zone.clone_from(&recorded.zone);
        if typed != address {
            session.fleet.rename(typed, address).await;
        }
        entry.ssh_address = ssh_address;
        self.inventory.hosts.insert(address.clone(), entry);
        self.addresses.remove(typed);
        self.addresses.insert(address.clone());
    }
}

/// Returns the error that says where `fetch` has looked in vain, and as whom.
pub(crate) fn no_nodes<'a>(
    hosts: impl IntoIterator<Item = (&'a HostAddress, &'a HostFacts)>,
) -> CommandError {
    let place =
        |(host, facts): (_, &HostFacts)| format!("{host}: looked in {} as {}", facts.root, facts.user);
    CommandError::unchanged(&codes::NO_NODES, "fetch: no node was found").causes(hosts.into_iter().map(place))
}
