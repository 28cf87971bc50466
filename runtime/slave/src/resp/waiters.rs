//! Limits how many blocked clients of a pair poll the leader for the same elements.
//!
//! The leader wakes competing clients in the order of their tickets, so only those at the *front* need to be
//! in its queue. The others wait here and cause no requests. They keep their tickets, and with them their
//! order among the clients of other slaves.
//!
//! *Invariant:* a client is woken when it reaches the front. It cannot have missed an element, because the
//! leader checks the keys at the start of each poll.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::Operation;
use dkc_kv::codec::pack;
use dkc_kv::operation::{Act, StreamAct};
use dkc_platform::clock::of_servers;
use dkc_platform::random;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The number of clients at the front. They pop one after the other, which leaves their successors enough
/// time to enter the leader's queue.
const FRONT_CLIENTS: usize = 64;

/// A client's ticket and its id. Two leaders can issue the same ticket.
type Rank = (u64, u64);
type Queue = BTreeMap<Rank, Arc<Notify>>;

/// The blocked clients of a pair.
#[derive(Default)]
pub(super) struct Waiters {
    /// The clients by their encoded namespace and readiness checks.
    queues: Mutex<BTreeMap<Bytes, Queue>>,
    last_ticket: Mutex<u64>,
}

/// Keeps a client in its queue until it is dropped.
pub(super) struct Waiter<'a> {
    all: &'a Waiters,
    queue_id: Bytes,
    rank: Rank,
    advanced: Arc<Notify>,
}

impl Waiters {
    /// Returns the ticket of a client that waits at several leaders. Like a leader's ticket, it is the time
    /// in microseconds. Its last digits are random, so that it rarely equals the ticket of another node.
    pub(crate) fn new_ticket(&self) -> u64 {
        let mut last = self.last_ticket.lock();
        *last = (*last + 1).max(of_servers::now_ms().saturating_mul(1000) + 100 + random::unique_u64() % 800);
        *last
    }

    /// Adds a client. Returns `None` for `XREAD`, whose clients do not compete, because it consumes nothing.
    pub(crate) fn enter(
        &self,
        namespace: &Namespace,
        checks: &[Operation],
        rank: Rank,
    ) -> Option<Waiter<'_>> {
        if checks.iter().any(|check| matches!(check.act, Act::Stream(StreamAct::Read { .. }))) {
            return None;
        }
        let (queue_id, advanced) = (pack(&(namespace, checks)), Arc::new(Notify::new()));
        self.queues.lock().entry(queue_id.clone()).or_default().insert(rank, advanced.clone());
        Some(Waiter { all: self, queue_id, rank, advanced })
    }
}

impl Waiter<'_> {
    pub(crate) fn is_at_front(&self) -> bool {
        self.all.queues.lock()[&self.queue_id]
            .keys()
            .nth(FRONT_CLIENTS)
            .is_none_or(|behind| self.rank < *behind)
    }

    pub(crate) async fn until_at_front(&self) {
        while !self.is_at_front() {
            self.advanced.notified().await;
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queues = self.all.queues.lock();
        let Some(queue) = queues.get_mut(&self.queue_id) else { return };
        queue.remove(&self.rank);
        if queue.is_empty() {
            queues.remove(&self.queue_id);
        } else if let Some(advanced) = queue.values().nth(FRONT_CLIENTS - 1) {
            advanced.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::operation::KeyAct;
    use futures::FutureExt;

    use super::*;

    #[test]
    fn only_the_earliest_clients_of_a_key_poll_and_each_departure_wakes_the_next() {
        let waiters = Waiters::default();
        let enter = |namespace: &str, key: &'static str, ticket: u64| {
            let check = Operation { key: key.into(), act: Act::Key(KeyAct::Exists { others: Vec::new() }) };
            waiters.enter(&namespace.parse().unwrap(), &[check], (ticket, 0)).unwrap()
        };
        let late = [1000, 1001, 1002].map(|ticket| enter("a", "jobs", ticket));
        let mut front: Vec<_> = (0..FRONT_CLIENTS as u64).map(|ticket| enter("a", "jobs", ticket)).collect();
        assert!(front.iter().all(Waiter::is_at_front));
        assert!(enter("a", "other", 2000).is_at_front() && enter("b", "jobs", 2000).is_at_front());

        let mut waits = late.each_ref().map(|waiter| Box::pin(waiter.until_at_front()));
        assert_eq!(waits.each_mut().map(|wait| wait.now_or_never().is_some()), [false; 3]);
        front.truncate(FRONT_CLIENTS - 2);
        assert_eq!(waits.map(|wait| wait.now_or_never().is_some()), [true, true, false]);
        drop((front, late));
        assert!(waiters.queues.lock().is_empty());
    }

    #[test]
    fn plain_readers_of_a_stream_do_not_wait_for_each_other() {
        let act = Act::Stream(StreamAct::Read { others: Vec::new(), after: vec![None], count: 1 });
        let checks = [Operation { key: "events".into(), act }];
        assert!(Waiters::default().enter(&Namespace::default(), &checks, (1, 1)).is_none());
    }
}
