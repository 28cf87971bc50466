//! Finds the hosts of a description in the inventory, and adds the others as `launch` does.

use std::collections::BTreeMap;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_inventory::observed::{HostView, Silence};
use dkc_inventory::spec::{self, ClusterSpec};

use crate::errors::{CommandError, codes};
use crate::execution::new_hosts::{Destination, HostSettings, Network, NewHosts, key_path};
use crate::execution::session::Session;
use crate::words::host_range;

/// Further ranges are invalid, so that a small file cannot expand to gigabytes.
const NAMES_MAX: usize = 100_000;

/// The logins that a description has in its names, such as `admin@db1`.
#[derive(Default)]
pub(crate) struct NamedLogins {
    logins: BTreeMap<HostAddress, HostSettings>,
    /// The number of names so far.
    count: usize,
}

impl NamedLogins {
    /// Expands a range, and takes the login out of each name. An invalid word stays for the parser to report.
    pub(crate) fn plain_names(&mut self, word: &str) -> Option<Vec<String>> {
        let words = (self.count < NAMES_MAX).then(|| host_range::expand(&[word.to_owned()]))?.ok()?;
        self.count += words.len();
        let plain = |word: &String| {
            let host: Destination = word.parse().ok()?;
            let has_login = host.settings != HostSettings::default();
            if has_login
                && *self.logins.entry(host.name.clone()).or_insert(host.settings.clone()) != host.settings
            {
                return None;
            }
            Some(if host.node_port.is_some() { host.server().to_string() } else { host.name.to_string() })
        };
        words.iter().map(plain).collect()
    }
}

/// Logs in to the new hosts, and replaces each name in the description with its host's address.
pub(crate) async fn resolve(
    session: &Session,
    spec: &mut ClusterSpec,
    NamedLogins { mut logins, .. }: NamedLogins,
) -> Result<NewHosts, CommandError> {
    let inventory = session.inventory()?;
    let described = spec::spec_hosts(&inventory, spec)?.inventory;
    let members = inventory.members_of(&spec.cluster).iter().map(|server| server.address.host.clone());
    let mut hosts = NewHosts::new(&inventory, members.collect(), Network::Working);
    let (mut names, mut wanted) = (Vec::new(), Vec::new());
    for name in spec.node_hosts().into_iter().filter(|name| inventory.host(name).is_none()) {
        let Some(entry) = described.hosts.get(&name).filter(|host| !host.local).cloned() else { continue };
        let (login, in_name) = (spec.login_of(&name), logins.remove(&name).unwrap_or_default());
        let ssh_key = login.ssh_key.as_deref().map(key_path).transpose().map_err(|cause| {
            CommandError::unchanged(&codes::FILE_UNREADABLE, format!("cannot use the ssh_key of {name}"))
                .cause(cause)
        })?;
        let alias = login.ssh_alias.or(login.ssh_address.clone());
        let settings = HostSettings {
            user: login.user.or(in_name.user),
            ssh_port: login.port.or(in_name.ssh_port),
            ssh_key,
            interface: in_name.interface,
            ssh_address: alias.as_ref().map(|_| login.ssh_address.unwrap_or(name.clone())),
            address: alias.as_ref().map(|_| name.clone()),
            host_key: entry.host_key,
            accept_new: entry.accept_new,
            sudo_password: entry.sudo_password,
            may_have_nodes: true,
            ..HostSettings::default()
        };
        let node_port = spec.servers.iter().find(|server| server.host == name).map(|server| server.port);
        wanted.push(Destination { name: alias.unwrap_or(name.clone()), node_port, settings });
        names.push(name);
    }
    let named =
        Vec::from_iter(names.into_iter().zip(hosts.add(session, wanted, |host| host.node_port.is_some())?));
    hosts.log_in(session, &session.fleet).await;
    // The plan decides about a host that is down, because `--allow-silent` may apply.
    for (address, view) in hosts.take_silent() {
        if matches!(view, HostView::Silent { kind: Silence::Login | Silence::HostKeyUnknown, .. }) {
            return Err(hosts.refusal("apply", &address, view));
        }
    }
    hosts.settle(session, &session.fleet).await?;
    spec.rename_hosts(&named.into_iter().map(|(name, host)| (name, hosts.address(&host))).gather());
    Ok(hosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_takes_ranges_and_logins_wherever_it_names_hosts() {
        let text = "cluster: c0\nservers:\n- ann@db[1-2]:9000\n- ssh://db3:2222\n\
                    slaves:\n- host: app[1-2]\n  pairs: [{listen: '127.0.0.1:11211'}]\n";
        let mut logins = NamedLogins::default();
        let spec = spec::parse(text, "c0.yaml", &mut |word| logins.plain_names(word)).unwrap();
        assert_eq!(dkc_base::text::join(&spec.servers, " "), "db1:9000 db2:9000 db3:8020");
        assert_eq!(dkc_base::text::join(spec.node_hosts(), " "), "app1 app2 db1 db2 db3");
        let found =
            Vec::from_iter(logins.logins.values().map(|login| (login.user.as_deref(), login.ssh_port)));
        assert_eq!(found, [(Some("ann"), None), (Some("ann"), None), (None, Some(2222))]);
    }
}
