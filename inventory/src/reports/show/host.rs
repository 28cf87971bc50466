//! Implements `show host` and `list host`.

use dkc_base::ids::HostAddress;
use dkc_base::text::join;

use super::{ShowOutput, field, flow_list};
use crate::edit::{EditError, check_hosts_known};
use crate::wanted::model::{DEFAULT_SSH_PORT, Host, Inventory};
use crate::wording::document::Document;

/// Selects the hosts that match all fields that are set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFilter {
    /// The hosts to consider, which must be registered. An empty list means all hosts.
    pub hosts: Vec<HostAddress>,
    /// The SSH login user.
    pub user: Option<String>,
    /// SSH port.
    pub port: Option<u16>,
    /// Host groups. A host must belong to all of them.
    pub group: Vec<String>,
}

/// Returns the addresses of the matching hosts, sorted.
pub fn list_hosts(inventory: &Inventory, filter: &HostFilter) -> Result<Vec<String>, EditError> {
    Ok(select(inventory, filter)?.into_iter().map(|(address, _)| address.to_string()).collect())
}

/// Returns one table row and one document per matching host.
pub fn show_hosts(inventory: &Inventory, filter: &HostFilter) -> Result<ShowOutput, EditError> {
    let mut shown = ShowOutput::new(&["HOST", "USER", "PORT", "GROUP", "ZONE", "KEY", "NODES"]);
    for (address, host) in select(inventory, filter)? {
        shown.push(fields(address, host), row(inventory, address, host));
    }
    Ok(shown)
}

fn select<'a>(
    inventory: &'a Inventory,
    filter: &HostFilter,
) -> Result<Vec<(&'a HostAddress, &'a Host)>, EditError> {
    check_hosts_known(inventory, &filter.hosts)?;
    let matches = |(address, host): &(&HostAddress, &Host)| {
        (filter.hosts.is_empty() || filter.hosts.contains(address))
            && filter.user.as_ref().is_none_or(|user| *user == host.user)
            && filter.port.is_none_or(|port| port == host.port)
            && filter.group.iter().all(|group| host.group.contains(group))
    };
    Ok(inventory.hosts.iter().filter(matches).collect())
}

/// Returns the fields that the PAXOS shell prints, followed by any others that differ from their defaults.
fn fields(address: &HostAddress, host: &Host) -> Vec<(String, Document)> {
    let mut fields = vec![
        field("hostname", Document::Quoted(address.to_string())),
        field("user", Document::Quoted(host.user.clone())),
    ];
    if host.port != DEFAULT_SSH_PORT {
        fields.push(field("port", host.port));
    }
    if !host.group.is_empty() {
        fields.push(field("group", flow_list(&host.group)));
    }
    if let Some(zone) = &host.zone {
        fields.push(field("zone", zone.as_str()));
    }
    if let Some(dir) = &host.data_dir {
        fields.push(field("data_dir", dir.as_str()));
    }
    if host.local {
        fields.push(field("local", true));
    }
    if !host.host_key.is_empty() {
        fields.push(field("host_key", flow_list(&host.host_key)));
    }
    if host.sudo_password {
        fields.push(field("sudo_password", true));
    }
    if host.accept_new {
        fields.push(field("accept_new", true));
    }
    fields.extend(host.ssh_alias.as_ref().map(|name| field("ssh_alias", name.as_str())));
    fields.extend(host.ssh_address.as_ref().map(|address| field("ssh_address", address.as_str())));
    fields.extend(host.ssh_key.as_deref().map(|path| field("ssh_key", path)));
    fields
}

fn row(inventory: &Inventory, address: &HostAddress, host: &Host) -> Vec<String> {
    let key = match (host.local, host.host_key.is_empty()) {
        (true, _) => "local",
        (false, true) => "not seen yet",
        (false, false) => "pinned",
    };
    vec![
        address.to_string(),
        host.user.clone(),
        host.port.to_string(),
        host.group.join(","),
        host.zone.clone().unwrap_or_default(),
        key.into(),
        join(inventory.nodes_on(address), ","),
    ]
}
