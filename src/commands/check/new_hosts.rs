//! Lets `check host` inspect hosts that are not registered. It logs in to them as `launch` would.
//!
//! *Invariant:* nothing about such a host outlasts the command. It is reached through connections of its own,
//! because a later command that reused one would skip the host key and get the wrong user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dkc_base::ids::HostAddress;
use dkc_base::text::join;
use dkc_inventory::check::{Finding, Grade};
use dkc_inventory::edit::EditOutcome;
use dkc_inventory::model::{DEFAULT_USER, Host, Inventory};
use dkc_inventory::names::nearest;
use dkc_inventory::observed::{HostView, ObservedState, Silence};

use crate::commands::launch::hosts::{self, LoginArgs};
use crate::error::{CommandError, codes};
use crate::observe::{self, Scope};
use crate::session::Session;
use crate::target::{Kind, Resolver, SelectorMatches};
use crate::world::World;

pub struct NewHosts {
    logins: BTreeMap<HostAddress, Host>,
    /// For each host whose name resembles a registered one, the error that suggests that name.
    misspellings: BTreeMap<HostAddress, CommandError>,
    world: World,
}

impl NewHosts {
    pub fn none(session: &Session) -> NewHosts {
        let world = World::new(Arc::new(session.ui.clone()));
        NewHosts { logins: BTreeMap::new(), misspellings: BTreeMap::new(), world }
    }

    /// Takes the new hosts among `words`, and returns the other words.
    pub fn take(&mut self, inventory: &Inventory, words: &[String]) -> Result<Vec<String>, CommandError> {
        let mut others = Vec::new();
        for word in words.iter().flat_map(|word| split_list(word)) {
            let (user, name) = hosts::split_user(word);
            let resolver = Resolver::new(inventory, None);
            let is_address = name.parse::<HostAddress>().is_ok() && name.parse::<u32>().is_err();
            let unknown = match SelectorMatches::parse(resolver, &[name.to_owned()], Some(Kind::Host)) {
                Err(unknown) if is_address && unknown.code == &codes::UNKNOWN_NAME => Some(unknown),
                Ok(found) if user.is_some() && !found.hosts.is_empty() => None,
                _ => {
                    others.push(word.to_owned());
                    continue;
                }
            };
            let mut edited = EditOutcome::nothing(inventory);
            for address in hosts::register(&mut edited, &[word.to_owned()], &LoginArgs::default())? {
                if let Some(registered) = inventory.host(&address) {
                    refuse_other_user(&address, &registered, user)?;
                    others.push(address.to_string());
                    continue;
                }
                let unknown = unknown.clone().filter(|_| resembles_registered_name(inventory, name));
                self.misspellings.extend(unknown.map(|error| (address.clone(), error)));
                self.logins.extend(edited.inventory.hosts.remove_entry(&address));
            }
        }
        Ok(others)
    }

    pub fn addresses(&self) -> BTreeSet<HostAddress> {
        self.logins.keys().cloned().collect()
    }

    /// Returns the connections through which to reach a new or registered host.
    pub fn world_of<'a>(&'a self, session: &'a Session, host: &HostAddress) -> &'a World {
        if self.logins.contains_key(host) { &self.world } else { &session.world }
    }

    /// Adds the hosts to this copy of the inventory, and observes them.
    pub async fn observe(&self, inventory: &mut Inventory, scope: &Scope) -> ObservedState {
        self.world.know_jump_hosts(inventory.jump_pins());
        inventory.hosts.extend(self.logins.clone());
        observe::observe(&self.world, inventory, scope).await
    }

    /// Replaces the advice about logins and host keys, whose commands work only for registered hosts.
    pub fn adjust(&self, findings: &mut [Finding], observed: &ObservedState) {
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
                    let register = register_line(host, login);
                    finding.advice =
                        Some(format!("accept the key on a terminal, or: {register} --accept-new"));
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
    pub async fn finish(self, session: &Session, observed: &ObservedState) -> Result<(), CommandError> {
        self.world.close().await;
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

fn register_line(address: &HostAddress, login: &Host) -> String {
    let mut line = format!("register host {address}");
    if login.user != DEFAULT_USER {
        line += &format!(" --user {}", login.user);
    }
    if login.port != Host::with_defaults().port {
        line += &format!(" --port {}", login.port);
    }
    line
}
