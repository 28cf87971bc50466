//! Serves reads without the leader, from any replica (follower reads) or from a cache in this slave. Both are
//! off unless a pair enables them.
//!
//! *Invariant:* a write through any pair of this slave is visible to every later read through this slave.
//!
//! *Invariant:* a write through another slave is visible at most `staleness_max_ms` after its acknowledgement
//! with follower reads, and at most `cache.ttl_ms` after it with the cache. If both are on, the bounds add
//! up.
//!
//! Servers send invalidations to the cache (`runtime/services/src/tracking.rs`), so the TTL rarely matters.
//! It covers lost invalidations, for example when a leader is cut off from the other servers but not from
//! this slave.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dkc_cluster::config::Pair;
use dkc_kv::{Command, Key, Read, Record, Reply};
use dkc_platform::clock::of_servers;
use dkc_platform::clock::standstill::Standstill;
use dkc_router::{CachedReads, Call, RouteError};
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::key_access::uses_of;
use crate::statistics::{add, counters};
use crate::tracked::TrackedKeys;

/// The number of buckets in `WriteTimes`. Keys are hashed to buckets, and a write counts for all keys in its
/// bucket. A collision thus only costs an unnecessary read from the leader or a value that is not cached.
const WRITE_BUCKETS: usize = 4096;
/// The TTL limit for entries for which no server will send an invalidation, because the read was relayed by
/// another server.
const UNTRACKED_TTL_MAX: Duration = Duration::from_millis(100);
/// Larger values are not cached, because each would evict many small ones.
const CACHED_MAX_BYTES: usize = 64 * 1024;
/// The estimated overhead of an entry, in addition to its key and value.
const ENTRY_BYTES: u64 = 200;
/// The assumed average size of an entry, used to size the cache's table.
const TYPICAL_BYTES: u64 = 512;

counters!(
    /// The hits and misses of a slave's cache.
    CacheCounters:
    cache_hits,
    cache_misses,
);

/// The time of the last write to each bucket of keys, and of the last write that may have affected all keys.
/// Times are milliseconds since the slave's start plus 1, so that 0 means no write.
struct WriteTimes {
    buckets: Box<[AtomicU64]>,
    all: AtomicU64,
}

/// The recent writes and the read cache, shared by all pairs of a slave.
pub(crate) struct RecentWrites {
    started: Instant,
    /// Set once a pair with a cache or follower reads has been opened, and never cleared. Until then, writes
    /// are not recorded.
    is_needed: AtomicBool,
    /// The times of the writes through this slave.
    written: WriteTimes,
    /// The times of invalidations from servers. Only the cache uses them, because follower reads are allowed
    /// to miss the writes of other slaves.
    invalidated: WriteTimes,
    /// When the router last reported an *untracked* read, for whose key no server will send an invalidation.
    /// It does not say which read, so all reads that were in flight then are cached for at most
    /// `UNTRACKED_TTL_MAX`.
    untracked: AtomicU64,
    /// The cached records by key fingerprint. Created when the first pair with a cache opens.
    cache: OnceLock<Cache<u64, CachedRecord, Weight>>,
    /// Detects that the host was suspended. The monotonic clock stops then, so entries would look too young.
    standstill: Standstill,
    pub counters: CacheCounters,
    pub tracked: TrackedKeys,
}

#[derive(Clone)]
struct CachedRecord {
    key: Key,
    record: Record,
    /// When the read was sent. The entry's age counts from here.
    sent_at: Instant,
    /// A server will send an invalidation if the key changes.
    is_tracked: bool,
}

impl CachedRecord {
    fn is_fresh(&self, ttl: Duration) -> bool {
        self.sent_at.elapsed() <= if self.is_tracked { ttl } else { ttl.min(UNTRACKED_TTL_MAX) }
    }
}

#[derive(Clone)]
struct Weight;

impl Weighter<u64, CachedRecord> for Weight {
    fn weight(&self, _: &u64, cached: &CachedRecord) -> u64 {
        (cached.key.bytes.len() + cached.record.value.len()) as u64 + ENTRY_BYTES
    }
}

