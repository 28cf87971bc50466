//! Parses a host as an operator names it: in the forms that ssh takes, or on a line of a file.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use dkc_base::ids::{DEFAULT_NODE_PORT, HostAddress, NodeAddress};
use dkc_base::saved_text;

use crate::errors::{CommandError, codes};
use crate::hosts::observe::addresses::is_link_local;
use crate::hosts::world::ssh_word::SshWord;
use crate::words::host_range;

const FILE_MAX_BYTES: usize = 1 << 20;
const FILE_HOSTS_MAX: usize = 1024;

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
pub fn key_path(word: &str) -> Result<PathBuf, String> {
    let in_home = word.strip_prefix("~/").and_then(|rest| Some(dkc_platform::names::home()?.join(rest)));
    let path = std::path::absolute(in_home.unwrap_or(word.into())).map_err(|error| error.to_string())?;
    if path.is_file() { Ok(path) } else { Err(format!("{} is not a file", path.display())) }
}

/// Reads a file with hosts. Settings such as `zone=a` apply to the hosts on their line.
pub fn read_hosts_file(path: &Path) -> Result<Vec<Destination>, CommandError> {
    let (name, mut bytes) = (path.display(), Vec::new());
    let limit = FILE_MAX_BYTES as u64 + 1;
    std::fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)).map_err(|error| {
        CommandError::new(&codes::FILE_UNREADABLE, format!("cannot read {name}")).cause(error.to_string())
    })?;
    parse_file(bytes).map_err(|cause| {
        CommandError::usage(format!("{name}: invalid list of hosts"))
            .cause(cause)
            .next("write one host on each line, such as: admin@db1 zone=a")
    })
}

fn parse_file(bytes: Vec<u8>) -> Result<Vec<Destination>, String> {
    if bytes.len() > FILE_MAX_BYTES {
        return Err(format!("the file is larger than {} MiB", FILE_MAX_BYTES >> 20));
    }
    let text = String::from_utf8(saved_text::plain(bytes)).map_err(|_| "it is not UTF-8 text")?;
    let mut hosts = Vec::new();
    for (index, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
        add_line(&mut hosts, line).map_err(|cause| format!("line {}: {cause}", index + 1))?;
    }
    if hosts.is_empty() { Err("the file names no host".into()) } else { Ok(hosts) }
}

fn add_line(hosts: &mut Vec<Destination>, line: &str) -> Result<(), String> {
    let is_separator = |c: char| c.is_whitespace() || saved_text::is_like_space(c) || ",;".contains(c);
    let words = line.split('#').next().unwrap_or_default().split(is_separator).map(without_quotes);
    let (settings, names): (Vec<&str>, Vec<&str>) =
        words.filter(|word| !word.is_empty()).partition(|word| word.contains('='));
    if let (Some(setting), []) = (settings.first(), &names[..]) {
        return Err(format!("{setting} belongs to no host"));
    }
    for name in names {
        if name.starts_with('[') && !name.contains(':') {
            return Err(format!("{name} is a section; list only the hosts to add"));
        }
        for word in host_range::expand(&[name.to_owned()]).map_err(|error| error.what.clone())? {
            let mut host: Destination = word.parse()?;
            for (key, value) in settings.iter().filter_map(|setting| setting.split_once('=')) {
                host.settings.set(key, without_quotes(value))?;
            }
            hosts.push(host);
        }
        if hosts.len() > FILE_HOSTS_MAX {
            return Err(format!("the file has more than {FILE_HOSTS_MAX} hosts"));
        }
    }
    Ok(())
}

fn without_quotes(word: &str) -> &str {
    word.trim_matches(['"', '\''])
}

impl HostSettings {
    /// Also accepts the names of Ansible's inventories, so that their lines can be copied.
    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let address = || value.parse::<HostAddress>().map_err(|error| error.to_string());
        match key.to_lowercase().replace('-', "_").as_str() {
            "user" | "ansible_user" => self.user = Some(value.into()),
            "ssh_port" | "port" | "ansible_port" => {
                self.ssh_port = Some(value.parse().map_err(|_| format!("'{value}' is not a port"))?);
            }
            "ssh_key" | "ansible_ssh_private_key_file" => self.ssh_key = Some(key_path(value)?),
            "ssh_address" | "ansible_host" => self.ssh_address = Some(address()?),
            "address" => self.address = Some(address()?),
            "zone" => self.zone = Some(value.into()),
            "data_dir" => self.data_dir = Some(value.into()),
            _ => {
                let known = "user, ssh_port, ssh_key, ssh_address, address, zone or data_dir";
                return Err(format!("'{key}' is not a setting; use {known}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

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

    #[test]
    fn a_file_is_read_as_editors_and_spreadsheets_save_it() {
        let text =
            "\u{feff}# servers\r\n\r\nann@h[1-2]\tZone=a\r\n,,\r\n\"h3\";ansible_host='192.0.2.3' # new\r";
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes().to_vec(), utf16] {
            let hosts = parse_file(bytes).unwrap();
            let found = hosts.iter().map(|host| (host.name.as_str(), host.settings.zone.as_deref()));
            assert_eq!(Vec::from_iter(found), [("h1", Some("a")), ("h2", Some("a")), ("h3", None)]);
            assert_eq!(hosts[2].settings.ssh_address, "192.0.2.3".parse().ok());
        }
    }

    #[test]
    fn an_invalid_file_is_refused_with_its_line() {
        for (text, wanted) in [
            ("h1\n[db]", "line 2: [db] is a section"),
            ("h1 rack=a", "line 1: 'rack' is not a setting"),
            ("zone=a", "line 1: zone=a belongs to no host"),
            ("# none", "the file names no host"),
            ("h[1-1024]\nlast", "line 2: the file has more than 1024 hosts"),
            (&" ".repeat(FILE_MAX_BYTES + 1), "the file is larger than 1 MiB"),
        ] {
            let error = parse_file(text.into()).unwrap_err();
            assert!(error.starts_with(wanted), "{error}");
        }
    }

    proptest! {
        #[test]
        fn no_name_in_a_file_can_become_an_option_of_ssh(text in "(ssh://|zone=|[-h1@:.\\[\\] #\"\né]){0,12}") {
            for host in parse_file(text.into()).unwrap_or_default() {
                prop_assert!(!host.name.as_str().starts_with('-'));
            }
        }
    }
}
