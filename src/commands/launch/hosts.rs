//! Registers the hosts that `launch` names and that the inventory lacks, with the settings of
//! `~/.ssh/config`.

use std::collections::BTreeSet;

use dkc_base::ids::HostAddress;
use dkc_inventory::edit::{self, EditOutcome, RegisterHosts};

use crate::error::CommandError;
use crate::target::{Resolver, SelectorMatches};
use crate::world::names::SshAlias;

// The login on hosts that are not registered yet.
#[derive(Debug, Default, clap::Args)]
pub struct LoginArgs {
    /// Login user on new hosts (default: the User in ~/.ssh/config, or else dkc)
    #[arg(short = 'u', long, value_name = "USER")]
    pub user: Option<String>,
    /// Trust and pin the keys of new hosts without asking
    #[arg(long)]
    pub accept_new: bool,
    /// Ask for the sudo password when a step needs root on a new host
    #[arg(long)]
    pub sudo_password: bool,
}

/// Returns the hosts that the words name, and adds the unknown ones to `edited`.
pub fn register(
    edited: &mut EditOutcome,
    words: &[String],
    login: &LoginArgs,
) -> Result<BTreeSet<HostAddress>, CommandError> {
    let mut hosts = BTreeSet::new();
    for word in words.iter().flat_map(|word| word.split(',')).filter(|word| !word.is_empty()) {
        let (user, name) = split_user(word);
        let user = user.map(str::to_owned).or_else(|| login.user.clone());
        let inventory = &edited.inventory;
        match SelectorMatches::parse(Resolver::new(inventory, None), &[name.to_owned()], None) {
            Ok(selected) => hosts.extend(selected.all_hosts(inventory)),
            Err(unknown) if name.contains(['@', '/']) => return Err(unknown),
            Err(_) => {
                hosts.insert(register_one(edited, name, user, login)?);
            }
        }
    }
    Ok(hosts)
}

/// Splits `USER@HOST`. A word that begins with `@` is a group.
pub fn split_user(word: &str) -> (Option<&str>, &str) {
    match word.split_once('@') {
        Some((user, name)) if !user.is_empty() => (Some(user), name),
        _ => (None, word),
    }
}

/// Registers an alias under its `HostName`, because the other hosts do not know the alias.
fn register_one(
    edited: &mut EditOutcome,
    name: &str,
    user: Option<String>,
    login: &LoginArgs,
) -> Result<HostAddress, CommandError> {
    let parse = |name: &str| {
        name.parse::<HostAddress>().map_err(|error| {
            CommandError::usage(error.to_string())
                .cause("name the hosts without ports; --port sets the servers' port")
        })
    };
    let name = parse(name)?;
    let settings = SshAlias::settings(&name);
    let address = settings.as_ref().map_or(Ok(name.clone()), |settings| parse(&settings.host_name))?;
    if edited.inventory.hosts.contains_key(&address) {
        return Ok(address);
    }
    let request = RegisterHosts {
        hosts: vec![address.clone()],
        user: user.or_else(|| settings.as_ref()?.user.clone()),
        port: settings.and_then(|settings| settings.port),
        accept_new: login.accept_new,
        sudo_password: login.sudo_password,
        ..RegisterHosts::default()
    };
    let mut registered = edit::register_hosts(&edited.inventory, &request)?;
    if let Some(host) = registered.inventory.hosts.get_mut(&address).filter(|_| address != name) {
        registered.lines.push(format!("{name} is {address}, as ~/.ssh/config says"));
        host.ssh_alias = Some(name);
    }
    *edited = edited.clone().and(registered);
    Ok(address)
}
