//! Replays append-only files in the shell's memory, to find the state that Redis would load from them.
//!
//! Only the keys that the commands name are held in memory. A first pass over the files finds these keys. All
//! other keys of the base snapshot are read from the file again when they are stored.
//!
//! *Invariant:* a key whose value depends on a command that could not be replayed is never imported with a
//! wrong value. It is marked as lost and reported, unless a later command overwrites or deletes it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::io::BufReader;
use std::rc::Rc;

use bytes::Bytes;
use dkc_base::ordering::Gather;
use dkc_kv::model::ValuePart;
use dkc_kv::operation::{Act, CompoundAct, GeoAct, HyperLogLogAct, KeyAct, SetAct, SortedSetAct, StringAct};
use dkc_kv::rdb::file::{SaveFile, SavedKey};
use dkc_kv::{Expiry, Operation};

use super::ImportError;
use super::aof::{Command, Commands};
use super::database::Database;
use super::input::{Format, Input, invalid};
use super::saved::{ImportLimits, UNSUPPORTED_TYPE};
use super::step::{self, Step};
use crate::libraries::Libraries;

/// A key with its content, or a lost key: its database, its name and the reason.
pub(crate) type ReplayedKey = Result<SavedKey, (u64, Bytes, String)>;

/// The keys that are held in memory, in any database.
enum HeldKeys {
    All,
    /// Only the keys whose names have these hashes. A collision merely holds an extra key.
    Named(RandomState, HashSet<u64>),
}

impl HeldKeys {
    fn contains(&self, key: &Bytes) -> bool {
        match self {
            HeldKeys::All => true,
            HeldKeys::Named(hasher, hashes) => hashes.contains(&hasher.hash_one(key)),
        }
    }

    fn add(&mut self, step: &Step) {
        if matches!(step, Step::Run(operation) if operation.act.has_patterns()) {
            *self = HeldKeys::All;
        } else if let HeldKeys::Named(hasher, hashes) = self {
            hashes.extend(step.keys().into_iter().map(|key| hasher.hash_one(key)));
        }
    }
}

struct Keyspace {
    database: Database,
    /// The keys whose values are unknown, with the reason.
    lost: BTreeMap<Bytes, Rc<str>>,
    /// The number of the snapshot's database whose keys belong to this keyspace. `None` after a flush.
    origin: Option<u64>,
}

pub(crate) struct Replay {
    limits: ImportLimits,
    held: HeldKeys,
    keyspaces: BTreeMap<u64, Keyspace>,
    selected: u64,
    is_snapshot_flushed: bool,
    /// Maps a database number in the snapshot to its number after all `SWAPDB` commands. Only databases with
    /// a keyspace are listed.
    destinations: BTreeMap<u64, u64>,
    pub libraries: Libraries,
    /// Describes the unfinished end of the last file.
    pub truncation: Option<String>,
}

/// One item read from the append-only files.
enum Event {
    File,
    Key(SavedKey),
    Libraries(Vec<Bytes>),
    Command(Command),
}

impl Replay {
    pub(crate) fn run(inputs: &mut [Input], limits: ImportLimits) -> Result<Replay, ImportError> {
        let mut held = HeldKeys::All;
        if inputs.iter().all(Input::is_file) && matches!(inputs[0].format, Format::Snapshot(_)) {
            held = HeldKeys::Named(RandomState::new(), HashSet::new());
            read_all_files(inputs, &mut |event| {
                if let Event::Command(command) = event {
                    step::steps(&command)?.iter().for_each(|step| held.add(step));
                }
                Ok(())
            })?;
        }
        let mut replay = Replay {
            limits,
            held,
            keyspaces: BTreeMap::new(),
            selected: 0,
            is_snapshot_flushed: false,
            destinations: BTreeMap::new(),
            libraries: Libraries::default(),
            truncation: None,
        };
        replay.truncation = read_all_files(inputs, &mut |event| replay.take(event))?;
        let origins =
            replay.keyspaces.iter().filter_map(|(number, keyspace)| Some((keyspace.origin?, *number)));
        replay.destinations = origins.gather();
        Ok(replay)
    }

    /// Returns whether the snapshot may have keys that [`Replay::keys`] does not return.
    pub(crate) fn needs_snapshot(&self) -> bool {
        !matches!(self.held, HeldKeys::All)
    }

    /// Returns the database in which a key of the snapshot ends up, or `None` if the key was flushed or is
    /// held in memory.
    pub(crate) fn destination(&self, saved: &SavedKey) -> Option<u64> {
        if self.is_snapshot_flushed || self.held.contains(&saved.key) {
            return None;
        }
        if !self.keyspaces.contains_key(&saved.database) {
            return Some(saved.database);
        }
        self.destinations.get(&saved.database).copied()
    }

