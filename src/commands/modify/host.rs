//! `modify host` changes the login settings, address and other properties of registered hosts.

use std::path::PathBuf;

use dkc_base::ids::HostAddress;
use dkc_inventory::edit::{self, EditOutcome, ModifyHost};

use super::field_change;
use crate::errors::CommandError;
use crate::execution::new_hosts::key_path;
use crate::execution::session::Session;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Hosts to change
    #[arg(required = true, value_name = "HOST", add = crate::words::complete::hosts())]
    pub hosts: Vec<HostAddress>,
    /// The new address, one for each HOST in their order; nodes keep their data
    #[arg(long, value_name = "NEW", value_delimiter = ',')]
    pub address: Vec<HostAddress>,
    /// Login user
    #[arg(short = 'u', long, value_name = "USER")]
    pub user: Option<String>,
    /// SSH port
    #[arg(short = 'p', long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Replace its groups; repeatable
    #[arg(short = 'g', long, value_name = "GROUP", add = crate::words::complete::groups())]
    pub group: Vec<String>,
    /// Replace the pinned host key fingerprints
    #[arg(long, value_name = "SHA256:…")]
    pub host_key: Vec<String>,
    /// Pin the key it presents at first contact without asking
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub accept_new: Option<bool>,
    /// Ask for the password of its sudo when root is needed
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub sudo_password: Option<bool>,
    /// Data directory on the host
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Failure domain; apply config then moves the replicas of a running cluster to match
    #[arg(long, value_name = "ZONE")]
    pub zone: Option<String>,
    /// This is the local machine: run steps without SSH
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub local: Option<bool>,
    /// Reset a field to its default; repeatable
    #[arg(long, value_name = "FIELD")]
    pub reset: Vec<Field>,
    /// Where SSH connects, if the host's peers use another address
    #[arg(long, value_name = "ADDRESS")]
    pub ssh_address: Option<HostAddress>,
    /// Private key for the login, as for ssh -i
    #[arg(short = 'i', long, value_name = "FILE", value_parser = key_path)]
    pub ssh_key: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Field {
    User,
    Port,
    Group,
    HostKey,
    DataDir,
    Zone,
}

pub(crate) fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    if args.ssh_address.is_some() && args.hosts.len() > 1 {
        return Err(CommandError::usage("--ssh-address is for one host").next("modify each host separately"));
    }
    let is_reset = |field| args.reset.contains(&field);
    let list = |values: Vec<String>| (!values.is_empty()).then_some(values);
    let request = ModifyHost {
        user: field_change(args.user, is_reset(Field::User)),
        port: field_change(args.port, is_reset(Field::Port)),
        group: field_change(list(args.group), is_reset(Field::Group)),
        host_key: field_change(list(args.host_key), is_reset(Field::HostKey)),
        accept_new: field_change(args.accept_new, false),
        sudo_password: field_change(args.sudo_password, false),
        data_dir: field_change(args.data_dir, is_reset(Field::DataDir)),
        zone: field_change(args.zone, is_reset(Field::Zone)),
        local: field_change(args.local, false),
        hosts: args.hosts,
    };
    session.edit(|inventory| {
        let mut modified = edit::modify_host(inventory, &request)?;
        if !args.address.is_empty() {
            let moved = edit::change_addresses(&modified.inventory, &request.hosts, &args.address)?;
            modified = modified.and(moved);
        }
        let mut named = EditOutcome::nothing(&modified.inventory);
        for address in if args.address.is_empty() { &request.hosts } else { &args.address } {
            let Some(host) = named.inventory.hosts.get_mut(address) else { continue };
            host.ssh_key =
                args.ssh_key.as_ref().map(|path| path.display().to_string()).or(host.ssh_key.take());
            if let Some(ssh_address) = &args.ssh_address {
                // An earlier public address may lead to another host now, so it must not stay as the name.
                host.ssh_alias.take_if(|name| name.ip().is_some());
                host.ssh_address = Some(ssh_address.clone()).filter(|item| item != address);
                host.ssh_interface = None;
                host.ssh_alias = host.ssh_alias.take().or(host.ssh_address.clone());
            }
        }
        Ok(modified.and(named))
    })
}
