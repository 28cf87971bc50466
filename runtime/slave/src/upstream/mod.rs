//! The store that applications move away from: an existing memcached or Redis behind a pair. A key that the
//! cluster does not have is taken from there before a command is carried out, which then runs as it does
//! without an upstream.
//!
//! A key is *settled* once it was written or deleted through a pair with an upstream: a mark in its slot says
//! so, and the upstream is never asked for it again.
//!
//! *Invariant:* the mark of a key is written before the command that writes or deletes it, and a value of the
//! upstream is stored only while there is neither the key nor its mark, both checked by the log entry that
//! stores it. So an old value never takes the place of a later one, and does not come back after a deletion,
//! whichever slave did either. What overwrites a key to stay is marked after it, and answered then: meanwhile
//! the key itself keeps the old value out, and if it is not carried out the old value is still there.
//!
//! *Invariant:* an upstream that does not answer costs `link::ANSWER_MAX` at most for each exchange. A plain
//! read then misses what only the upstream may have; a command that needs it is refused, and no key is
//! settled whose value is not known.
//!
//! Rejected: to delete at the upstream instead of marking, which takes away the way back; and an `add` alone,
//! which brings back what was deleted meanwhile.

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
use dkc_cluster::ring::companion;
use dkc_kv::operation::{Act, Content, KeyAct, SetAnswer, StringAct};
use dkc_kv::{Command, Expiry, Key, Operation, Operations, Read, Recache, Reply, StoreMode, Value, Write};
use dkc_platform::clock;
use dkc_router::{Call, Outcome, RouteError, Router};
use futures::future::join_all;
use nodes::Nodes;
use parking_lot::Mutex;

use crate::key_access::{Use, all_uses_of, may_miss, uses_of};
use crate::statistics::{add, counters};

/// The companion that settles a key.
const MARK: &str = "moved";
/// The companion that holds an item with flags until it takes its name.
const STAGED: &str = "arriving";
/// How long a mark lasts: an upstream is for moving in, not for staying.
const MARK_LIFE: Duration = Duration::from_secs(90 * 24 * 3600);
/// Settled keys that a slave remembers, so that the next write of one needs no mark.
const SETTLED_MAX: usize = 65_536;
/// After this long they are marked anew: another slave may have flushed the cluster, and the marks with it.
const SETTLED_LIFE: Duration = Duration::from_secs(60);
/// Keys of one exchange; with eight exchanges at once this bounds the values that are in memory.
const EXCHANGE_KEYS_MAX: usize = 16;
/// What lives so long is there until its mark is written, however slow the cluster is.
const STAYS_MIN: Duration = Duration::from_secs(3600);
/// How often a key is told anew that others write at the same time.
const TELLS_MAX: usize = 3;
/// How often a key is looked at anew that others store at the same time.
const ROUNDS_MAX: usize = 8;

counters!(
    /// Of one upstream: keys that it was asked for, those that it had, those that were stored in the cluster,
    /// and those that it did not answer for; writes that it was told of, and those that did not reach it.
    UpstreamCounters:
    upstream_asked,
    upstream_found,
    upstream_stored,
    upstream_failed,
    upstream_written,
    upstream_unwritten,
);

/// Of one pair.
pub(crate) struct Upstream {
    configured: config::Upstream,
    listen: String,
    namespace: Namespace,
    dialect: &'static dyn Dialect,
    nodes: Arc<Nodes>,
    router: Router,
    settled: Mutex<HashMap<Key, Instant>>,
    /// Databases that it has or lacks, beside the first one.
    databases: Mutex<HashMap<u32, bool>>,
    /// Why it has not taken over the last write that it was told of.
    refusal: Mutex<Option<String>>,
    pub counters: Arc<UpstreamCounters>,
    started: Instant,
    /// Milliseconds from `started` to the last key that was found.
    found_ms: AtomicU64,
}

/// What came of keys that were to be brought.
#[derive(Default)]
struct Brought {
    /// They may be in the cluster now.
    there: HashSet<Key>,
    /// A command that needs one of these is refused.
    failed: HashMap<Key, RouteError>,
}

