//! Delays the clients' writes to some tablets, so that a read-only transaction finds its keys unchanged.
//! Locks would do the same, but they start state format 11.
//!
//! A pause exists only in memory. Correctness does not depend on it, because the transaction still confirms
//! its reads. A write waits only for the pauses that it finds on arrival, so readers cannot starve it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, NodeId, TabletId};
use dkc_cluster::ring::TabletPlace;
use dkc_cluster::wire::Answer;
use dkc_kv::codec::{pack, unpack};
use dkc_platform::retry::backoff;
use dkc_platform::{random, task};
use dkc_raft::{Group, QueuedWrite, Transport};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::commit::RESTART_PAUSES;
use crate::state::replicas::Replicas;

/// The prefix of the `PeerControl` request. The packed id, length in milliseconds and tablets follow.
const PAUSE: &[u8] = b"\x01pause";
/// The reply of a server whose data has no state format 11 yet.
const PAUSED: &[u8] = b"\x01paused";
/// The reply of a server that has the format. Release 0.3.0 gives neither reply, and pauses nothing.
const FORMAT_STARTED: &[u8] = b"\x01started";
/// The attempts to read during one pause. After them, the writers get their turn.
const READS_MAX: u32 = 16;
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The longest delay of one write, however often a reader renews its pause.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The memory for delayed writes. One request counts at most half of it.
const DELAYED_MAX_BYTES: usize = 16 * 1024 * 1024;
/// The bytes that a delayed write counts in addition to its payload.
const WRITE_BYTES: usize = 512;

struct Pause {
    tablets: Vec<TabletId>,
    until: watch::Sender<Instant>,
}

/// The pauses on this server, by id.
#[derive(Default)]
struct Table {
    all: Mutex<BTreeMap<u64, Pause>>,
    /// Lets writes skip the mutex.
    has_any: AtomicBool,
}

impl Table {
    /// Starts or renews a pause. A length of zero ends it.
    fn set(&self, id: u64, tablets: Vec<TabletId>, length: Duration) {
        let (mut all, until) = (self.all.lock(), Instant::now() + length.min(PAUSE_MAX));
        let pause = all.entry(id).or_insert_with(|| Pause { tablets, until: watch::channel(until).0 });
        pause.until.send_replace(until);
        self.forget_ended(&mut all);
    }

    fn forget_ended(&self, all: &mut BTreeMap<u64, Pause>) {
        all.retain(|_, pause| *pause.until.borrow() > Instant::now());
        self.has_any.store(!all.is_empty(), Ordering::Relaxed);
    }

    fn of(&self, group: GroupId) -> Vec<watch::Receiver<Instant>> {
        let mut all = self.all.lock();
        self.forget_ended(&mut all);
        let covers = |pause: &&Pause| pause.tablets.iter().any(|tablet| tablet.group() == group);
        all.values().filter(covers).map(|pause| pause.until.subscribe()).collect()
    }
}

async fn await_ends(pauses: Vec<watch::Receiver<Instant>>) {
    for mut pause in pauses {
        loop {
            let until = *pause.borrow_and_update();
            let Ok(Ok(())) = timeout_at(until, pause.changed()).await else { break };
        }
    }
}

/// Requests pauses from servers, and applies them on this server.
pub struct WritePauses {
    transport: Arc<Transport>,
    replicas: Arc<Replicas>,
    table: Table,
    memory: Arc<Semaphore>,
}

/// One transaction's pause on all servers of its tablets. Dropping it resumes the writes.
pub struct RequestedPause {
    length: watch::Sender<Duration>,
    replies: Arc<Replies>,
}

/// The servers' replies to a requested pause.
#[derive(Default)]
struct Replies {
    has_format_started: AtomicBool,
}

impl Replies {
    fn note(&self, reply: Option<&[u8]>) {
        self.has_format_started.fetch_or(reply == Some(FORMAT_STARTED), Ordering::Relaxed);
    }
}

impl RequestedPause {
    /// Repeats `attempt` until it has an answer, or tells the slave to retry. Returns `None` if the
    /// transaction may take locks, because a server's format already prevents the rollback.
    pub async fn read<F: Future<Output = Option<Answer>>>(self, attempt: impl Fn() -> F) -> Option<Answer> {
        for failures in 0..READS_MAX {
            // The writes that were queued before the pause need time to finish.
            sleep(backoff(RESTART_PAUSES.0, failures, RESTART_PAUSES.1)).await;
            let answer = attempt().await;
            if answer.is_some() || self.replies.has_format_started.load(Ordering::Relaxed) {
                return answer;
            }
            // Sending the same length again renews the pause.
            self.length.send_modify(|_| {});
        }
        Some(Answer::Busy)
    }
}

impl WritePauses {
    pub fn new(transport: Arc<Transport>, replicas: Arc<Replicas>) -> WritePauses {
        let memory = Arc::new(Semaphore::new(DELAYED_MAX_BYTES));
        WritePauses { transport, replicas, table: Table::default(), memory }
    }

