//! Sends the calls of one evaluation to the drafts of their tablets, and records them for the commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::wire::{Answer, REPLY_BOUNDED_MAX_BYTES};
use dkc_kv::change::packed_bytes;
use dkc_kv::codec::unpack;
use dkc_kv::operation::evaluated::{Check, Digest, DraftCall, DraftReport};
use dkc_kv::operation::transaction::{ReadStamp, TransactionStep};
use dkc_kv::{Command, Fault, Key, OPERATIONS_MAX_BYTES, Operation, Operations, Read, Reply, Value};
use dkc_platform::blocking::leave_runtime_if_large;
use dkc_raft::{QueuedRead, ReplySender};
use dkc_router::{Outcome, Placement, RouteError, Router};
use dkc_tablet::across::{AnswerUse, Call, DraftChanges};
use dkc_tablet::evaluation::ScriptAbort;
use futures::future::join_all;
use tokio::time::{Instant, timeout};

use crate::state::replicas::Replicas;
use crate::transactions::answer_room::AnswerMemory;
use crate::transactions::commit::{OVERTIME_MAX, Transaction, overtime_for};
use crate::transactions::parts::Part;
use crate::transactions::read_only::split_stamp;

/// The number of reads that confirm an evaluation at the same time.
const CONFIRMED_AT_ONCE: usize = 256;

/// The tablet and the namespace of a draft or a part.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(TabletId, Namespace);

impl Place {
    pub(crate) fn of(placement: &Placement, key: &Key) -> Place {
        Place(placement.tablet_of(key), key.namespace.clone())
    }
}

/// The reason why an evaluation has no result.
pub(crate) enum Interruption {
    /// A draft is lost, or its keys have changed.
    Conflict,
    /// The tablet of this key has not answered in time.
    Slow(Key),
    Refused(String),
}

struct Recorded {
    place: Place,
    call: Call,
    answer: Digest,
}

#[derive(Default)]
struct DraftState {
    /// See [`DraftCall::number`].
    number: u32,
    /// The recorded writes that the draft has not seen yet.
    unsent: Vec<Operation>,
}

/// The keys of one call of a draft, and their state at that time.
struct Observation {
    /// The position of the first recorded call that depends on these keys.
    position: usize,
    keys: (Namespace, Vec<Bytes>),
    stamp: ReadStamp,
}

/// The calls of one attempt.
pub(crate) struct Recording {
    router: Router,
    replicas: Arc<Replicas>,
    placement: Placement,
    room: Arc<AnswerMemory>,
    namespace: Namespace,
    started: Instant,
    /// The settings of the calls.
    pub call: DraftCall,
    /// The longest wait for a tablet or a thread.
    pub patience: Duration,
    drafts: BTreeMap<Place, DraftState>,
    calls: Vec<Recorded>,
    observations: Vec<Observation>,
    call_bytes: usize,
    answer_bytes: usize,
    pub used_keys: BTreeSet<Key>,
    pub changes: DraftChanges,
    pub needs_space: bool,
    /// Whether the last calls have exceeded a limit. They are not recorded, so no commit confirms that.
    pub has_met_limit: bool,
    pub interruption: Option<Interruption>,
}

fn split_report(reply: Reply) -> Option<(Vec<Value>, DraftReport)> {
    let Reply::Value(Value::Array(mut answers)) = reply else { return None };
    let Value::Text(report) = answers.pop()? else { return None };
    Some((answers, unpack(&report, "report of a draft").ok()?))
}

impl Recording {
    pub(crate) fn new(
        transaction: &Transaction,
        replicas: Arc<Replicas>,
        placement: Placement,
        call: DraftCall,
        patience: Duration,
    ) -> Recording {
        Recording {
            router: transaction.router.clone(),
            replicas,
            placement,
            room: transaction.room.clone(),
            namespace: transaction.operations.key.namespace.clone(),
            started: Instant::now(),
            call,
            patience,
            drafts: BTreeMap::new(),
            calls: Vec::new(),
            observations: Vec::new(),
            call_bytes: 0,
            answer_bytes: 0,
            used_keys: BTreeSet::new(),
            changes: DraftChanges::default(),
            needs_space: false,
            has_met_limit: false,
            interruption: None,
        }
    }

