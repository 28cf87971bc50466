//! Publishes Redis's keyspace notifications. The events are derived by comparing each key before and after an
//! operation. Only namespaces that have enabled events pay for the comparison.
//!
//! *Invariant:* the functions that name events list every action, so a new action does not compile until it
//! is listed.

#![deny(clippy::wildcard_enum_match_arm)]

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::channels::PublishedMessage;
use dkc_kv::operation::stream::GroupAct;
use dkc_kv::operation::{
    Act, Combination, End, FieldAct, GeoAct, HashAct, HyperLogLogAct, KeyAct, ListAct, SetAct, SortedSetAct,
    SortedSetRange, StreamAct, StringAct,
};
use dkc_kv::{Expiry, Key, Operation, StoreMode, Write};

use super::key_of;
use crate::Rows;
use crate::apply::ApplyContext;

/// An event's class, as a letter of `notify-keyspace-events`, and its name.
type Event = (char, &'static str);

const DELETE: Event = ('g', "del");
const EXPIRE: Event = ('g', "expire");
const PERSIST: Event = ('g', "persist");
const SET: Event = ('$', "set");

/// The properties of a key that are compared to detect a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeySnapshot {
    version: u64,
    expires_at_ms: Option<u64>,
    elements: u64,
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Publishes a key event, if the namespace has enabled its class. `class` is a letter of
    /// `notify-keyspace-events`.
    pub(crate) fn notify(&mut self, key: &Key, class: char, event: &'static str) {
        for message in self.tablet.events(&key.namespace).messages(class, event, &key.bytes) {
            let position = self.tablet.next_version();
            self.tablet.published.push(PublishedMessage {
                position,
                namespace: key.namespace.clone(),
                message,
            });
        }
    }

    pub(crate) fn key_snapshot(&self, key: &Key) -> Result<Option<KeySnapshot>, R::Error> {
        let found = self.find_row(key)?;
        let elements = found.head().map_or(0, |head| head.elements);
        Ok(found.live().map(|record| KeySnapshot {
            version: record.version,
            expires_at_ms: record.expires_at_ms,
            elements,
        }))
    }

    /// Records the state of each key of an operation, in the order in which their events are published.
    pub(super) fn key_snapshots(
        &self,
        namespace: &Namespace,
        operation: &Operation,
    ) -> Result<Vec<(Key, Option<KeySnapshot>)>, R::Error> {
        let mut seen = std::collections::BTreeSet::new();
        let mut keys: Vec<&Bytes> = operation.keys().filter(|key| seen.insert(*key)).collect();
        if matches!(operation.act, Act::List(ListAct::Move { .. })) {
            keys.reverse();
        }
        keys.into_iter()
            .map(|key| key_of(namespace, key))
            .map(|key| self.key_snapshot(&key).map(|glance| (key, glance)))
            .collect()
    }

    /// Publishes the event `new`, which precedes a command's other events. A key that `RENAME`, `COPY` or
    /// `RESTORE` overwrites also counts as new.
    pub(super) fn notify_new(
        &mut self,
        key: &Key,
        before: Option<KeySnapshot>,
        act: Option<&Act>,
    ) -> Result<(), R::Error> {
        let is_new = before.is_none()
            || matches!(
                act,
                Some(Act::Key(KeyAct::Rename { .. } | KeyAct::Copy { .. } | KeyAct::Restore { .. }))
            );
        if is_new && self.key_snapshot(key)?.is_some_and(|after| Some(after) != before) {
            self.notify(key, 'n', "new");
        }
        Ok(())
    }

    /// If the key has changed, publishes the events that `events` returns for its new state.
    fn notify_change(
        &mut self,
        key: &Key,
        before: Option<KeySnapshot>,
        events: &dyn Fn(Option<KeySnapshot>) -> Vec<Event>,
    ) -> Result<(), R::Error> {
        let after = self.key_snapshot(key)?;
        if after != before {
            for (class, event) in events(after) {
                self.notify(key, class, event);
            }
        }
        Ok(())
    }

    pub(super) fn notify_operation(
        &mut self,
        operation: &Operation,
        key: &Key,
        before: Option<KeySnapshot>,
    ) -> Result<(), R::Error> {
        self.notify_change(key, before, &|after| {
            let is_first = key.bytes == operation.key;
            let count = |glance: Option<KeySnapshot>| glance.map_or(0, |glance| glance.elements);
            let event = if matches!(operation.act, Act::Fields(..)) && count(after) < count(before) {
                Some(('h', "hdel"))
            } else {
                event_of(&operation.act, is_first, after.is_some())
            };
            match (&operation.act, event) {
                (Act::Key(KeyAct::Rename { .. } | KeyAct::Evict { .. }) | Act::Namespace(_), _) => {
                    event.into_iter().collect()
                }
                _ if after.is_none() => event.into_iter().chain([DELETE]).collect(),
                (Act::String(StringAct::Set { expiry: Some(Expiry::At(_) | Expiry::After(_)), .. }), _) => {
                    vec![SET, EXPIRE]
                }
                (Act::List(ListAct::Move { to, to_end, .. }), Some(pop)) if *to == operation.key => {
                    vec![push_event(*to_end), pop]
                }
                (Act::Stream(StreamAct::Add { .. }), Some(add)) if count(after) <= count(before) => {
                    vec![add, ('t', "xtrim")]
                }
                _ => event.into_iter().collect(),
            }
        })
    }

    /// Publishes the events of a plain write, which both memcached and Redis clients send.
    pub(crate) fn notify_write(
        &mut self,
        write: &Write,
        key: &Key,
        before: Option<KeySnapshot>,
    ) -> Result<(), R::Error> {
        use StoreMode::*;
        self.notify_new(key, before, None)?;
        self.notify_change(key, before, &|after| match (write, after.map(|after| after.expires_at_ms)) {
            (_, None) => vec![DELETE],
            (Write::Store { mode: Append | AppendIf(_) | Prepend | PrependIf(_), .. }, _) => {
                vec![('$', "append")]
            }
            (Write::Store { .. }, Some(expiry)) => [SET].into_iter().chain(expiry.map(|_| EXPIRE)).collect(),
            (Write::Increment { .. } | Write::Adjust { .. }, _) => vec![('$', "incrby")],
            (Write::Touch { .. } | Write::GetAndTouch { .. }, Some(expiry)) => {
                vec![expiry.map_or(PERSIST, |_| EXPIRE)]
            }
            _ => Vec::new(),
        })
    }
}

