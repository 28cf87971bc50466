//! Defines the commands and replies that are encoded in the form of another one. `codec.rs` converts them,
//! and `operation/encoding.rs` does the same for actions.
//!
//! | meaning | form |
//! |---|---|
//! | load a table | a transaction that watches a version which no key has |
//! | a layout's write | a standby's note with a reserved epoch |
//! | a layout's report, and the replies about layouts | a scan with a reserved cursor, and its page of keys |
//! | the refusal of a hidden twin | a page of keys with an empty cursor |
//! | whether a namespace has a twin | the query for its quota, with a reserved key |
//! | a step's terms, check or draft | the key of the step's operation |
//! | an attempt's part in a second namespace | the highest bit of the attempt's number |
//!
//! *Invariant:* these forms are in logs and sessions, so they never change. The list is closed, and a new
//! command gets a tag of its own.

mod refusals;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::channels::{LeaderQuery, LeaderQueryKind};
use crate::layout::{LayoutReply, LayoutWrite, Moved, Report, Serving, TWIN_KEY, Twins, records};
use crate::operation::evaluated::{Check, DraftCall};
use crate::operation::terms::Terms;
use crate::operation::transaction::{AttemptId, TransactionStep};
use crate::operation::{Act, Content, KeyAct};
use crate::reader::{BadBytes, pack, unpack};
use crate::standby::{StandbyAction, StandbyWrite};
use crate::{Expiry, Key, Operation, Operations, Read, Reply, Write};

/// The version that the load of a table watches. It is below those that `watches.rs` in `dkc-tablet`
/// reserves.
const TABLE_VERSION: u64 = (1 << 62) - 2;
const LAYOUT_EPOCH: u64 = u64::MAX;
/// The epoch, the absent slots, the action's variant and the length of the note.
pub(crate) const LAYOUT_WRAPPER_MAX_BYTES: usize = 10 + 1 + 1 + 4;
/// The cursor of the scan that asks for a [`Report`]. It comes after all rows.
const REPORT_CURSOR: &[u8] = b"\xffreport";
/// The bit in the number of an attempt that marks its part in a second namespace.
const OTHER_NAMESPACE: u32 = 1 << 31;
const MOVED_START: &str = "namespace ";
const MOVED_MIDDLE: &str = " has moved to ";
const MOVED_END: &str = "; use that name, or a slave of dkc 0.4.0 or later";

impl Operations {
    /// Returns the stored form of [`Write::LoadTable`]. Applied as operations, it changes nothing.
    pub fn of_table(key: &Key, table: &Bytes) -> Operations {
        let content = Content::String(table.clone());
        let act = Act::Key(KeyAct::Restore { content, expiry: Expiry::Never, replaces: false });
        let watched = Some(vec![(key.bytes.clone(), TABLE_VERSION)]);
        Operations { key: key.clone(), watched, all: vec![Operation { key: key.bytes.clone(), act }] }
    }
}

#[inline]
pub(crate) fn write_of_operations(stored: Operations) -> Write {
    match (stored.watched.as_deref(), &stored.all[..]) {
        (
            Some([(_, TABLE_VERSION)]),
            [Operation { act: Act::Key(KeyAct::Restore { content: Content::String(table), .. }), .. }],
        ) => Write::LoadTable { table: table.clone(), key: stored.key, keeps_existing: false },
        _ => Write::Operations(Box::new(stored)),
    }
}

pub(crate) fn note_of_layout(write: &LayoutWrite) -> StandbyWrite {
    StandbyWrite { epoch: LAYOUT_EPOCH, slots: None, action: StandbyAction::Note(pack(write)) }
}

pub(crate) fn write_of_standby(stored: Box<StandbyWrite>) -> Result<Write, BadBytes> {
    match &stored.action {
        StandbyAction::Note(packed) if stored.epoch == LAYOUT_EPOCH => {
            unpack(packed, "layout write").map(Write::Layout)
        }
        _ => Ok(Write::Standby(stored)),
    }
}

pub(crate) fn scan_of_report() -> Read {
    Read::Scan {
        namespace: records().clone(),
        prefix: Bytes::new(),
        after: Bytes::from_static(REPORT_CURSOR),
        limit: 0,
    }
}

pub(crate) fn read_of_scan(stored: Read) -> Read {
    if stored == scan_of_report() { Read::LayoutReport } else { stored }
}

