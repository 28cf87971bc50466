//! Migrates keys from an existing memcached or Redis, the *upstream* of a pair. If a command needs a key that
//! the cluster lacks, the slave first copies the key from the upstream. The command then runs as usual.
//!
//! When a client writes or deletes a key through a pair with an upstream, the slave also writes the key's
//! *mark*, a hidden empty key, normally in the same slot. A key that has a mark is *settled*: only the
//! cluster's state counts for it, and no slave fetches it from the upstream again. Copying a key does not
//! settle it. A pair can also *mirror* its writes, which means that it copies each written key back to the
//! upstream.
//!
//! *Invariant:* a value from the upstream never replaces a later write and never revives a deleted key,
//! whichever slaves are involved. The mark is written before the command that writes or deletes the key. A
//! value from the upstream is stored only if neither the key nor its mark exists, and the log entry that
//! stores it checks both.
//!
//! An unconditional set with no TTL, or one of at least an hour, is the exception: the slave writes its mark
//! after the set, but before the reply. In between, the upstream's old value cannot be stored, because the
//! key exists. If the set fails, the key has no mark, so the old value can still be fetched.
//!
//! *Invariant:* an unresponsive upstream delays each round trip by at most [`link::IO_TIMEOUT`]. A get of
//! memcached then reports a miss, and any other command that needs the key is refused. The slave writes no
//! mark for a key that it failed to fetch, so a later command can still fetch it.
//!
//! Two simpler designs do not work. Deleting written keys in the upstream, instead of writing marks, would
//! make it impossible to switch back to the upstream. Copying with a plain `add` would revive keys that were
//! deleted in the meantime.

mod access;
mod asking;
mod dialect;
mod discovery;
mod leftover_marks;
mod link;
mod nodes;
mod saved_nodes;
mod storing;

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
pub(super) use dialect::{
    Acknowledgement, Dialect, Lookup, Topology, UpstreamKey, UpstreamRecord, block, line, spoken, take_reply,
};
use dkc_base::ids::Namespace;
use dkc_cluster::config;
use dkc_cluster::config::UpstreamWrites;
use dkc_cluster::control::UpstreamStatus;
use dkc_cluster::ring::upstream_marks;
use dkc_kv::operation::{Act, Content, KeyAct, SetAnswer, StringAct};
use dkc_kv::{Command, Expiry, Key, Operation, Operations, Read, Recache, Reply, StoreMode, Value, Write};
use dkc_platform::clock::of_servers;
use dkc_platform::worker::Workers;
use dkc_router::{Call, Outcome, RouteError, Router};
use futures::future::join_all;
pub(super) use leftover_marks::without_leftover_marks;
use nodes::Nodes;
use parking_lot::Mutex;
pub(super) use saved_nodes::forget_removed_upstreams;

use crate::key_access::{KeyAccess, all_uses_of, uses_of};
use crate::statistics::{add, counters};

/// The name suffix of the temporary key that holds a fetched memcached item with flags until it is renamed to
/// its real key.
const STAGED: &str = "arriving";
/// The most keys for which a pair remembers that they have a mark (a hidden record of a client's write). This
/// cache saves reading or writing the mark for each command. When it is full, the pair empties it.
const SETTLED_MAX: usize = 65_536;
/// How long a pair trusts its cached knowledge that a key has a mark (a hidden record of a client's write).
/// The time is limited, because another slave may flush the namespace, which deletes the marks too.
const SETTLED_TTL: Duration = Duration::from_secs(60);
/// The most keys in one round trip to the upstream. More keys are split over several round trips. Each server
/// has at most eight at once, so this bounds the number of values in transit.
const EXCHANGE_KEYS_MAX: usize = 16;
/// The most keys that a connection fetches before it stores their values in the cluster. The memory budget
/// does not cover fetched values, so their number must not grow with the number of keys in a command.
const FETCHED_KEYS_MAX: usize = link::EXCHANGES_MAX * EXCHANGE_KEYS_MAX;
/// A set with at least this TTL, or none, runs before the slave writes the key's mark, the hidden key that
/// stops fetches from the upstream. Until then, only the existence of the new value keeps the old one from
/// being copied in. The value must therefore not expire before the mark is written, even on a slow cluster.
const LONG_TTL_MIN: Duration = Duration::from_secs(3600);
/// The most attempts to copy a written key to the upstream. The slave repeats the copy if another client has
/// changed the key meanwhile. After the last attempt, it counts the key in `upstream_unwritten`.
const WRITE_THROUGH_ATTEMPTS_MAX: usize = 3;
/// The most attempts to copy a key from the upstream into the cluster. An attempt fails if another client
/// writes or copies the key meanwhile. After the last one, the slave treats the key's fetch as failed.
const FETCH_ATTEMPTS_MAX: usize = 8;

