//! What has to happen before a node goes by another configuration: nothing, a reload, or a restart. The
//! daemon and the plan of a deploy both ask this.

use std::net::SocketAddr;

use super::{Change, Moved, NodeConfig, PARAMETERS, Pair, Role, ServerEntry, SlaveRole};

/// The pairs of a slave among the parts of a configuration that differ.
const PAIRS: &str = "pairs";

/// The parts of a configuration that differ from the one in use, by when they take effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigChange {
    /// Parameters, and the pairs of a slave, that a running node takes over when it reloads.
    pub dynamic: Vec<&'static str>,
    /// Parameters and other parts that take effect with the next start only.
    pub restart_needed: Vec<&'static str>,
}

impl ConfigChange {
    /// A reload is enough, and does something.
    pub fn is_reload(&self) -> bool {
        self.restart_needed.is_empty() && !self.dynamic.is_empty()
    }

    /// The pairs of a slave are among what a reload takes over.
    pub fn reloads_pairs(&self) -> bool {
        self.dynamic.contains(&PAIRS)
    }

    /// The same for a slave whose program reads its pairs only when it starts.
    pub fn with_fixed_pairs(mut self) -> ConfigChange {
        if self.reloads_pairs() {
            self.dynamic.retain(|name| *name != PAIRS);
            self.restart_needed.push(PAIRS);
        }
        self
    }
}

impl NodeConfig {
    fn servers_after(&self, moved: &Moved) -> Vec<ServerEntry> {
        let after = |server: &ServerEntry| ServerEntry {
            address: moved.get(&server.node_uuid).unwrap_or(&server.address).clone(),
            ..server.clone()
        };
        self.servers.iter().map(after).collect()
    }

    /// What differs when a node that runs with `self` is given `wanted`.
    pub fn change_to(&self, wanted: &NodeConfig) -> ConfigChange {
        let fixed = [
            ("version", self.version == wanted.version),
            ("cluster", self.cluster == wanted.cluster),
            ("cluster_id", self.cluster_id == wanted.cluster_id),
            ("node_uuid", self.node_uuid == wanted.node_uuid),
            ("role", is_same_but_for_pairs(&self.role, &wanted.role)),
            // A slave needs them to begin with only: while it runs it follows the ring.
            (
                "servers",
                matches!(wanted.role, Role::Slave(_))
                    || self.servers_after(&wanted.moved) == wanted.servers_after(&wanted.moved),
            ),
            // Who goes by it is of the release before and cannot read what has its place.
            ("cache_bytes", self.parameters.retired_cache_bytes == wanted.parameters.retired_cache_bytes),
        ];
        let mut change = ConfigChange::default();
        change.restart_needed.extend(fixed.iter().filter(|(_, is_same)| !is_same).map(|(name, _)| *name));
        if self.moved != wanted.moved {
            change.dynamic.push("moved");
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
                match parameter.change {
                    Change::Dynamic => change.dynamic.push(parameter.name),
                    Change::RestartNeeded => change.restart_needed.push(parameter.name),
                }
            }
        }
        change
    }
}

fn is_same_but_for_pairs(now: &Role, wanted: &Role) -> bool {
    match (now, wanted) {
        (Role::Slave(now), Role::Slave(wanted)) => {
            SlaveRole { pairs: wanted.pairs.clone(), ..*now } == *wanted
        }
        (now, wanted) => now == wanted,
    }
}

/// Whether the addresses that are new can be bound by a process that was started for the others and still has
/// them open.
fn can_open(wanted: &[Pair], open: &[Pair]) -> bool {
    let is_open = |pair: &&Pair| open.iter().any(|other| other.listen == pair.listen);
    let mut new = wanted.iter().filter(|pair| !is_open(pair));
    new.all(|pair| match directory(pair) {
        // A unit of systemd lets the process write to the directories of its sockets only.
        Some(wanted) => open.iter().any(|other| directory(other) == Some(wanted)),
        None => !open.iter().any(|other| is_in_the_way(&other.listen, &pair.listen)),
    })
}

/// Of a Unix socket.
fn directory(pair: &Pair) -> Option<&str> {
    pair.listen.rsplit_once('/').map(|(directory, _)| directory)
}

/// The same port, at the same address or with one of the two at every address.
fn is_in_the_way(open: &str, new: &str) -> bool {
    let (Ok(open), Ok(new)) = (open.parse::<SocketAddr>(), new.parse::<SocketAddr>()) else { return false };
    let is_everywhere = open.ip().is_unspecified() || new.ip().is_unspecified();
    open.port() == new.port() && (is_everywhere || open.ip() == new.ip())
}