pub(crate) fn stored_query(query: &LeaderQuery) -> Cow<'_, LeaderQuery> {
    if query.question != LeaderQueryKind::HasTwin {
        return Cow::Borrowed(query);
    }
    Cow::Owned(LeaderQuery { key: query.key.clone(), question: LeaderQueryKind::Quota })
}

pub(crate) fn read_of_query(mut stored: Box<LeaderQuery>) -> Read {
    if stored.question == LeaderQueryKind::Quota && stored.key.bytes == TWIN_KEY {
        stored.question = LeaderQueryKind::HasTwin;
    }
    Read::Channels(stored)
}

impl Report {
    /// Packs the report.
    pub fn to_reply(&self) -> Reply {
        Reply::Keys { keys: vec![pack(self)], next: None }
    }

    /// Reverses [`Report::to_reply`].
    pub fn of_reply(reply: &Reply) -> Option<Report> {
        unpack_reply(reply)
    }
}

impl LayoutReply {
    /// Packs the reply in a form that a session keeps whatever its size.
    pub fn to_reply(&self) -> Reply {
        Reply::Keys { keys: vec![pack(self)], next: None }
    }

    /// Reverses [`LayoutReply::to_reply`].
    pub fn of_reply(reply: &Reply) -> Option<LayoutReply> {
        unpack_reply(reply)
    }
}

fn unpack_reply<T: DeserializeOwned>(reply: &Reply) -> Option<T> {
    let Reply::Keys { keys, next: None } = reply else { return None };
    unpack(keys.first()?, "reply about a layout").ok()
}

impl Moved {
    /// Returns the reply with which a tablet refuses a command for the hidden twin.
    pub fn to_reply(&self) -> Reply {
        if self.serving == Serving::Neither { Reply::Switching } else { Reply::Moved(Box::new(self.clone())) }
    }
}

/// The cursor of a page of keys that stands for [`Reply::Moved`], whose text is its only key, or for
/// [`Reply::Switching`]. A scan's cursor is never empty.
pub(crate) static MOVED_CURSOR: Bytes = Bytes::new();

pub(crate) fn reply_of_page(keys: Vec<Bytes>, next: Option<Bytes>) -> Reply {
    if next.as_ref() != Some(&MOVED_CURSOR) {
        return Reply::Keys { keys, next };
    }
    let moved = keys.first().and_then(|text| read_move(str::from_utf8(text).ok()?));
    moved.map_or(Reply::Switching, |moved| moved.to_reply())
}

impl fmt::Display for Moved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.twins.name(self.serving.other()), self.twins.name(self.serving)) {
            (Some(from), Some(to)) => write!(f, "{MOVED_START}{from}{MOVED_MIDDLE}{to}{MOVED_END}"),
            _ => write!(f, "namespace {} is changing its layout", self.twins.spread),
        }
    }
}

/// Reverses the `Display` of [`Moved`].
pub(super) fn read_move(text: &str) -> Option<Moved> {
    let (from, to) = text.strip_prefix(MOVED_START)?.strip_suffix(MOVED_END)?.split_once(MOVED_MIDDLE)?;
    let (from, to): (Namespace, Namespace) = (from.parse().ok()?, to.parse().ok()?);
    let serving = Serving::of(&to);
    let (one_slot, spread) = if serving == Serving::OneSlot { (to, from) } else { (from, to) };
    Some(Moved { twins: Twins { one_slot, spread }, serving })
}

impl Operations {
    /// Creates the read with which `WATCH` asks for the version of a key. It lists the key as watched, so
    /// that an absent key gets a token (see `watches.rs` in `dkc-tablet`).
    pub fn watch(namespace: Namespace, key: Bytes) -> Operations {
        let watched = Some(vec![(key.clone(), 0)]);
        Operations {
            watched,
            ..Operations::one(namespace, Operation { key, act: Act::Key(KeyAct::Version) })
        }
    }

    /// Returns the key if this read was created by [`Operations::watch`].
    pub fn key_to_watch(&self) -> Option<&Bytes> {
        match (self.watched.as_deref(), &self.all[..]) {
            (Some([(key, _)]), [Operation { act: Act::Key(KeyAct::Version), .. }]) => Some(key),
            _ => None,
        }
    }

    /// Returns the operations that represent a [`Read::Get`] in the log. No write of any release returns a
    /// whole record without changing it.
    pub(crate) fn read_of_record(key: Key) -> Operations {
        Operations { key, watched: None, all: Vec::new() }
    }