counters!(
    /// The counters of one upstream, in keys. The first four count the keys that were looked up, found,
    /// stored in the cluster, and could not be fetched. The last two count the written keys that were, and
    /// were not, copied back to the upstream.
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
    /// The error with which the upstream refused the last write that the slave copied to it, for the status
    /// report. `None` if it accepted that write.
    refusal: Mutex<Option<String>>,
    pub counters: Arc<UpstreamCounters>,
    started: Instant,
    /// When a key was last found in the upstream, in milliseconds after `started`.
    found_ms: AtomicU64,
}

/// The result of copying a set of keys from the upstream.
#[derive(Default)]
pub(crate) struct FetchReport {
    /// The keys that are worth reading from the cluster again: it has the key, or a mark which says that a
    /// client wrote or deleted the key.
    pub to_reread: HashSet<Key>,
    /// The keys for which the copy from the upstream, or the write of the key's mark, has failed. A command
    /// that needs one of them is refused.
    pub failed: HashMap<Key, RouteError>,
}

/// A key that the slave may still have to fetch from the upstream, because no client is known to have written
/// or deleted it. `mark` is the name of the hidden key that would record such a write.
struct UnsettledKey {
    key: Key,
    mark: Bytes,
    access: KeyAccess,
}

impl Upstream {
    pub(crate) fn new(
        pair: &config::Pair,
        configured: config::Upstream,
        dialect: &'static dyn Dialect,
        router: Router,
        workers: &Workers,
        data_directory: &Path,
    ) -> Upstream {
        Upstream {
            nodes: Nodes::start(pair, configured.address.clone(), dialect, workers, data_directory),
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

    pub(crate) fn status(&self) -> UpstreamStatus {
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
            error: self.nodes.problem().or_else(|| self.refusal.lock().clone()),
        }
    }

    /// Returns whether the key is internal to the migration: a mark, which records a client's write of
    /// another key, or the temporary copy of a fetched item.
    pub(crate) fn is_own(key: &[u8]) -> bool {
        [upstream_marks::MARK, STAGED].iter().any(|suffix| upstream_marks::is_name(key, suffix))
    }

    /// Call this before executing the commands. For each key that they read, it fetches the upstream's value
    /// if necessary. For each key that they write, it writes a mark, the hidden key that stops further
    /// fetches. It skips unconditional sets with a long TTL or none, whose marks `settle` writes afterwards.
    /// Returns one result per command. A command with an error must not be executed.
    pub(crate) async fn prepare(&self, commands: &[&Command]) -> Vec<Result<(), RouteError>> {
        let uses = all_uses_of(commands.iter().copied().filter(|command| overwritten_key(command).is_none()));
        let failed = self.fetch_missing(uses).await.failed;
        let reason = |command: &Command| {
            let needed = if failed.is_empty() { Vec::new() } else { uses_of(command) };
            needed.iter().find_map(|(key, _)| failed.get(key).cloned())
        };
        commands.iter().map(|command| reason(command).map_or(Ok(()), Err)).collect()
    }

    /// Call this after executing the commands. For each successful set that `prepare` has skipped, it writes
    /// the key's mark, the hidden key that stops fetches from the upstream. If that fails, the outcome of the
    /// set becomes unknown, because the upstream's old value could return once the new one is gone.
    pub(crate) async fn settle<'c>(&self, done: impl Iterator<Item = (&'c Command, &'c mut Outcome)>) {
        let (mut wanted, mut outcomes) = (Vec::new(), HashMap::<Key, Vec<&mut Outcome>>::new());
        for (command, outcome) in done.filter(|(_, outcome)| matches!(outcome, Ok(Reply::Stored { .. }))) {
            let access = KeyAccess { reads: false, writes: true };
            if let Some(unsettled) = overwritten_key(command)
                .and_then(|key| self.unsettled_key(key.clone(), access, &mut FetchReport::default()))
            {
                let of_key = outcomes.entry(unsettled.key.clone()).or_default();
                wanted.extend(of_key.is_empty().then_some(unsettled));
                of_key.push(outcome);
            }
        }
        let mut fetched = FetchReport::default();
        self.mark(wanted, &mut fetched).await;
        for (key, error) in fetched.failed {
            for outcome in outcomes.remove(&key).unwrap_or_default() {
                *outcome =
                    Err(RouteError::Unknown { after_ms: 0, why: dkc_router::Why::Other(error.to_string()) });
            }
        }
    }

