//! Determines which keys a command reads and writes.

use std::collections::HashMap;

use bytes::Bytes;
use dkc_kv::operation::{Act, CompoundAct, KeyAct, SetAnswer, StringAct};
use dkc_kv::{Command, Key, Read, StoreMode, Write};
use dkc_tablet::transactions::spans_slots;

/// How a command accesses a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyAccess {
    /// The result depends on the key's previous value.
    pub reads: bool,
    pub writes: bool,
}

/// Returns every key of a command with its kind of access. A key may appear more than once.
pub(crate) fn uses_of(command: &Command) -> Vec<(Key, KeyAccess)> {
    let access = |reads, writes| KeyAccess { reads, writes };
    match command {
        Command::Read(Read::Operations(all)) | Command::Write(Write::Operations(all)) => {
            let namespace = &all.key.namespace;
            let key = |bytes: &Bytes| Key { namespace: namespace.clone(), bytes: bytes.clone() };
            let watched = all.watched.iter().flatten().map(|(bytes, _)| (key(bytes), access(true, false)));
            // A transaction leaves the previous values in place if a watched key has changed, or if a server
            // is too old for it.
            let may_abort = all.watched.as_ref().is_some_and(|keys| !keys.is_empty()) || spans_slots(command);
            let each = all.all.iter().filter(|operation| has_keys(&operation.act)).flat_map(|operation| {
                let access = access(may_abort || !overwrites(&operation.act), operation.act.is_write());
                operation.keys().map(move |bytes| (bytes, access))
            });
            watched.chain(each.map(|(bytes, access)| (key(bytes), access))).collect()
        }
        Command::Write(Write::Store { key, mode: StoreMode::Set, .. }) => {
            vec![(key.clone(), access(false, true))]
        }
        Command::Write(write) => {
            write.key().map(|key| (key.clone(), access(true, true))).into_iter().collect()
        }
        Command::Read(read) => read.key().map(|key| (key.clone(), access(true, false))).into_iter().collect(),
    }
}

/// Merges the accesses of several commands by key. A read after a write of the same key does not set `reads`,
/// because it needs only the result of that write. An example is `SET` and `EXPIRE` in one transaction.
pub(crate) fn all_uses_of<'c>(commands: impl Iterator<Item = &'c Command>) -> HashMap<Key, KeyAccess> {
    let mut uses: HashMap<Key, KeyAccess> = HashMap::new();
    for (key, access) in commands.flat_map(uses_of) {
        let all = uses.entry(key).or_insert(access);
        all.reads |= access.reads && !all.writes;
        all.writes |= access.writes;
    }
    uses
}

/// Returns whether the action accesses its keys. It is false if the key only selects the tablet, as for
/// `PUBLISH` or a script without keys.
fn has_keys(act: &Act) -> bool {
    match act {
        Act::Publish(_) | Act::Namespace(_) => false,
        Act::Script(script) => !script.keys.is_empty(),
        _ => true,
    }
}

/// Returns whether the action replaces all its keys unconditionally, without returning their old values or
/// keeping their TTLs.
fn overwrites(act: &Act) -> bool {
    match act {
        Act::String(StringAct::Set { condition, expiry, answer, .. }) => {
            condition.is_none() && expiry.is_some() && *answer == SetAnswer::Okay
        }
        Act::String(StringAct::SetMany { only_if_none, .. }) => !only_if_none,
        Act::Key(KeyAct::Restore { replaces, .. }) => *replaces,
        Act::Compound(act) => matches!(**act, CompoundAct::RestoreExpiringHash { replaces: true, .. }),
        _ => false,
    }
}