    /// Returns the key if these operations represent a [`Read::Get`].
    pub fn record_to_read(&self) -> Option<&Key> {
        (self.all.is_empty() && self.watched.is_none()).then_some(&self.key)
    }

    /// Returns the request of `MOVE`. It has a step, but is no transaction.
    pub fn move_to(source: Key, target: Namespace) -> Operations {
        let act = KeyAct::Rename { to: source.bytes.clone(), only_if_absent: true };
        Operations::transfer(source, act, target)
    }

    /// Like [`Operations::move_to`], for `COPY` with a target in another namespace.
    pub fn copy_to(source: Key, target: Key, replaces: bool) -> Operations {
        Operations::transfer(source, KeyAct::Copy { to: target.bytes, replaces }, target.namespace)
    }

    fn transfer(source: Key, act: KeyAct, namespace: Namespace) -> Operations {
        Operations::one(source.namespace, Operation { key: source.bytes, act: act.into() })
            .with_step(TransactionStep::InNamespace { namespace, must_be_absent: false })
    }

    /// Returns the target of a request from [`Operations::move_to`] or [`Operations::copy_to`].
    pub fn transfer_target(&self) -> Option<Key> {
        let TransactionStep::InNamespace { namespace, .. } = self.step()? else { return None };
        let [Operation { act: Act::Key(KeyAct::Rename { to, .. } | KeyAct::Copy { to, .. }), .. }] =
            self.commands()
        else {
            return None;
        };
        self.watched.is_none().then(|| Key { namespace: namespace.clone(), bytes: to.clone() })
    }

    /// Appends a step together with its terms.
    pub fn with_terms(self, step: TransactionStep, terms: Terms) -> Operations {
        self.with_attachment(step, &terms)
    }

    /// Returns the terms of the step, if it has any.
    pub fn terms(&self) -> Option<Terms> {
        self.attachment()
    }

    /// Marks a transaction whose flushes apply to all tablets of its namespace. Without the mark,
    /// they apply only to the tablet of the first key.
    pub fn on_all_tablets(self) -> Operations {
        let namespace = self.key.namespace.clone();
        self.with_step(TransactionStep::InNamespace { namespace, must_be_absent: false })
    }

    /// Returns whether this is a transaction with a flush across tablets, or a part of one.
    pub fn flushes_across_tablets(&self) -> bool {
        self.step().is_some() && self.has(Act::is_flush)
    }

    /// Appends a `Prepare` or a `Decide` of an evaluated request.
    pub fn with_check(self, step: TransactionStep, terms: Terms, check: &Check) -> Operations {
        self.with_attachment(step, &(terms, check))
    }

    /// Returns the conditions of the step, if it belongs to an evaluated request.
    pub fn check(&self) -> Option<Check> {
        self.attachment().map(|(_, check): (Terms, Check)| check)
    }

    /// Turns the commands into a call of a draft. It must be sent as a read.
    pub fn in_draft(self, call: DraftCall) -> Operations {
        self.with_attachment(TransactionStep::Read, &call)
    }

    /// Reverses `in_draft`.
    pub fn draft_call(&self) -> Option<DraftCall> {
        if matches!(self.step()?, TransactionStep::Read) { self.attachment() } else { None }
    }

    fn with_attachment(self, step: TransactionStep, attachment: &impl Serialize) -> Operations {
        // The leading flag only ensures that the packed bytes differ from the part's key.
        let packed = pack(&(self.key.bytes.first() == Some(&0), attachment));
        let mut part = self.with_step(step);
        part.all.last_mut().expect("it has the step").key = packed;
        part
    }

    /// Decodes the beginning of the step's attachment.
    fn attachment<T: DeserializeOwned>(&self) -> Option<T> {
        let step = self.step().and(self.all.last()).filter(|step| step.key != self.key.bytes)?;
        unpack(&step.key, "terms of a step").ok().map(|(_, attachment): (bool, T)| attachment)
    }
}

impl AttemptId {
    /// Returns the id of the attempt's part in a second namespace, which may share its tablet with a part in
    /// the first.
    pub fn in_other_namespace(self) -> AttemptId {
        AttemptId { number: self.number | OTHER_NAMESPACE, ..self }
    }

    /// Returns the attempt to which a part with this id belongs.
    pub fn whole(self) -> AttemptId {
        AttemptId { number: self.number & !OTHER_NAMESPACE, ..self }
    }
}
