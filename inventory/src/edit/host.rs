//! Registers, modifies and unregisters hosts, and pins their SSH keys.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;

use super::unknown::unknown_host;
use super::{
    Change, EditError, EditOutcome, check_data_dir, check_group, check_hosts_known, check_pin, check_user,
};
use crate::wanted::model::{DEFAULT_SSH_PORT, DEFAULT_USER, Host, Inventory, NodeName};

/// The data directory of a login that cannot write to `/var/lib/dkc`, below its home directory.
const DATA_DIR_IN_HOME: &str = "/.local/share/dkc";

/// `register host [-u USER] [-p PORT] [-g GROUP]… HOST…`. `None` means the default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegisterHosts {
    /// The hosts to register, at least one. All get the same settings.
    pub hosts: Vec<HostAddress>,
    /// The SSH login user, who must be able to write to the data directory.
    pub user: Option<String>,
    /// SSH port.
    pub port: Option<u16>,
    /// The host groups to join. A group name selects several hosts at once.
    pub group: Vec<String>,
    /// Fingerprints (`SHA256:…`) to pin, so that the first contact is verified.
    pub host_key: Vec<String>,
    /// Whether to pin the key that the host presents at first contact, without asking.
    pub accept_new: bool,
    /// Whether `sudo` on the host needs a password.
    pub sudo_password: bool,
    /// The absolute path of the directory that contains the node directories.
    pub data_dir: Option<String>,
    /// The failure domain for replica placement.
    pub zone: Option<String>,
    /// Whether this is the shell's own machine, which needs no SSH. It cannot be combined with a user, port
    /// or key.
    pub local: bool,
}

/// `modify host [-u USER] [-p PORT] … HOST…`
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModifyHost {
    /// The hosts to modify, which must be registered. All get the same changes.
    pub hosts: Vec<HostAddress>,
    /// The SSH login user.
    pub user: Change<String>,
    /// SSH port.
    pub port: Change<u16>,
    /// The host groups. A new list replaces the old one.
    pub group: Change<Vec<String>>,
    /// The pinned host keys. A new list replaces the old one.
    pub host_key: Change<Vec<String>>,
    /// Whether to pin the key that the host presents at first contact, without asking.
    pub accept_new: Change<bool>,
    /// Whether `sudo` on the host needs a password.
    pub sudo_password: Change<bool>,
    /// The directory in which dkc looks for the nodes. Changing it moves no files.
    pub data_dir: Change<String>,
    /// The failure domain for replica placement.
    pub zone: Change<String>,
    /// Whether steps run without SSH.
    pub local: Change<bool>,
}

/// Adds hosts. Repeating the request changes nothing. A request for an existing host with different values is
/// refused.
pub fn register_hosts(inventory: &Inventory, request: &RegisterHosts) -> Result<EditOutcome, EditError> {
    if request.hosts.is_empty() {
        return Err(EditError::Nothing { noun: "host" });
    }
    let wanted = wanted_host(request)?;
    let mut after = inventory.clone();
    let mut lines = Vec::new();
    for address in &request.hosts {
        match after.hosts.get(address) {
            Some(present) => {
                check_same(address, present, request)?;
                lines.push(format!("host {address}: already registered"));
            }
            None => {
                after.hosts.insert(address.clone(), wanted.clone());
            }
        }
    }
    Ok(EditOutcome::from(inventory, after, lines))
}

fn wanted_host(request: &RegisterHosts) -> Result<Host, EditError> {
    if request.local && (request.port.is_some() || request.user.is_some() || !request.host_key.is_empty()) {
        return Err(EditError::LocalWithLogin);
    }
    let host = Host {
        user: request.user.clone().unwrap_or_else(|| DEFAULT_USER.into()),
        port: request.port.unwrap_or(DEFAULT_SSH_PORT),
        group: sorted_unique(&request.group),
        host_key: sorted_unique(&request.host_key),
        accept_new: request.accept_new,
        sudo_password: request.sudo_password,
        data_dir: request.data_dir.clone(),
        zone: request.zone.clone(),
        local: request.local,
        ..Host::with_defaults()
    };
    check_host(&host)?;
    Ok(host)
}