/// A key that is not known to be settled, and the name of its mark.
struct UnsettledKey {
    key: Key,
    mark: Bytes,
    of: Use,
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

    /// Whether a key is one that this module has written.
    pub fn is_own(key: &[u8]) -> bool {
        [MARK, STAGED].iter().any(|what| {
            let Some(rest) = key.strip_suffix(what.as_bytes()) else { return false };
            let of = match (rest.strip_suffix(b"::"), rest.strip_suffix(b"}:")) {
                (Some(of), _) => Some(of),
                (None, Some(of)) => of.strip_prefix(b"{"),
                (None, None) => None,
            };
            of.and_then(|of| companion(of, what)).is_some_and(|name| name == key)
        })
    }

    /// Brings what these commands need from the upstream, and settles what they write. An error means that
    /// this command may not be carried out.
    pub async fn prepare(&self, commands: &[&Command]) -> Vec<Result<(), RouteError>> {
        let uses = all_uses_of(commands.iter().copied().filter(|command| overwritten(command).is_none()));
        let failed = self.bring(uses).await.failed;
        let why = |command: &Command| {
            let needed = if failed.is_empty() || may_miss(command) { Vec::new() } else { uses_of(command) };
            needed.iter().find_map(|(key, _)| failed.get(key).cloned())
        };
        commands.iter().map(|command| why(command).map_or(Ok(()), Err)).collect()
    }