impl WriteTimes {
    fn new() -> WriteTimes {
        WriteTimes {
            buckets: (0..WRITE_BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            all: AtomicU64::new(0),
        }
    }

    fn bucket_of(&self, fingerprint: u64) -> &AtomicU64 {
        &self.buckets[fingerprint as usize % WRITE_BUCKETS]
    }

    /// Records a write. The stored time never decreases, even if concurrent calls arrive out of order.
    fn note(&self, fingerprint: u64, now_ms: u64) {
        self.bucket_of(fingerprint).fetch_max(now_ms, Ordering::SeqCst);
    }

    fn note_all(&self, now_ms: u64) {
        self.all.fetch_max(now_ms, Ordering::SeqCst);
    }

    /// Returns whether the key may have been written at `since_ms` or later.
    fn wrote_since(&self, fingerprint: u64, since_ms: u64) -> bool {
        self.bucket_of(fingerprint).load(Ordering::SeqCst).max(self.all.load(Ordering::SeqCst)) >= since_ms
    }
}

impl RecentWrites {
    pub(crate) fn new() -> RecentWrites {
        RecentWrites {
            started: Instant::now(),
            is_needed: AtomicBool::new(false),
            written: WriteTimes::new(),
            invalidated: WriteTimes::new(),
            untracked: AtomicU64::new(0),
            cache: OnceLock::new(),
            standstill: Standstill::default(),
            counters: CacheCounters::default(),
            tracked: TrackedKeys::default(),
        }
    }

    /// Sets the shared cache's size to the sum of these pairs' cache sizes. Call this before opening the
    /// pairs.
    ///
    /// It also starts recording writes when a pair first enables a cache or follower reads. The writes in
    /// flight at that moment were not recorded, and may take another `untracked_max`. Until then every key
    /// counts as just written, so it is read from the leader and not cached.
    pub(crate) fn serve(&self, pairs: &[Pair], untracked_max: Duration) {
        let bytes: u64 = pairs.iter().filter_map(|pair| pair.cache.as_ref()).map(|cache| cache.bytes).sum();
        match bytes {
            0 => self.cache.get().into_iter().for_each(Cache::clear),
            _ => {
                let items = (bytes / TYPICAL_BYTES) as usize;
                self.cache.get_or_init(|| Cache::with_weighter(items, bytes, Weight)).set_capacity(bytes);
            }
        }
        let is_needed = pairs.iter().any(|pair| pair.staleness_max_ms.is_some() || pair.cache.is_some());
        if is_needed && !self.is_needed.swap(true, Ordering::SeqCst) && !untracked_max.is_zero() {
            self.written.note_all(self.now_ms() + untracked_max.as_millis() as u64);
        }
    }

    /// Counts every key as just written. After a restart in place, the writes of the previous program are
    /// unknown, so reads go to the leader for `staleness_max_ms`.
    pub(crate) fn note_unknown_writes(&self) {
        self.drop_all(&self.written);
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::SeqCst)
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64 + 1
    }

    /// Records a write and evicts its keys from the cache. A script or a flush empties the whole cache,
    /// because it may change any key. Call this when the write ends, whatever its outcome. A batch also calls
    /// it before the write begins.
    pub(crate) fn note(&self, command: &Command) {
        let Command::Write(write) = command else { return };
        if write.has_unnamed_keys() {
            return self.drop_all(&self.written);
        }
        for (key, _) in uses_of(command).into_iter().filter(|(_, access)| access.writes) {
            self.drop_one(&self.written, key.fingerprint());
        }
    }

    fn drop_one(&self, written: &WriteTimes, fingerprint: u64) {
        written.note(fingerprint, self.now_ms());
        // Record the time before evicting. A concurrent `cache_record` checks the time again after its
        // insert, so either that check or this eviction removes its outdated value.
        self.cache.get().into_iter().for_each(|cache| drop(cache.remove(&fingerprint)));
    }

