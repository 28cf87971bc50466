//! Applies the commands of the replication streams to the cluster.
//!
//! Most commands are replayed. A key is *stale* if a command on it cannot be replayed, or if the answer shows
//! that the cluster had another value than the source. A stale key is copied again after the batch.
//! The copy is ahead of the stream, so the commands that it already includes are skipped.
//!
//! Unlike a Redis replica, the cluster expires keys by itself. It may therefore have dropped a key whose time
//! to live the source has extended just in time. For that reason, a change of a key's expiry counts only if
//! the key already had one.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::operation::{Act, CompoundAct, KeyAct};
use dkc_kv::{OPERATIONS_ROOM_BYTES, Operation, Value};
use dkc_platform::clock::now_ms;

use super::feed::Feed;
use super::interface::{MigrateError, SourceKey};
use super::migration::Migration;
use super::source::Moment;
use super::target::transaction;
use crate::import::replay::targets;
use crate::import::step::{Step, name_of, steps};

/// The limits of one batch from one shard.
const BATCH_COMMANDS: usize = 4000;
const BATCH_BYTES: u64 = 4 * 1024 * 1024;
/// A transaction ends before it reaches this size, unless it has only one command.
const TRANSACTION_BYTES: usize = OPERATIONS_ROOM_BYTES / 2;
/// An upper bound on the bytes that the encoding adds to one argument.
const ARG_OVERHEAD_BYTES: usize = 16;
/// The most changed keys that are remembered. With more, the last comparison covers all keys.
const CHANGED_KEYS_MAX: usize = 1_000_000;

/// After a copy of stale keys, the next one waits for this multiple of its duration.
const COPY_PAUSE_FACTOR: u32 = 3;
const COPY_PAUSE_MAX: Duration = Duration::from_secs(20);
/// A key that is deleted this long before its expiry was deleted by an application.
const EXPIRY_MARGIN_MS: u64 = 5000;

/// A command that waits for the end of its batch.
struct Replay {
    database: u64,
    operation: Operation,
    bytes: usize,
}

pub(crate) struct Follower {
    pub feeds: Vec<Feed>,
    /// For each shard, an earlier attempt may have applied the commands up to this offset.
    uncertain_until: Vec<u64>,
    replays: Vec<Replay>,
    stale: BTreeSet<SourceKey>,
    /// The keys whose copies are ahead of the stream.
    ahead: HashMap<SourceKey, Moment>,
    /// The keys that a comparison found different. The stream may still bring the missing command.
    suspects: HashMap<SourceKey, Moment>,
    /// The keys that have changed since [`Follower::take_changed`], or `None` if there are too many.
    changed: Option<HashSet<SourceKey>>,
    /// Stale keys wait until then, so that a large and busy key does not keep the source occupied.
    next_copy: Instant,
    /// When the last write arrived. The deletions with which the source expires keys do not count.
    pub last_write: Instant,
    pub commands: u64,
    pub repaired: u64,
    has_warned_of_slots: bool,
}

impl Follower {
    pub(crate) fn new(feeds: Vec<Feed>, uncertain_until: Vec<u64>) -> Follower {
        Follower {
            feeds,
            uncertain_until,
            replays: Vec::new(),
            stale: BTreeSet::new(),
            ahead: HashMap::new(),
            suspects: HashMap::new(),
            changed: None,
            next_copy: Instant::now(),
            last_write: Instant::now(),
            commands: 0,
            repaired: 0,
            has_warned_of_slots: false,
        }
    }

    /// Returns the keys that have changed since the last call, or `None` if they are not known.
    pub(crate) fn take_changed(&mut self) -> Option<HashSet<SourceKey>> {
        self.changed.replace(HashSet::new())
    }

    /// Records that a key differed at this moment. It is copied unless a command explains the difference.
    pub(crate) fn suspect(&mut self, key: SourceKey, moment: Moment) {
        if !self.stale.contains(&key) {
            self.suspects.insert(key, moment);
        }
    }

    /// Makes the next [`Follower::take_changed`] return `None`.
    pub(crate) fn forget_changed(&mut self) {
        self.changed = None;
    }

    pub(crate) fn has_stale(&self) -> bool {
        !self.stale.is_empty()
    }

    pub(crate) fn copy_again(&mut self, key: SourceKey) {
        self.stale.insert(key);
    }

