//! Observes a site as the shell does before it makes a plan, and waits until its cluster has settled.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dkc::fleet::{Asker, Fleet, Secret};
use dkc::observe::{Scope, observe};
use dkc_base::ids::{ClusterName, MemberNo};
use dkc_cluster::ring::{Node, ServiceState};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::forecast::{Assessment, Domain, assess};
use dkc_inventory::ring_facts::RingFacts;

use super::site::{Site, WAIT_MAX};

/// The timeout of a daemon's reply.
const REPLY_MAX: Duration = Duration::from_secs(30);
/// The pause between two observations.
const PAUSE: Duration = Duration::from_millis(500);

pub fn c0() -> ClusterName {
    "c0".parse().expect("a cluster name")
}

/// One observation of all hosts.
pub struct View {
    pub inventory: Inventory,
    pub observed: ObservedState,
    /// The part of the cluster's assessment that [`of_ring`] keeps.
    pub ring: Assessment,
    /// The members of the ring. It is empty if no server runs.
    pub members: Vec<Member>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub number: MemberNo,
    pub host: String,
    pub zone: String,
    pub is_in_service: bool,
    /// Whether its daemon answered.
    pub is_running: bool,
}

impl Member {
    pub fn domains(&self) -> [Domain; 2] {
        [Domain::Host(self.host.parse().expect("a host")), Domain::Zone(self.zone.clone())]
    }
}

impl View {
    /// Waits until the cluster has settled.
    #[track_caller]
    pub fn settled(site: &Site) -> View {
        View::settled_as(site, None)
    }

    /// Waits until the cluster has settled with this assessment of its ring.
    #[track_caller]
    pub fn settled_as(site: &Site, wanted: Option<&Assessment>) -> View {
        let started = Instant::now();
        loop {
            let view = View::of(site);
            let unsettled = view.unsettled();
            if unsettled.is_none() && wanted.is_none_or(|wanted| *wanted == view.ring) {
                return view;
            }
            assert!(
                started.elapsed() < WAIT_MAX,
                "{}\nexpected: {wanted:?}\nreal:          {:?}\n{}",
                unsettled.as_deref().unwrap_or("the cluster has settled in another state"),
                view.ring,
                site.loopback.dkc("status cluster -n c0").stdout
            );
            std::thread::sleep(PAUSE);
        }
    }

    pub fn has_quorum(&self) -> bool {
        self.ring.tolerates.is_some()
    }

    fn of(site: &Site) -> View {
        let inventory = site.inventory();
        let scope = Scope { is_supervised: true, ..Scope::of(inventory.hosts.keys().cloned(), REPLY_MAX) };
        let observed = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let fleet = Fleet::new(Arc::new(NoTerminal));
            let observed = observe(&fleet, &inventory, &scope).await;
            fleet.close().await;
            observed
        });
        let member = |node: &Node| Member {
            number: node.number,
            host: node.address.host.to_string(),
            zone: node.zone.clone().expect("every host has a zone"),
            is_in_service: node.in_ring == ServiceState::ServiceIn,
            is_running: has_answered(&observed, &NodeName::Server(c0(), node.number)),
        };
        let facts = RingFacts::of(&inventory, &observed, &c0());
        let members = facts.iter().flat_map(|facts| &facts.view.ring.nodes).map(member).collect();
        let ring = of_ring(assess(&inventory, &observed, &c0()));
        View { inventory, observed, ring, members }
    }

    /// Returns why the cluster's state may still change without a command.
    fn unsettled(&self) -> Option<String> {
        let Some(facts) = RingFacts::of(&self.inventory, &self.observed, &c0()) else {
            let runs = self.inventory.servers_of(&c0()).iter().any(|node| has_answered(&self.observed, node));
            return runs.then(|| "servers run, but report no ring".into());
        };
        for (node, member) in facts.view.ring.nodes.iter().zip(&self.members) {
            if facts.is_up(node.node_id) != member.is_running {
                return Some(format!("the servers have not noticed the state of No.{}", node.number));
            }
            if member.is_running && !facts.takes_writes(node.node_id) {
                return Some(format!("No.{} does not accept writes", node.number));
            }
        }
        let busy = facts.trouble().or(facts.view.merge.is_some().then(|| "replicas move".into()));
        busy.filter(|_| self.has_quorum())
    }
}

/// Keeps the measures of the ring. A cluster has none if no server runs, because none reports the ring.
pub fn of_ring(all: Assessment) -> Assessment {
    if all.running == 0 {
        return Assessment::default();
    }
    Assessment {
        members: all.members,
        in_service: all.in_service,
        running: all.running,
        down: all.down,
        tablets: all.tablets,
        replicas: all.replicas,
        replicas_wanted: all.replicas_wanted,
        tolerates: all.tolerates,
        groups_without_quorum: all.groups_without_quorum,
        critical: all.critical,
        only: all.only,
        ..Assessment::default()
    }
}

fn has_answered(observed: &ObservedState, node: &NodeName) -> bool {
    observed.node(node).is_some_and(|view| view.status.is_some())
}

/// Local hosts need no login, so this terminal never has to ask a question.
struct NoTerminal;

impl Asker for NoTerminal {
    fn is_terminal(&self) -> bool {
        false
    }

    fn secret(&self, _: &str) -> Option<Secret> {
        None
    }

    fn confirm(&self, _: &str, _: bool) -> bool {
        false
    }
}
