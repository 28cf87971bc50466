//! Parses a host as an operator names it, in the forms that ssh takes.

use std::path::PathBuf;
use std::str::FromStr;

use dkc_base::ids::{DEFAULT_NODE_PORT, HostAddress, NodeAddress};

use crate::hosts::fleet::ssh_word::SshWord;
use crate::hosts::observe::addresses::is_link_local;

/// A host's name, and the settings that the operator gave with it. dkc finds the other settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    pub name: HostAddress,
    pub node_port: Option<u16>,
    pub settings: HostSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostSettings {
    pub user: Option<String>,
    pub ssh_port: Option<u16>,
    pub ssh_key: Option<PathBuf>,
    /// Where SSH connects, if neither the name nor ssh's configuration says so.
    pub ssh_address: Option<HostAddress>,
    /// The interface of this machine that leads to a link-local address.
    pub interface: Option<String>,
    /// The address for the host's peers.
    pub address: Option<HostAddress>,
    pub zone: Option<String>,
    pub data_dir: Option<String>,
    pub host_key: Vec<String>,
    pub accept_new: bool,
    pub sudo_password: bool,
    /// Set by `apply` and `fetch`. Every operator must find the same nodes, so the given name and the default
    /// user come before ssh's configuration.
    pub may_have_nodes: bool,
}

impl FromStr for Destination {
    type Err = String;

    /// Parses `[USER@]HOST[:NODE_PORT]` or `ssh://[USER@]HOST[:SSH_PORT]`.
    fn from_str(word: &str) -> Result<Destination, String> {
        let word = SshWord::parse(word);
        let interface = word.host_and_port().0.split_once('%').map(|(_, interface)| interface.to_owned());
        let rest = match &interface {
            Some(interface) => word.endpoint.replacen(&format!("%{interface}"), "", 1),
            None => word.endpoint.to_owned(),
        };
        let (name, port) = match rest.parse::<HostAddress>() {
            Ok(name) => (name, None),
            Err(_) => {
                let address = rest.parse::<NodeAddress>().map_err(|error| error.to_string())?;
                (address.host, Some(address.port))
            }
        };
        if interface.as_deref().is_some_and(|interface| !is_scope_of(&name, interface)) {
            return Err(format!("'{}' is not a link-local address such as fe80::1%eth0", word.endpoint));
        }
        let (ssh_port, node_port) = if word.is_url { (port, None) } else { (None, port) };
        let settings = HostSettings {
            user: word.user.map(str::to_owned),
            ssh_port,
            interface,
            ..HostSettings::default()
        };
        Ok(Destination { name, node_port, settings })
    }
}

/// Returns whether `interface` may follow the address after a `%`.
fn is_scope_of(address: &HostAddress, interface: &str) -> bool {
    address.ip().is_some_and(|ip| ip.is_ipv6() && is_link_local(ip))
        && !interface.is_empty()
        && interface.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

impl From<HostAddress> for Destination {
    fn from(name: HostAddress) -> Destination {
        Destination { name, node_port: None, settings: HostSettings::default() }
    }
}

impl From<NodeAddress> for Destination {
    fn from(address: NodeAddress) -> Destination {
        Destination { node_port: Some(address.port), ..address.host.into() }
    }
}

impl Destination {
    /// Returns the name that ssh looks up in its configuration.
    pub(super) fn ssh_name(&self) -> &HostAddress {
        self.settings.ssh_address.as_ref().unwrap_or(&self.name)
    }

    /// Returns the address of the server, with the host's name as it was typed.
    pub fn server(&self) -> NodeAddress {
        NodeAddress { host: self.name.clone(), port: self.node_port.unwrap_or(DEFAULT_NODE_PORT) }
    }
}

/// Returns the absolute path of a private key, so that it applies in any working directory.
pub(crate) fn key_path(word: &str) -> Result<PathBuf, String> {
    let in_home = word.strip_prefix("~/").and_then(|rest| Some(dkc_platform::names::home()?.join(rest)));
    let path = std::path::absolute(in_home.unwrap_or(word.into())).map_err(|error| error.to_string())?;
    if path.is_file() { Ok(path) } else { Err(format!("{} is not a file", path.display())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_for_ssh_in_a_url_and_for_the_server_elsewhere() {
        for (word, wanted) in [
            ("db1", (None, "db1", None, None)),
            ("ann@db1:9000", (Some("ann"), "db1", None, Some(9000))),
            ("ann@corp.example@db1", (Some("ann@corp.example"), "db1", None, None)),
            ("ssh://ann@db1:2222/", (Some("ann"), "db1", Some(2222), None)),
            ("ann@fd00::1", (Some("ann"), "fd00::1", None, None)),
            ("ssh://[fe80::1%eth0]:2222", (None, "fe80::1", Some(2222), None)),
            ("ssh://[fd00::1]:2222", (None, "fd00::1", Some(2222), None)),
        ] {
            let Destination { name, node_port, settings } = word.parse().unwrap();
            assert_eq!((settings.user.as_deref(), name.as_str(), settings.ssh_port, node_port), wanted);
        }
        assert_eq!("fe80::1%eth0".parse::<Destination>().unwrap().settings.interface.unwrap(), "eth0");
        for word in [
            "",
            "@group",
            "ann@",
            "-oProxyCommand=x",
            "ssh://db1/dir",
            "db1:0",
            "db1%eth0",
            "fe80::1%",
            "fe80::1%a b",
        ] {
            assert!(word.parse::<Destination>().is_err(), "{word}");
        }
    }
}
