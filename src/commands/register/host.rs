//! `register host` adds hosts and their login settings to the inventory.

use dkc_base::ids::HostAddress;
use dkc_inventory::edit::{self, RegisterHosts};

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::hosts::fleet::names::with_alias_users;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Host names or IP addresses
    #[arg(required = true, value_name = "HOST")]
    pub hosts: Vec<HostAddress>,
    /// Login user (default: the User of an alias in ~/.ssh/config, or else dkc)
    #[arg(short = 'u', long, value_name = "USER")]
    pub user: Option<String>,
    /// SSH port (default: 22)
    #[arg(short = 'p', long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Add the host to a group; repeatable
    #[arg(short = 'g', long, value_name = "GROUP", add = crate::words::complete::groups())]
    pub group: Vec<String>,
    /// Fingerprint of the host key, as printed by ssh-keygen -l
    #[arg(long, value_name = "SHA256:…", conflicts_with = "accept_new")]
    pub host_key: Vec<String>,
    /// Trust and pin the host's key at the first connection, without asking
    #[arg(long)]
    pub accept_new: bool,
    /// Ask for the sudo password when a step needs root
    #[arg(long)]
    pub sudo_password: bool,
    /// Data directory on the host (default: /var/lib/dkc, or ~/.local/share/dkc)
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Failure domain, such as a rack
    #[arg(long, value_name = "ZONE")]
    pub zone: Option<String>,
    /// This is the local machine: run steps without SSH
    #[arg(long)]
    pub local: bool,
}

pub(crate) fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let request = RegisterHosts {
        hosts: args.hosts,
        user: args.user,
        port: args.port,
        group: args.group,
        host_key: args.host_key,
        accept_new: args.accept_new,
        sudo_password: args.sudo_password,
        data_dir: args.data_dir,
        zone: args.zone,
        local: args.local,
    };
    session.edit(|inventory| {
        let edited = edit::register_hosts(inventory, &request)?;
        Ok(if request.user.is_none() { with_alias_users(edited) } else { edited })
    })
}
