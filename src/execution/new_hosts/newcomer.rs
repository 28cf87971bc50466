//! Finds a login that works on one new host.
//!
//! *Invariant:* every likely user is tried with keys before the operator is asked for a password.

use dkc_base::ids::HostAddress;
use dkc_inventory::edit::{self, RegisterHosts};
use dkc_inventory::model::{self, DEFAULT_SSH_PORT, DEFAULT_USER, Inventory};
use dkc_inventory::observed::Silence;

use super::destination::{Destination, HostSettings};
use super::survey::Survey;
use crate::errors::CommandError;
use crate::hosts::fleet::names::SshAlias;
use crate::hosts::fleet::{Fleet, Host, HostError};

/// A host that the inventory lacks.
pub(crate) struct Newcomer {
    pub wanted: Destination,
    /// The name by which commands know the host.
    pub name: HostAddress,
    /// The name or address to which SSH connects.
    pub ssh_address: HostAddress,
    /// The host's key in the inventory. It is provisional until [`Newcomer::move_to`].
    pub address: HostAddress,
    pub entry: model::Host,
    pub is_server: bool,
    /// The `User` of ssh's configuration.
    configured_user: Option<String>,
    pub contact: Contact,
}

pub(crate) enum Contact {
    Untried,
    Open(Host, Survey),
    /// No key was accepted. `takes_password` says whether sshd offers another way.
    Refused {
        error: HostError,
        takes_password: bool,
    },
    Failed(HostError),
}

impl Newcomer {
    /// Combines the operator's settings with ssh's configuration, without connecting.
    pub(crate) fn new(
        wanted: Destination,
        config: Option<&SshAlias>,
        is_server: bool,
    ) -> Result<Newcomer, CommandError> {
        let given = wanted.settings.clone();
        let host_name = config.and_then(|config| config.host_name.parse().ok());
        let ssh_address = host_name.unwrap_or_else(|| wanted.ssh_name().clone());
        let configured_user = config.and_then(|config| config.user.clone());
        let request = RegisterHosts {
            hosts: vec![ssh_address.clone()],
            user: given.user.or(configured_user.clone()),
            port: given.ssh_port.or(config.and_then(|config| config.port)),
            host_key: given.host_key,
            accept_new: given.accept_new,
            sudo_password: given.sudo_password,
            data_dir: given.data_dir,
            zone: given.zone,
            ..RegisterHosts::default()
        };
        let entry = model::Host {
            ssh_interface: given.interface.clone(),
            ssh_key: given.ssh_key.map(|path| path.display().to_string()),
            ..edit::register_hosts(&Inventory::empty(), &request)?.inventory.hosts[&ssh_address].clone()
        };
        let (name, address, contact) = (wanted.name.clone(), ssh_address.clone(), Contact::Untried);
        let mut new =
            Newcomer { wanted, name, ssh_address, address, entry, is_server, configured_user, contact };
        // One address may lead to several hosts, by port or by interface, so it cannot name any of them yet.
        let port = (new.entry.port != DEFAULT_SSH_PORT).then(|| new.entry.port.to_string());
        let suffix =
            String::from_iter(given.interface.into_iter().chain(port).map(|part| format!("-{part}")));
        if !suffix.is_empty() {
            if new.name == new.ssh_address {
                let distinct = new.name.as_str().replace(':', "_") + &suffix;
                new.name = distinct.parse().unwrap_or(new.name);
            }
            new.address = new.name.clone();
        }
        new.move_to(given.address.unwrap_or(new.address.clone()));
        Ok(new)
    }

    pub(crate) fn move_to(&mut self, address: HostAddress) {
        let has_alias = self.name != address || self.ssh_address != address;
        self.entry.ssh_alias = has_alias.then(|| self.name.clone());
        self.entry.ssh_address = (self.ssh_address != address).then(|| self.ssh_address.clone());
        self.address = address;
    }

    /// Returns the names that the host's peers may know, with the preferred one first.
    pub(crate) fn names(&self) -> [&HostAddress; 2] {
        let (typed, of_ssh) = (&self.wanted.name, &self.ssh_address);
        if self.wanted.settings.may_have_nodes { [typed, of_ssh] } else { [of_ssh, typed] }
    }

    pub(crate) fn open(&self) -> Option<(&Host, &Survey)> {
        if let Contact::Open(host, survey) = &self.contact { Some((host, survey)) } else { None }
    }

