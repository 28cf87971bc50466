//! Remembers which writes each session has applied and their replies, so that a retry gets the same reply and
//! is not applied twice (X1).
//!
//! A session keeps the replies from the sequence number `answered_below` upwards. The sender raises that
//! bound as the application receives replies. Within this window, writes may arrive in any order, because the
//! sender pipelines and retries. Each session is one row, written at most once per batch:
//!
//! ```text
//! format | u64 last_used_ms | u64 answered_below | u32 answers | (u64 sequence, outcome)…
//! ```
//!
//! Idle sessions expire by a separate clock, which each batch moves by at most `CLOCK_STEP_MAX_MS`. With the
//! replicated clock, one jump in time could make a tablet forget all sessions while retries are in flight. A
//! forgotten session that started again would then apply such a retry twice.
//!
//! *Invariant:* no session is forgotten within `KEEP_MIN_MS` of its last use. Every sender stops retrying
//! long before that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use dkc_kv::codec::{BadBytes, PutFields, Reader};
use dkc_kv::{Record, Reply};

use crate::batch::{decode_outcome, encode_outcome};
use crate::rows::{FORMAT, KIND_SESSION, check_format};
use crate::{Changes, Item, Outcome};

/// The maximum number of sessions in a tablet. Each slave process has one, of about 1 KiB when busy. Further
/// slaves write without a session, and never resend a write that may have arrived.
pub const SESSIONS_MAX: usize = 4096;
/// The maximum number of replies that a session keeps. A sender must not have more writes in flight to one
/// tablet.
pub const REPLIES_PER_SESSION_MAX: usize = 4096;
/// The idle time after which a session is forgotten.
pub const IDLE_MAX_MS: u64 = 60 * 60 * 1000;
/// The minimum idle time after which a full table may drop its oldest session to make room.
pub const KEEP_MIN_MS: u64 = 10 * 60 * 1000;
/// The most by which one batch can advance the sessions' clock.
pub const CLOCK_STEP_MAX_MS: u64 = 1000;
/// The size of the largest reply that a session keeps. A retry of a write with a larger reply gets `Unknown`.
pub const KEPT_VALUE_MAX_BYTES: usize = 1024;

#[derive(Debug, Clone, Default)]
struct Session {
    last_used_ms: u64,
    answered_below: u64,
    /// The outcomes, sorted by sequence number.
    answers: VecDeque<(u64, Outcome)>,
    /// Whether the current batch has changed the session.
    is_changed: bool,
}

#[derive(Debug)]
pub struct Sessions {
    by_id: BTreeMap<u64, Session>,
    /// The sessions whose rows this batch must write or delete.
    changed: Vec<u64>,
    /// No session reaches `IDLE_MAX_MS` before this time.
    none_idle_before_ms: u64,
}

impl Default for Sessions {
    fn default() -> Self {
        Sessions { by_id: BTreeMap::new(), changed: Vec::new(), none_idle_before_ms: u64::MAX }
    }
}

fn session_row(id: u64) -> Vec<u8> {
    [&[KIND_SESSION][..], &id.to_be_bytes()].concat()
}

/// The decision whether to apply an item.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Apply,
    /// The item is not applied, and gets this outcome.
    Answer(Outcome),
}