    /// Settles what these commands have overwritten. What cannot be settled may not pass for done.
    pub async fn settle<'c>(&self, done: impl Iterator<Item = (&'c Command, &'c mut Outcome)>) {
        let (mut wanted, mut outcomes) = (Vec::new(), HashMap::<Key, Vec<&mut Outcome>>::new());
        for (command, outcome) in done.filter(|(_, outcome)| matches!(outcome, Ok(Reply::Stored { .. }))) {
            let of = Use { reads: false, writes: true };
            if let Some(unsettled) = overwritten(command).and_then(|key| self.unsettled(key.clone(), of)) {
                let of_key = outcomes.entry(unsettled.key.clone()).or_default();
                wanted.extend(of_key.is_empty().then_some(unsettled));
                of_key.push(outcome);
            }
        }
        let mut brought = Brought::default();
        self.mark(wanted, &mut brought).await;
        for (key, error) in brought.failed {
            for outcome in outcomes.remove(&key).unwrap_or_default() {
                *outcome = Err(RouteError::Unknown { after_ms: 0, why: error.to_string() });
            }
        }
    }

    /// Takes these keys, which the cluster does not have, from the upstream. Tells which of them may be there
    /// now.
    pub async fn look_up(&self, keys: impl Iterator<Item = Key>) -> HashSet<Key> {
        let uses = keys.map(|key| (key, Use { reads: true, writes: false })).collect();
        // Without the cluster there is no more to say than that the key was not found.
        self.bring(uses).await.there
    }

    /// Whether the pair copies its writes to the upstream.
    pub fn gets_writes(&self) -> bool {
        self.configured.writes == UpstreamWrites::Both
    }

    /// Tells the upstream what these commands have written, if it is to know. What was not carried out it
    /// does not hear of: it may be the only one that has the key.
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

    /// Empties the upstream before the cluster is emptied. An error says why neither may be.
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

    async fn bring(&self, uses: HashMap<Key, Use>) -> Brought {
        let mut brought = Brought::default();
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

    /// Which of these keys the cluster has never had.
    async fn look_at(
        &self,
        unknown: Vec<UnsettledKey>,
        to_mark: &mut Vec<UnsettledKey>,
        brought: &mut Brought,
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
                    // It is settled: what is there, or not, is the cluster's.
                    self.remember(&wanted.key);
                    brought.there.insert(wanted.key);
                }
            }
        }
        absent
    }

    /// What the upstream has of these keys.
    async fn ask_all(
        &self,
        absent: Vec<UnsettledKey>,
        to_mark: &mut Vec<UnsettledKey>,
        brought: &mut Brought,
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

    fn unsettled(&self, key: Key, of: Use) -> Option<UnsettledKey> {
        let is_settled = self.settled.lock().get(&key).is_some_and(|since| since.elapsed() < SETTLED_LIFE);
        if is_settled {
            return None;
        }
        // A key that can have no mark is the cluster's from the beginning.
        let mark = companion(&key.bytes, MARK).filter(|mark| mark.len() <= dkc_kv::KEY_MAX_BYTES)?;
        Some(UnsettledKey { key, mark, of })
    }

    fn remember(&self, key: &Key) {
        let mut settled = self.settled.lock();
        if settled.len() >= SETTLED_MAX {
            // Forgetting costs one more look at each key.
            settled.clear();
        }
        settled.insert(key.clone(), Instant::now());
    }

    /// Settles keys before they are written.
    async fn mark(&self, wanted: Vec<UnsettledKey>, brought: &mut Brought) {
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

    /// Tells the upstream what these keys hold now. Who writes at the same time does so, too: the last one to
    /// look sees the last state. False if it was not reached.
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

    /// What is written to a database that is not there ends up in another one.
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

    /// The version and the content of each key; `None` if the cluster does not say.
    async fn held(&self, keys: &[Key]) -> Option<Vec<(u64, Option<UpstreamRecord>)>> {
        let gets = keys.iter().map(|key| Command::Read(Read::Get { key: key.clone() }).into());
        let mut all = Vec::new();
        for (key, outcome) in keys.iter().zip(self.router.execute_all(gets.collect()).await) {
            all.push(match outcome.ok()? {
                // There it would pass for fresh, or an empty one for what it is to become.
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
            // A hash whose fields expire has no dump: the upstream does without the key.
            [Value::Integer(version), _, Value::Error(_)] => Some((*version as u64, None)),
            // Deleted meanwhile.
            [_, _, Value::Nil] => Some((0, None)),
            _ => None,
        }
    }

    fn key_of(&self, key: &Key) -> UpstreamKey {
        UpstreamKey { database: self.database_of(&key.namespace), bytes: key.bytes.clone() }
    }

    /// Database N of a pair is the namespace `NAMESPACE-N`.
    fn database_of(&self, namespace: &Namespace) -> u32 {
        let behind = namespace.as_str().strip_prefix(self.namespace.as_str());
        self.nodes.first_database()
            + behind.and_then(|behind| behind.strip_prefix('-')?.parse().ok()).unwrap_or(0)
    }
}

impl Brought {
    /// The cluster has this key; who writes it has to settle it first.
    fn has(&mut self, wanted: UnsettledKey, to_mark: &mut Vec<UnsettledKey>) {
        self.there.insert(wanted.key.clone());
        if wanted.of.writes {
            to_mark.push(wanted);
        }
    }
}

/// The key of a command that only overwrites it, with what stays.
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

/// Reads the versions of keys in the slot of the first one.
fn look<const N: usize>(key: &Key, names: [&Bytes; N]) -> Call {
    let version = |name: &Bytes| Operation { key: name.clone(), act: Act::Key(KeyAct::Version) };
    let all = names.into_iter().map(version).collect();
    let operations = Operations { key: key.clone(), watched: Some(Vec::new()), all };
    Command::Read(Read::Operations(Box::new(operations))).into()
}

/// 0 where there is no key.
fn versions<const N: usize>(outcome: Result<Reply, RouteError>) -> Result<[u64; N], RouteError> {
    let reply = not_carried_out(outcome)?;
    let Reply::Value(Value::Array(parts)) = &reply else { return Err(unexpected(&reply)) };
    let version = |part: &Value| if let Value::Integer(version) = part { *version as u64 } else { 0 };
    parts.iter().map(version).collect::<Vec<u64>>().try_into().map_err(|_| unexpected(&reply))
}

fn unexpected(reply: &Reply) -> RouteError {
    RouteError::Refused(format!("unexpected reply to a look at a key: {reply:?}"))
}

/// What was unknown was a mark or an old value, and not the application's command, which has not begun.
fn not_carried_out(outcome: Result<Reply, RouteError>) -> Result<Reply, RouteError> {
    outcome.map_err(|error| match error {
        RouteError::Unknown { after_ms, why } => RouteError::Unreachable { after_ms, why },
        other => other,
    })
}
