//! Migrates keys from an existing memcached or Redis, the *upstream* of a pair. If a command needs a key that
//! the cluster lacks, the slave first copies the key from the upstream. The command then runs as usual.
//!
//! A key is *settled* once it has been written or deleted through a pair with an upstream. A *mark*, which is
//! a hidden companion key in the same slot, records this. The upstream is not asked for a key that has a
//! mark.
//!
//! *Invariant:* a value from the upstream never replaces a later write and never revives a deleted key,
//! whichever slaves are involved. The mark is written before the command that writes or deletes the key. A
//! value from the upstream is stored only if neither the key nor its mark exists, and the log entry that
//! stores it checks both.
//!
//! A plain set with a long TTL or none is the exception: its mark is written after it, but before the reply.
//! In between, the key itself keeps the old value out. If the set fails, the old value remains available.
//!
//! *Invariant:* an unresponsive upstream delays each round trip by at most [`link::ANSWER_MAX`]. A plain get
//! then reports a miss, and any other command that needs the key is refused. A key whose value is needed but
//! unknown is not settled.
//!
//! Two simpler designs do not work. Deleting keys in the upstream instead of marking them would make a
//! rollback impossible. Copying with a plain `add` would revive keys that were deleted in the meantime.

mod access;
mod asking;
mod dialect;
mod discovery;
mod link;
mod nodes;
mod storing;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
pub(super) use dialect::{
    Acknowledgement, Dialect, Lookup, Topology, UpstreamKey, UpstreamRecord, block, line, spoken, taken,
};
use dkc_base::ids::Namespace;
use dkc_cluster::config;
use dkc_cluster::config::UpstreamWrites;
use dkc_cluster::control::UpstreamStatus;
use dkc_cluster::ring::{UPSTREAM_MARK, companion};
use dkc_kv::operation::{Act, Content, KeyAct, SetAnswer, StringAct};
use dkc_kv::{Command, Expiry, Key, Operation, Operations, Read, Recache, Reply, StoreMode, Value, Write};
use dkc_platform::clock;
use dkc_router::{Call, Outcome, RouteError, Router};
use futures::future::join_all;
use nodes::Nodes;
use parking_lot::Mutex;

use crate::key_access::{KeyAccess, all_uses_of, may_miss, uses_of};
use crate::statistics::{add, counters};

/// The name suffix of the temporary key that holds a fetched memcached item with flags until it is renamed to
/// its real key.
const STAGED: &str = "arriving";
/// The TTL of a mark, the hidden key that stops its key from being fetched again. A migration is expected to
/// end within this time.
const MARK_LIFE: Duration = Duration::from_secs(90 * 24 * 3600);
/// The most settled keys that a pair remembers, so that further commands on them need not read or write their
/// marks.
const SETTLED_MAX: usize = 65_536;
/// How long a pair remembers that a key is settled. The time is limited, because another slave may flush the
/// namespace, including the marks.
const SETTLED_LIFE: Duration = Duration::from_secs(60);
/// The most keys in one round trip to the upstream. With eight concurrent round trips, this bounds the values
/// in memory.
const EXCHANGE_KEYS_MAX: usize = 16;
/// The shortest TTL with which a plain set may run before its key is marked as settled. Until the mark is
/// written, only the new value keeps the upstream's old one out, so it must not expire first, even on a slow
/// cluster.
const STAYS_MIN: Duration = Duration::from_secs(3600);
/// The most attempts to mirror a key that other clients keep changing.
const TELLS_MAX: usize = 3;
/// The most attempts to copy a key that other clients are storing at the same time.
const ROUNDS_MAX: usize = 8;

counters!(
    /// The counters of one upstream, in keys. The first four count the keys that were looked up, found,
    /// stored in the cluster, and could not be fetched. The last two count the mirrored writes that succeeded
    /// and failed.
    UpstreamCounters:
    upstream_asked,
    upstream_found,
    upstream_stored,
    upstream_failed,
    upstream_written,
    upstream_unwritten,
);

