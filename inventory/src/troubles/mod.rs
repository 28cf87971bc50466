//! What is wrong, how bad that is, since when, and the one command that mends it or leads on. *Invariant:*
//! `status`, `check` and `top` ask these functions, so that none of them calls well what another one calls
//! broken.

mod cluster;
mod distance;
mod node;
mod replicas;
mod screen;
mod server;
mod silence;
mod slave;
mod slow;

use std::collections::{BTreeMap, BTreeSet};

use dkc_core::control::{Health, RoleStatus};
use dkc_core::ids::{ClusterName, HostAddress, MemberNo, SlaveId};
use serde::Serialize;

use crate::model::{Inventory, NodeName};
use crate::observed::Observed;
use crate::ring_facts::RingFacts;

pub use node::RESTARTED_LATELY_S;
pub(crate) use node::renew_command;
pub use screen::screen;
pub(crate) use silence::silent_advice;
pub(crate) use slave::link_trouble;

/// What it means for applications; the worst stands first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Some of them are refused.
    Outage,
    /// All of them are served, with fewer failures to spare.
    Weak,
    /// Works, slower than it should.
    Slow,
    /// Works, and needs a hand before long.
    Notice,
}

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Trouble {
    /// What it means.
    pub severity: Severity,
    /// Whose it is: `No.3`, `slave 0`, `No.3 and No.5`, or empty for the whole cluster.
    pub subject: String,
    /// The fact, with its cause if that is known.
    pub what: String,
    /// For how long, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_s: Option<u64>,
    /// What to type; the words of a task where no command can mend it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

impl Trouble {
    fn new(severity: Severity, subject: impl Into<String>, what: impl Into<String>) -> Trouble {
        let (subject, what) = (subject.into(), what.into());
        Trouble { severity, subject, what, since_s: None, advice: None }
    }

    fn since(self, since_s: Option<u64>) -> Trouble {
        Trouble { since_s, ..self }
    }

    fn advise(self, advice: impl Into<String>) -> Trouble {
        Trouble { advice: Some(advice.into()), ..self }
    }

    /// The node that it is about, or the first of several.
    pub fn node(&self, cluster: &ClusterName) -> Option<NodeName> {
        let mut words = self.subject.split_whitespace();
        match (words.next()?, words.next()) {
            ("slave", Some(id)) => Some(NodeName::Slave(cluster.clone(), id.parse().ok()?)),
            (word, _) => Some(NodeName::Server(cluster.clone(), word.strip_prefix("No.")?.parse().ok()?)),
        }
    }
}

/// The worst first. What the same command mends is told once.
fn each_remedy_once(mut found: Vec<Trouble>) -> Vec<Trouble> {
    found.sort_by_key(|trouble| trouble.severity);
    let mut seen = BTreeSet::new();
    found.retain(|trouble| trouble.advice.as_ref().is_none_or(|advice| seen.insert(advice.clone())));
    found
}

/// What all rules look at.
struct Look<'a> {
    inventory: &'a Inventory,
    observed: &'a Observed,
    cluster: &'a ClusterName,
    /// `None` if no server with a founded ring answers.
    ring: Option<RingFacts<'a>>,
}

impl<'a> Look<'a> {
    fn of(inventory: &'a Inventory, observed: &'a Observed, cluster: &'a ClusterName) -> Look<'a> {
        Look { inventory, observed, cluster, ring: RingFacts::of(inventory, observed, cluster) }
    }

    /// Every tablet has servers enough that take a write.
    fn has_quorum(&self) -> bool {
        self.ring.as_ref().is_some_and(|ring| ring.tolerates().is_some() && ring.trouble().is_none())
    }

    /// So few servers run that tablets have no leader.
    fn has_lost_majority(&self) -> bool {
        match &self.ring {
            Some(ring) => ring.trouble().is_some(),
            None => !self.is_answered(),
        }
    }

    /// Some server's daemon answers.
    fn is_answered(&self) -> bool {
        let servers = self.inventory.servers_of(self.cluster);
        servers.iter().any(|node| self.observed.node(node).is_some_and(|view| view.status.is_some()))
    }

    /// What a server has measured.
    fn health(&self, number: MemberNo) -> Option<&Health> {
        let status = self.observed.node(&NodeName::Server(self.cluster.clone(), number))?.status.as_ref()?;
        match &status.role {
            RoleStatus::Server(said) => said.health.as_ref(),
            RoleStatus::Slave(_) => None,
        }
    }

    fn host_of(&self, node: &NodeName) -> HostAddress {
        self.inventory.host_of(node).expect("a node of this inventory")
    }
}

/// All that is wrong with each of these slaves, the worst first; nothing if its host was not asked.
pub fn troubles_of_slaves(
    inventory: &Inventory,
    observed: &Observed,
    ids: &[SlaveId],
) -> BTreeMap<SlaveId, Vec<Trouble>> {
    let mut looks = BTreeMap::new();
    let troubles = |id: &SlaveId| {
        let cluster = &inventory.slaves.get(id)?.cluster;
        let look = looks.entry(cluster).or_insert_with(|| Look::of(inventory, observed, cluster));
        Some((*id, slave::slave(look, *id)))
    };
    ids.iter().filter_map(troubles).collect()
}

/// All that is wrong with a cluster, its servers and its slaves, the worst first. *Invariant:* only about
/// hosts that were asked.
pub fn troubles_of(inventory: &Inventory, observed: &Observed, cluster: &ClusterName) -> Vec<Trouble> {
    let look = Look::of(inventory, observed, cluster);
    let mut found = match cluster::at_rest(&look) {
        Some(rest) => vec![rest],
        None => {
            let mut found: Vec<Trouble> = cluster::cluster(&look);
            found.extend(replicas::replicas(&look));
            found.extend(inventory.servers_of(cluster).iter().flat_map(|node| server::server(&look, node)));
            found.extend(inventory.slaves_of(cluster).into_iter().flat_map(|id| slave::slave(&look, id)));
            found
        }
    };
    found.extend(slave::strangers(&look));
    // What is as bad or worse about the same server says more.
    let is_told = |slow: &Trouble| {
        found.iter().any(|known| known.subject == slow.subject && known.severity <= slow.severity)
    };
    let slow = slow::slow(&look);
    let slow: Vec<Trouble> = slow.into_iter().filter(|slow| !is_told(slow)).collect();
    found.extend(slow);
    found.extend(distance::far_apart(&look));
    found.sort_by_key(|trouble| trouble.severity);
    found
}