    /// Returns whether every difference that was found has been explained or repaired.
    pub(crate) fn is_settled(&self) -> bool {
        self.suspects.is_empty() && self.stale.is_empty()
    }

    /// Waits a moment for commands.
    pub(crate) fn wait(&mut self, time: Duration) {
        let each = time / self.feeds.len() as u32;
        self.feeds.iter_mut().any(|feed| feed.wait(each));
    }

    /// Applies one batch of commands from each shard. Returns whether that was all that had arrived.
    pub(crate) fn step(&mut self, migration: &mut Migration<'_>) -> Result<bool, MigrateError> {
        let mut is_drained = true;
        for shard in 0..self.feeds.len() {
            let (first, mut count) = (self.feeds[shard].offset(), 0);
            while let Some(command) = self.feeds[shard].next_command()? {
                let commands = self.commands;
                self.take(migration, shard, &command)?;
                if self.commands > commands {
                    migration.written_offsets[shard] = self.feeds[shard].offset();
                }
                count += 1;
                let feed = &self.feeds[shard];
                if !feed.is_in_transaction()
                    && (count >= BATCH_COMMANDS || feed.offset() - first >= BATCH_BYTES)
                {
                    is_drained = false;
                    break;
                }
            }
        }
        self.replay(migration)?;
        let offsets: Vec<u64> = self.feeds.iter().map(Feed::offset).collect();
        let is_reached = |moment: &Moment| moment.offset <= offsets[moment.shard];
        self.ahead.retain(|_, moment| !is_reached(moment));
        for (key, _) in self.suspects.extract_if(|_, moment| is_reached(moment)) {
            self.repaired += u64::from(self.stale.insert(key));
        }
        self.copy_stale(migration)?;
        Ok(is_drained)
    }

    fn take(
        &mut self,
        migration: &mut Migration<'_>,
        shard: usize,
        command: &[Bytes],
    ) -> Result<(), MigrateError> {
        let name = name_of(command);
        if name == "REPLCONF" {
            return Ok(());
        }
        let unknown = |_| {
            MigrateError::Refused(format!("dkc cannot replay the command {name} of the source; use --scan"))
        };
        let (database, offset) = (self.feeds[shard].database, self.feeds[shard].offset());
        let bytes = command.iter().map(|word| ARG_OVERHEAD_BYTES + word.len()).sum::<usize>();
        let all = steps(command).map_err(unknown)?;
        let bytes = if all.len() > 2 { 2 * bytes / all.len() } else { bytes };
        for step in all {
            let moves = |database| migration.options.namespace_of(database).is_some();
            let operation = match step {
                Step::Select(number) => {
                    self.feeds[shard].database = number;
                    continue;
                }
                Step::FlushAll => {
                    self.handle_flush(migration, &name, None)?;
                    continue;
                }
                Step::FlushDatabase => {
                    self.handle_flush(migration, &name, Some(database))?;
                    continue;
                }
                Step::Swap(one, other) if moves(one) || moves(other) => {
                    return Err(MigrateError::StartOver(
                        "an application has run SWAPDB on the source".into(),
                    ));
                }
                Step::Swap(..) | Step::ChangeLibraries => continue,
                Step::Run(Operation { key, act }) if act.capability() > dkc_kv::Capability::BASELINE => {
                    // Some servers may not support the action yet.
                    self.handle_unreplayable_change(migration, (database, key), offset)?;
                    continue;
                }
                Step::Run(operation) => operation,
                Step::SetFieldsKeepingExpiry { key, pairs } => Operation {
                    key,
                    act: CompoundAct::SetFields { pairs, condition: None, expiry: None }.into(),
                },
                Step::Transfer { key, to, database: other, .. } => {
                    self.handle_unreplayable_change(migration, (database, key), offset)?;
                    self.handle_unreplayable_change(migration, (other, to), offset)?;
                    continue;
                }
                Step::Unsupported { key } => {
                    // The command may have changed any key, as `CLUSTER FLUSHSLOT` does.
                    self.forget_changed();
                    self.handle_unreplayable_change(migration, (database, key), offset)?;
                    continue;
                }
                Step::Restore { key, .. } => {
                    self.handle_unreplayable_change(migration, (database, key), offset)?;
                    continue;
                }
            };
            if migration.claim(database)? {
                self.handle_operation(
                    migration,
                    &name,
                    Moment { shard, offset },
                    Replay { database, operation, bytes },
                );
            }
        }
        Ok(())
    }