/// The upstream of one pair.
pub(crate) struct Upstream {
    configured: config::Upstream,
    listen: String,
    namespace: Namespace,
    dialect: &'static dyn Dialect,
    nodes: Arc<Nodes>,
    router: Router,
    settled: Mutex<HashMap<Key, Instant>>,
    /// Caches whether each database other than 0 exists in the upstream.
    databases: Mutex<HashMap<u32, bool>>,
    /// The upstream's error for the last mirrored write, if it refused that write.
    refusal: Mutex<Option<String>>,
    pub counters: Arc<UpstreamCounters>,
    started: Instant,
    /// When a key was last found in the upstream, in milliseconds after `started`.
    found_ms: AtomicU64,
}

/// The result of copying a set of keys from the upstream.
#[derive(Default)]
struct FetchReport {
    /// The keys that may now be in the cluster.
    there: HashSet<Key>,
    /// The keys that could not be copied or marked. A command that needs one of them is refused.
    failed: HashMap<Key, RouteError>,
}

/// A key that may still have to be fetched from the upstream, and the name of the mark that would settle it.
struct UnsettledKey {
    key: Key,
    mark: Bytes,
    of: KeyAccess,
}

impl Upstream {
    pub fn new(
        pair: &config::Pair,
        configured: config::Upstream,
        dialect: &'static dyn Dialect,
        router: Router,
    ) -> Upstream {
        Upstream {
            nodes: Nodes::start(
                configured.address.clone(),
                *pair.upstream_access.clone().unwrap_or_default(),
                dialect,
            ),
            configured,
            listen: pair.listen.clone(),
            namespace: pair.namespace.clone(),
            dialect,
            router,
            settled: Mutex::default(),
            databases: Mutex::default(),
            refusal: Mutex::default(),
            counters: Arc::default(),
            started: Instant::now(),
            found_ms: AtomicU64::new(0),
        }
    }

    pub fn status(&self) -> UpstreamStatus {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &self.counters;
        let last = Duration::from_millis(count(&self.found_ms));
        UpstreamStatus {
            listen: self.listen.clone(),
            address: self.configured.address.clone(),
            writes: self.configured.writes,
            asked: count(&counters.upstream_asked),
            found: count(&counters.upstream_found),
            stored: count(&counters.upstream_stored),
            failed: count(&counters.upstream_failed),
            written: count(&counters.upstream_written),
            unwritten: count(&counters.upstream_unwritten),
            nothing_found_s: self.started.elapsed().saturating_sub(last).as_secs(),
            error: self.nodes.trouble().or_else(|| self.refusal.lock().clone()),
        }
    }

    /// Returns whether the key is internal to the migration: the mark of a settled key, or the temporary copy
    /// of a fetched item.
    pub fn is_own(key: &[u8]) -> bool {
        [UPSTREAM_MARK, STAGED].iter().any(|what| {
            let Some(rest) = key.strip_suffix(what.as_bytes()) else { return false };
            let of = match (rest.strip_suffix(b"::"), rest.strip_suffix(b"}:")) {
                (Some(of), _) => Some(of),
                (None, Some(of)) => of.strip_prefix(b"{"),
                (None, None) => None,
            };
            of.and_then(|of| companion(of, what)).is_some_and(|name| name == key)
        })
    }

    /// Copies the keys that these commands read from the upstream, and marks the keys that they write as
    /// settled, so that those are never fetched again. Plain sets with a long TTL or none are left to
    /// `settle`. Returns one result per command. A command with an error must not be executed.
    pub async fn prepare(&self, commands: &[&Command]) -> Vec<Result<(), RouteError>> {
        let uses = all_uses_of(commands.iter().copied().filter(|command| overwritten(command).is_none()));
        let failed = self.bring(uses).await.failed;
        let why = |command: &Command| {
            let needed = if failed.is_empty() || may_miss(command) { Vec::new() } else { uses_of(command) };
            needed.iter().find_map(|(key, _)| failed.get(key).cloned())
        };
        commands.iter().map(|command| why(command).map_or(Ok(()), Err)).collect()
    }