    fn drop_all(&self, written: &WriteTimes) {
        written.note_all(self.now_ms());
        if let Some(cache) = self.cache.get() {
            dkc_platform::blocking::leave_runtime_if_large(cache.weight() as usize);
            cache.clear();
        }
    }

    /// Caches a record, unless it is too large or its key may have changed since the read was sent at
    /// `sent_at`.
    fn cache_record(&self, key: &Key, record: &Record, sent_at: Instant, sent_ms: u64) {
        let Some(cache) = self.cache.get() else { return };
        let fingerprint = key.fingerprint();
        let has_changed =
            || [&self.written, &self.invalidated].iter().any(|item| item.wrote_since(fingerprint, sent_ms));
        if record.value.len() > CACHED_MAX_BYTES || has_changed() {
            return;
        }
        // Copy the bytes, because a slice would keep the whole received frame alive.
        let record = Record { value: Bytes::copy_from_slice(&record.value), ..record.clone() };
        let key = Key { bytes: Bytes::copy_from_slice(&key.bytes), ..key.clone() };
        let is_tracked = self.untracked.load(Ordering::SeqCst) < sent_ms;
        cache.insert(fingerprint, CachedRecord { key, record, sent_at, is_tracked });
        if has_changed() {
            cache.remove(&fingerprint);
        }
    }
}

impl CachedReads for RecentWrites {
    fn forget(&self, fingerprints: &[u64]) {
        fingerprints.iter().for_each(|fingerprint| self.drop_one(&self.invalidated, *fingerprint));
        self.tracked.invalidate_keys(fingerprints);
    }

    fn forget_all(&self) {
        self.drop_all(&self.invalidated);
        self.tracked.invalidate_all();
    }

    fn note_renamed(&self) {
        self.note_unknown_writes();
        self.tracked.invalidate_all();
    }

    fn note_untracked(&self) {
        self.tracked.invalidate_all();
        self.untracked.fetch_max(self.now_ms(), Ordering::SeqCst);
    }
}

/// One pair's access to the cache and to follower reads.
pub(crate) struct ReadCache {
    pub own: Arc<RecentWrites>,
    staleness_max_ms: Option<u32>,
    cache_ttl: Option<Duration>,
}

/// The commands in flight and their start time, which [`ReadCache::learn`] needs when the replies arrive.
pub(crate) struct SentCommands {
    commands: Vec<Command>,
    at: Instant,
    at_ms: u64,
}

impl ReadCache {
    /// Returns whether the pair may answer with outdated values.
    pub(crate) fn may_be_stale(&self) -> bool {
        self.staleness_max_ms.is_some() || self.cache_ttl.is_some()
    }

    pub(crate) fn for_pair(pair: &Pair, own: &Arc<RecentWrites>) -> ReadCache {
        ReadCache {
            own: own.clone(),
            staleness_max_ms: pair.staleness_max_ms,
            cache_ttl: pair.cache.as_ref().map(|cache| Duration::from_millis(cache.ttl_ms.into())),
        }
    }

    /// Returns the cached record for a plain get, if the entry is within the pair's `cache.ttl_ms` and the
    /// record itself has not expired.
    pub(crate) fn cached(&self, command: &Command) -> Option<Record> {
        let (Command::Read(Read::Get { key }), Some(ttl)) = (command, self.cache_ttl) else { return None };
        let cached = self.own.cache.get()?.get(&key.fingerprint());
        let was_suspended = |age| self.own.standstill.is_possible_within(age);
        let is_fresh =
            |cached: &CachedRecord| cached.is_fresh(ttl) && !was_suspended(cached.sent_at.elapsed());
        let cached = cached.filter(|cached| cached.key == *key && is_fresh(cached));
        let is_live =
            |record: &Record| record.expires_at_ms.is_none_or(|until_ms| until_ms > of_servers::now_ms());
        let record = cached.map(|cached| cached.record).filter(is_live);
        let CacheCounters { cache_hits, cache_misses } = &self.own.counters;
        add(if record.is_some() { cache_hits } else { cache_misses }, 1);
        record
    }