impl Sessions {
    /// Loads a session from its stored row.
    pub fn load(&mut self, row: &[u8], value: &Bytes) -> Result<(), BadBytes> {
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
    pub fn copy_for(&self, items: &[Item]) -> Sessions {
        let ids: BTreeSet<u64> = items.iter().map(|item| item.session).collect();
        let mut by_id: BTreeMap<u64, Session> =
            ids.iter().filter_map(|id| Some((*id, self.by_id.get(id)?.clone()))).collect();
        if self.by_id.len() + ids.len() - by_id.len() > SESSIONS_MAX {
            by_id = self.by_id.clone();
        }
        Sessions { by_id, changed: Vec::new(), none_idle_before_ms: self.none_idle_before_ms }
    }

    pub fn contains(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Forgets the sessions that were idle for `IDLE_MAX_MS`. `now_ms` is the sessions' clock, not the
    /// replicated clock.
    pub fn forget_idle(&mut self, now_ms: u64) {
        if now_ms < self.none_idle_before_ms {
            return;
        }
        let changed = &mut self.changed;
        let mut oldest_ms = u64::MAX - IDLE_MAX_MS;
        self.by_id.retain(|&id, session| {
            let is_kept = now_ms < session.last_used_ms.saturating_add(IDLE_MAX_MS);
            if is_kept {
                oldest_ms = oldest_ms.min(session.last_used_ms);
            } else {
                changed.push(id);
            }
            is_kept
        });
        self.none_idle_before_ms = oldest_ms + IDLE_MAX_MS;
    }

    /// Decides whether to apply an item. Also starts or refreshes its session, and drops the replies that the
    /// sender no longer needs. A retry never starts a session: its first attempt may have been applied in a
    /// session that was since forgotten, so it gets `Unknown`.
    pub fn check(&mut self, item: &Item, now_ms: u64) -> Verdict {
        if item.session == 0 {
            return Verdict::Apply;
        }
        if !item.is_retry && !self.by_id.contains_key(&item.session) && !self.begin(item.session, now_ms) {
            return Verdict::Answer(Outcome::NoSession);
        }
        let Some(session) = self.by_id.get_mut(&item.session) else {
            return Verdict::Answer(Outcome::Unknown);
        };
        if !session.is_changed {
            session.is_changed = true;
            self.changed.push(item.session);
        }
        session.last_used_ms = now_ms;
        session.forget_below(item.answered_below);
        session.look_up(item.sequence)
    }

    /// Keeps the outcome of an item that was applied.
    pub fn keep(&mut self, item: &Item, outcome: &Outcome) {
        if let Some(session) = self.by_id.get_mut(&item.session) {
            session.keep(item.sequence, outcome_to_store(outcome));
        }
    }

    /// Adds the rows of the sessions that changed.
    pub fn write(&mut self, changes: &mut Changes) {
        for id in self.changed.drain(..) {
            let value = self.by_id.get_mut(&id).map(|session| {
                session.is_changed = false;
                encode_session(session)
            });
            changes.insert(session_row(id), value);
        }
    }

    /// Adds the rows of all sessions, for the child of a split.
    pub fn copy(&self, rows: &mut Changes) {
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
                self.by_id.remove(&id);
                self.changed.push(id);
                true
            }
            _ => false,
        }
    }
}

impl Session {
    fn forget_below(&mut self, answered_below: u64) {
        if answered_below > self.answered_below {
            self.answered_below = answered_below;
            while self.answers.front().is_some_and(|(sequence, _)| *sequence < answered_below) {
                self.answers.pop_front();
            }
        }
    }

    fn look_up(&self, sequence: u64) -> Verdict {
        if sequence < self.answered_below {
            return Verdict::Answer(Outcome::Unknown);
        }
        if self.answers.back().is_none_or(|(last, _)| *last < sequence) {
            return Verdict::Apply;
        }
        match self.answers.binary_search_by_key(&sequence, |(kept, _)| *kept) {
            Ok(at) => Verdict::Answer(self.answers[at].1.clone()),
            Err(_) => Verdict::Apply,
        }
    }

    fn keep(&mut self, sequence: u64, outcome: Outcome) {
        if self.answers.back().is_none_or(|(last, _)| *last < sequence) {
            self.answers.push_back((sequence, outcome));
        } else if let Err(at) = self.answers.binary_search_by_key(&sequence, |(kept, _)| *kept) {
            self.answers.insert(at, (sequence, outcome));
        }
        debug_assert!(
            self.answers.iter().map(|(sequence, _)| sequence).is_sorted(),
            "X1: {:?}",
            self.answers
        );
        while self.answers.len() > REPLIES_PER_SESSION_MAX {
            if let Some((oldest, _)) = self.answers.pop_front() {
                self.answered_below = self.answered_below.max(oldest.saturating_add(1));
            }
        }
    }
}

/// Returns the outcome to store. A large reply becomes `Unknown`. A small one is copied, so that it does not
/// keep a larger buffer alive.
fn outcome_to_store(outcome: &Outcome) -> Outcome {
    match outcome {
        Outcome::Reply(Reply::Record(record)) if record.value.len() > KEPT_VALUE_MAX_BYTES => {
            Outcome::Unknown
        }
        Outcome::Reply(Reply::Record(record)) => {
            let value = Bytes::copy_from_slice(&record.value);
            Outcome::Reply(Reply::Record(Record { value, ..record.clone() }))
        }
        Outcome::Reply(Reply::Value(value)) if value.size_bytes() > KEPT_VALUE_MAX_BYTES => Outcome::Unknown,
        Outcome::Reply(Reply::Value(value)) => Outcome::Reply(Reply::Value(value.detached())),
        other => other.clone(),
    }
}

fn encode_session(session: &Session) -> Bytes {
    let mut out = BytesMut::with_capacity(21 + 20 * session.answers.len());
    out.put_u8(FORMAT);
    out.put_u64(session.last_used_ms);
    out.put_u64(session.answered_below);
    out.put_u32(session.answers.len() as u32);
    for (sequence, outcome) in &session.answers {
        out.put_u64(*sequence);
        encode_outcome(outcome, &mut out);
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
        answers.push_back((sequence, outcome_to_store(&decode_outcome(&mut reader)?)));
    }
    reader.end()?;
    Ok(Session { last_used_ms, answered_below, answers, is_changed: false })
}