/// Returns an action's event for one of its keys. `is_first` tells whether that is the operation's first key,
/// and `exists` whether the key exists afterwards. An action that overwrites a key has no event of its own if
/// the result is empty.
fn event_of(act: &Act, is_first: bool, exists: bool) -> Option<Event> {
    match act {
        Act::Key(act) => key_event(act, is_first, exists),
        Act::String(act) => string_event(act).filter(|_| exists),
        Act::List(act) => list_event(act, is_first),
        Act::Hash(act) => Some(('h', hash_event(act)?)),
        Act::Set(act) => Some(('s', set_event(act, is_first, exists)?)),
        Act::SortedSet(act) => Some(('z', sorted_set_event(act, exists)?)),
        Act::Stream(act) => Some(('t', stream_event(act)?)),
        Act::Fields(_, FieldAct::Persist) => Some(('h', "hpersist")),
        Act::Fields(_, FieldAct::Expire(..)) => Some(('h', "hexpire")),
        Act::HyperLogLog(HyperLogLogAct::Add(_) | HyperLogLogAct::Merge(_)) => {
            exists.then_some(('$', "pfadd"))
        }
        Act::Sort(_) => exists.then_some(('l', "sortstore")),
        Act::Geo(GeoAct::Search(search)) => {
            exists.then_some(('z', if search.is_old_form { "georadiusstore" } else { "geosearchstore" }))
        }
        Act::Fields(_, FieldAct::Time { .. })
        | Act::HyperLogLog(HyperLogLogAct::Count(_))
        | Act::Geo(GeoAct::Positions(_) | GeoAct::Hashes(_) | GeoAct::Distance(..))
        | Act::Publish(_)
        | Act::Script(_)
        | Act::Compound(_)
        | Act::ReadPart(_)
        | Act::ReadWhole(_)
        | Act::WriteWhole { .. }
        | Act::DeleteIfEqual(_)
        | Act::DeleteIf { .. }
        | Act::DeleteEntries(_)
        | Act::Namespace(_) => None,
    }
}

fn key_event(act: &KeyAct, is_first: bool, exists: bool) -> Option<Event> {
    use KeyAct::*;
    match act {
        Rename { .. } => Some(('g', if is_first { "rename_from" } else { "rename_to" })),
        Evict { .. } => Some(('e', "evicted")),
        Persist => exists.then_some(PERSIST),
        Expire { .. } => exists.then_some(EXPIRE),
        Copy { .. } => exists.then_some(('g', "copy_to")),
        Restore { .. } => exists.then_some(('g', "restore")),
        Exists { .. }
        | Delete { .. }
        | Remaining { .. }
        | ExpiresAt { .. }
        | Type
        | Encoding
        | Version
        | IdleTime
        | References
        | Frequency
        | Dump
        | Size
        | BadRestore(..) => None,
    }
}

fn string_event(act: &StringAct) -> Option<Event> {
    use StringAct::*;
    Some(match act {
        Set { .. } | SetMany { .. } | BitOperation { .. } => SET,
        GetAndExpire { expiry: Some(Expiry::Never) } => PERSIST,
        GetAndExpire { .. } => EXPIRE,
        Append { .. } => ('$', "append"),
        SetRange { .. } => ('$', "setrange"),
        Increment { .. } => ('$', "incrby"),
        IncrementFloat { .. } => ('$', "incrbyfloat"),
        SetBit { .. } | BitFields { .. } => ('$', "setbit"),
        Get
        | GetMany { .. }
        | GetAndDelete
        | Length
        | GetRange { .. }
        | GetBit { .. }
        | BitCount { .. }
        | BitPosition { .. }
        | LongestCommon { .. }
        | CommonRanges { .. } => return None,
    })
}

