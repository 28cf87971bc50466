//! Keeps a blocked client in the wait queues of the leaders of its keys.
//!
//! A client whose keys are in several tablets waits in all of them with one ticket, so all queues agree on
//! the order of two clients. Each leader checks the keys at the start of a query, so a reply that the slave
//! drops loses no wake-up.
//!
//! *Invariant:* such a client leaves all queues when its command ends for any reason. The leaders then pass
//! an unused wake-up on. If that request is lost, the client's places expire within a second.

use std::collections::BTreeMap;
use std::sync::Arc;

use dkc_base::ids::Namespace;
use dkc_cluster::ring::slot_of;
use dkc_kv::channels::{LeaderQuery, LeaderQueryKind, Wait};
use dkc_kv::{Command, Key, Operation, Read};
use dkc_router::Call;

use super::Resp;
use crate::protocol::{Outcome, Service};

pub(super) struct LeaderQueues {
    service: Arc<Service<Resp>>,
    /// The queries with which the client leaves its queues. A wait in one slot needs none, because the leader
    /// removes a client when waking it.
    departures: Vec<Call>,
}

impl LeaderQueues {
    pub(crate) fn new(service: Arc<Service<Resp>>) -> LeaderQueues {
        LeaderQueues { service, departures: Vec::new() }
    }

    /// Waits in each tablet of the keys, and returns the first reply.
    pub(crate) async fn wait(&mut self, namespace: &Namespace, wait: Wait) -> Outcome {
        let slot = slot_of(namespace, &wait.looks[0].key);
        if wait.looks[1..].iter().all(|check| slot_of(namespace, &check.key) == slot) {
            return self.service.router.execute(query(namespace, wait)).await;
        }
        let groups = self.by_tablet(namespace, wait.looks);
        let ticket = Some(wait.ticket.unwrap_or_else(|| self.service.common.waiters.new_ticket()));
        let queries = |left_ms: Option<u64>| {
            groups.iter().map(move |looks| query(namespace, Wait { ticket, looks: looks.clone(), left_ms }))
        };
        self.departures = queries(Some(0)).map(Call::from).collect();
        let router = &self.service.router;
        let waits: Vec<_> = queries(wait.left_ms).map(|query| Box::pin(router.execute(query))).collect();
        futures::future::select_all(waits).await.0
    }

    /// Groups the checks by tablet, or by slot while the ring is unknown. An outdated ring only causes a
    /// needless pop, because a leader wakes a client at once for a key that it does not have.
    fn by_tablet(&self, namespace: &Namespace, checks: Vec<Operation>) -> Vec<Vec<Operation>> {
        let placement = self.service.router.placement();
        let mut groups: BTreeMap<_, Vec<Operation>> = BTreeMap::new();
        for check in checks {
            let key = Key { namespace: namespace.clone(), bytes: check.key.clone() };
            let tablet = placement.as_ref().map(|placement| placement.tablet_of(&key));
            groups.entry(tablet.ok_or_else(|| slot_of(namespace, &key.bytes))).or_default().push(check);
        }
        groups.into_values().collect()
    }
}

impl Drop for LeaderQueues {
    fn drop(&mut self) {
        if !self.departures.is_empty() {
            let (router, departures) = (self.service.router.clone(), std::mem::take(&mut self.departures));
            dkc_platform::task::spawn(async move { drop(router.execute_all(departures).await) });
        }
    }
}

fn query(namespace: &Namespace, wait: Wait) -> Command {
    let key = Key { namespace: namespace.clone(), bytes: wait.looks[0].key.clone() };
    Command::Read(Read::Channels(Box::new(LeaderQuery { key, question: LeaderQueryKind::Wait(wait) })))
}