    /// Asks all voters of the tablets for a pause, because any of them may lead. It awaits no reply.
    pub fn request(self: &Arc<Self>, places: &[&TabletPlace], length: Duration) -> RequestedPause {
        let mut by_server = BTreeMap::<NodeId, Vec<TabletId>>::new();
        for place in places {
            place.voters.iter().for_each(|node| by_server.entry(*node).or_default().push(place.tablet));
        }
        let pause = RequestedPause { length: watch::channel(length).0, replies: Arc::default() };
        let id = random::unique_u64();
        for (node, tablets) in by_server {
            let (pauses, replies) = (self.clone(), pause.replies.clone());
            let mut lengths = pause.length.subscribe();
            task::spawn(async move {
                loop {
                    let length = *lengths.borrow_and_update();
                    replies.note(pauses.ask(node, id, &tablets, length).await.as_deref());
                    let Ok(()) = lengths.changed().await else { break };
                }
                pauses.ask(node, id, &tablets, Duration::ZERO).await;
            });
        }
        pause
    }

    async fn ask(&self, node: NodeId, id: u64, tablets: &[TabletId], length: Duration) -> Option<Bytes> {
        let body = [PAUSE, &pack(&(id, length.as_millis() as u64, tablets))[..]].concat();
        if node == self.replicas.node() {
            return self.answer(&body);
        }
        self.transport.ask_control(node, body.into(), REPLY_TIMEOUT).await.ok()
    }

    /// Answers a request for a pause. Returns `None` for other messages.
    pub fn answer(&self, body: &[u8]) -> Option<Bytes> {
        let packed = body.strip_prefix(PAUSE)?;
        let (id, length_ms, tablets) = unpack(packed, "write pause").ok()?;
        let has_started = self.replicas.tablets().iter().any(|group| group.machine.uses_transactions());
        self.table.set(id, tablets, Duration::from_millis(if has_started { 0 } else { length_ms }));
        Some(Bytes::from_static(if has_started { FORMAT_STARTED } else { PAUSED }))
    }

    /// Returns whether writes must go through [`Self::write_after_pauses`].
    #[inline]
    pub fn has_any(&self) -> bool {
        self.table.has_any.load(Ordering::Relaxed)
    }

    /// Queues a write or a run once the tablet's current pauses have ended.
    pub fn write_after_pauses(&self, group: Arc<Group>, run: Vec<QueuedWrite>) {
        let pauses = self.table.of(group.id);
        // The reader may be waiting for the locks of the transaction to which a step belongs.
        if pauses.is_empty() || run.iter().any(|write| write.item.write.step().is_some()) {
            return group.write_run(run.into_iter());
        }
        let bytes: usize = run.iter().map(|write| WRITE_BYTES + write.item.write.payload_bytes()).sum();
        let counted = bytes.min(DELAYED_MAX_BYTES / 2) as u32;
        let Ok(memory) = self.memory.clone().try_acquire_many_owned(counted) else {
            return run.into_iter().for_each(|write| write.respond.send(Answer::Busy));
        };
        task::spawn(async move {
            let _ = timeout_at(Instant::now() + DELAY_MAX, await_ends(pauses)).await;
            group.write_run(run.into_iter());
            drop(memory);
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_waits_only_for_earlier_pauses_of_its_tablet_and_an_abandoned_pause_ends() {
        let (table, tablet, second) = (Table::default(), TabletId(1), Duration::from_secs(1));
        table.set(1, vec![tablet], second);
        assert!(table.of(TabletId(2).group()).is_empty());
        let mut write = Box::pin(await_ends(table.of(tablet.group())));
        assert!((&mut write).now_or_never().is_none());
        table.set(1, vec![tablet], 3 * second);
        tokio::time::sleep(2 * second).await;
        assert!((&mut write).now_or_never().is_none(), "the pause was renewed");

        table.set(2, vec![tablet], second);
        table.set(1, vec![tablet], Duration::ZERO);
        assert!(write.now_or_never().is_some());
        await_ends(table.of(tablet.group())).await;
        assert!(table.of(tablet.group()).is_empty() && !table.has_any.load(Ordering::Relaxed));
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_keeps_failing_takes_locks_only_if_a_server_has_started_the_format() {
        let (silent, without_pauses) = (None, Some(&b"unknown request"[..]));
        for (replies, want) in [
            ([Some(PAUSED), Some(PAUSED)], Some(Answer::Busy)),
            ([Some(PAUSED), without_pauses], Some(Answer::Busy)),
            ([Some(PAUSED), silent], Some(Answer::Busy)),
            ([Some(FORMAT_STARTED), without_pauses], None),
        ] {
            let (length, renewals) = watch::channel(PAUSE_MAX);
            let pause = RequestedPause { length, replies: Arc::default() };
            replies.into_iter().for_each(|reply| pause.replies.note(reply));
            assert_eq!(pause.read(|| async { None }).await, want, "{replies:?}");
            assert!(renewals.has_changed().is_err(), "the pause has ended");
        }
    }
}