    /// Returns the keys that are held in memory, including the lost ones.
    pub(crate) fn keys(&self) -> impl Iterator<Item = ReplayedKey> {
        self.keyspaces.iter().flat_map(|(&number, Keyspace { database, lost, .. })| {
            let mut cursor = Some(Bytes::new());
            let pages = std::iter::from_fn(move || {
                Some(match database.keys(cursor.take()?) {
                    Ok((keys, next)) => {
                        cursor = next;
                        keys.into_iter().map(Ok).collect()
                    }
                    Err(reason) => vec![Err((number, Bytes::new(), reason))],
                })
            });
            let found = pages.flatten().map(move |key| {
                let key = key?;
                database
                    .load(number, &key)
                    .map_err(|reason| (number, key, format!("that cannot be read back ({reason})")))
            });
            found.chain(lost.iter().map(move |(key, reason)| Err((number, key.clone(), reason.to_string()))))
        })
    }

    fn keyspace(&mut self, number: u64) -> Result<&mut Keyspace, String> {
        Ok(match self.keyspaces.entry(number) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Keyspace::new(self.limits, Some(number))?),
        })
    }

    fn take(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::File => self.selected = 0,
            Event::Libraries(sources) => self.libraries.add(sources),
            Event::Key(saved) if self.held.contains(&saved.key) => {
                self.keyspace(saved.database)?.store(saved)
            }
            Event::Key(_) => {}
            Event::Command(command) => {
                for step in step::steps(&command)? {
                    self.step(step, &command)?;
                }
            }
        }
        Ok(())
    }

    fn step(&mut self, step: Step, command: &[Bytes]) -> Result<(), String> {
        let selected = self.selected;
        let failed =
            |reason: String| format!("changed by {}, which failed here ({reason})", step::name_of(command));
        match step {
            Step::Select(number) => self.selected = number,
            Step::ChangeLibraries => self.libraries.replay(&command[1..])?,
            Step::FlushAll => (self.keyspaces, self.is_snapshot_flushed) = (BTreeMap::new(), true),
            Step::FlushDatabase => *self.keyspace(selected)? = Keyspace::new(self.limits, None)?,
            Step::Swap(one, other) => {
                let mut moving = Keyspace::new(self.limits, None)?;
                for number in [one, other, one].into_iter().filter(|_| one != other) {
                    std::mem::swap(self.keyspace(number)?, &mut moving);
                }
            }
            Step::Run(operation) => self.keyspace(selected)?.run(operation, failed),
            Step::Restore { key, content, expiry } => {
                let keyspace = self.keyspace(selected)?;
                keyspace.lost.remove(&key);
                if let Err(reason) = keyspace.database.store(&key, content.into(), expiry) {
                    keyspace.mark_lost(&key, failed(reason).into());
                }
            }
            Step::SetFieldsKeepingExpiry { key, pairs } => {
                let keyspace = self.keyspace(selected)?;
                if !keyspace.lost.contains_key(&key)
                    && let Err(reason) = keyspace.database.set_fields_keeping_expiry(&key, pairs)
                {
                    keyspace.mark_lost(&key, failed(reason).into());
                }
            }
            Step::Unsupported { key } => {
                let reason =
                    format!("changed by a form of {} that dkc does not have", step::name_of(command));
                self.keyspace(selected)?.mark_lost(&key, reason.into());
            }
            Step::Transfer { key, to, database, replaces, removes } => {
                if !self.keyspace(selected)?.contains(&key)
                    || !replaces && self.keyspace(database)?.contains(&to)
                {
                    return Ok(());
                }
                let source = self.keyspace(selected)?;
                let value = match source.lost.get(&key) {
                    Some(reason) => Err(reason.clone()),
                    None => source.database.load(database, &key).map_err(|reason| failed(reason).into()),
                };
                if removes {
                    source.delete(&key);
                }
                let target = self.keyspace(database)?;
                target.delete(&to);
                match value {
                    Ok(saved) => target.store(SavedKey { key: to, ..saved }),
                    Err(reason) => target.mark_lost(&to, reason),
                }
            }
        }
        Ok(())
    }
}

impl Keyspace {
    fn new(limits: ImportLimits, origin: Option<u64>) -> Result<Keyspace, String> {
        let database = Database::new(limits.now_ms, limits.value_max_bytes)?;
        Ok(Keyspace { database, lost: BTreeMap::new(), origin })
    }