/// Sorts `entries` and removes duplicates. The order of groups and keys has no meaning.
fn sorted_unique(entries: &[String]) -> Vec<String> {
    entries.iter().cloned().gather::<BTreeSet<_>>().into_iter().collect()
}

/// Validates a host's fields, both for commands and for the inventory file.
pub(crate) fn check_host(host: &Host) -> Result<(), EditError> {
    check_user(&host.user)?;
    if host.local && host.sudo_password {
        return Err(EditError::LocalWithLogin);
    }
    if host.port == 0 {
        return Err(EditError::BadValue { what: "port '0'".into(), rule: "a number from 1 to 65535".into() });
    }
    host.group.iter().chain(&host.zone).try_for_each(|group| check_group(group))?;
    host.host_key.iter().try_for_each(|pin| check_pin(pin))?;
    host.data_dir.iter().try_for_each(|dir| check_data_dir(dir))
}

/// Returns whether the inventory could store this host.
pub fn is_valid_host(host: &Host) -> bool {
    check_host(host).is_ok()
}

/// Returns whether dkc finds this data directory by itself. It then says nothing about other hosts.
pub fn is_default_data_dir(dir: &str) -> bool {
    dir == "/var/lib/dkc" || dir.ends_with(DATA_DIR_IN_HOME)
}

/// Facts about hosts that a completed plan has confirmed, and that its inventory lacked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfirmedHosts {
    /// The directories in which the nodes are.
    pub data_dirs: BTreeMap<HostAddress, String>,
    /// The hosts' machine ids.
    pub machine_ids: BTreeMap<HostAddress, String>,
}

impl ConfirmedHosts {
    /// Adds the facts to an inventory. A host keeps its data directory, and the generation stays the same.
    pub fn added_to(&self, mut inventory: Inventory) -> Inventory {
        for (address, host) in &mut inventory.hosts {
            let found = self.data_dirs.get(address).filter(|dir| check_data_dir(dir).is_ok());
            host.data_dir = host.data_dir.take().or(found.cloned());
            host.machine_id = self.machine_ids.get(address).cloned().or(host.machine_id.take());
        }
        inventory
    }
}

/// Checks that a repeated registration matches the existing host. Only the fields in the request are
/// compared, so `register host A` ignores A's groups.
fn check_same(address: &HostAddress, present: &Host, request: &RegisterHosts) -> Result<(), EditError> {
    let mut differences = Vec::new();
    let mut compare = |name: &str, is: String, wanted: Option<String>| {
        if wanted.as_ref().is_some_and(|wanted| *wanted != is) {
            differences.push(format!("{name} is {is}, not {}", wanted.unwrap_or_default()));
        }
    };
    compare("user", present.user.clone(), request.user.clone());
    compare("port", present.port.to_string(), request.port.map(|p| p.to_string()));
    compare(
        "data directory",
        present.data_dir.clone().unwrap_or("the default".into()),
        request.data_dir.clone(),
    );
    compare("zone", present.zone.clone().unwrap_or("none".into()), request.zone.clone());
    compare("sudo password", present.sudo_password.to_string(), request.sudo_password.then(|| "true".into()));
    let list = |entries: &[String]| (!entries.is_empty()).then(|| sorted_unique(entries).join(","));
    compare("group", present.group.join(","), list(&request.group));
    compare("host key", present.host_key.join(","), list(&request.host_key));
    if request.local && !present.local {
        differences.push("it uses SSH, not --local".into());
    }
    let advice = format!("modify host … {address}");
    EditError::require_same(format!("host {address}"), differences, advice)
}