    /// Marks the keys of successful plain sets as settled, where `prepare` has left that until after the set.
    /// If a mark cannot be written, the outcome of the set becomes unknown, because the upstream's old value
    /// could return.
    pub async fn settle<'c>(&self, done: impl Iterator<Item = (&'c Command, &'c mut Outcome)>) {
        let (mut wanted, mut outcomes) = (Vec::new(), HashMap::<Key, Vec<&mut Outcome>>::new());
        for (command, outcome) in done.filter(|(_, outcome)| matches!(outcome, Ok(Reply::Stored { .. }))) {
            let of = KeyAccess { reads: false, writes: true };
            if let Some(unsettled) = overwritten(command).and_then(|key| self.unsettled(key.clone(), of)) {
                let of_key = outcomes.entry(unsettled.key.clone()).or_default();
                wanted.extend(of_key.is_empty().then_some(unsettled));
                of_key.push(outcome);
            }
        }
        let mut brought = FetchReport::default();
        self.mark(wanted, &mut brought).await;
        for (key, error) in brought.failed {
            for outcome in outcomes.remove(&key).unwrap_or_default() {
                *outcome = Err(RouteError::Unknown { after_ms: 0, why: error.to_string() });
            }
        }
    }

    /// Copies keys that a get has missed from the upstream. Returns the keys that may now be in the cluster.
    pub async fn look_up(&self, keys: impl Iterator<Item = Key>) -> HashSet<Key> {
        let uses = keys.map(|key| (key, KeyAccess { reads: true, writes: false })).collect();
        // Errors are dropped, so the get reports its original miss.
        self.bring(uses).await.there
    }

    /// Returns whether the pair mirrors its writes to the upstream.
    pub fn gets_writes(&self) -> bool {
        self.configured.writes == UpstreamWrites::Both
    }

    /// Mirrors the keys that these commands have written, if the pair is configured to. Commands that
    /// definitely failed are skipped, because the upstream may hold the only copy of their keys.
    pub async fn tell_written<'c>(&self, done: impl Iterator<Item = (&'c Command, &'c Outcome)>) {
        let is_done = |outcome: &Outcome| !outcome.as_ref().is_err_and(RouteError::is_not_carried_out);
        let keys: HashSet<Key> = match self.configured.writes {
            UpstreamWrites::Cluster => return,
            UpstreamWrites::Both => {
                let written = done.filter(|(_, outcome)| is_done(outcome));
                let written = written.flat_map(|(command, _)| uses_of(command)).filter(|(_, of)| of.writes);
                written.map(|(key, _)| key).collect()
            }
        };
        let keys: Vec<Key> = keys.into_iter().collect();
        for keys in keys.chunks(EXCHANGE_KEYS_MAX) {
            let is_told = self.tell(keys).await;
            let counter =
                if is_told { &self.counters.upstream_written } else { &self.counters.upstream_unwritten };
            add(counter, keys.len() as u64);
        }
    }

    /// Flushes the upstream's database for this namespace. It fails if the pair does not mirror its writes.
    /// Call this before flushing the cluster, and do not flush the cluster if it fails, because the keys
    /// would be copied back.
    pub async fn flush(&self, namespace: &Namespace) -> Result<(), RouteError> {
        let address = &self.configured.address;
        if self.configured.writes == UpstreamWrites::Cluster {
            return Err(RouteError::Refused(format!(
                "everything would come back from the upstream {address}, which is not written to; \
                 set --upstream-writes both, or end the upstream first"
            )));
        }
        let told = self.flush_database(self.database_of(namespace)).await;
        self.settled.lock().clear();
        told.map_err(|why| {
            RouteError::Refused(format!("everything would come back from the upstream {address}: {why}"))
        })
    }

    async fn flush_database(&self, database: u32) -> Acknowledgement {
        if !self.has_database(database).await? {
            return Ok(());
        }
        let mut sent = BytesMut::new();
        self.dialect.flush(database, &mut sent);
        let told = self.nodes.exchange_with_all(&sent, |input| self.dialect.told(input)).await?;
        told.into_iter().collect()
    }

    /// Copies the keys that are read from the upstream, unless the cluster has them or they are settled. Then
    /// it marks the keys that are written as settled.
    async fn bring(&self, uses: HashMap<Key, KeyAccess>) -> FetchReport {
        let mut brought = FetchReport::default();
        let wanted = uses.into_iter().filter_map(|(key, of)| self.unsettled(key, of));
        let (mut unknown, mut to_mark): (Vec<UnsettledKey>, Vec<UnsettledKey>) =
            wanted.partition(|wanted| wanted.of.reads);
        for _ in 0..ROUNDS_MAX {
            if unknown.is_empty() {
                break;
            }
            let absent = self.look_at(unknown, &mut to_mark, &mut brought).await;
            let found = self.ask_all(absent, &mut to_mark, &mut brought).await;
            unknown = self.store(found, &mut to_mark, &mut brought).await;
        }
        for wanted in unknown {
            let why = "others change the key at the same time, and it is not in the cluster yet; try again";
            brought.failed.insert(wanted.key, RouteError::Refused(why.into()));
        }
        self.mark(to_mark, &mut brought).await;
        brought
    }

    /// Reads the versions of the keys and their marks. Returns the keys for which the cluster has neither,
    /// which must be looked up in the upstream. An existing key that is about to be written and has no mark
    /// goes to `to_mark`.
    async fn look_at(
        &self,
        unknown: Vec<UnsettledKey>,
        to_mark: &mut Vec<UnsettledKey>,
        brought: &mut FetchReport,
    ) -> Vec<UnsettledKey> {
        let looks =
            unknown.iter().map(|wanted| look(&wanted.key, [&wanted.key.bytes, &wanted.mark])).collect();
        let mut absent = Vec::new();
        for (wanted, outcome) in unknown.into_iter().zip(self.router.execute_all(looks).await) {
            match versions(outcome) {
                Err(error) => drop(brought.failed.insert(wanted.key, error)),
                Ok([0, 0]) => absent.push(wanted),
                Ok([_, 0]) => brought.has(wanted, to_mark),
                Ok(_) => {
                    // The key is settled, so the cluster's state counts even if the key is absent.
                    self.remember(&wanted.key);
                    brought.there.insert(wanted.key);
                }
            }
        }
        absent
    }

    /// Looks up these keys in the upstream, and returns the records that it has. A key that it lacks goes to
    /// `to_mark` if it is about to be written. Failed lookups are recorded in `brought`.
    async fn ask_all(
        &self,
        absent: Vec<UnsettledKey>,
        to_mark: &mut Vec<UnsettledKey>,
        brought: &mut FetchReport,
    ) -> Vec<(UnsettledKey, UpstreamRecord)> {
        let asked = join_all(absent.chunks(EXCHANGE_KEYS_MAX).map(|wanted| self.ask(wanted))).await;
        let mut found = Vec::new();
        for (wanted, held) in absent.into_iter().zip(asked.into_iter().flatten()) {
            match held {
                Ok(Some(held)) => found.push((wanted, held)),
                Ok(None) if wanted.of.writes => to_mark.push(wanted),
                Ok(None) => {}
                Err(why) => drop(brought.failed.insert(wanted.key, RouteError::Refused(why))),
            }
        }
        found
    }

    fn unsettled(&self, key: Key, of: KeyAccess) -> Option<UnsettledKey> {
        let is_settled = self.settled.lock().get(&key).is_some_and(|since| since.elapsed() < SETTLED_LIFE);
        if is_settled {
            return None;
        }
        // A key that is too long for a mark, or has `}` but no hash tag, always counts as settled. It is
        // never fetched from the upstream.
        let mark = companion(&key.bytes, UPSTREAM_MARK).filter(|mark| mark.len() <= dkc_kv::KEY_MAX_BYTES)?;
        Some(UnsettledKey { key, mark, of })
    }

    fn remember(&self, key: &Key) {
        let mut settled = self.settled.lock();
        if settled.len() >= SETTLED_MAX {
            // Forgetting all settled keys is safe, because their marks remain. It costs one more version
            // check or mark for each key.
            settled.clear();
        }
        settled.insert(key.clone(), Instant::now());
    }

    /// Writes the marks of these keys, and records failures in `brought`.
    async fn mark(&self, wanted: Vec<UnsettledKey>, brought: &mut FetchReport) {
        let call = |wanted: &UnsettledKey| {
            let all = vec![mark_of(wanted)];
            write(Operations { key: wanted.key.clone(), watched: None, all })
        };
        let outcomes = self.router.execute_all(wanted.iter().map(call).collect()).await;
        for (wanted, outcome) in wanted.into_iter().zip(outcomes) {
            match not_carried_out(outcome) {
                Ok(_) => self.remember(&wanted.key),
                Err(error) => drop(brought.failed.insert(wanted.key, error)),
            }
        }
    }

    /// Copies the current state of these keys to the upstream, and repeats that for keys that changed
    /// meanwhile. Concurrent writers do the same, so the last one copies the final state. Returns false on
    /// failure.
    async fn tell(&self, keys: &[Key]) -> bool {
        let mut keys = keys.to_vec();
        for key in &keys {
            if self.has_database(self.database_of(&key.namespace)).await != Ok(true) {
                return false;
            }
        }
        for _ in 0..TELLS_MAX {
            let Some(held) = self.held(&keys).await else { return false };
            let (theirs, now_ms) =
                (keys.iter().map(|key| self.key_of(key)).collect::<Vec<_>>(), clock::now_ms());
            let put = |at: usize, sent: &mut BytesMut| {
                self.dialect.tell(&theirs[at], held[at].1.as_ref(), now_ms, sent)
            };
            let told = self.nodes.exchange(&theirs, put, |input| self.dialect.told(input)).await;
            let Ok(told) = told else { return false };
            let refusal = told.into_iter().find_map(Result::err);
            let is_refused = refusal.is_some();
            *self.refusal.lock() = refusal;
            if is_refused {
                return false;
            }
            let looks = keys.iter().map(|key| look(key, [&key.bytes])).collect();
            let now = self.router.execute_all(looks).await.into_iter().map(versions);
            let changed =
                keys.into_iter().zip(held).zip(now).filter(|((_, (told, _)), now)| *now != Ok([*told]));
            keys = changed.map(|((key, _), _)| key).collect();
            if keys.is_empty() {
                return true;
            }
        }
        false
    }

    /// Returns whether the database exists in the upstream. Check this before writing, because after a failed
    /// `SELECT` a pipelined write would go to the wrong database.
    async fn has_database(&self, database: u32) -> Result<bool, String> {
        let known = self.databases.lock().get(&database).copied();
        if database == 0 || known.is_some() {
            return Ok(known.unwrap_or(true));
        }
        let mut sent = BytesMut::new();
        self.dialect.choose(database, &mut sent);
        let has =
            self.nodes.exchange_with_all(&sent, |input| self.dialect.chosen(input)).await?.contains(&true);
        self.databases.lock().insert(database, has);
        Ok(has)
    }

    /// Reads the version and record of each key from the cluster. Returns `None` if any read fails.
    async fn held(&self, keys: &[Key]) -> Option<Vec<(u64, Option<UpstreamRecord>)>> {
        let gets = keys.iter().map(|key| Command::Read(Read::Get { key: key.clone() }).into());
        let mut all = Vec::new();
        for (key, outcome) in keys.iter().zip(self.router.execute_all(gets.collect()).await) {
            all.push(match outcome.ok()? {
                // Delete the key in the upstream if the record is stale or a reader is recomputing it, as for
                // the placeholder of `mg N`. The upstream would serve it as a fresh value.
                Reply::Record(record) if record.recache != Recache::default() => (record.version, None),
                Reply::Record(record) => {
                    let content = Content::String(record.value);
                    let held =
                        UpstreamRecord { content, flags: record.flags, expires_at_ms: record.expires_at_ms };
                    (record.version, Some(held))
                }
                Reply::WrongType => self.held_collection(key).await?,
                _ => (0, None),
            });
        }
        Some(all)
    }

    async fn held_collection(&self, key: &Key) -> Option<(u64, Option<UpstreamRecord>)> {
        let acts = [KeyAct::Version, KeyAct::ExpiresAt { in_seconds: false }, KeyAct::Dump];
        let all =
            acts.into_iter().map(|act| Operation { key: key.bytes.clone(), act: Act::Key(act) }).collect();
        let read = Operations { key: key.clone(), watched: Some(Vec::new()), all };
        let outcome = self.router.execute(Command::Read(Read::Operations(Box::new(read)))).await;
        let Ok(Reply::Value(Value::Array(parts))) = outcome else { return None };
        match &parts[..] {
            [Value::Integer(version), Value::Integer(until_ms), Value::Text(payload)] => {
                let content = dkc_kv::rdb::decode(payload).ok()?;
                let expires_at_ms = u64::try_from(*until_ms).ok();
                Some((*version as u64, Some(UpstreamRecord { content, flags: 0, expires_at_ms })))
            }
            // A hash with expiring fields cannot be dumped, so the key is deleted in the upstream.
            [Value::Integer(version), _, Value::Error(_)] => Some((*version as u64, None)),
            // The key was deleted in the meantime.
            [_, _, Value::Nil] => Some((0, None)),
            _ => None,
        }
    }

    fn key_of(&self, key: &Key) -> UpstreamKey {
        UpstreamKey { database: self.database_of(&key.namespace), bytes: key.bytes.clone() }
    }

    /// Returns the upstream's database for a namespace. Database N of a pair is the namespace `NAMESPACE-N`,
    /// and maps to the upstream's configured database plus N.
    fn database_of(&self, namespace: &Namespace) -> u32 {
        let behind = namespace.as_str().strip_prefix(self.namespace.as_str());
        self.nodes.first_database()
            + behind.and_then(|behind| behind.strip_prefix('-')?.parse().ok()).unwrap_or(0)
    }
}

