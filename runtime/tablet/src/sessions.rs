//! Remembers which writes each session has applied and their replies, so that a retry gets the same reply and
//! is not applied twice (X1).
//!
//! A session keeps the replies from the sequence number `answered_below` upwards. The sender raises that
//! bound as the application receives replies. Within this window, writes may arrive in any order, because the
//! sender pipelines and retries. Each session is one row, written at most once per batch:
//!
//! ```text
//! session  format | u64 last_used_ms | u64 answered_below | u32 answers | (u64 sequence, outcome or place)…
//! place    u8 4 | u16 slot | u32 size of the reply
//! reply    5 u16 slot, u64 0, u64 session, u64 sequence → outcome
//! ```
//!
//! A large reply has a row of its own, which only a retry reads. The row is in the slot of its write, so it
//! follows the key through a split. No collection has the id 0.
//!
//! Idle sessions expire by a separate clock, which each batch moves by at most `CLOCK_STEP_MAX_MS`. With the
//! replicated clock, one jump in time could make a tablet forget all sessions while retries are in flight. A
//! forgotten session that started again would then apply such a retry twice.
//!
//! *Invariant:* no session is forgotten within `KEEP_MIN_MS` of its last use. Every sender stops retrying
//! long before that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::codec::{BadBytes, PutFields, Reader};
use dkc_kv::{Record, Reply};

use crate::batch::{decode_outcome, decode_outcome_after, encode_outcome};
use crate::head::element_prefix;
use crate::migrate::UnstoredReplies;
use crate::rows::{FORMAT, KIND_ELEMENT, KIND_SESSION, check_format};
use crate::{Changes, Item, Outcome, Rows, is_own};

/// The maximum number of sessions in a tablet. Each slave process has one, of about 1 KiB when busy. Further
/// slaves write without a session, and never resend a write that may have arrived.
pub const SESSIONS_MAX: usize = 4096;
/// The maximum number of replies that a session keeps. A sender must not have more writes in flight to one
/// tablet.
pub const REPLIES_PER_SESSION_MAX: usize = 4096;
/// The idle time after which a session is forgotten.
pub(crate) const IDLE_MAX_MS: u64 = 60 * 60 * 1000;
/// The minimum idle time after which a full table may drop its oldest session to make room.
pub const KEEP_MIN_MS: u64 = 10 * 60 * 1000;
/// The most by which one batch can advance the sessions' clock.
pub(crate) const CLOCK_STEP_MAX_MS: u64 = 1000;
/// The size of the largest reply that a session keeps in memory and in its own row.
pub(crate) const KEPT_VALUE_MAX_BYTES: usize = 1024;
/// Once the large replies that a sender has yet to receive exceed this size, its further writes wait.
pub const LARGE_REPLIES_MAX_BYTES: usize = 256 * 1024 * 1024;
/// The size of an encoded outcome without its value.
const OUTCOME_TYPICAL_BYTES: usize = 10;
/// The first byte of a place. It follows the tags of outcomes.
const PLACE_TAG: u8 = 4;

/// A reply that a session keeps.
#[derive(Debug, Clone)]
enum Kept {
    /// The encoded outcome, which the session's row repeats for every batch.
    Here(Bytes),
    InRow {
        slot: SlotId,
        bytes: u32,
    },
}

#[derive(Debug, Clone, Default)]
struct Session {
    last_used_ms: u64,
    answered_below: u64,
    /// The outcomes, sorted by sequence number.
    answers: VecDeque<(u64, Kept)>,
    /// The total size of the replies that have rows.
    large_bytes: usize,
    /// Whether the current batch has changed the session.
    is_changed: bool,
}

#[derive(Debug)]
pub(crate) struct Sessions {
    by_id: BTreeMap<u64, Session>,
    /// The sessions whose rows this batch must write or delete.
    changed: Vec<u64>,
    /// The rows of large replies that this batch must write or delete.
    replies: Changes,
    unstored: UnstoredReplies,
    /// No session reaches `IDLE_MAX_MS` before this time.
    none_idle_before_ms: u64,
}