fn hash_event(act: &HashAct) -> Option<&'static str> {
    use HashAct::*;
    Some(match act {
        Set { .. } | SetIfAbsent { .. } => "hset",
        Delete { .. } => "hdel",
        Increment { .. } => "hincrby",
        IncrementFloat { .. } => "hincrbyfloat",
        Get { .. }
        | GetMany { .. }
        | All
        | Fields
        | Values
        | Length
        | Exists { .. }
        | ValueLength { .. }
        | Scan { .. }
        | Random { .. } => return None,
    })
}

fn set_event(act: &SetAct, is_first: bool, exists: bool) -> Option<&'static str> {
    use SetAct::*;
    match act {
        Pop { .. } => Some("spop"),
        Remove { .. } => Some("srem"),
        Move { .. } if is_first => Some("srem"),
        Add { .. } | Move { .. } => exists.then_some("sadd"),
        CombineInto { combination, .. } => {
            exists.then_some(event_name(*combination, ["sunionstore", "sinterstore", "sdiffstore"]))
        }
        Contains { .. }
        | ContainsMany { .. }
        | Members
        | Length
        | Random { .. }
        | Combine { .. }
        | IntersectionLength { .. }
        | Scan { .. } => None,
    }
}

pub(super) fn event_name(
    combination: Combination,
    [union, intersection, difference]: [&'static str; 3],
) -> &'static str {
    match combination {
        Combination::Union => union,
        Combination::Intersection => intersection,
        Combination::Difference => difference,
    }
}

fn push_event(end: End) -> Event {
    ('l', if end == End::Left { "lpush" } else { "rpush" })
}

fn list_event(act: &ListAct, is_first: bool) -> Option<Event> {
    use ListAct::*;
    Some(match act {
        Push { end, .. } => push_event(*end),
        Move { to_end, .. } if !is_first => push_event(*to_end),
        Pop { end, .. } | PopOne { end, .. } | PopFirst { end, .. } | Move { from_end: end, .. } => {
            ('l', if *end == End::Left { "lpop" } else { "rpop" })
        }
        Set { .. } => ('l', "lset"),
        Trim { .. } => ('l', "ltrim"),
        Remove { .. } => ('l', "lrem"),
        Insert { .. } => ('l', "linsert"),
        Length | Range { .. } | Index { .. } | Position { .. } => return None,
    })
}

fn sorted_set_event(act: &SortedSetAct, exists: bool) -> Option<&'static str> {
    use SortedSetAct::*;
    Some(match act {
        Add { how, .. } if !how.increments => "zadd",
        Add { .. } | IncrementBy { .. } => "zincr",
        Remove { .. } => "zrem",
        RemoveRange { which: SortedSetRange::Ranks(_) } => "zremrangebyrank",
        RemoveRange { which: SortedSetRange::Scores { .. } } => "zremrangebyscore",
        RemoveRange { which: SortedSetRange::Lex { .. } } => "zremrangebylex",
        Pop { is_highest, .. } | PopOne { is_highest, .. } | PopFirst { is_highest, .. } => {
            if *is_highest {
                "zpopmax"
            } else {
                "zpopmin"
            }
        }
        RangeInto { .. } if exists => "zrangestore",
        MergeInto { merge } if exists => {
            event_name(merge.combination, ["zunionstore", "zinterstore", "zdiffstore"])
        }
        Score { .. }
        | Scores { .. }
        | Length
        | Count { .. }
        | Rank { .. }
        | Range { .. }
        | RangeInto { .. }
        | Merged { .. }
        | MergeInto { .. }
        | IntersectionLength { .. }
        | Random { .. }
        | Scan { .. } => return None,
    })
}

fn stream_event(act: &StreamAct) -> Option<&'static str> {
    use StreamAct::*;
    match act {
        Add { .. } => Some("xadd"),
        Trim(_) => Some("xtrim"),
        Delete(_) => Some("xdel"),
        SetId { .. } => Some("xsetid"),
        Group { act, .. } => group_event(act),
        Length
        | Range { .. }
        | Read { .. }
        | ReadGroup { .. }
        | PendingSummary { .. }
        | Info { .. }
        | Groups
        | LastIds { .. }
        | HasUndelivered { .. }
        | Export { .. }
        | Import(..) => None,
    }
}

fn group_event(act: &GroupAct) -> Option<&'static str> {
    use GroupAct::*;
    Some(match act {
        Create { .. } => "xgroup-create",
        SetId(_) => "xgroup-setid",
        Destroy => "xgroup-destroy",
        DeleteConsumer(_) => "xgroup-delconsumer",
        CreateConsumer(..)
        | Acknowledge(..)
        | Claim { .. }
        | AutoClaim { .. }
        | Pending { .. }
        | Consumers => return None,
    })
}
