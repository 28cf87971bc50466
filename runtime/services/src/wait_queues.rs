//! Keeps the wait queues of clients that are blocked on a key, such as by `BLPOP`.
//!
//! Waiters are ordered by arrival, across all slaves. Only the leader has the queues. A client's ticket is
//! its number in that order. It keeps its position after a failover by presenting the ticket to the new
//! leader.
//!
//! *Invariant:* a wait queue only decides which client is woken. The pop is a write like any other. Every
//! waiter expires, so a client that has vanished delays the others only briefly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long a client keeps its position in a queue after its query was answered, so that it has time to ask
/// again or to pop.
pub(crate) const KEPT: Duration = Duration::from_millis(200);

/// Identifies a wait queue by the fingerprint of a key and a number. Clients with the same number compete for
/// the key's elements. The number is 0, except for streams, where each consumer group and each plain reader
/// has its own. A queue whose number is a client's ticket wakes that client at every change of the key.
pub type WaitQueueId = (u64, u64);

/// One client's position in a wait queue.
struct Waiter {
    until: Instant,
    /// Whether the client has been notified that it may pop.
    is_notified: bool,
    wake: Arc<Notify>,
}

/// The waiters of one queue, ordered by ticket.
type WaitQueue = BTreeMap<u64, Waiter>;

/// The wait queues of one tablet.
#[derive(Default)]
pub struct WaitQueues(Mutex<WaitQueuesState>);

#[derive(Default)]
struct WaitQueuesState {
    lines: BTreeMap<WaitQueueId, WaitQueue>,
    last_ticket: u64,
    /// The number of waiters that were added since the last sweep for expired waiters. `enter` sweeps all
    /// queues once this number is large enough to amortise the cost.
    entered: usize,
}

fn wake_next(line: &mut WaitQueue) {
    let now = Instant::now();
    while let Some(ended) = line.first_entry().filter(|first| first.get().until <= now) {
        ended.remove();
    }
    if let Some(next) = line.values().find(|place| !place.is_notified && place.until > now) {
        next.wake.notify_one();
    }
}

/// Removes a waiter before it expires. The next waiter sleeps until that expiry, so it is woken to check its
/// position again.
fn remove(line: &mut WaitQueue, ticket: u64) -> Option<Waiter> {
    let (removed, now) = (line.remove(&ticket)?, Instant::now());
    if let Some((_, behind)) = line.range(ticket..).find(|(_, place)| place.until > now) {
        behind.wake.notify_one();
    }
    Some(removed)
}

impl WaitQueues {
    /// Returns a new ticket, which is larger than all earlier ones. Tickets are based on the time, so that
    /// tickets from different leaders are comparable.
    pub fn ticket(&self, now_ms: u64) -> u64 {
        let mut waiting = self.0.lock();
        waiting.last_ticket = (waiting.last_ticket + 1).max(now_ms.saturating_mul(1000));
        waiting.last_ticket
    }

    /// Waits until the client may pop, and returns false if `until` comes first. The client keeps its
    /// position until `kept_until`. `has_element` tests the key at an index of `queues`.
    ///
    /// A pop takes from the first of its keys that has an element. The client must therefore be at the front
    /// of that key's queue, or it would take the element of an earlier client.
    pub(crate) async fn wait_for_turn(
        &self,
        queues: &[WaitQueueId],
        ticket: u64,
        until: Instant,
        kept_until: Instant,
        has_element: impl Fn(usize) -> bool,
    ) -> bool {
        let mut entered = queues.to_vec();
        let mut wake = self.enter(&entered, ticket, kept_until);
        while Instant::now() < until && self.is_current(queues, ticket, &wake) {
            let ahead: Vec<Option<Instant>> = queues.iter().map(|id| self.ahead(*id, ticket)).collect();
            let available = (0..queues.len()).find(|place| ahead[*place].is_none() && has_element(*place));
            if let Some(available) = available {
                let source = (0..available).find(|place| has_element(*place)).unwrap_or(available);
                if ahead[source].is_none() {
                    self.tell(&entered, ticket, queues[source]);
                    return true;
                }
                // The client may pop once that key is empty, but the key's queue wakes only its front.
                let own_queue = (queues[source].0, ticket);
                if !entered.contains(&own_queue) {
                    entered.push(own_queue);
                    wake = self.enter(&entered, ticket, kept_until);
                    continue;
                }
            }
            let next = ahead.into_iter().flatten().fold(until, Instant::min);
            let _ = tokio::time::timeout_at(next, wake.notified()).await;
        }
        false
    }