impl Default for Sessions {
    fn default() -> Self {
        let (by_id, changed, replies, unstored) = Default::default();
        Sessions { by_id, changed, replies, unstored, none_idle_before_ms: u64::MAX }
    }
}

fn session_row(id: u64) -> Vec<u8> {
    [&[KIND_SESSION][..], &id.to_be_bytes()].concat()
}

fn reply_row(slot: SlotId, id: u64, sequence: u64) -> Vec<u8> {
    [&element_prefix(slot, 0)[..], &id.to_be_bytes(), &sequence.to_be_bytes()].concat()
}

/// Whether a row holds a session or one of its replies.
pub fn is_row_of_session(row: &[u8]) -> bool {
    row.first() == Some(&KIND_SESSION) || is_reply_row(row)
}

/// Whether a row holds a large reply. Such a row is never overwritten, and is usually removed at once.
#[inline]
pub fn is_reply_row(row: &[u8]) -> bool {
    matches!(row, [KIND_ELEMENT, _, _, 0, 0, 0, 0, 0, 0, 0, 0, ..])
}

/// Whether the outcome is too large for the row of its session.
pub(crate) fn is_large(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Reply(reply) if reply.value_bytes() > KEPT_VALUE_MAX_BYTES)
}

/// The decision whether to apply an item.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Apply,
    /// The item is not applied, and gets this outcome.
    Answer(Outcome),
}

impl Sessions {
    /// Loads a session from its stored row.
    pub(crate) fn load(&mut self, row: &[u8], value: &Bytes) -> Result<(), BadBytes> {
        let bad = BadBytes { what: "session row", at: 1, rule: "its key is the kind and a u64" };
        let id = row.get(1..).and_then(|id| id.try_into().ok()).map(u64::from_be_bytes).ok_or(bad)?;
        let session = decode_session(value)?;
        self.none_idle_before_ms =
            self.none_idle_before_ms.min(session.last_used_ms.saturating_add(IDLE_MAX_MS));
        self.by_id.insert(id, session);
        Ok(())
    }