/// Changes the given hosts. If any change is invalid, no host is changed.
pub fn modify_host(inventory: &Inventory, request: &ModifyHost) -> Result<EditOutcome, EditError> {
    if request.hosts.is_empty() {
        return Err(EditError::Nothing { noun: "host" });
    }
    let mut after = inventory.clone();
    let (mut lines, mut rezoned) = (Vec::new(), BTreeSet::new());
    for address in &request.hosts {
        let in_use = !after.nodes_on(address).is_empty();
        let host = after.hosts.get_mut(address).ok_or_else(|| unknown_host(inventory, address))?;
        let before = host.clone();
        apply(host, request);
        check_host(host)?;
        if in_use {
            lines.extend(kept_settings(address, &before, host));
        }
        // A new login cannot install below the home directory of the previous one.
        let is_vacant = inventory.nodes_on(address).iter().all(|node| inventory.deployed_of(node).is_none());
        if is_vacant && before.user != host.user && request.data_dir == Change::Keep {
            host.data_dir.take_if(|dir| dir.ends_with(DATA_DIR_IN_HOME));
        }
        if before.zone != host.zone {
            let servers = inventory.nodes_on(address).into_iter().filter(NodeName::is_server);
            rezoned.extend(servers.map(|server| server.cluster().clone()));
        }
    }
    rezoned.retain(|name| inventory.is_bootstrapped(name));
    lines.extend(
        rezoned.iter().map(|name| format!("to move the replicas to match the zones: apply config -c {name}")),
    );
    Ok(EditOutcome::from(inventory, after, lines))
}

/// Returns a message for each changed setting that does not reach the nodes that are already on the host.
pub(crate) fn kept_settings(address: &HostAddress, before: &Host, after: &Host) -> Vec<String> {
    let directory = format!(
        "host {address}: this moves no files; to let dkc move the nodes, run undo, and then: deploy {address} \
         --data-dir {}",
        after.data_dir.as_deref().unwrap_or("DIRECTORY")
    );
    Vec::from_iter((before.data_dir != after.data_dir).then_some(directory))
}

pub(crate) fn apply(host: &mut Host, request: &ModifyHost) {
    request.user.apply(&mut host.user, DEFAULT_USER.into());
    request.port.apply(&mut host.port, DEFAULT_SSH_PORT);
    request.group.apply(&mut host.group, Vec::new());
    request.host_key.apply(&mut host.host_key, Vec::new());
    host.group = sorted_unique(&host.group);
    host.host_key = sorted_unique(&host.host_key);
    request.accept_new.apply(&mut host.accept_new, false);
    request.sudo_password.apply(&mut host.sudo_password, false);
    request.data_dir.apply_optional(&mut host.data_dir);
    request.zone.apply_optional(&mut host.zone);
    request.local.apply(&mut host.local, false);
}

/// Removes hosts. Refused while a server or a slave is registered on one.
pub fn unregister_hosts(inventory: &Inventory, hosts: &[HostAddress]) -> Result<EditOutcome, EditError> {
    if hosts.is_empty() {
        return Err(EditError::Nothing { noun: "host" });
    }
    let mut after = inventory.clone();
    for address in hosts {
        check_hosts_known(inventory, [address])?;
        let nodes = inventory.nodes_on(address);
        if !nodes.is_empty() {
            return Err(EditError::InUse {
                what: format!("host {address}"),
                by: nodes.iter().map(|node| node.spoken()).collect(),
                first: nodes.iter().map(unregister_command).gather::<BTreeSet<_>>().into_iter().collect(),
            });
        }
        after.hosts.remove(address);
    }
    Ok(EditOutcome::from(inventory, after, Vec::new()))
}

/// Replaces a host's pinned keys by newly accepted ones.
pub fn set_pins(
    inventory: &Inventory,
    address: &HostAddress,
    pins: &[String],
) -> Result<EditOutcome, EditError> {
    let change = ModifyHost {
        hosts: vec![address.clone()],
        host_key: Change::Set(pins.to_vec()),
        ..ModifyHost::default()
    };
    modify_host(inventory, &change)
}

/// Pins the keys of a jump host that is not registered.
pub fn set_jump_pins(inventory: &Inventory, name: &str, pins: &[String]) -> Result<EditOutcome, EditError> {
    pins.iter().try_for_each(|pin| check_pin(pin))?;
    let mut after = inventory.clone();
    after.jump_hosts.insert(name.to_owned(), sorted_unique(pins));
    Ok(EditOutcome::from(inventory, after, Vec::new()))
}

/// Returns the command that unregisters a node.
fn unregister_command(node: &NodeName) -> String {
    match node {
        NodeName::Server(cluster, _) => format!("unregister cluster -n {cluster}"),
        NodeName::Slave(_, id) => format!("unregister slave --id {id}"),
    }
}