    /// Returns the size of the calls and their answers, which the tablets handle again at the commit.
    pub(crate) fn bytes(&self) -> usize {
        self.call_bytes + self.answer_bytes
    }

    pub(crate) fn holds_locks(&self) -> bool {
        !self.call.waits
    }

    pub(crate) fn interrupt(&mut self, reason: Interruption) -> ScriptAbort {
        self.interruption.get_or_insert(reason);
        ScriptAbort(String::new())
    }

    /// Reserves memory for large calls, and returns their places.
    async fn admit(&mut self, namespace: &Namespace, calls: &[Call]) -> Result<Vec<Place>, ScriptAbort> {
        self.call_bytes += calls.iter().map(|call| packed_bytes(&call.operation)).sum::<usize>();
        if self.started.elapsed() > OVERTIME_MAX {
            return Err(ScriptAbort(format!(
                "ERR the commands across slots took more than {} s; nothing has changed",
                OVERTIME_MAX.as_secs()
            )));
        }
        if self.call_bytes > REPLY_BOUNDED_MAX_BYTES && !self.reserve(self.call_bytes).await {
            return Err(self.interrupt(Interruption::Conflict));
        }
        let key_of = |bytes: &Bytes| Key { namespace: namespace.clone(), bytes: bytes.clone() };
        self.used_keys.extend(calls.iter().flat_map(|call| call.operation.keys()).map(key_of));
        Ok(calls.iter().map(|call| Place::of(&self.placement, &key_of(&call.operation.key))).collect())
    }

    async fn reserve(&self, bytes: usize) -> bool {
        if !self.room.is_reserved() {
            self.room.reserve(bytes, Instant::now() + self.patience).await;
        }
        self.room.is_reserved()
    }

    /// Records writes that must succeed. Without locks, they wait for the next call to their tablet. If such
    /// a write then fails at the commit, the next attempt holds locks and finds the error.
    pub(crate) async fn must_run(
        &mut self,
        namespace: &Namespace,
        calls: Vec<Call>,
    ) -> Result<(), ScriptAbort> {
        if self.holds_locks() {
            let answers = self.run(namespace, calls).await?;
            return answers.iter().find_map(Value::error_text).map(ScriptAbort).map_or(Ok(()), Err);
        }
        for (place, call) in self.admit(namespace, &calls).await?.into_iter().zip(calls) {
            self.changes.writes += 1;
            self.drafts.entry(place.clone()).or_default().unsent.push(call.operation.clone());
            self.calls.push(Recorded { place, call, answer: Digest::of(None) });
        }
        Ok(())
    }

    /// Runs the calls in all their tablets at the same time.
    pub(crate) async fn run(
        &mut self,
        namespace: &Namespace,
        calls: Vec<Call>,
    ) -> Result<Vec<Value>, ScriptAbort> {
        let places = self.admit(namespace, &calls).await?;
        let mut batches = BTreeMap::<&Place, Vec<usize>>::new();
        places.iter().enumerate().for_each(|(at, place)| batches.entry(place).or_default().push(at));
        let requests: Vec<_> = batches.iter().map(|(place, all)| self.request(place, &calls, all)).collect();
        // Only a bounded call has a short time limit, which an attempt with locks needs.
        let is_bounded = requests.len() > 1 || !self.room.is_reserved() || self.holds_locks();
        let replies = join_all(requests.iter().map(|request| self.ask_draft(request, is_bounded))).await;
        let bytes_max = self.answer_bytes + OPERATIONS_MAX_BYTES;
        let mut all_answers = vec![Value::Nil; calls.len()];
        for (((place, positions), request), reply) in batches.into_iter().zip(requests).zip(replies) {
            let reply = self.complete(&request, reply).await;
            let (answers, report) = reply.map_err(|reason| self.interrupt(reason))?;
            self.note(place, &request, self.calls.len() + positions[0], &report);
            self.answer_bytes += answers.iter().map(Value::size_bytes).sum::<usize>();
            let too_large = || (self.answer_bytes > bytes_max).then(|| Fault::AnswerTooLarge.to_string());
            if let Some(error) = report.abort.or_else(too_large) {
                self.has_met_limit = true;
                return Err(ScriptAbort(error));
            }
            // The answers to the writes that had waited come first.
            for (at, answer) in positions.into_iter().rev().zip(answers.into_iter().rev()) {
                all_answers[at] = answer;
            }
        }
        leave_runtime_if_large(all_answers.iter().map(Value::size_bytes).sum());
        for ((place, call), answer) in places.into_iter().zip(calls).zip(&all_answers) {
            self.calls.push(Recorded { place, answer: Digest::of(call.answer_use.part_of(answer)), call });
        }
        Ok(all_answers)
    }