    /// Returns a copy that gives the same verdicts for these items. It includes other sessions only if the
    /// table may become full.
    pub(crate) fn copy_for(&self, items: &[Item]) -> Sessions {
        let ids: BTreeSet<u64> = items.iter().map(|item| item.session).collect();
        let mut by_id: BTreeMap<u64, Session> =
            ids.iter().filter_map(|id| Some((*id, self.by_id.get(id)?.clone()))).collect();
        if self.by_id.len() + ids.len() - by_id.len() > SESSIONS_MAX {
            by_id = self.by_id.clone();
        }
        let unstored = self.unstored.copy_for(items);
        Sessions { by_id, unstored, none_idle_before_ms: self.none_idle_before_ms, ..Sessions::default() }
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Whether the session has the outcome of the write with this number.
    pub(crate) fn has_outcome(&self, id: u64, sequence: u64) -> bool {
        self.by_id.get(&id).is_some_and(|session| session.find(sequence).is_some())
    }

    /// Whether the item is no retry, and its session exists but has no record of it.
    pub(crate) fn is_first_attempt(&self, item: &Item) -> bool {
        let is_new = |session: &Session| {
            item.sequence >= session.answered_below && session.find(item.sequence).is_none()
        };
        !item.is_retry && (item.session == 0 || self.by_id.get(&item.session).is_some_and(is_new))
    }

    /// Whether the verdicts for these items depend only on the items themselves, in this or the next batch.
    /// `now_ms` is the sessions' clock.
    pub(crate) fn admit_all(&self, items: &[Item], now_ms: u64) -> bool {
        let forgets_nothing = |session: &Session| {
            session.answers.len() + items.len() <= REPLIES_PER_SESSION_MAX
                && now_ms + 2 * CLOCK_STEP_MAX_MS < session.last_used_ms.saturating_add(IDLE_MAX_MS)
        };
        items.iter().all(|item| {
            self.is_first_attempt(item)
                && !self.lacks_room_for(item)
                && self.by_id.get(&item.session).is_none_or(forgets_nothing)
        })
    }

    /// Forgets the sessions that were idle for `IDLE_MAX_MS`. `now_ms` is the sessions' clock, not the
    /// replicated clock.
    pub(crate) fn forget_idle(&mut self, now_ms: u64) {
        if now_ms < self.none_idle_before_ms {
            return;
        }
        let Sessions { changed, replies, unstored, .. } = self;
        let mut oldest_ms = u64::MAX - IDLE_MAX_MS;
        self.by_id.retain(|&id, session| {
            let is_kept = now_ms < session.last_used_ms.saturating_add(IDLE_MAX_MS);
            if is_kept {
                oldest_ms = oldest_ms.min(session.last_used_ms);
            } else {
                session.forget_below(id, u64::MAX, replies);
                unstored.forget_below(id, u64::MAX);
                changed.push(id);
            }
            is_kept
        });
        self.none_idle_before_ms = oldest_ms + IDLE_MAX_MS;
    }

    /// Decides whether to apply an item. Also starts or refreshes its session, and drops the replies that the
    /// sender no longer needs. A retry never starts a session: its first attempt may have been applied in a
    /// session that was since forgotten, so it gets `Unknown`.
    pub(crate) fn check<R: Rows>(&mut self, rows: &R, item: &Item, now_ms: u64) -> Result<Verdict, R::Error> {
        if item.session == 0 {
            return Ok(Verdict::Apply);
        }
        if !item.is_retry && !self.by_id.contains_key(&item.session) && !self.begin(item.session, now_ms) {
            return Ok(Verdict::Answer(Outcome::NoSession));
        }
        let Some(session) = self.by_id.get_mut(&item.session) else {
            return Ok(Verdict::Answer(Outcome::Unknown));
        };
        if !session.is_changed {
            session.is_changed = true;
            self.changed.push(item.session);
        }
        session.last_used_ms = now_ms;
        session.forget_below(item.session, item.answered_below, &mut self.replies);
        self.unstored.forget_below(item.session, session.answered_below);
        if item.sequence < session.answered_below {
            return Ok(Verdict::Answer(Outcome::Unknown));
        }
        let row = match session.find(item.sequence) {
            None => return Ok(Verdict::Apply),
            Some(Kept::Here(outcome)) => {
                return Ok(Verdict::Answer(decode_outcome(&mut Reader::new(outcome, "session row"))?));
            }
            Some(Kept::InRow { slot, .. }) => reply_row(*slot, item.session, item.sequence),
        };
        // After a split, the row may be a sibling's if a faulty sender repeats a number with another key.
        if slot_of_item(item) != crate::slot_in(&row) {
            return Ok(Verdict::Answer(Outcome::Unknown));
        }
        let reply = match self.replies.get(&row) {
            Some(reply) => reply.clone(),
            None => rows.get(&row)?,
        };
        let reply = reply.ok_or(BadBytes { what: "reply row", at: 0, rule: "it is missing" })?;
        Ok(Verdict::Answer(decode_outcome(&mut Reader::new(&reply, "reply row"))?))
    }

    /// Whether the item must wait until its sender has received some large replies. A retry and the oldest
    /// unanswered write never wait, so the sender always makes progress.
    pub(crate) fn lacks_room_for(&self, item: &Item) -> bool {
        let is_full = |session: &&Session| session.large_bytes > LARGE_REPLIES_MAX_BYTES;
        self.by_id.get(&item.session).filter(is_full).is_some_and(|session| {
            let awaited = session.answers.iter().filter(|(sequence, _)| *sequence >= item.answered_below);
            item.sequence > item.answered_below.max(session.answered_below)
                && session.find(item.sequence).is_none()
                && awaited.map(|(_, kept)| kept.row_bytes()).sum::<usize>() > LARGE_REPLIES_MAX_BYTES
        })
    }

    /// Keeps the outcome of an item that was applied. It must not be large.
    pub(crate) fn keep(&mut self, item: &Item, outcome: &Outcome) {
        self.keep_as(item, |_| Kept::Here(encoded(outcome)));
    }

    /// Keeps a large outcome in a row of its own.
    pub(crate) fn keep_in_row(&mut self, item: &Item, outcome: &Outcome) {
        let Some(slot) = slot_of_item(item) else { return self.keep(item, &Outcome::Unknown) };
        self.keep_as(item, |replies| {
            let reply = encoded(outcome);
            let bytes = reply.len() as u32;
            replies.insert(reply_row(slot, item.session, item.sequence), Some(reply));
            Kept::InRow { slot, bytes }
        });
    }

    fn keep_as(&mut self, item: &Item, kept: impl FnOnce(&mut Changes) -> Kept) {
        let Some(session) = self.by_id.get_mut(&item.session) else { return };
        let kept = kept(&mut self.replies);
        session.keep(item.sequence, kept);
        if session.answers.len() > REPLIES_PER_SESSION_MAX {
            let oldest = session.answers[0].0;
            session.forget_below(item.session, oldest.saturating_add(1), &mut self.replies);
        }
    }

    /// Keeps a large reply that gets no row in this replica's memory.
    pub(crate) fn keep_unstored(&mut self, item: &Item, outcome: &Outcome) {
        if let (Outcome::Reply(reply), true) = (outcome, self.contains(item.session)) {
            self.unstored.keep(item, detached(reply));
        }
    }

    /// Returns the reply for an item whose verdict is `Unknown`, if this replica still has it in memory.
    pub(crate) fn unstored_reply(&self, item: &Item) -> Option<Reply> {
        self.unstored.get(item).cloned()
    }

    /// Adds the rows of the sessions that changed, and of their replies in these slots. After a split, a
    /// session also lists the replies of the sibling, which deletes them itself.
    pub(crate) fn write(&mut self, changes: &mut Changes, slots: &RangeInclusive<SlotId>) {
        changes.extend(std::mem::take(&mut self.replies).into_iter().filter(|(row, _)| is_own(row, slots)));
        for id in self.changed.drain(..) {
            let value = self.by_id.get_mut(&id).map(|session| {
                session.is_changed = false;
                encode_session(session)
            });
            changes.insert(session_row(id), value);
        }
    }

    /// Adds the rows of all sessions, for the child of a split.
    pub(crate) fn copy(&self, rows: &mut Changes) {
        for (id, session) in &self.by_id {
            rows.insert(session_row(*id), Some(encode_session(session)));
        }
    }

    /// Creates a session. Returns false if the table is full.
    fn begin(&mut self, id: u64, now_ms: u64) -> bool {
        if self.by_id.len() >= SESSIONS_MAX && !self.make_room(now_ms) {
            return false;
        }
        let session = Session { last_used_ms: now_ms, answered_below: 1, ..Session::default() };
        self.by_id.insert(id, session);
        self.none_idle_before_ms = self.none_idle_before_ms.min(now_ms + IDLE_MAX_MS);
        true
    }

    fn make_room(&mut self, now_ms: u64) -> bool {
        let oldest = self.by_id.iter().map(|(&id, session)| (session.last_used_ms, id)).min();
        match oldest {
            Some((last_used_ms, id)) if last_used_ms.saturating_add(KEEP_MIN_MS) <= now_ms => {
                if let Some(mut session) = self.by_id.remove(&id) {
                    session.forget_below(id, u64::MAX, &mut self.replies);
                    self.unstored.forget_below(id, u64::MAX);
                }
                self.changed.push(id);
                true
            }
            _ => false,
        }
    }
}

fn slot_of_item(item: &Item) -> Option<SlotId> {
    item.write.key().map(|key| slot_of(&key.namespace, &key.bytes))
}

impl Kept {
    fn row_bytes(&self) -> usize {
        if let Kept::InRow { bytes, .. } = self { *bytes as usize } else { 0 }
    }
}

impl Session {
    /// Forgets the replies to lower sequence numbers, and adds the deletions of their rows to `replies`.
    fn forget_below(&mut self, id: u64, answered_below: u64, replies: &mut Changes) {
        self.answered_below = self.answered_below.max(answered_below);
        while let Some((sequence, kept)) = self.answers.pop_front_if(|(number, _)| *number < answered_below) {
            if let Kept::InRow { slot, bytes } = kept {
                self.large_bytes -= bytes as usize;
                replies.insert(reply_row(slot, id, sequence), None);
            }
        }
    }

