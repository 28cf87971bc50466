//! Which keys a command reads and writes.

use std::collections::HashMap;

use bytes::Bytes;
use dkc_kv::operation::{Act, KeyAct, SetAnswer, StringAct};
use dkc_kv::{Command, Key, Operation, Read, StoreMode, Write};

/// What a command does with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Use {
    /// It matters what the key holds.
    pub reads: bool,
    pub writes: bool,
}

/// Every key of a command, and what it does with it. A key may come more than once.
pub(crate) fn uses_of(command: &Command) -> Vec<(Key, Use)> {
    let of = |reads, writes| Use { reads, writes };
    match command {
        Command::Read(Read::Operations(all)) | Command::Write(Write::Operations(all)) => {
            let namespace = &all.key.namespace;
            let key = |bytes: &Bytes| Key { namespace: namespace.clone(), bytes: bytes.clone() };
            let watched = all.watched.iter().flatten().map(|(bytes, _)| (key(bytes), of(true, false)));
            let each = all.all.iter().filter(|operation| has_keys(&operation.act)).flat_map(|operation| {
                let of = of(!overwrites(&operation.act), operation.act.is_write());
                operation.keys().map(move |bytes| (bytes, of))
            });
            watched.chain(each.map(|(bytes, of)| (key(bytes), of))).collect()
        }
        Command::Write(Write::Store { key, mode: StoreMode::Set, .. }) => {
            vec![(key.clone(), of(false, true))]
        }
        Command::Write(write) => write.key().map(|key| (key.clone(), of(true, true))).into_iter().collect(),
        Command::Read(read) => read.key().map(|key| (key.clone(), of(true, false))).into_iter().collect(),
    }
}

/// The same, each key once. What is overwritten first is not read by what follows: `SET` and `EXPIRE` in one
/// transaction.
pub(crate) fn all_uses_of<'c>(commands: impl Iterator<Item = &'c Command>) -> HashMap<Key, Use> {
    let mut uses: HashMap<Key, Use> = HashMap::new();
    for (key, of) in commands.flat_map(uses_of) {
        let all = uses.entry(key).or_insert(of);
        all.reads |= of.reads && !all.writes;
        all.writes |= of.writes;
    }
    uses
}

/// The others have a key only to be routed by.
fn has_keys(act: &Act) -> bool {
    match act {
        Act::Publish(_) | Act::Namespace(_) => false,
        Act::Script(script) => !script.keys.is_empty(),
        _ => true,
    }
}

/// All keys hold something new afterwards, whatever they held, and the answer does not tell what that was.
fn overwrites(act: &Act) -> bool {
    match act {
        Act::String(StringAct::Set { condition, expiry, answer, .. }) => {
            condition.is_none() && expiry.is_some() && *answer == SetAnswer::Okay
        }
        Act::String(StringAct::SetMany { only_if_none, .. }) => !only_if_none,
        Act::Key(KeyAct::Restore { replaces, .. }) => *replaces,
        _ => false,
    }
}

/// Nothing but plain reads, which miss what cannot be had.
pub(crate) fn may_miss(command: &Command) -> bool {
    let is_get = |operation: &Operation| {
        matches!(operation.act, Act::String(StringAct::Get | StringAct::GetMany { .. }))
    };
    match command {
        Command::Read(Read::Get { .. }) => true,
        Command::Read(Read::Operations(all)) => all.all.iter().all(is_get),
        _ => false,
    }
}