impl FetchReport {
    /// Records that the cluster has this key, and queues it for marking if it is about to be written.
    fn has(&mut self, wanted: UnsettledKey, to_mark: &mut Vec<UnsettledKey>) {
        self.there.insert(wanted.key.clone());
        if wanted.of.writes {
            to_mark.push(wanted);
        }
    }
}

/// Returns the key if the command is a plain set whose value lives for at least [`STAYS_MIN`].
fn overwritten(command: &Command) -> Option<&Key> {
    let stays = |expiry: &Expiry| match expiry {
        Expiry::Never => true,
        Expiry::After(ms) => u128::from(*ms) >= STAYS_MIN.as_millis(),
        Expiry::At(at_ms) => u128::from(at_ms.saturating_sub(clock::now_ms())) >= STAYS_MIN.as_millis(),
    };
    match command {
        Command::Write(Write::Store { key, mode: StoreMode::Set, expiry, .. }) if stays(expiry) => Some(key),
        _ => None,
    }
}

fn mark_of(wanted: &UnsettledKey) -> Operation {
    let set = StringAct::Set {
        value: Bytes::new(),
        condition: None,
        expiry: Some(Expiry::After(MARK_LIFE.as_millis() as u64)),
        answer: SetAnswer::Okay,
    };
    Operation { key: wanted.mark.clone(), act: Act::String(set) }
}

