//! Defines the options of every command that adds hosts, and applies them to the hosts that it names.

use std::path::PathBuf;

use dkc_inventory::model::Inventory;

use super::{Destination, Network, key_path, read_hosts_file, split_user};
use crate::errors::CommandError;
use crate::words::target::{Resolver, SelectorMatches};

const HEADING: &str = "Options for new hosts";
/// The name of the argument `--hosts-file`.
pub(crate) const HOSTS_FILE: &str = "hosts_file";

#[derive(Debug, Default, clap::Args)]
pub struct NewHostArgs {
    /// Login user on new hosts (default: the cluster's user, ssh's user or dkc, whichever works)
    #[arg(short = 'u', long, value_name = "USER", help_heading = HEADING)]
    pub user: Option<String>,
    /// Trust and pin the keys of new hosts without asking
    #[arg(long, help_heading = HEADING)]
    pub accept_new: bool,
    /// Ask for the sudo password when a step needs root on a new host
    #[arg(long, help_heading = HEADING)]
    pub sudo_password: bool,
    /// Private key for the login, as for ssh -i
    #[arg(short = 'i', long, value_name = "FILE", value_parser = key_path, help_heading = HEADING)]
    ssh_key: Option<PathBuf>,
    /// SSH port (default: as ssh's configuration says, or 22)
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..), help_heading = HEADING)]
    ssh_port: Option<u16>,
    /// Failure domain. With a list such as a,b,c, the hosts get the zones in turn
    #[arg(long, alias = "zones", value_name = "ZONE", value_delimiter = ',', help_heading = HEADING)]
    zone: Vec<String>,
    /// Data directory (default: /var/lib/dkc, or ~/.local/share/dkc)
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    data_dir: Option<String>,
    /// Where the hosts reach each other: a subnet such as 10.0.0.0/24, ssh for the addresses of the logins,
    /// or auto (the default), which prefers private addresses
    #[arg(long, value_name = "NETWORK", help_heading = HEADING)]
    network: Option<Network>,
}

#[derive(Debug, clap::Args)]
pub struct HostsFileArgs {
    /// Read the hosts from a file: lines such as admin@db1 zone=a, CSV with a header, or an Ansible inventory
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    hosts_file: Option<PathBuf>,
    /// Only the hosts in this group of the Ansible inventory
    #[arg(long, value_name = "GROUP", requires = HOSTS_FILE, help_heading = HEADING)]
    hosts_group: Option<String>,
}

impl HostsFileArgs {
    pub fn hosts(&self) -> Result<Vec<Destination>, CommandError> {
        self.hosts_file
            .as_deref()
            .map_or(Ok(Vec::new()), |path| read_hosts_file(path, self.hosts_group.as_deref()))
    }
}

impl NewHostArgs {
    pub fn network(&self) -> Network {
        self.network.unwrap_or_default()
    }

    /// Fills in the settings that a host does not have of its own. `index` is its place among the hosts.
    pub fn applied_to(&self, mut host: Destination, index: usize) -> Destination {
        let own = &mut host.settings;
        own.user = own.user.take().or(self.user.clone());
        own.ssh_key = own.ssh_key.take().or(self.ssh_key.clone());
        own.ssh_port = own.ssh_port.or(self.ssh_port);
        own.zone = own.zone.take().or(self.zone.iter().cycle().nth(index).cloned());
        own.data_dir = own.data_dir.take().or(self.data_dir.clone());
        (own.accept_new, own.sudo_password) = (self.accept_new, self.sudo_password);
        host
    }

    pub(crate) fn applied_to_all(&self, hosts: Vec<Destination>) -> Vec<Destination> {
        hosts.into_iter().enumerate().map(|(index, host)| self.applied_to(host, index)).collect()
    }
}

/// Reads words that select registered hosts or name new ones.
pub(crate) fn destinations(
    inventory: &Inventory,
    words: &[String],
) -> Result<Vec<Destination>, CommandError> {
    let mut hosts = Vec::new();
    for word in words.iter().flat_map(|word| word.split(',')).filter(|word| !word.is_empty()) {
        let ((user, name), is_url) = (split_user(word), word.starts_with("ssh://"));
        match selected_hosts(inventory, &[name.to_owned()]) {
            Ok(mut selected) if !is_url => {
                selected.iter_mut().for_each(|host| host.settings.user = user.map(str::to_owned));
                hosts.extend(selected);
            }
            Err(unknown) if !is_url && name.contains(['@', '/']) => return Err(unknown),
            _ => hosts.push(word.parse().map_err(CommandError::usage)?),
        }
    }
    Ok(hosts)
}

pub(crate) fn selected_hosts(
    inventory: &Inventory,
    selectors: &[String],
) -> Result<Vec<Destination>, CommandError> {
    let selected = SelectorMatches::parse(Resolver::new(inventory, None), selectors, None)?;
    Ok(selected.all_hosts(inventory).into_iter().map(Destination::from).collect())
}