    /// Allows follower reads for these calls, except for keys that this slave wrote within
    /// `staleness_max_ms`. If the pair has a cache, it also asks the servers to send invalidations for the
    /// keys of plain gets.
    pub(crate) fn prepare(&self, calls: &mut [Call]) -> SentCommands {
        let sent = SentCommands {
            commands: calls.iter().map(|call| call.command.clone()).collect(),
            at: Instant::now(),
            at_ms: self.own.now_ms(),
        };
        for call in calls.iter_mut() {
            let is_get = matches!(call.command, Command::Read(Read::Get { .. }));
            call.is_tracked = is_get && self.cache_ttl.is_some();
        }
        if let Some(staleness_max_ms) = self.staleness_max_ms {
            let since_ms = sent.at_ms.saturating_sub(staleness_max_ms.into()).max(1);
            for call in calls {
                let is_read = matches!(call.command, Command::Read(_)) && call.command.key().is_some();
                let is_own = |(key, _): &(Key, _)| self.own.written.wrote_since(key.fingerprint(), since_ms);
                if is_read && !uses_of(&call.command).iter().any(is_own) {
                    call.staleness_max_ms = Some(staleness_max_ms);
                }
            }
        }
        sent
    }

    /// Records the finished writes, and caches the records that were read.
    pub(crate) fn learn(&self, sent: &SentCommands, outcomes: &[Result<Reply, RouteError>]) {
        for (command, outcome) in sent.commands.iter().zip(outcomes) {
            match (command, outcome) {
                (Command::Write(_), _) => self.own.note(command),
                (Command::Read(Read::Get { key }), Ok(Reply::Record(record))) if self.cache_ttl.is_some() => {
                    self.own.cache_record(key, record, sent.at, sent.at_ms);
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::config::{PairCache, Protocol};
    use dkc_kv::{Expiry, Recache, StoreMode, Write};

    use super::*;

    fn key(text: &'static str) -> Key {
        Key { namespace: Default::default(), bytes: text.into() }
    }

    fn get(text: &'static str) -> Command {
        Command::Read(Read::Get { key: key(text) })
    }

    fn set(text: &'static str) -> Command {
        let (mode, expiry) = (StoreMode::Set, Expiry::Never);
        Command::Write(Write::Store { key: key(text), mode, flags: 0, expiry, value: "new".into() })
    }

    fn read_cache() -> ReadCache {
        read_cache_after(Duration::ZERO)
    }

    fn read_cache_after(untracked_max: Duration) -> ReadCache {
        let mut pair = Pair::new("127.0.0.1:11211", Protocol::Memcache, Default::default());
        pair.cache = Some(PairCache { bytes: 1 << 20, ttl_ms: 3_600_000 });
        pair.staleness_max_ms = Some(3_600_000);
        let own = Arc::new(RecentWrites::new());
        assert!(!own.is_needed());
        own.serve(&[pair.clone()], untracked_max);
        assert!(own.is_needed());
        ReadCache::for_pair(&pair, &own)
    }

    fn record(expires_at_ms: Option<u64>) -> Result<Reply, RouteError> {
        Ok(Reply::Record(Record {
            value: "old".into(),
            flags: 1,
            version: 2,
            expires_at_ms,
            modified_at_ms: 0,
            recache: Recache::default(),
        }))
    }

    #[test]
    fn a_value_is_kept_until_this_slave_writes_the_key() {
        let cache = read_cache();
        let sent = cache.prepare(&mut [get("k").into(), get("over").into()]);
        cache.learn(&sent, &[record(None), record(Some(1))]);
        assert_eq!(cache.cached(&get("k")).map(|record| record.value), Some("old".into()));
        assert_eq!(cache.cached(&get("over")), None, "it has expired");
        cache.own.note(&set("k"));
        assert_eq!(cache.cached(&get("k")), None);
        // This read was in flight while the key was written.
        cache.learn(&sent, &[record(None), record(None)]);
        assert_eq!(cache.cached(&get("k")), None);
        let flush = Command::Write(Write::Flush { namespace: Default::default(), after_ms: 0 });
        cache.own.note(&flush);
        assert_eq!(cache.cached(&get("over")), None);
    }

    #[test]
    fn reads_go_to_the_leader_after_a_restart_in_place() {
        let cache = read_cache();
        let staleness_max_ms = || {
            let mut calls = [Call::from(get("k"))];
            cache.prepare(&mut calls);
            calls[0].staleness_max_ms
        };
        assert_eq!(staleness_max_ms(), Some(3_600_000));
        cache.own.note_unknown_writes();
        assert_eq!(staleness_max_ms(), None);
    }

    #[test]
    fn values_cached_before_a_host_suspension_are_of_unknown_age() {
        let cache = read_cache();
        read(&cache, "k");
        cache.own.standstill.pretend();
        assert_eq!(cache.cached(&get("k")), None);
        std::thread::sleep(Duration::from_millis(2));
        read(&cache, "k");
    }

    /// Reads a key until it is cached. A read in the same millisecond as a change is not cached.
    fn read(cache: &ReadCache, name: &'static str) {
        let until = Instant::now() + Duration::from_secs(20);
        while cache.cached(&get(name)).is_none() {
            assert!(Instant::now() < until, "{name} is never kept");
            let sent = cache.prepare(&mut [get(name).into()]);
            cache.learn(&sent, &[record(None)]);
        }
    }

    #[test]
    fn an_invalidation_applies_even_if_the_old_value_arrives_later() {
        let cache = read_cache();
        ["k", "other"].into_iter().for_each(|name| read(&cache, name));
        let sent = cache.prepare(&mut [get("k").into()]);
        cache.own.forget(&[key("k").fingerprint()]);
        assert_eq!(cache.cached(&get("k")), None);
        assert!(cache.cached(&get("other")).is_some());
        cache.learn(&sent, &[record(None)]);
        assert_eq!(cache.cached(&get("k")), None, "it may have been read before the change");
        read(&cache, "k");
        let sent = cache.prepare(&mut [get("k").into()]);
        cache.own.forget_all();
        cache.learn(&sent, &[record(None)]);
        assert_eq!((cache.cached(&get("k")), cache.cached(&get("other"))), (None, None));
    }

    #[test]
    fn untracked_values_are_cached_only_briefly() {
        let cache = read_cache();
        read(&cache, "tracked");
        let sent = cache.prepare(&mut [get("k").into()]);
        cache.own.note_untracked();
        cache.learn(&sent, &[record(None)]);
        let is_fresh_later = |name| {
            let kept = cache.own.cache.get().and_then(|cache| cache.get(&key(name).fingerprint()));
            let kept = kept.expect("it was read");
            CachedRecord { sent_at: kept.sent_at - UNTRACKED_TTL_MAX * 2, ..kept }
                .is_fresh(Duration::from_secs(3600))
        };
        assert_eq!((is_fresh_later("tracked"), is_fresh_later("k")), (true, false));
    }

    /// The slave has served pairs without a cache or follower reads before.
    #[test]
    fn only_the_leader_answers_while_untracked_writes_may_be_in_flight() {
        let cache = read_cache_after(Duration::from_secs(3600));
        let mut calls = [Call::from(get("k"))];
        let sent = cache.prepare(&mut calls);
        assert_eq!(calls[0].staleness_max_ms, None);
        cache.learn(&sent, &[record(None)]);
        assert_eq!(cache.cached(&get("k")), None);
    }

    #[test]
    fn any_replica_may_answer_except_for_keys_that_this_slave_wrote_recently() {
        let cache = read_cache();
        cache.own.note(&set("written"));
        let mut calls: Vec<Call> = [get("written"), get("other"), set("other")].map(Call::from).into();
        cache.prepare(&mut calls);
        let to_any: Vec<bool> = calls.iter().map(|call| call.staleness_max_ms.is_some()).collect();
        assert_eq!(to_any, [false, true, false]);
        let are_tracked: Vec<bool> = calls.iter().map(|call| call.is_tracked).collect();
        assert_eq!(are_tracked, [true, true, false]);
    }
}