    /// Returns whether SSH reached the host through a port of another address.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.open().and_then(|(_, survey)| survey.sshd_port).is_some_and(|port| port != self.entry.port)
    }

    /// Returns the users for which there is evidence, with the best one first.
    pub(crate) fn known_users(&self, of_cluster: &[String]) -> Vec<String> {
        if let Some(user) = &self.wanted.settings.user {
            return vec![user.clone()];
        }
        // The `User` of an alias is about this host. Any other may come from `Host *`.
        let of_alias = self.configured_user.iter().filter(|_| self.wanted.name != self.ssh_address);
        of_alias.chain(of_cluster).chain(&self.configured_user).cloned().collect()
    }

    /// Tries the known users and then the guesses, without a password.
    pub(crate) async fn try_keys(&mut self, fleet: &Fleet, of_cluster: &[String], guesses: &[String]) {
        let known = self.known_users(of_cluster);
        let default_user = [DEFAULT_USER.to_owned()];
        let guesses: &[String] = match (&self.wanted.settings.user, &self.configured_user) {
            (Some(_), _) => &[],
            // ssh would not try the operator's own name either, which may be root.
            (None, Some(_)) => &default_user,
            (None, None) => guesses,
        };
        let (mut tried, mut first_refusal) = (Vec::new(), None);
        for user in known.iter().chain(guesses).map(String::as_str) {
            if tried.contains(&user) {
                continue;
            }
            tried.push(user);
            self.log_in(fleet, user, false).await;
            // A guessed login is often an administrator's. Nodes run as the default user if the host has it.
            let chosen = match &self.wanted.settings {
                HostSettings { may_have_nodes: true, user: None, .. } => of_cluster,
                _ => &known,
            };
            let prefers_default = self.open().is_some_and(|(_, survey)| survey.has_default_user)
                && !chosen.iter().any(|chosen| chosen == user)
                && !tried.contains(&DEFAULT_USER);
            if prefers_default && !self.log_in(fleet, DEFAULT_USER, false).await {
                self.log_in(fleet, user, false).await;
            }
            match std::mem::replace(&mut self.contact, Contact::Untried) {
                refused @ Contact::Refused { .. } => first_refusal = first_refusal.or(Some((user, refused))),
                other => return self.contact = other,
            }
        }
        if let Some((user, refused)) = first_refusal {
            (self.entry.user, self.contact) = (user.to_owned(), refused);
        }
        if let Contact::Refused { error: HostError::Silent { message, .. }, .. } = &mut self.contact
            && tried.len() > 1
        {
            message.push_str(&format!("; tried the users {}", tried.join(", ")));
        }
    }

    /// Returns whether the login works.
    pub(crate) async fn log_in(&mut self, fleet: &Fleet, user: &str, may_ask_password: bool) -> bool {
        self.entry.user = user.to_owned();
        self.contact = match fleet.connect(&self.address, &self.entry, may_ask_password).await {
            Ok(host) => match Survey::of(&host).await {
                Ok(survey) => Contact::Open(host, survey),
                // Cloud images let root log in, but only to print the name of the right user.
                Err(error) => Contact::Refused { error, takes_password: false },
            },
            Err(error @ HostError::Silent { kind: Silence::Login, .. }) => {
                // ssh lists sshd's methods, as in "Permission denied (publickey,password)".
                let text = error.to_string();
                let takes_password = text.contains("password") || text.contains("keyboard-interactive");
                Contact::Refused { error, takes_password }
            }
            Err(error) => Contact::Failed(error),
        };
        self.open().is_some()
    }

    /// Describes the host for the plan.
    pub(crate) fn line(&self) -> String {
        let mut parts = vec![edit::new_host_line(&self.name, &self.entry.user)];
        if self.name != self.ssh_address || self.entry.port != DEFAULT_SSH_PORT {
            parts.push(format!("SSH to {}", model::ssh_name(self.ssh_address.as_str(), self.entry.port)));
        }
        parts.extend(self.wanted.settings.ssh_key.iter().map(|file| format!("key {}", file.display())));
        parts.extend((self.name != self.address).then(|| format!("peers use {}", self.address)));
        parts.extend(self.entry.zone.iter().map(|zone| format!("zone {zone}")));
        parts.extend(self.entry.machine_id.iter().map(|id| format!("machine {id:.8}")));
        parts.join(", ")
    }
}
