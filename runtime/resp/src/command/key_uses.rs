//! Lists the keys of a request with their access flags, as `COMMAND GETKEYSANDFLAGS` reports them. ACL key
//! patterns are checked against this list.

use bytes::Bytes;
use dkc_kv::operation::{Act, CompoundAct, GeoAct, KeyAct, SetAnswer, SortedSetAct, StringAct};

use super::row::{KeyFlags, READ, READ_UPDATE, REMOVE};
use super::{Request, find_whole};

/// Returns the keys of a request with their flags. A key appears as often as the command names it. `name`
/// includes the subcommand.
pub(crate) fn key_uses<'r>(name: &str, request: &'r Request) -> Vec<(&'r Bytes, &'static str)> {
    let act = request.operation().map(|operation| &operation.act);
    let keys: Vec<&Bytes> = match (request, request.operation()) {
        (Request::Watch { keys }, _) => keys.iter().collect(),
        (Request::Connection(command), _) if name == "move" => command.words.iter().take(1).collect(),
        (Request::Connection(command), _) if name == "copy" => command.words.iter().take(2).collect(),
        (Request::Script { script, .. }, _) => script.keys.iter().collect(),
        (_, Some(operation)) if !matches!(act, Some(Act::Publish(_))) => {
            // The operation's key is also its first source, and must be listed only once.
            let is_twice = matches!(act, Some(Act::SortedSet(SortedSetAct::Merged { .. })));
            operation.keys().skip(usize::from(is_twice)).collect()
        }
        _ => return Vec::new(),
    };
    let (first, others) = match act.and_then(flags_from_options) {
        Some(flags) => (flags, flags),
        None => find_whole(name).map_or((READ_UPDATE, READ_UPDATE), |command| command.key_flags),
    };
    let mut all: Vec<_> =
        keys.into_iter().zip([first].into_iter().chain(std::iter::repeat(others))).collect();
    // `GEOSEARCHSTORE` names its destination first, but is routed by its source.
    if matches!(act, Some(Act::Geo(GeoAct::Search(search))) if !search.is_old_form) {
        all.reverse();
    }
    all
}

/// Returns the key flags that the command's options select, or `None` if the command table's flags apply.
/// As in Redis, the flags of `SET`, `DELEX` and `BITFIELD` depend on their options.
#[deny(clippy::wildcard_enum_match_arm)]
#[rustfmt::skip]
fn flags_from_options(act: &Act) -> Option<KeyFlags> {
    use {CompoundAct::*, StringAct::*};
    match act {
        Act::String(string) => match string {
            Set { answer, .. } => matches!(answer, SetAnswer::Old).then_some(READ_UPDATE),
            BitFields { .. } => (!act.is_write()).then_some(READ),
            Get | GetMany { .. } | GetAndExpire { .. } | GetAndDelete | Length | Append { .. }
            | GetRange { .. } | SetRange { .. } | Increment { .. } | IncrementFloat { .. } | SetBit { .. }
            | GetBit { .. } | BitCount { .. } | BitPosition { .. } | BitOperation { .. }
            | LongestCommon { .. } | CommonRanges { .. } | StringAct::SetMany { .. } => None,
        },
        Act::Compound(compound) => match &**compound {
            SetIfEqual { .. } | SetIf { .. } => Some(READ_UPDATE),
            TakeFields(..) | GetFieldsAndExpire(..) | SetFields { .. } | RankWithScore { .. }
            | ScanFields { .. } | ReadStreams { .. } | InspectGroup { .. } | Transaction(_)
            | SetFieldsIfKey { .. } | RestoreExpiringHash { .. } | TrackConsumers | IsConsumerUnseen { .. }
            | ScanPrefix { .. } | SelectBits { .. } | TrimReferenced { .. } | CompoundAct::SetMany { .. } => None,
        },
        Act::Key(KeyAct::Delete { .. }) => Some(REMOVE),
        Act::Key(..) | Act::List(..) | Act::Hash(..) | Act::Set(..) | Act::SortedSet(..) | Act::Stream(..)
        | Act::Publish(..) | Act::Script(..) | Act::Geo(..) | Act::HyperLogLog(..) | Act::Sort(..)
        | Act::Fields(..) | Act::Namespace(..)
        | Act::ReadPart(_) | Act::ReadWhole(_) | Act::WriteWhole { .. } | Act::DeleteIfEqual(_)
        | Act::DeleteIf { .. } | Act::DeleteEntries(_) => None,
    }
}
