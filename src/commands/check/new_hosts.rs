//! Lets `check host` inspect hosts that are not registered. It logs in to them as `launch` would.
//!
//! *Invariant:* nothing about such a host outlasts the command. It is reached through connections of its own,
//! because a later command that reused one would not ask about the host key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_inventory::check::{Finding, Grade};
use dkc_inventory::model::{Host, Inventory};
use dkc_inventory::names::nearest;
use dkc_inventory::observed::{HostView, ObservedState, Silence};

use crate::errors::{CommandError, codes};
use crate::execution::new_hosts::{Destination, HostRef, NewHostArgs, NewHosts, split_user};
use crate::execution::session::Session;
use crate::hosts::fleet::Fleet;
use crate::hosts::observe::{self, Scope};
use crate::words::target::{Kind, Resolver, SelectorMatches};

pub(crate) struct UnregisteredHosts {
    /// The hosts that did not let dkc in.
    silent: BTreeMap<HostAddress, HostView>,
    logins: BTreeMap<HostAddress, Host>,
    /// For each host whose name resembles a registered one, the error that suggests that name.
    misspellings: BTreeMap<HostAddress, CommandError>,
    fleet: Fleet,
}

impl UnregisteredHosts {
    pub(crate) fn none(session: &Session) -> UnregisteredHosts {
        let fleet = Fleet::new(Arc::new(session.ui.clone()));
        UnregisteredHosts {
            silent: BTreeMap::new(),
            logins: BTreeMap::new(),
            misspellings: BTreeMap::new(),
            fleet,
        }
    }

    /// Logs in to the new hosts among `words` and `listed`, and returns the selectors of all others.
    pub(crate) async fn take(
        &mut self,
        session: &Session,
        words: &[String],
        listed: Vec<Destination>,
        options: &NewHostArgs,
    ) -> Result<Vec<String>, CommandError> {
        let inventory = &session.inventory()?;
        let (mut others, mut named) = (Vec::new(), Vec::new());
        for word in words.iter().flat_map(|word| split_list(word)) {
            match read_word(inventory, word) {
                Some(host) => named.push(host),
                None => others.push(word.to_owned()),
            }
        }
        named.extend(listed.into_iter().map(|host| (host, None)));
        let (mut hosts, mut added) = (NewHosts::new(inventory, Vec::new(), options.network()), Vec::new());
        let wanted = options.applied_to_all(named.iter().map(|(host, _)| host.clone()).collect());
        for (host, (typed, unknown)) in hosts.add(session, wanted, |_| true)?.into_iter().zip(named) {
            if let HostRef::Registered(address) = &host
                && let Some(registered) = inventory.host(address)
            {
                refuse_other_user(address, &registered, typed.settings.user.as_deref())?;
            }
            added.push((host, unknown));
        }
        self.fleet.know_jump_hosts(inventory.jump_pins());
        hosts.log_in(session, &self.fleet).await;
        self.silent = hosts.take_silent();
        hosts.settle(session, &self.fleet).await?;
        let edited = hosts.edit(inventory).inventory;
        for (host, unknown) in added {
            let address = hosts.address(&host);
            if inventory.host(&address).is_some() {
                others.push(address.to_string());
                continue;
            }
            self.misspellings.extend(unknown.map(|error| (address.clone(), error)));
            self.logins.insert(address.clone(), edited.hosts[&address].clone());
        }
        Ok(others)
    }

    pub(crate) fn addresses(&self) -> BTreeSet<HostAddress> {
        self.logins.keys().cloned().gather()
    }

    /// Returns the connections through which to reach a new or registered host.
    pub(crate) fn fleet_of<'a>(&'a self, session: &'a Session, host: &HostAddress) -> &'a Fleet {
        if self.logins.contains_key(host) { &self.fleet } else { &session.fleet }
    }