    fn request(&mut self, place: &Place, calls: &[Call], positions: &[usize]) -> Operations {
        let draft = self.drafts.entry(place.clone()).or_default();
        let mut all = std::mem::take(&mut draft.unsent);
        all.extend(positions.iter().map(|at| calls[*at].operation.clone()));
        let key = Key { namespace: place.1.clone(), bytes: all[0].key.clone() };
        let request = Operations { key, watched: Some(Vec::new()), all };
        // A prepared part rarely changes a key's type. Not waiting for it saves `LMOVE` a Raft round.
        let only_checks_types =
            !request.is_write() && positions.iter().all(|at| calls[*at].answer_use == AnswerUse::ErrorOnly);
        request.in_draft(DraftCall {
            id: if place.1 == self.namespace { self.call.id } else { self.call.id.in_other_namespace() },
            number: draft.number,
            keep_ms: self.call.keep_ms + self.started.elapsed().as_millis() as u64,
            waits: self.call.waits && !only_checks_types,
            ..self.call
        })
    }

    fn note(&mut self, place: &Place, request: &Operations, position: usize, report: &DraftReport) {
        let draft = self.drafts.entry(place.clone()).or_default();
        draft.number += u32::from(draft.number > 0 || report.writes > 0);
        self.changes.writes += report.writes;
        self.changes.growth_bytes += report.growth_bytes;
        if self.changes.writes == 0 {
            let keys = (place.1.clone(), request.named_keys().cloned().collect());
            self.observations.push(Observation { position, keys, stamp: report.stamp });
        }
    }

    /// Returns `None` if the tablet takes too long.
    async fn ask_draft(&self, request: &Operations, is_bounded: bool) -> Option<Outcome> {
        // The size of a large answer is unknown, so only the router's deadline limits its time.
        let limit = if is_bounded { self.patience + overtime_for(self.bytes()) } else { OVERTIME_MAX };
        timeout(limit, self.read(request, is_bounded)).await.ok()
    }

    /// Decodes the outcome of a call. A large answer is fetched only now, so that tablets send them in turn.
    async fn complete(
        &self,
        request: &Operations,
        mut outcome: Option<Outcome>,
    ) -> Result<(Vec<Value>, DraftReport), Interruption> {
        if let Some(Err(RouteError::NoRoom { bytes })) = outcome {
            if !self.reserve(2 * bytes).await {
                return Err(Interruption::Conflict);
            }
            outcome = self.ask_draft(request, false).await;
        }
        match outcome {
            Some(Ok(reply)) => split_report(reply).ok_or(Interruption::Conflict),
            Some(Err(RouteError::Refused(reason))) => Err(Interruption::Refused(reason)),
            Some(Err(_)) | None => Err(Interruption::Slow(request.key.clone())),
        }
    }