fn write(operations: Operations) -> Call {
    Command::Write(Write::Operations(Box::new(operations))).into()
}

/// Returns a call that reads the versions of `names`, which must be in the slot of `key`.
fn look<const N: usize>(key: &Key, names: [&Bytes; N]) -> Call {
    let version = |name: &Bytes| Operation { key: name.clone(), act: Act::Key(KeyAct::Version) };
    let all = names.into_iter().map(version).collect();
    let operations = Operations { key: key.clone(), watched: Some(Vec::new()), all };
    Command::Read(Read::Operations(Box::new(operations))).into()
}

/// Parses the reply to [`look`]. The version of a missing key is 0.
fn versions<const N: usize>(outcome: Result<Reply, RouteError>) -> Result<[u64; N], RouteError> {
    let reply = not_carried_out(outcome)?;
    let Reply::Value(Value::Array(parts)) = &reply else { return Err(unexpected(&reply)) };
    let version = |part: &Value| if let Value::Integer(version) = part { *version as u64 } else { 0 };
    parts.iter().map(version).collect::<Vec<u64>>().try_into().map_err(|_| unexpected(&reply))
}

fn unexpected(reply: &Reply) -> RouteError {
    RouteError::Refused(format!("unexpected reply to a look at a key: {reply:?}"))
}

/// Turns an unknown outcome into a definite error. That is correct for the application, because its command
/// has not begun. Only the slave's own write of a mark or a copied value is in doubt.
fn not_carried_out(outcome: Result<Reply, RouteError>) -> Result<Reply, RouteError> {
    outcome.map_err(|error| match error {
        RouteError::Unknown { after_ms, why } => RouteError::Unreachable { after_ms, why },
        other => other,
    })
}
