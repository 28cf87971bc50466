//! Lets a backup location on a registered host use that host's login and pinned key.

use dkc_base::ids::HostAddress;
use dkc_inventory::model::{DEFAULT_SSH_PORT, Host};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::hosts::fleet::alias_case::as_configured;
use crate::local::store::Store;
use crate::words::target::{Entity, Resolver};

const ESCAPED_IN_USER: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// Makes these logins available to all backup locations of this process.
pub(crate) fn offer_logins_to_backups(store: Store) {
    dkc_archive::store::set_second_login(Box::new(move |name| ssh_arguments(&store, name)));
}

/// Returns a registered host as `USER@HOST[:PORT]`. Without the user, plain ssh might log in as another one.
pub(crate) fn login_in_location(address: &HostAddress, host: &Host) -> String {
    let user = utf8_percent_encode(&host.user, ESCAPED_IN_USER);
    let name = host.ssh_alias.as_ref().unwrap_or(address).as_str();
    let port = if host.port == DEFAULT_SSH_PORT { String::new() } else { format!(":{}", host.port) };
    if name.contains(':') { format!("{user}@[{name}]{port}") } else { format!("{user}@{name}{port}") }
}

/// Returns ssh's arguments up to the destination, if the host is registered and its key is pinned.
fn ssh_arguments(store: &Store, name: &str) -> Option<Vec<String>> {
    let inventory = store.load().ok()?;
    let with_login = inventory.hosts.iter().find(|(address, host)| login_in_location(address, host) == name);
    let name = with_login.map_or(name, |(address, _)| address.as_str());
    let Entity::Host(address) = Resolver::new(&inventory, None).host(name)? else { return None };
    let host = inventory.hosts.get(&address).filter(|host| !host.host_key.is_empty())?;
    // The inventory admits only fingerprints as pins, so they need no quoting.
    let pins = host.host_key.join("|");
    let target = host
        .scoped_ssh_address()
        .unwrap_or_else(|| host.ssh_address.as_ref().unwrap_or(&address).to_string());
    let mut options = vec![
        format!("KnownHostsCommand=/bin/sh -c 'case $0 in {pins}) echo \"$1 $2 $3\";; esac' %f %H %t %K"),
        format!("HostName={}", target.replace('%', "%%")),
        "LogLevel=ERROR".into(),
        "ControlPath=none".into(),
    ];
    options.extend((host.port != DEFAULT_SSH_PORT).then(|| format!("Port={}", host.port)));
    options.extend(crate::hosts::fleet::options_of_every_connection(false));
    let mut arguments = Vec::from_iter(options.into_iter().flat_map(|option| ["-o".to_owned(), option]));
    arguments.extend(host.ssh_key.iter().flat_map(|file| ["-i".to_owned(), file.clone()]));
    let name = as_configured(host.ssh_alias.as_ref().unwrap_or(&address).as_str());
    arguments.extend(["-l".to_owned(), host.user.clone(), name]);
    Some(arguments)
}