    /// Returns false if the client has left, or has sent a newer query than the one with this signal.
    fn is_current(&self, queues: &[WaitQueueId], ticket: u64, wake: &Arc<Notify>) -> bool {
        let waiting = self.0.lock();
        let place = queues.first().and_then(|id| waiting.lines.get(id)?.get(&ticket));
        place.is_some_and(|place| Arc::ptr_eq(&place.wake, wake))
    }

    /// Removes a client from these queues, ends its query, and lets the next clients check the keys.
    pub(crate) fn leave(&self, queues: &[WaitQueueId], ticket: u64) {
        let mut waiting = self.0.lock();
        for id in queues {
            if let Some(line) = waiting.lines.get_mut(id)
                && let Some(place) = remove(line, ticket)
            {
                place.wake.notify_one();
                wake_next(line);
            }
        }
    }

    /// Adds a client to these queues until `until`, and returns the signal that wakes it.
    pub fn enter(&self, lines: &[WaitQueueId], ticket: u64, until: Instant) -> Arc<Notify> {
        let (waiting, wake) = (&mut *self.0.lock(), Arc::new(Notify::new()));
        waiting.entered += lines.len();
        if waiting.entered > waiting.lines.len().max(1024) {
            let now = Instant::now();
            waiting.lines.values_mut().for_each(|line| line.retain(|_, place| place.until > now));
            waiting.lines.retain(|_, line| !line.is_empty());
            waiting.entered = 0;
        }
        for id in lines {
            waiting
                .lines
                .entry(*id)
                .or_default()
                .insert(ticket, Waiter { until, is_notified: false, wake: wake.clone() });
        }
        wake
    }

    /// Returns when the nearest unexpired waiter ahead of `ticket` expires, or `None` if there is none and it
    /// is this client's turn. If all clients watched the first waiter, each expiry would wake them all.
    fn ahead(&self, id: WaitQueueId, ticket: u64) -> Option<Instant> {
        let (mut waiting, now) = (self.0.lock(), Instant::now());
        let line = waiting.lines.get_mut(&id)?;
        loop {
            let (&nearest, place) = line.range(..ticket).next_back()?;
            if place.until > now {
                return Some(place.until);
            }
            line.remove(&nearest);
        }
    }

    /// Records that the client is being notified of an element in the queue `ready`, and removes it from its
    /// other queues. It keeps its position in `ready` until the key changes, or for [`KEPT`] at most.
    pub fn tell(&self, lines: &[WaitQueueId], ticket: u64, ready: WaitQueueId) {
        let mut waiting = self.0.lock();
        for id in lines {
            let Some(line) = waiting.lines.get_mut(id) else { continue };
            if let Some(place) = remove(line, ticket).filter(|_| *id == ready) {
                line.insert(ticket, Waiter { until: Instant::now() + KEPT, is_notified: true, ..place });
            }
            wake_next(line);
        }
    }

    /// Wakes the next waiter in every queue.
    pub fn changed_all(&self) {
        let keys: Vec<u64> = self.0.lock().lines.keys().map(|(key, _)| *key).collect();
        self.changed(keys.into_iter());
    }

