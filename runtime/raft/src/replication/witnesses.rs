//! Asks other servers for their terms, so that a leader can confirm a read without a clock.
//!
//! If a majority of the voters is still in the leader's term after a read, no later leader can have
//! acknowledged a write that the read missed. Heartbeats would show the same, but they pass through the Raft
//! tasks of all replicas, once for each tablet. A [`Kind::TermQuery`] is answered by the connection's task,
//! goes only to as many voters as are needed, and serves the waiting reads of all tablets.
//!
//! *Invariant (L1):* a term is delivered only to a caller that had asked for it before the query was sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use dkc_base::ids::{GroupId, NodeId};
use dkc_base::mutant::Mutant;
use dkc_cluster::wire::{Frame, Kind, WIRE_VERSION_WITNESSES};
use dkc_net::{Link, NetError, Receive};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A server that is not needed is asked again after this time, because it may have become the fastest.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a query, and the round trip that is recorded for a failed one.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// A confirmation is late after this time, plus a few of the usual round trips.
const PATIENCE_MIN: Duration = Duration::from_millis(10);

/// The other servers, as witnesses for all groups of this server.
#[derive(Default)]
pub(crate) struct Witnesses(Mutex<BTreeMap<NodeId, Arc<Witness>>>);

#[derive(Default)]
struct Witness(Mutex<State>);

#[derive(Default)]
struct State {
    /// The questions for the next query.
    queued: Vec<Question>,
    /// When the last query was sent.
    asked_at: Option<Instant>,
    is_asking: bool,
    /// A moving average.
    round_trip: Duration,
}

struct Question {
    group: GroupId,
    term: u64,
    tally: Arc<Mutex<Tally>>,
}

/// The progress of one confirmation. It fails when its last question is dropped.
struct Tally {
    missing: usize,
    confirmed: Option<oneshot::Sender<()>>,
}

/// A confirmation that is under way.
pub(crate) struct Confirmation {
    /// Closes without a value if too few witnesses are in the term.
    pub confirmed: oneshot::Receiver<()>,
    /// The time after which the caller should also try another way.
    pub patience: Duration,
}

impl Witnesses {
    /// Asks whether at least `needed` of these servers are in this term of the group.
    pub(crate) fn confirm(
        &self,
        (group, term): (GroupId, u64),
        voters: &[NodeId],
        needed: usize,
        link_to: impl Fn(NodeId) -> Option<Arc<Link>>,
    ) -> Confirmation {
        let now = Instant::now();
        let mut ranked: Vec<_> = {
            let mut all = self.0.lock();
            let rank = |node: &NodeId| {
                let witness = all.entry(*node).or_default().clone();
                let (delay, is_due) = witness.0.lock().outlook(now);
                (delay, is_due, *node, witness)
            };
            voters.iter().map(rank).collect()
        };
        ranked.sort_unstable_by_key(|(delay, _, node, _)| (*delay, *node));
        let usual = ranked.iter().take(needed).next_back().map_or(Duration::ZERO, |(delay, ..)| *delay);
        let (sender, confirmed) = oneshot::channel();
        let tally = Arc::new(Mutex::new(Tally { missing: needed, confirmed: Some(sender) }));
        for (rank, (_, is_due, node, witness)) in ranked.into_iter().enumerate() {
            if rank < needed || is_due {
                witness.ask(Question { group, term, tally: tally.clone() }, || link_to(node));
            }
        }
        Confirmation { confirmed, patience: PATIENCE_MIN + 4 * usual.min(QUERY_TIMEOUT / 16) }
    }

    /// Forgets the servers that have left.
    pub(crate) fn retain(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.0.lock().retain(|node, _| is_member(node));
    }
}

impl State {
    /// Returns the time that an answer will probably take, and whether that estimate should be renewed.
    fn outlook(&self, now: Instant) -> (Duration, bool) {
        let age = self.asked_at.map_or(PROBE_INTERVAL, |at| now.saturating_duration_since(at));
        if self.is_asking {
            (self.round_trip.max(age / 4), false)
        } else {
            (self.round_trip, age >= PROBE_INTERVAL)
        }
    }
}

impl Witness {
    fn ask(self: Arc<Self>, question: Question, link: impl FnOnce() -> Option<Arc<Link>>) {
        let mut state = self.0.lock();
        state.queued.push(question);
        if !std::mem::replace(&mut state.is_asking, true) {
            drop(state);
            self.send_queued(link());
        }
    }

    /// Sends the next query. The caller has set `is_asking`.
    fn send_queued(self: Arc<Self>, link: Option<Arc<Link>>) {
        let client = link.as_ref().and_then(|link| link.current().ok());
        let (now, mut state) = (Instant::now(), self.0.lock());
        let questions = std::mem::take(&mut state.queued);
        state.asked_at = Some(now);
        let Some(client) = client.filter(|client| client.wire_version() >= WIRE_VERSION_WITNESSES) else {
            (state.is_asking, state.round_trip) = (false, QUERY_TIMEOUT);
            return;
        };
        drop(state);
        let query = Box::new(Query { witness: self, link, questions, sent_at: now });
        client.submit_held(Kind::TermQuery, GroupId::META, now + QUERY_TIMEOUT, query, |query, out| {
            query.questions.iter().for_each(|question| out.put_u16(question.group.0));
        });
    }
}

struct Query {
    witness: Arc<Witness>,
    link: Option<Arc<Link>>,
    questions: Vec<Question>,
    sent_at: Instant,
}

impl Receive for Query {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        let Query { witness, link, questions, sent_at } = *self;
        let mut terms = answer.map(|frame| frame.body).unwrap_or_default();
        let has_next = {
            let mut state = witness.0.lock();
            if terms.is_empty() {
                state.queued.clear();
                state.round_trip = QUERY_TIMEOUT;
            } else if state.round_trip.is_zero() || state.round_trip == QUERY_TIMEOUT {
                state.round_trip = sent_at.elapsed();
            } else {
                state.round_trip = (state.round_trip * 7 + sent_at.elapsed()) / 8;
            }
            state.is_asking = !state.queued.is_empty();
            state.is_asking
        };
        if has_next {
            witness.send_queued(link);
        }
        for Question { term, tally, .. } in questions {
            let Ok(found) = terms.try_get_u64() else { return };
            if found == term || Mutant::WitnessTermIgnored.is_active() {
                tally.lock().count();
            }
        }
    }
}

impl Tally {
    fn count(&mut self) {
        self.missing = self.missing.saturating_sub(1);
        if let Some(confirmed) = self.confirmed.take_if(|_| self.missing == 0) {
            // The caller may have found another way meanwhile.
            let _ = confirmed.send(());
        }
    }
}

/// Returns the answer to a [`Kind::TermQuery`].
pub fn answer(mut query: Bytes, term_of: impl Fn(GroupId) -> Option<u64>) -> Vec<u8> {
    let groups = std::iter::from_fn(|| query.try_get_u16().ok());
    groups.flat_map(|group| term_of(GroupId(group)).unwrap_or(0).to_be_bytes()).collect()
}