    /// Fetches keys from the upstream for gets, if the cluster lacks them.
    pub(crate) async fn fetch_for_gets(&self, keys: impl Iterator<Item = Key>) -> FetchReport {
        let uses = keys.map(|key| (key, KeyAccess { reads: true, writes: false })).collect();
        let mut report = self.fetch_missing(uses).await;
        if self.dialect.is_cache() {
            report.failed.clear();
        }
        report
    }

    /// Returns whether the pair also copies its clients' writes to the upstream (`--upstream-writes both`).
    pub(crate) fn copies_writes(&self) -> bool {
        self.configured.writes == UpstreamWrites::Both
    }

    /// Copies the keys that these commands have written from the cluster to the upstream, if the pair is
    /// configured to. Commands that definitely failed are skipped, because the upstream may hold the only
    /// copy of their keys.
    pub(crate) async fn copy_written<'c>(&self, done: impl Iterator<Item = (&'c Command, &'c Outcome)>) {
        let is_done = |outcome: &Outcome| !outcome.as_ref().is_err_and(RouteError::is_not_carried_out);
        let keys: HashSet<Key> = match self.configured.writes {
            UpstreamWrites::Cluster => return,
            UpstreamWrites::Both => {
                let written = done.filter(|(_, outcome)| is_done(outcome));
                let written =
                    written.flat_map(|(command, _)| uses_of(command)).filter(|(_, access)| access.writes);
                written.map(|(key, _)| key).collect()
            }
        };
        let keys: Vec<Key> = keys.into_iter().collect();
        for keys in keys.chunks(EXCHANGE_KEYS_MAX) {
            let is_copied = self.copy_keys(keys).await;
            let counter =
                if is_copied { &self.counters.upstream_written } else { &self.counters.upstream_unwritten };
            add(counter, keys.len() as u64);
        }
    }

    /// Flushes the upstream's database for this namespace. It fails if the pair is configured not to write to
    /// the upstream. Call this before flushing the cluster, and do not flush the cluster if it fails, because
    /// the keys would be copied back.
    pub(crate) async fn flush(&self, namespace: &Namespace) -> Result<(), RouteError> {
        let address = &self.configured.address;
        if self.configured.writes == UpstreamWrites::Cluster {
            return Err(RouteError::Refused(format!(
                "all keys would reappear from the upstream {address}, which is not written to; \
                 set --upstream-writes both, or end the upstream first"
            )));
        }
        let acks = self.flush_database(self.database_of(namespace)).await;
        self.settled.lock().clear();
        acks.map_err(|reason| {
            RouteError::Refused(format!("all keys would reappear from the upstream {address}: {reason}"))
        })
    }

    async fn flush_database(&self, database: u32) -> Acknowledgement {
        if !self.has_database(database).await? {
            return Ok(());
        }
        let mut sent = BytesMut::new();
        self.dialect.flush(database, &mut sent);
        let acks = self.nodes.exchange_with_all(&sent, |input| self.dialect.parse_ack(input)).await?;
        acks.into_iter().collect()
    }

    /// Fetches each key that a command will read from the upstream, unless the cluster has the key or its
    /// mark (the hidden record that a client wrote or deleted it). Then writes the mark of each key that a
    /// command will write.
    async fn fetch_missing(&self, uses: HashMap<Key, KeyAccess>) -> FetchReport {
        let mut fetched = FetchReport::default();
        let wanted =
            uses.into_iter().filter_map(|(key, access)| self.unsettled_key(key, access, &mut fetched));
        let (mut unknown, mut to_mark): (Vec<UnsettledKey>, Vec<UnsettledKey>) =
            wanted.partition(|wanted| wanted.access.reads);
        for _ in 0..FETCH_ATTEMPTS_MAX {
            if unknown.is_empty() {
                break;
            }
            let mut absent =
                self.check_presence(std::mem::take(&mut unknown), &mut to_mark, &mut fetched).await;
            while !absent.is_empty() {
                let group = absent.split_off(absent.len().saturating_sub(FETCHED_KEYS_MAX));
                let found = self.look_up_in_upstream(group, &mut to_mark, &mut fetched).await;
                unknown.extend(self.store(found, &mut to_mark, &mut fetched).await);
            }
        }
        for wanted in unknown {
            let reason =
                "others change the key at the same time, and it is not in the cluster yet; try again";
            fetched.failed.insert(wanted.key, RouteError::Refused(reason.into()));
        }
        self.mark(to_mark, &mut fetched).await;
        fetched
    }

    /// Checks whether the cluster has each key and its mark (the hidden record that a client wrote or deleted
    /// it). Returns the keys for which it has neither, which must be looked up in the upstream. A key that
    /// exists without a mark and is about to be written is added to `to_mark`.
    async fn check_presence(
        &self,
        unknown: Vec<UnsettledKey>,
        to_mark: &mut Vec<UnsettledKey>,
        fetched: &mut FetchReport,
    ) -> Vec<UnsettledKey> {
        let checks = unknown
            .iter()
            .map(|wanted| versions_call(&wanted.key, [&wanted.key.bytes, &wanted.mark]))
            .collect();
        let mut absent = Vec::new();
        for (wanted, outcome) in unknown.into_iter().zip(self.router.execute_all(checks).await) {
            match parse_versions(outcome) {
                Err(error) => drop(fetched.failed.insert(wanted.key, error)),
                Ok([0, 0]) => absent.push(wanted),
                Ok([_, 0]) => fetched.record_present(wanted, to_mark),
                Ok(_) => {
                    // The mark exists, so a client has written or deleted the key. The slave must not fetch
                    // it from the upstream, even if the cluster lacks it.
                    self.cache_as_settled(&wanted.key);
                    fetched.to_reread.insert(wanted.key);
                }
            }
        }
        absent
    }

    /// Looks up these keys in the upstream, and returns the records that it has. If it lacks a key that is
    /// about to be written, the key is added to `to_mark`, the keys that the slave will stop fetching. Failed
    /// lookups are recorded in `fetched`.
    async fn look_up_in_upstream(
        &self,
        absent: Vec<UnsettledKey>,
        to_mark: &mut Vec<UnsettledKey>,
        fetched: &mut FetchReport,
    ) -> Vec<(UnsettledKey, UpstreamRecord)> {
        let lookups = join_all(absent.chunks(EXCHANGE_KEYS_MAX).map(|wanted| self.fetch(wanted))).await;
        let mut found = Vec::new();
        for (wanted, held) in absent.into_iter().zip(lookups.into_iter().flatten()) {
            match held {
                Ok(Some(held)) => found.push((wanted, held)),
                Ok(None) if wanted.access.writes => to_mark.push(wanted),
                Ok(None) => {}
                Err(reason) => drop(fetched.failed.insert(wanted.key, RouteError::Refused(reason))),
            }
        }
        found
    }

    fn unsettled_key(&self, key: Key, access: KeyAccess, fetched: &mut FetchReport) -> Option<UnsettledKey> {
        let is_settled = self.settled.lock().get(&key).is_some_and(|since| since.elapsed() < SETTLED_TTL);
        if is_settled {
            return None;
        }
        let Some(mark) = upstream_marks::name(&key.bytes, upstream_marks::MARK) else {
            fetched
                .failed
                .insert(key, RouteError::Refused("the key is too long for a pair with an upstream".into()));
            return None;
        };
        Some(UnsettledKey { key, mark, access })
    }

    fn cache_as_settled(&self, key: &Key) {
        let mut settled = self.settled.lock();
        if settled.len() >= SETTLED_MAX {
            // Emptying this cache is safe, because the marks themselves remain in the cluster. It only costs
            // one more read or write of each key's mark.
            settled.clear();
        }
        settled.insert(key.clone(), Instant::now());
    }

    /// Writes each key's mark, the hidden key that stops all slaves from fetching the key from the upstream.
    /// Records failures in `fetched`.
    async fn mark(&self, wanted: Vec<UnsettledKey>, fetched: &mut FetchReport) {
        let call = |wanted: &UnsettledKey| {
            let all = vec![set_mark_operation(wanted)];
            write_call(Operations {
                key: Key { bytes: wanted.mark.clone(), ..wanted.key.clone() },
                watched: None,
                all,
            })
        };
        let outcomes = self.router.execute_all(wanted.iter().map(call).collect()).await;
        for (wanted, outcome) in wanted.into_iter().zip(outcomes) {
            match with_definite_error(outcome) {
                Ok(_) => self.cache_as_settled(&wanted.key),
                Err(error) => drop(fetched.failed.insert(wanted.key, error)),
            }
        }
    }

    /// Copies the current state of these keys to the upstream, and repeats that for keys that changed
    /// meanwhile. Concurrent writers do the same, so the last one copies the final state. Returns false on an
    /// error, or if a key has changed again during the last attempt.
    async fn copy_keys(&self, keys: &[Key]) -> bool {
        let mut keys = keys.to_vec();
        for key in &keys {
            if self.has_database(self.database_of(&key.namespace)).await != Ok(true) {
                return false;
            }
        }
        for _ in 0..WRITE_THROUGH_ATTEMPTS_MAX {
            let Some(held) = self.read_from_cluster(&keys).await else { return false };
            let (upstream_keys, now_ms) =
                (keys.iter().map(|key| self.key_of(key)).collect::<Vec<_>>(), of_servers::now_ms());
            let put = |at: usize, sent: &mut BytesMut| {
                self.dialect.put_write(&upstream_keys[at], held[at].1.as_ref(), now_ms, sent)
            };
            let acks = self.nodes.exchange(&upstream_keys, put, |input| self.dialect.parse_ack(input)).await;
            let Ok(acks) = acks else { return false };
            let refusal = acks.into_iter().find_map(Result::err);
            let is_refused = refusal.is_some();
            *self.refusal.lock() = refusal;
            if is_refused {
                return false;
            }
            let checks = keys.iter().map(|key| versions_call(key, [&key.bytes])).collect();
            let now = self.router.execute_all(checks).await.into_iter().map(parse_versions);
            let changed =
                keys.into_iter().zip(held).zip(now).filter(|((_, (acks, _)), now)| *now != Ok([*acks]));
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
    async fn read_from_cluster(&self, keys: &[Key]) -> Option<Vec<(u64, Option<UpstreamRecord>)>> {
        let gets = keys.iter().map(|key| Command::Read(Read::Get { key: key.clone() }).into());
        let mut all = Vec::new();
        for (key, outcome) in keys.iter().zip(self.router.execute_all(gets.collect()).await) {
            all.push(match outcome.ok()? {
                // `None` makes the caller delete the key in the upstream. That is right for a record that
                // memcached's meta commands have invalidated or that a client is recomputing, such as the
                // placeholder of `mg N`. A copy would lose that state, and the upstream would serve it as a
                // valid value.
                Reply::Record(record) if record.recache != Recache::default() => (record.version, None),
                Reply::Record(record) => {
                    let content = Content::String(record.value);
                    let held = UpstreamRecord::new(content, record.flags, record.expires_at_ms);
                    (record.version, Some(held))
                }
                Reply::WrongType => self.read_cluster_collection(key).await?,
                _ => (0, None),
            });
        }
        Some(all)
    }

    async fn read_cluster_collection(&self, key: &Key) -> Option<(u64, Option<UpstreamRecord>)> {
        let acts = [KeyAct::Version, KeyAct::ExpiresAt { in_seconds: false }, KeyAct::Dump];
        let all =
            acts.into_iter().map(|act| Operation { key: key.bytes.clone(), act: Act::Key(act) }).collect();
        let read = Operations { key: key.clone(), watched: Some(Vec::new()), all };
        let outcome = self.router.execute(Command::Read(Read::Operations(Box::new(read)))).await;
        let Ok(Reply::Value(Value::Array(parts))) = outcome else { return None };
        match &parts[..] {
            [Value::Integer(version), Value::Integer(until_ms), Value::Text(payload)] => {
                let (content, field_expiries) = dkc_kv::rdb::file::decode_dump(payload).ok()?;
                // The upstream may not know expiring fields. `None` makes the caller delete the key there, so
                // that no outdated value remains.
                let content = content.filter(|_| field_expiries.is_empty());
                let expires_at_ms = u64::try_from(*until_ms).ok();
                Some((*version as u64, content.map(|content| UpstreamRecord::new(content, 0, expires_at_ms))))
            }
            // The value is too large for a dump.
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
        let namespace = self.router.in_family_of(&self.namespace, namespace);
        self.nodes.first_database() + namespace.number_in(&self.namespace).unwrap_or(0)
    }
}

impl FetchReport {
    /// Records that the cluster has this key. If a command is about to write it, the key is added to
    /// `to_mark`, the keys that the slave will stop fetching from the upstream.
    fn record_present(&mut self, wanted: UnsettledKey, to_mark: &mut Vec<UnsettledKey>) {
        self.to_reread.insert(wanted.key.clone());
        if wanted.access.writes {
            to_mark.push(wanted);
        }
    }
}

/// Returns the key if the command is an unconditional set with no TTL, or one of at least [`LONG_TTL_MIN`].
fn overwritten_key(command: &Command) -> Option<&Key> {
    let is_long_lived = |expiry: &Expiry| match expiry {
        Expiry::Never => true,
        Expiry::After(ms) => u128::from(*ms) >= LONG_TTL_MIN.as_millis(),
        Expiry::At(at_ms) => {
            u128::from(at_ms.saturating_sub(of_servers::now_ms())) >= LONG_TTL_MIN.as_millis()
        }
    };
    match command {
        Command::Write(Write::Store { key, mode: StoreMode::Set, expiry, .. }) if is_long_lived(expiry) => {
            Some(key)
        }
        _ => None,
    }
}

fn set_mark_operation(wanted: &UnsettledKey) -> Operation {
    let set = StringAct::Set {
        value: Bytes::new(),
        condition: None,
        expiry: Some(Expiry::After(upstream_marks::TTL.as_millis() as u64)),
        answer: SetAnswer::Okay,
    };
    Operation { key: wanted.mark.clone(), act: Act::String(set) }
}

fn write_call(operations: Operations) -> Call {
    Command::Write(Write::Operations(Box::new(operations))).into()
}

/// Returns a call that reads the versions of `names`, the first of which is `key`.
fn versions_call<const N: usize>(key: &Key, names: [&Bytes; N]) -> Call {
    let version = |name: &Bytes| Operation { key: name.clone(), act: Act::Key(KeyAct::Version) };
    let all = names.into_iter().map(version).collect();
    let operations = Operations { key: key.clone(), watched: Some(Vec::new()), all };
    Command::Read(Read::Operations(Box::new(operations))).into()
}

/// Parses the reply to [`versions_call`]. The version of a missing key is 0.
fn parse_versions<const N: usize>(outcome: Result<Reply, RouteError>) -> Result<[u64; N], RouteError> {
    let reply = with_definite_error(outcome)?;
    let Reply::Value(Value::Array(parts)) = &reply else { return Err(unexpected_reply(&reply)) };
    let version = |part: &Value| if let Value::Integer(version) = part { *version as u64 } else { 0 };
    parts.iter().map(version).collect::<Vec<u64>>().try_into().map_err(|_| unexpected_reply(&reply))
}

fn unexpected_reply(reply: &Reply) -> RouteError {
    RouteError::Refused(format!("unexpected reply to a key lookup: {reply:?}"))
}

/// Turns the unknown outcome of one of the slave's own migration commands into a definite error. That is
/// correct for the application, because the slave has not sent the application's command yet.
fn with_definite_error(outcome: Result<Reply, RouteError>) -> Result<Reply, RouteError> {
    outcome.map_err(|error| match error {
        RouteError::Unknown { after_ms, why } => RouteError::Unreachable { after_ms, why },
        other => other,
    })
}