    fn contains(&self, key: &Bytes) -> bool {
        self.lost.contains_key(key) || self.database.contains(key)
    }

    fn delete(&mut self, key: &Bytes) -> Option<Rc<str>> {
        // This fails only for a name that is too long to have been stored.
        let _ = self.database.run(step::delete(key));
        self.lost.remove(key)
    }

    /// Deletes the key and marks it as lost. If it is already lost, the first reason is kept.
    fn mark_lost(&mut self, key: &Bytes, reason: Rc<str>) {
        let reason = self.delete(key).unwrap_or(reason);
        self.lost.insert(key.clone(), reason);
    }

    fn store(&mut self, SavedKey { key, content, expires_at_ms, field_expiries, .. }: SavedKey) {
        let Some(content) = content else { return self.mark_lost(&key, UNSUPPORTED_TYPE.into()) };
        let expiry = expires_at_ms.map_or(Expiry::Never, Expiry::At);
        if let Err(reason) = self.database.store(&key, ValuePart { content, field_expiries }, expiry) {
            self.mark_lost(&key, format!("that dkc cannot store ({reason})").into());
        }
    }

    fn run(&mut self, operation: Operation, failed: impl Fn(String) -> String) {
        let key = &operation.key;
        match &operation.act {
            Act::Key(KeyAct::Delete { .. }) => return drop(self.delete(key)),
            Act::Key(KeyAct::Rename { to, .. }) if to != key => {
                self.lost.remove(to);
                if let Some(reason) = self.lost.remove(key) {
                    return self.mark_lost(to, reason);
                }
            }
            // The new value does not depend on the old one.
            Act::String(StringAct::Set { condition: None, expiry: Some(_), .. }) => {
                drop(self.lost.remove(key))
            }
            act if !act.is_write() => return,
            _ => {}
        }
        let targets = targets(&operation);
        let lost_input = if operation.act.has_patterns() {
            self.lost.values().next()
        } else {
            operation.keys().find_map(|key| self.lost.get(key))
        };
        let reason = match lost_input {
            Some(reason) => Some(reason.clone()),
            None => self.database.run(operation).err().map(|reason| failed(reason).into()),
        };
        if let Some(reason) = reason {
            targets.iter().for_each(|key| self.mark_lost(key, reason.clone()));
        }
    }
}

/// Returns the keys that a write may change.
pub(crate) fn targets(operation: &Operation) -> Vec<Bytes> {
    match &operation.act {
        Act::String(StringAct::BitOperation { .. })
        | Act::Set(SetAct::CombineInto { .. })
        | Act::SortedSet(SortedSetAct::MergeInto { .. } | SortedSetAct::RangeInto { .. })
        | Act::HyperLogLog(HyperLogLogAct::Merge(_)) => vec![operation.key.clone()],
        Act::Compound(act) if matches!(**act, CompoundAct::SelectBits { .. }) => vec![operation.key.clone()],
        Act::Key(KeyAct::Copy { .. }) | Act::Sort(_) | Act::Geo(GeoAct::Search(_)) => {
            operation.keys().skip(1).cloned().collect()
        }
        _ => operation.keys().cloned().collect(),
    }
}

/// Reads all files once. As in Redis, only the last file may be truncated. Returns a description of that
/// truncation, if any.
fn read_all_files(
    inputs: &mut [Input],
    visit: &mut dyn FnMut(Event) -> Result<(), String>,
) -> Result<Option<String>, ImportError> {
    let last = inputs.len() - 1;
    for (index, input) in inputs.iter_mut().enumerate() {
        let has_snapshot = index == 0 && matches!(input.format, Format::Snapshot(_));
        match read_file(&mut input.read()?, has_snapshot, visit) {
            Ok(None) => {}
            Ok(Some(truncation)) if index == last => {
                return Ok(Some(format!("{}: {truncation}", input.name)));
            }
            Ok(Some(reason)) | Err(reason) => return Err(invalid(&input.name, reason)),
        }
    }
    Ok(None)
}

fn read_file(
    from: &mut dyn std::io::Read,
    has_snapshot: bool,
    visit: &mut dyn FnMut(Event) -> Result<(), String>,
) -> Result<Option<String>, String> {
    visit(Event::File)?;
    let mut file = SaveFile::new(from);
    while has_snapshot && let Some(saved) = file.next_key()? {
        visit(Event::Key(saved))?;
    }
    visit(Event::Libraries(file.take_libraries()))?;
    let (at, rest) = file.rest();
    let mut commands = Commands::new(BufReader::new(rest), at);
    while let Some(command) = commands.next()? {
        visit(Event::Command(command))?;
    }
    Ok(commands.truncation())
}
