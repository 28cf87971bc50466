//! Lists the keys of a request with their access flags, as `COMMAND GETKEYSANDFLAGS` reports them. ACL key
//! patterns are checked against this list.

use bytes::Bytes;
use dkc_kv::operation::{Act, CompoundAct, GeoAct, SetAnswer, SortedSetAct, StringAct};

use super::row::{READ, READ_UPDATE};
use super::{Request, find_whole};

/// Returns the keys of a request with their flags. A key appears as often as the command names it. `name`
/// includes the subcommand.
pub fn key_uses<'r>(name: &str, request: &'r Request) -> Vec<(&'r Bytes, &'static str)> {
    let act = request.operation().map(|operation| &operation.act);
    let keys: Vec<&Bytes> = match (request, request.operation()) {
        (Request::Watch { keys }, _) => keys.iter().collect(),
        (Request::Script { script, .. }, _) => script.keys.iter().collect(),
        (_, Some(operation)) if !matches!(act, Some(Act::Publish(_))) => {
            // The operation's key is also its first source, and must be listed only once.
            let is_twice = matches!(act, Some(Act::SortedSet(SortedSetAct::Merged { .. })));
            operation.keys().skip(usize::from(is_twice)).collect()
        }
        _ => return Vec::new(),
    };
    // As in Redis, the flags of `SET` and `BITFIELD` depend on their options.
    let (first, others) = match act {
        Some(Act::String(StringAct::Set { answer: SetAnswer::Old, .. })) => (READ_UPDATE, READ_UPDATE),
        Some(Act::Compound(act)) if matches!(**act, CompoundAct::SetIfEqual { .. }) => {
            (READ_UPDATE, READ_UPDATE)
        }
        Some(Act::String(StringAct::BitFields { .. })) if !request.is_write() => (READ, READ),
        _ => find_whole(name).map_or((READ_UPDATE, READ_UPDATE), |command| command.key_flags),
    };
    let mut all: Vec<_> =
        keys.into_iter().zip([first].into_iter().chain(std::iter::repeat(others))).collect();
    // `GEOSEARCHSTORE` names its destination first, but is routed by its source.
    if matches!(act, Some(Act::Geo(GeoAct::Search(search))) if !search.is_old_form) {
        all.reverse();
    }
    all
}