    /// Wakes the next waiter in each queue of the changed keys, which are given by fingerprint. Waiters at
    /// the front that have expired or were already told to pop are removed first.
    pub fn changed(&self, keys: impl Iterator<Item = u64>) {
        let lines = &mut self.0.lock().lines;
        if lines.is_empty() {
            return;
        }
        let now = Instant::now();
        for key in keys {
            lines
                .extract_if((key, 0)..=(key, u64::MAX), |_, line| {
                    while let Some(done) =
                        line.first_entry().filter(|first| first.get().is_notified || first.get().until <= now)
                    {
                        done.remove();
                    }
                    wake_next(line);
                    line.is_empty()
                })
                .for_each(drop);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll(client: Pin<&mut impl Future<Output = bool>>) -> Poll<bool> {
        client.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_leaves_passes_its_turn_on() {
        let (queues, ids, until) = (WaitQueues::default(), [(1, 0)], Instant::now() + KEPT);
        let is_filled = Cell::new(false);
        let has_element = |_: usize| is_filled.get();
        let mut first = pin!(queues.wait_for_turn(&ids, 1, until, until, has_element));
        let mut second = pin!(queues.wait_for_turn(&ids, 2, until, until, has_element));
        let mut third = pin!(queues.wait_for_turn(&ids, 3, until, until, has_element));
        assert_eq!([poll(first.as_mut()), poll(second.as_mut()), poll(third.as_mut())], [Poll::Pending; 3]);

        // The first client leaves before its wake-up, and the second one after it.
        queues.leave(&ids, 1);
        is_filled.set(true);
        queues.changed([1].into_iter());
        assert_eq!([poll(first), poll(second)], [Poll::Ready(false), Poll::Ready(true)]);
        assert_eq!(poll(third.as_mut()), Poll::Pending);
        queues.leave(&ids, 2);
        assert_eq!(poll(third), Poll::Ready(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_takes_over_from_a_vanished_one_when_the_client_between_them_has_left() {
        let (queues, ids, start) = (WaitQueues::default(), [(1, 0)], Instant::now());
        queues.enter(&ids, 1, start + KEPT);
        queues.enter(&ids, 2, start + 5 * KEPT);
        let mut third = pin!(queues.wait_for_turn(&ids, 3, start + 9 * KEPT, start + 9 * KEPT, |_| true));
        assert_eq!(poll(third.as_mut()), Poll::Pending);
        queues.leave(&ids, 2);
        assert_eq!((third.await, start.elapsed()), (true, KEPT));
    }

    #[tokio::test(start_paused = true)]
    async fn no_two_clients_watch_for_the_same_expiry() {
        let (queues, start) = (WaitQueues::default(), Instant::now());
        let until = |ticket| start + Duration::from_millis(ticket);
        (1..=100).for_each(|ticket| drop(queues.enter(&[(1, 0)], ticket, until(ticket))));
        assert!((2..=100).all(|ticket| queues.ahead((1, 0), ticket) == Some(until(ticket - 1))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_blocked_on_two_keys_does_not_overtake_an_earlier_client() {
        let (queues, ids, until) = (WaitQueues::default(), [(1, 0), (2, 0)], Instant::now() + KEPT);
        let is_filled = Cell::new([false, false]);
        let has_element = |place: usize| is_filled.get()[place];
        let mut first = pin!(queues.wait_for_turn(&ids, 1, until, until, has_element));
        let mut second = pin!(queues.wait_for_turn(&ids[..1], 2, until, until, has_element));
        let mut third = pin!(queues.wait_for_turn(&ids, 3, until, until, has_element));
        assert_eq!([poll(first.as_mut()), poll(second.as_mut()), poll(third.as_mut())], [Poll::Pending; 3]);

        is_filled.set([true, true]);
        queues.changed([1, 2].into_iter());
        assert_eq!(poll(first), Poll::Ready(true));
        assert_eq!([poll(second.as_mut()), poll(third.as_mut())], [Poll::Pending; 2]);

        // The first client empties key 1. The third is woken although the second is still ahead of it there.
        is_filled.set([false, true]);
        queues.changed([1].into_iter());
        assert_eq!([poll(second), poll(third)], [Poll::Pending, Poll::Ready(true)]);
    }
}
