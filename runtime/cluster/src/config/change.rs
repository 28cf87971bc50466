//! Determines whether a configuration change needs a reload, a restart or nothing. Both the daemon and the
//! shell's deploy planner use this code.

use std::net::SocketAddr;

use super::{
    MovedAddresses, NodeConfig, PARAMETERS, Pair, Parameter, Role, ServerEntry, ServerRole, SlaveRole,
};

/// The name under which a [`ConfigChange`] lists a change of a slave's pairs.
const PAIRS: &str = "pairs";
/// The name under which it lists a change of the number of replicas.
const REPLICAS: &str = "replicas";
/// The name under which it lists a change of the zone of a server or of the servers in its seed list.
const ZONES: &str = "zones";

/// The names of the settings that differ between two configurations, grouped by when they take effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigChange {
    /// The settings that a running node applies when it reloads.
    pub dynamic: Vec<&'static str>,
    /// The settings that take effect only at the next start.
    pub restart_needed: Vec<&'static str>,
}

impl ConfigChange {
    /// Returns whether something has changed and a reload is enough to apply it.
    pub fn is_reload(&self) -> bool {
        self.restart_needed.is_empty() && !self.dynamic.is_empty()
    }

    /// Returns whether the settings that a reload applies include a slave's pairs.
    pub fn reloads_pairs(&self) -> bool {
        self.dynamic.contains(&PAIRS)
    }

    /// Returns whether the settings that a reload applies include the zones of servers.
    pub fn reloads_zones(&self) -> bool {
        self.dynamic.contains(&ZONES)
    }

    /// Lists a changed parameter of a node with this role.
    pub(super) fn add(&mut self, parameter: &Parameter, role: &Role) {
        if parameter.needs_restart(matches!(role, Role::Server(_))) {
            self.restart_needed.push(parameter.name);
        } else {
            self.dynamic.push(parameter.name);
        }
    }
}

impl NodeConfig {
    /// Returns the seed list with the addresses in `moved`, and without zones.
    fn servers_after(&self, moved: &MovedAddresses) -> Vec<ServerEntry> {
        let after = |server: &ServerEntry| ServerEntry {
            address: moved.get(&server.node_uuid).unwrap_or(&server.address).clone(),
            zone: None,
            ..server.clone()
        };
        self.servers.iter().map(after).collect()
    }

    /// Returns whether a server's own zone or the zone of one of its seeds differs in `wanted`. A server uses
    /// these zones only at bootstrap. Afterwards, the ring map has the zones that count.
    fn has_other_zones(&self, wanted: &NodeConfig) -> bool {
        let (Role::Server(now), Role::Server(wanted_role)) = (&self.role, &wanted.role) else { return false };
        let mut seeds = self.servers.iter().zip(&wanted.servers);
        now.zone != wanted_role.zone
            || seeds
                .any(|(now, wanted_role)| now.node_id == wanted_role.node_id && now.zone != wanted_role.zone)
    }

    /// Returns the settings that change when a node that runs with `self` is given `wanted`.
    pub fn change_to(&self, wanted: &NodeConfig) -> ConfigChange {
        let fixed = [
            ("version", self.version == wanted.version),
            ("cluster", self.cluster == wanted.cluster),
            ("cluster_id", self.cluster_id == wanted.cluster_id),
            ("node_uuid", self.node_uuid == wanted.node_uuid),
            ("role", is_same_at_runtime(&self.role, &wanted.role)),
            // A slave needs no restart for a changed list of servers. It uses the list only at start, and
            // afterwards follows the ring map.
            (
                "servers",
                matches!(wanted.role, Role::Slave(_))
                    || self.servers_after(&wanted.moved) == wanted.servers_after(&wanted.moved),
            ),
        ];
        let mut change = ConfigChange::default();
        change.restart_needed.extend(fixed.iter().filter(|(_, is_same)| !is_same).map(|(name, _)| *name));
        if self.moved != wanted.moved {
            change.dynamic.push("moved");
        }
        if self.replicas().zip(wanted.replicas()).is_some_and(|(now, wanted)| now != wanted) {
            change.dynamic.push(REPLICAS);
        }
        if self.has_other_zones(wanted) {
            change.dynamic.push(ZONES);
        }
        if self.pairs() != wanted.pairs() {
            if can_open(wanted.pairs(), self.pairs()) {
                change.dynamic.push(PAIRS)
            } else {
                change.restart_needed.push(PAIRS)
            }
        }
        for parameter in PARAMETERS {
            if parameter.value_in(&self.parameters) != parameter.value_in(&wanted.parameters) {
                change.add(parameter, &self.role);
            }
        }
        change
    }
}

/// Compares two roles, except for the settings that a running node can reload.
fn is_same_at_runtime(now: &Role, wanted: &Role) -> bool {
    match (now, wanted) {
        (Role::Slave(now), Role::Slave(wanted)) => {
            SlaveRole { pairs: wanted.pairs.clone(), ..*now } == *wanted
        }
        (Role::Server(now), Role::Server(wanted)) => {
            ServerRole { replicas: wanted.replicas, zone: wanted.zone.clone(), ..now.clone() } == *wanted
        }
        _ => false,
    }
}

/// Returns whether a running slave can bind the new addresses in `wanted`. A TCP address must not conflict
/// with the `open` listeners, which are still bound. A Unix socket must share a directory with one of them.
fn can_open(wanted: &[Pair], open: &[Pair]) -> bool {
    let is_open = |pair: &&Pair| open.iter().any(|other| other.listen == pair.listen);
    let mut new = wanted.iter().filter(|pair| !is_open(pair));
    new.all(|pair| match socket_directory(pair) {
        // The systemd unit lets the process write only to the directories of its existing sockets.
        Some(wanted) => open.iter().any(|other| socket_directory(other) == Some(wanted)),
        None => !open.iter().any(|other| addresses_conflict(&other.listen, &pair.listen)),
    })
}

/// Returns the directory of the pair's Unix socket, or `None` if the pair uses TCP.
fn socket_directory(pair: &Pair) -> Option<&str> {
    pair.listen.rsplit_once('/').map(|(directory, _)| directory)
}

/// Returns whether two TCP addresses conflict: they have the same port, and their IP addresses are equal or
/// one is a wildcard.
fn addresses_conflict(open: &str, new: &str) -> bool {
    let (Ok(open), Ok(new)) = (open.parse::<SocketAddr>(), new.parse::<SocketAddr>()) else { return false };
    let is_everywhere = open.ip().is_unspecified() || new.ip().is_unspecified();
    open.port() == new.port() && (is_everywhere || open.ip() == new.ip())
}