    /// Handles a flush of one database, or of all for `None`. It ends the migration if the cluster has keys
    /// of such a database, because they are the last copy now.
    fn handle_flush(
        &mut self,
        migration: &mut Migration<'_>,
        name: &str,
        only: Option<u64>,
    ) -> Result<(), MigrateError> {
        self.replay(migration)?;
        let is_flushed = |database: u64| only.is_none_or(|only| only == database);
        let claimed = migration.state.get().claimed.clone();
        for database in claimed.into_iter().filter(|database| is_flushed(*database)) {
            if migration.target.count(database)? > 0 {
                return Err(migration.keep_copy(format!("an application has run {name} on the source")));
            }
        }
        migration.target.left_out.retain(|(database, _), _| !is_flushed(*database));
        Ok(())
    }

    /// Handles a change of a key that cannot be replayed.
    fn handle_unreplayable_change(
        &mut self,
        migration: &mut Migration<'_>,
        key: SourceKey,
        offset: u64,
    ) -> Result<(), MigrateError> {
        if migration.claim(key.0)? {
            (self.last_write, self.commands) = (Instant::now(), self.commands + 1);
            self.note_change(&key, offset);
            self.invalidate(migration, key, offset);
        }
        Ok(())
    }

    fn handle_operation(
        &mut self,
        migration: &mut Migration<'_>,
        name: &str,
        moment: Moment,
        replay: Replay,
    ) {
        let Replay { database, operation, .. } = &replay;
        self.commands += 1;
        // The answer to a deletion tells whether it was a write.
        if !matches!(name, "DEL" | "UNLINK" | "HDEL") {
            self.last_write = Instant::now();
        }
        let written: Vec<SourceKey> = targets(operation).into_iter().map(|key| (*database, key)).collect();
        for key in &written {
            self.note_change(key, moment.offset);
            if matches!(operation.act, Act::Key(KeyAct::Delete { .. })) {
                migration.target.left_out.remove(key);
            }
        }
        let namespace = migration.target.namespace(*database);
        let slot = slot_of(&namespace, &operation.key);
        let is_in_one_slot = operation.keys().skip(1).all(|key| slot_of(&namespace, key) == slot);
        if !is_in_one_slot && !std::mem::replace(&mut self.has_warned_of_slots, true) {
            migration.shell.warn(&format!(
                "an application uses {name} on keys in different slots. That is slower in namespace \
                 {namespace}; we recommend the one-slot namespace {{{namespace}}} instead"
            ));
        }
        let is_current = |name: &Bytes| {
            let key = (*database, name.clone());
            !self.stale.contains(&key)
                && !self.is_ahead(&key, moment.offset)
                && !migration.target.left_out.contains_key(&key)
        };
        // The bytes of a HyperLogLog and the order of a search depend on the implementation.
        let is_exact = operation.act.is_write()
            && !matches!(operation.act, Act::HyperLogLog(_) | Act::Geo(_) | Act::Sort(_));
        if is_exact
            && is_in_one_slot
            && moment.offset > self.uncertain_until[moment.shard]
            && operation.keys().all(is_current)
        {
            self.replays.push(replay);
        } else {
            written.into_iter().for_each(|key| self.invalidate(migration, key, moment.offset));
        }
    }

    fn is_ahead(&self, key: &SourceKey, offset: u64) -> bool {
        self.ahead.get(key).is_some_and(|copied| copied.offset >= offset)
    }

    /// Marks a key as stale, unless its copy includes the command. A key that is left out waits for the next
    /// comparison, because it is usually large.
    fn invalidate(&mut self, migration: &Migration<'_>, key: SourceKey, offset: u64) {
        if !self.is_ahead(&key, offset) && !migration.target.left_out.contains_key(&key) {
            self.stale.insert(key);
        }
    }

    fn note_change(&mut self, key: &SourceKey, offset: u64) {
        // A command from after the comparison does not explain a difference.
        if self.suspects.remove(key).is_some_and(|compared| compared.offset < offset) {
            self.repaired += u64::from(self.stale.insert(key.clone()));
        }
        self.changed.take_if(|changed| changed.len() >= CHANGED_KEYS_MAX);
        if let Some(changed) = &mut self.changed {
            changed.insert(key.clone());
        }
    }