    fn find(&self, sequence: u64) -> Option<&Kept> {
        self.answers.back().filter(|(last, _)| *last >= sequence)?;
        let at = self.answers.binary_search_by_key(&sequence, |(kept, _)| *kept).ok()?;
        Some(&self.answers[at].1)
    }

    fn keep(&mut self, sequence: u64, kept: Kept) {
        self.large_bytes += kept.row_bytes();
        if self.answers.back().is_none_or(|(last, _)| *last < sequence) {
            self.answers.push_back((sequence, kept));
            return;
        }
        if let Err(at) = self.answers.binary_search_by_key(&sequence, |(kept, _)| *kept) {
            self.answers.insert(at, (sequence, kept));
        }
        debug_assert!(
            self.answers.iter().map(|(sequence, _)| sequence).is_sorted(),
            "X1: {:?}",
            self.answers
        );
    }
}

/// Encodes the outcome for the row of a session. A large reply becomes `Unknown`.
fn outcome_to_store(outcome: &Outcome) -> Bytes {
    encoded(if is_large(outcome) { &Outcome::Unknown } else { outcome })
}

fn encoded(outcome: &Outcome) -> Bytes {
    let mut out = BytesMut::with_capacity(match outcome {
        Outcome::Reply(Reply::Value(value)) => 2 + value.encoded_bytes(),
        Outcome::Reply(reply) => OUTCOME_TYPICAL_BYTES + reply.value_bytes(),
        _ => 1,
    });
    encode_outcome(outcome, &mut out);
    // The store counts only a row's length, so the buffer must have no spare capacity.
    Vec::from(out).into_boxed_slice().into()
}

/// Copies a reply, so that it does not keep a larger buffer alive.
fn detached(reply: &Reply) -> Reply {
    match reply {
        Reply::Record(record) => {
            Reply::Record(Record { value: Bytes::copy_from_slice(&record.value), ..record.clone() })
        }
        Reply::Value(value) => Reply::Value(value.detached()),
        other => other.clone(),
    }
}

fn encode_session(session: &Session) -> Bytes {
    let bytes_of = |kept: &Kept| if let Kept::Here(outcome) = kept { outcome.len() } else { 1 + 2 + 4 };
    let answers_bytes: usize = session.answers.iter().map(|(_, kept)| 8 + bytes_of(kept)).sum();
    let mut out = BytesMut::with_capacity(1 + 8 + 8 + 4 + answers_bytes);
    out.put_u8(FORMAT);
    out.put_u64(session.last_used_ms);
    out.put_u64(session.answered_below);
    out.put_u32(session.answers.len() as u32);
    for (sequence, kept) in &session.answers {
        out.put_u64(*sequence);
        match kept {
            Kept::Here(outcome) => out.put_slice(outcome),
            Kept::InRow { slot, bytes } => {
                out.put_u8(PLACE_TAG);
                out.put_u16(slot.0);
                out.put_u32(*bytes);
            }
        }
    }
    out.freeze()
}

fn decode_session(bytes: &Bytes) -> Result<Session, BadBytes> {
    let mut reader = Reader::new(bytes, "session row");
    check_format(&mut reader)?;
    let last_used_ms = reader.u64()?;
    let answered_below = reader.u64()?;
    let count = reader.count(9)?;
    let mut answers = VecDeque::with_capacity(count);
    for _ in 0..count {
        let sequence = reader.u64()?;
        let kept = match reader.u8()? {
            PLACE_TAG => Kept::InRow { slot: SlotId(reader.u16()?), bytes: reader.u32()? },
            tag => Kept::Here(outcome_to_store(&decode_outcome_after(tag, &mut reader)?)),
        };
        answers.push_back((sequence, kept));
    }
    reader.end()?;
    let large_bytes = answers.iter().map(|(_, kept)| kept.row_bytes()).sum();
    Ok(Session { last_used_ms, answered_below, answers, large_bytes, is_changed: false })
}