    /// Adds the hosts to this copy of the inventory, and observes them.
    pub(crate) async fn observe(&self, inventory: &mut Inventory, mut scope: Scope) -> ObservedState {
        inventory.hosts.extend(self.logins.clone());
        scope.hosts.retain(|host| !self.silent.contains_key(host));
        let mut observed = observe::observe(&self.fleet, inventory, &scope).await;
        observed.hosts.extend(self.silent.clone());
        observed
    }

    /// Replaces the advice about logins and host keys, whose commands work only for registered hosts.
    pub(crate) fn adjust(&self, findings: &mut [Finding], observed: &ObservedState) {
        for finding in findings {
            let host = &finding.host;
            let Some(login) = self.logins.get(host) else { continue };
            let name = login.ssh_alias.as_ref().unwrap_or(host);
            match observed.hosts.get(host) {
                Some(HostView::Silent { kind: Silence::Login, .. }) => {
                    finding.advice =
                        Some(format!("check host USER@{name}, or install your key: ssh-copy-id"));
                }
                Some(HostView::Silent { kind: Silence::HostKeyUnknown, .. }) => {
                    finding.advice = Some("accept the key on a terminal, or add --accept-new".into());
                }
                Some(HostView::Facts(_)) if finding.topic == "host key" => {
                    (finding.grade, finding.advice) = (Grade::Ok, None);
                    finding.what = "accepted for this check only".into();
                }
                _ => {}
            }
        }
    }

    /// Closes the connections. Fails with a suggestion if a host that resembles a registered name did not
    /// answer. The name alone proves no mistake, because `h8` resembles `h1` too.
    pub(crate) async fn finish(
        self,
        session: &Session,
        observed: &ObservedState,
    ) -> Result<(), CommandError> {
        self.fleet.close().await;
        for (host, error) in self.misspellings {
            if let Some(HostView::Silent { kind, message }) = observed.hosts.get(&host)
                && matches!(kind, Silence::Unreachable | Silence::Timeout | Silence::Other)
            {
                return Err(error.cause(format!("it does not answer as a new host either: {message}")));
            }
        }
        if !self.logins.is_empty() {
            session.ui.say(&format!("checked, but not registered: {}", join(self.logins.keys(), ", ")));
        }
        Ok(())
    }
}

/// Returns the host if the word is a login or a new name. For a name that resembles a registered one, it also
/// returns the error that suggests that name.
fn read_word(inventory: &Inventory, word: &str) -> Option<(Destination, Option<CommandError>)> {
    let host = word.parse::<Destination>().ok().filter(|host| host.node_port.is_none())?;
    if word.starts_with("ssh://") {
        return Some((host, None));
    }
    let (user, name) = split_user(word);
    match SelectorMatches::parse(Resolver::new(inventory, None), &[name.to_owned()], Some(Kind::Host)) {
        Err(unknown) if unknown.code == &codes::UNKNOWN_NAME => {
            Some((host, resembles_registered_name(inventory, name).then_some(unknown)))
        }
        Ok(found) if user.is_some() => {
            Some((Destination { name: found.hosts.into_iter().next()?, ..host }, None))
        }
        _ => None,
    }
}

/// Splits a word at its commas. A word without any name stays, so that it cannot come to mean all hosts.
fn split_list(word: &str) -> Vec<&str> {
    let parts: Vec<&str> = word.split(',').filter(|part| !part.is_empty()).collect();
    if parts.is_empty() { vec![word] } else { parts }
}

fn resembles_registered_name(inventory: &Inventory, name: &str) -> bool {
    let hosts = inventory.hosts.keys().map(ToString::to_string);
    !nearest(name, hosts.chain(inventory.clusters.keys().map(ToString::to_string))).is_empty()
}

fn refuse_other_user(address: &HostAddress, host: &Host, user: Option<&str>) -> Result<(), CommandError> {
    let Some(user) = user.filter(|user| *user != host.user) else { return Ok(()) };
    let message = format!("host {address} is registered with the user {}, not {user}", host.user);
    Err(CommandError::usage(message).next(format!("check host {address}\nhelp modify host")))
}
