//! Finds out what a host's name means: to other hosts, and to the operator's SSH configuration.
//!
//! The shell can log in to a name that only `~/.ssh/config` knows, but no node can connect to it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_inventory::edit::{self, Change, EditOutcome, ModifyHost};
use dkc_inventory::model::{DEFAULT_USER, Inventory};
use dkc_platform::retry::Retry;

use super::ssh_options::MASTER_TIMEOUT;
use super::{Host, Script};

/// The timeout for all lookups on one host. With the defaults of `resolv.conf`, unreachable DNS servers alone
/// take 10 s for each of the two lookups of a name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The user that ssh reports if the operator's configuration sets none.
const NO_USER: &str = "dkc.no-user";
/// The most `ssh -G` processes that run at the same time.
const CONCURRENT_READS_MAX: usize = 8;
const SYSTEM_CONFIG: &str = "/etc/ssh/ssh_config";

const UNKNOWN_NAMES: &str = include_str!("scripts/unknown_names.sh");

/// Returns the names that `host` cannot resolve. A name counts as known if the host gives no answer about it.
pub(crate) async fn unresolvable_on(host: &Host, names: &BTreeSet<HostAddress>) -> BTreeSet<HostAddress> {
    let arguments = Vec::from_iter(names.iter().map(HostAddress::as_str));
    let script = Script::new("the lookup of names", UNKNOWN_NAMES, &arguments, LOOKUP_TIMEOUT);
    let text = host.must(script).await.map(|output| output.text()).unwrap_or_default();
    names.iter().filter(|name| text.lines().any(|line| line == name.as_str())).cloned().gather()
}

/// Returns the advice for a server's name that other hosts cannot resolve. `saved` is the inventory on disk.
pub(crate) fn advice(saved: &Inventory, name: &HostAddress) -> String {
    let alias = SshAlias::lookup(name);
    let address = alias.as_ref().map_or("IP-ADDRESS", |alias| &alias.host_name);
    let command = if saved.hosts.contains_key(name) {
        format!("modify host {name} --address {address}")
    } else {
        let user = alias.as_ref().and_then(|alias| alias.user.as_ref());
        format!("register host{} {address}", user.map(|user| format!(" --user {user}")).unwrap_or_default())
    };
    let settings = match alias {
        Some(_) => format!(" (add it to the line `Host {name}` in ~/.ssh/config to keep those settings)"),
        None => String::new(),
    };
    format!("{command}, and use that address{settings}; or add {name} to DNS or to /etc/hosts on every host")
}

/// Gives each host that the edit registers with the default user the `User` of its SSH alias, if it has one.
///
/// The user is stored in the inventory, so that a later change of the SSH configuration cannot change the
/// owner of installed nodes.
pub(crate) fn with_alias_users(mut edited: EditOutcome) -> EditOutcome {
    let new = edited.inventory.hosts.iter().filter(|(name, host)| {
        !edited.before.hosts.contains_key(*name) && !host.local && host.user == DEFAULT_USER
    });
    let aliases = read_each(new.map(|(name, _)| name), SshAlias::lookup);
    for (name, user) in aliases.into_iter().filter_map(|(name, alias)| Some((name, alias.user?))) {
        let line = edit::new_host_line(&name, &user) + ", from ~/.ssh/config";
        let request = ModifyHost { hosts: vec![name.clone()], user: Change::Set(user), ..Default::default() };
        // The edit refuses a user name that the inventory cannot store. The default user then stays.
        let Ok(modified) = edit::modify_host(&edited.inventory, &request) else { continue };
        edited.inventory.hosts = modified.inventory.hosts;
        edited.lines.retain(|line| *line != edit::new_host_line(&name, DEFAULT_USER));
        edited.lines.push(line);
    }
    edited
}

/// The settings that ssh's configuration has for a name.
pub(crate) struct SshAlias {
    pub host_name: String,
    /// The `User`, if the configuration sets one.
    pub user: Option<String>,
    pub port: Option<u16>,
}

impl SshAlias {
    /// Returns `None` unless the configuration gives the name another `HostName`.
    fn lookup(name: &HostAddress) -> Option<SshAlias> {
        let settings = Some(name).filter(|name| name.ip().is_none()).and_then(SshAlias::settings)?;
        Some(settings).filter(|item| !item.host_name.eq_ignore_ascii_case(name.as_str()))
    }

    /// Leaves out a name about which ssh gives no answer.
    pub(crate) fn of_each<'a>(
        names: impl Iterator<Item = &'a HostAddress>,
    ) -> BTreeMap<HostAddress, SshAlias> {
        read_each(names, SshAlias::settings)
    }

    fn settings(name: &HostAddress) -> Option<SshAlias> {
        let own = dkc_platform::names::home().map(|home| home.join(".ssh/config"));
        let files = own.into_iter().chain([SYSTEM_CONFIG.into()]).filter(|file| file.is_file());
        let includes = String::from_iter(files.map(|file| format!("Include \"{}\"\n", file.display())));
        // ssh reports the local user if none is set. It keeps the first value that it reads, so a last entry
        // shows whether the operator has set one.
        let config = format!("{includes}Host *\n  User {NO_USER}\n");
        let settings = effective_settings(&config, name)?;
        let value = |key: &str| settings.lines().find_map(|line| line.strip_prefix(key));
        let user = value("user ").filter(|user| *user != NO_USER).map(str::to_owned);
        let port = value("port ").and_then(|port| port.parse().ok());
        Some(SshAlias { host_name: value("hostname ")?.to_owned(), user, port })
    }
}

/// Reads the names concurrently, because a `Match exec` line or a name lookup can make each one slow.
fn read_each<'a>(
    names: impl Iterator<Item = &'a HostAddress>,
    read: fn(&HostAddress) -> Option<SshAlias>,
) -> BTreeMap<HostAddress, SshAlias> {
    let names = Vec::from_iter(names);
    let found = parking_lot::Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for share in names.chunks(names.len().div_ceil(CONCURRENT_READS_MAX).max(1)) {
            scope.spawn(|| {
                let settings =
                    Vec::from_iter(share.iter().filter_map(|&name| Some((name.clone(), read(name)?))));
                found.lock().extend(settings);
            });
        }
    });
    found.into_inner()
}

/// Returns the settings that ssh derives from `config` for this name. ssh does not connect to the host.
fn effective_settings(config: &str, name: &HostAddress) -> Option<String> {
    let mut command = Command::new("ssh");
    command.args(["-G", "-F", "/dev/stdin", "--", &super::alias_case::as_configured(name.as_str())]);
    let mut ssh = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    // Both texts are far smaller than a pipe's buffer, so neither process waits for the other.
    let _ = ssh.stdin.take().map(|mut input| input.write_all(config.as_bytes()));
    let mut retry = Retry::within(MASTER_TIMEOUT, POLL_INTERVAL);
    while matches!(ssh.try_wait(), Ok(None)) {
        if !retry.pause_blocking() {
            let _ = (ssh.kill(), ssh.wait());
            return None;
        }
    }
    Some(String::from_utf8_lossy(&ssh.wait_with_output().ok()?.stdout).into_owned())
}