    /// Executes the waiting commands. Each round sends one transaction for each slot, which keeps the order
    /// of the commands on a key.
    fn replay(&mut self, migration: &Migration<'_>) -> Result<(), MigrateError> {
        let mut queues: BTreeMap<(u64, SlotId), VecDeque<Replay>> = BTreeMap::new();
        for replay in self.replays.drain(..) {
            let slot = slot_of(&migration.target.namespace(replay.database), &replay.operation.key);
            queues.entry((replay.database, slot)).or_default().push_back(replay);
        }
        while !queues.is_empty() {
            let round: Vec<Vec<Replay>> = queues.values_mut().map(take_transaction).collect();
            queues.retain(|_, queue| !queue.is_empty());
            let command = |replays: &Vec<Replay>| {
                let all = replays.iter().flat_map(|replay| {
                    preceding_read(&replay.operation).into_iter().chain([replay.operation.clone()])
                });
                transaction(migration.target.namespace(replays[0].database), Vec::new(), all.collect())
            };
            let outcomes = migration.target.execute(&round.iter().map(command).collect::<Vec<_>>())?;
            for (replays, answers) in round.iter().zip(outcomes) {
                self.check_answers(replays, answers.unwrap_or_default());
            }
        }
        Ok(())
    }

    /// Marks the keys of the commands that have not worked as they did at the source.
    fn check_answers(&mut self, replays: &[Replay], answers: Vec<Value>) {
        let mut answers = answers.into_iter();
        for Replay { database, operation, .. } in replays {
            let (expiry, answer) = (preceding_read(operation).and_then(|_| answers.next()), answers.next());
            let is_deletion = matches!(operation.act, Act::Key(KeyAct::Delete { .. }));
            let had_expiry = is_deletion
                || preceding_read(operation).is_none()
                || matches!(expiry, Some(Value::Integer(0..)));
            let was_due = is_deletion
                && matches!(expiry, Some(Value::Integer(at_ms @ 0..))
                    if (at_ms as u64) < now_ms() + EXPIRY_MARGIN_MS);
            if !was_due && matches!(answer, Some(Value::Integer(1..))) {
                self.last_write = Instant::now();
            }
            let has_worked = match answer {
                None | Some(Value::Fault(_) | Value::Error(_) | Value::Nil | Value::NilArray) => false,
                Some(Value::Array(each)) if matches!(operation.act, Act::Fields(..)) => {
                    !each.contains(&Value::Integer(-2))
                }
                Some(_) => true,
            };
            let is_stale = |key: &Bytes| self.stale.contains(&(*database, key.clone()));
            if !had_expiry || !has_worked || operation.keys().any(is_stale) {
                self.stale.extend(targets(operation).into_iter().map(|key| (*database, key)));
            }
        }
    }

    fn copy_stale(&mut self, migration: &mut Migration<'_>) -> Result<(), MigrateError> {
        let (Migration { source, target, .. }, started) = (&mut *migration, Instant::now());
        if self.stale.is_empty() || started < self.next_copy {
            return Ok(());
        }
        source.fetch(std::mem::take(&mut self.stale), true, &mut |fetched| {
            self.ahead.insert(fetched.key.clone(), fetched.moment);
            target.replace(fetched.key, fetched.value).map(drop)
        })?;
        migration.finish()?;
        self.next_copy = Instant::now() + (started.elapsed() * COPY_PAUSE_FACTOR).min(COPY_PAUSE_MAX);
        Ok(())
    }
}

/// Returns the read that must precede a deletion or a change of a key's expiry. It tells the previous expiry.
fn preceding_read(operation: &Operation) -> Option<Operation> {
    let act = KeyAct::ExpiresAt { in_seconds: false }.into();
    matches!(operation.act, Act::Key(KeyAct::Expire { .. } | KeyAct::Persist | KeyAct::Delete { .. }))
        .then(|| Operation { key: operation.key.clone(), act })
}

/// Removes the commands for one transaction from the front of a queue.
fn take_transaction(queue: &mut VecDeque<Replay>) -> Vec<Replay> {
    let mut bytes = 0;
    let fits = |replay: &&Replay| {
        bytes += replay.bytes;
        bytes <= TRANSACTION_BYTES
    };
    let count = queue.iter().take_while(fits).count().max(1);
    queue.drain(..count).collect()
}