    /// Sends a read step, without a connection if this server leads its tablet.
    async fn read(&self, step: &Operations, reply_is_bounded: bool) -> Outcome {
        let read = || Read::Operations(Box::new(step.clone()));
        let group = self.replicas.get(self.placement.tablet_of(&step.key).group());
        if let Some(group) = group.filter(|group| group.is_leader() && group.answer_while_stopped().is_none())
        {
            let ((respond, answer), until) = (ReplySender::task(), Instant::now() + self.patience);
            // A tablet checks the slots of a read with a key, and ignores its epoch.
            let queued =
                QueuedRead { read: read(), epoch: 0, reply_is_bounded, witnessed_term: None, until, respond };
            Box::pin(group.read(vec![queued])).await;
            match answer.await {
                Ok(Answer::Reply(reply)) => return Ok(reply),
                Ok(Answer::TooLarge { bytes }) => return Err(RouteError::NoRoom { bytes }),
                _ => {}
            }
        }
        let call = dkc_router::Call { reply_is_bounded, ..Command::Read(read()).into() };
        self.router.execute_all(vec![call]).await.remove(0)
    }

    pub(crate) fn forget(&mut self, count: usize) {
        let kept = self.calls.len().saturating_sub(count);
        self.calls.truncate(kept);
        // The last call of `run` has made at most one observation in each draft.
        let recent = self.observations.len().saturating_sub(self.drafts.len());
        self.observations.extract_if(recent.., |seen| seen.position >= kept).for_each(drop);
    }

    /// Returns whether no key has changed since a call has read it. The evaluation must not have written.
    pub(crate) async fn is_unchanged(&self) -> bool {
        let mut by_keys = BTreeMap::<_, Vec<ReadStamp>>::new();
        self.observations.iter().for_each(|seen| by_keys.entry(&seen.keys).or_default().push(seen.stamp));
        let mut checks = Vec::new();
        for ((namespace, keys), stamps) in by_keys {
            let key = Key { namespace: namespace.clone(), bytes: keys[0].clone() };
            let watched = Some(keys.iter().map(|key| (key.clone(), 0)).collect());
            checks.push((
                Operations { key, watched, all: Vec::new() }.with_step(TransactionStep::Read),
                stamps,
            ));
        }
        for checks in checks.chunks(CONFIRMED_AT_ONCE) {
            let replies = join_all(checks.iter().map(|(step, _)| self.read(step, true))).await;
            for ((_, stamps), reply) in checks.iter().zip(replies) {
                let Some((_, later)) = reply.ok().and_then(split_stamp) else { return false };
                if !stamps.iter().all(|stamp| stamp.is_confirmed_by(&later)) {
                    return false;
                }
            }
        }
        true
    }

    /// Returns the deciding tablet's part and the other parts. `locked` has the keys of the attempt's locks.
    pub(crate) fn into_parts(self, request: &Operations, locked: &[Key], check: &Check) -> (Part, Vec<Part>) {
        let place_of = |key: &Key| Place::of(&self.placement, key);
        let locks: BTreeMap<Place, &Key> = locked.iter().map(|key| (place_of(key), key)).collect();
        let new_part = |place: &Place, bytes: &Bytes| {
            let (lock, mut check) = (locks.get(place), check.clone());
            check.replaces_lock = lock.is_some();
            let key = Key { namespace: place.1.clone(), bytes: lock.map_or(bytes, |key| &key.bytes).clone() };
            Part { check: Some(check), ..Part::new(key) }
        };
        let mut parts = BTreeMap::<Place, Part>::new();
        for Recorded { place, call: Call { operation, answer_use }, answer } in self.calls {
            let part = parts.entry(place).or_insert_with_key(|place| new_part(place, &operation.key));
            let position = part.operations.all.len();
            part.check.get_or_insert_default().expect(position, answer, answer_use == AnswerUse::ErrorOnly);
            part.operations.all.push(operation);
        }
        for (bytes, version) in request.watched.iter().flatten() {
            let place = place_of(&Key { bytes: bytes.clone(), ..request.key.clone() });
            parts.entry(place).or_insert_with_key(|place| new_part(place, bytes)).watch(bytes, *version);
        }
        let deciding = place_of(&request.key);
        let mut own = parts.remove(&deciding).unwrap_or_else(|| new_part(&deciding, &request.key.bytes));
        // This key determines the tablet that keeps the session and the commit record.
        own.operations.key = request.key.clone();
        (own, parts.into_values().collect())
    }
}
