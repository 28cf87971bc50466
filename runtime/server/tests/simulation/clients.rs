//! Simulates applications with their slaves. Each client is a router in its own process, with a few tasks
//! that read and write a few keys through it. No value is written twice.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{Namespace, NodeId, NodeUuid};
use dkc_cluster::config::ServerEntry;
use dkc_history::{Call, Operation, Outcome, Reply as HistoryReply};
use dkc_kv::borrowed::RecordRef;
use dkc_kv::{Command, Expiry, Key, Read, Reply, StoreMode, Write};
use dkc_net::{Alpn, Identity, NodeRole, Tls};
use dkc_platform::simulation::process::Process;
use dkc_platform::simulation::task::spawn_in;
use dkc_platform::simulation::world;
use dkc_router::{AdmitValue, RouteError, Router, RouterOptions};
use tokio::time::Instant;
use uuid::Uuid;

use crate::cluster::{Cluster, pick};
use crate::record::{ExpiringCall, ExpiryEvent, Record};

/// The ranges of key numbers, one for each kind of operation.
pub const REGISTERS: std::ops::Range<u32> = 0..3;
pub const COUNTERS: std::ops::Range<u32> = 10..12;
pub const LISTS: std::ops::Range<u32> = 20..21;
pub const EXPIRING: std::ops::Range<u32> = 30..32;
/// The numbers of the clients in a simulation.
pub const CLIENTS: std::ops::RangeInclusive<u32> = 1..=2;
/// The longest pause between two calls of a task.
const PAUSE_MAX_MS: u64 = 60;
const TTL_MAX_MS: u64 = 1_500;

/// The state that all clients of a simulation share.
pub struct Clients {
    pub record: Rc<Record>,
    pub is_over: Cell<bool>,
    values: Cell<u64>,
    /// The version that the last read of each key returned, for use in `cas`.
    versions: RefCell<BTreeMap<u32, u64>>,
}

/// A simulated client process with its router.
pub struct Client {
    number: u32,
    process: Arc<Process>,
    router: Router,
}

pub fn client_host(number: u32) -> String {
    format!("client{number}")
}

pub fn key(number: u32) -> Key {
    let namespace: Namespace = "default".parse().expect("a name");
    Key { namespace, bytes: Bytes::from(format!("key{number}")) }
}

/// Sleeps for a random time below the limit.
pub async fn pause(max_ms: u64) {
    tokio::time::sleep(Duration::from_millis(world().draw(max_ms))).await;
}

impl Client {
    pub fn new(number: u32, cluster: &Cluster, servers: Vec<ServerEntry>) -> Client {
        let process = Process::begin(&client_host(number), 0);
        let node = NodeUuid(Uuid::from_u64_pair(u64::from(number), 7));
        let identity = Identity { cluster: cluster.id, role: NodeRole::Slave, node };
        let router = {
            let _inside = process.enter();
            Router::new(RouterOptions {
                tls: Tls::without_certificates(identity),
                alpn: Alpn::Slave,
                node_id: NodeId(0),
                servers,
                ring: None,
                deadline: Duration::from_millis(cluster.parameters.request_deadline_ms),
                is_following: true,
                cache: None,
            })
        };
        Client { number, process, router }
    }

    pub fn process(&self) -> &Process {
        &self.process
    }

    pub async fn execute(&self, command: Command) -> Result<Reply, RouteError> {
        // A slave bounds the replies to its gets, which lets a server answer them in its own batch.
        let is_get = matches!(command, Command::Read(Read::Get { .. }));
        let call =
            dkc_router::Call { reply_is_bounded: is_get && self.number.is_multiple_of(2), ..command.into() };
        self.with_router(async move |router: Router| router.execute_all(vec![call]).await.remove(0)).await
    }

    /// Uses the router inside the client's process.
    pub async fn with_router<F, W, T>(&self, work: W) -> T
    where
        W: FnOnce(Router) -> F,
        F: Future<Output = T> + Send + 'static,
        T: Send + 'static,
    {
        spawn_in(&self.process, work(self.router.clone())).await.expect("clients are not killed")
    }
}

impl Clients {
    pub fn new(record: Rc<Record>) -> Clients {
        Clients { record, is_over: Cell::new(false), values: Cell::new(100), versions: RefCell::default() }
    }

    pub fn value(&self) -> u64 {
        self.values.set(self.values.get() + 1);
        self.values.get()
    }

    /// Runs one task, which makes one call after another until the workload ends.
    pub async fn work(&self, client: &Client) {
        while !self.is_over.get() {
            match world().draw(15) {
                0..=3 => self.use_register(client).await,
                4..=6 => self.use_counter(client).await,
                7 => self.use_list(client).await,
                8 | 9 => self.use_queue(client).await,
                10 | 11 => self.use_flushable(client).await,
                12 => self.use_multi_get(client).await,
                _ => self.use_expiring(client).await,
            }
            tokio::time::sleep(Duration::from_millis(world().draw(PAUSE_MAX_MS))).await;
        }
    }

    async fn use_register(&self, client: &Client) {
        let number = draw_from(REGISTERS);
        let version = self.versions.borrow().get(&number).copied();
        let call = match (world().draw(10), version) {
            (0..=3, _) => Call::Get,
            (4 | 5, Some(version)) => Call::Cas { version, value: self.value() },
            (6, _) => Call::Delete,
            (7, _) => Call::Add { value: self.value() },
            _ => Call::Set { value: self.value() },
        };
        self.call(client, number, call).await;
    }

    async fn use_counter(&self, client: &Client) {
        let call = match world().draw(10) {
            0 => Call::Add { value: 0 },
            1..=3 => Call::Get,
            _ => Call::Increment { by: 1 + world().draw(9) },
        };
        self.call(client, draw_from(COUNTERS), call).await;
    }

    async fn use_list(&self, client: &Client) {
        let call = match world().draw(10) {
            0 => Call::Add { value: self.value() },
            1..=3 => Call::Get,
            _ => Call::Append { piece: self.value() },
        };
        self.call(client, draw_from(LISTS), call).await;
    }

    /// Reads several keys as a slave's direct multi-get does. A failed attempt leaves nothing in the history.
    async fn use_multi_get(&self, client: &Client) {
        let numbers = [REGISTERS, COUNTERS, LISTS].map(draw_from);
        let begin = self.record.now();
        let replies = client.with_router(|router| get_many(router, numbers.map(key).into())).await;
        let end = self.record.now();
        self.record.count(if replies.is_some() { "multi-gets answered" } else { "multi-gets failed" });
        for (number, reply) in numbers.into_iter().zip(replies.unwrap_or_default()) {
            let outcome = Outcome::Done(history_reply(number, reply, &self.versions));
            let get = Operation { key: number, client: client.number, begin, end, call: Call::Get, outcome };
            self.record.history.borrow_mut().push(get);
        }
    }

    /// Reads every key once more, after all faults and writes have ended.
    pub async fn read_all_keys(&self, client: &Client) -> Result<(), String> {
        for number in REGISTERS.chain(COUNTERS).chain(LISTS) {
            self.call(client, number, Call::Get).await;
            let history = self.record.history.borrow();
            let last = history.last().filter(|last| last.key == number && last.call == Call::Get);
            if !last.is_some_and(|last| matches!(last.outcome, Outcome::Done(_))) {
                return Err(format!("key {number} cannot be read after healing"));
            }
        }
        self.read_queue(client).await;
        self.read_all_flushable(client).await;
        Ok(())
    }

    async fn call(&self, client: &Client, number: u32, call: Call) {
        let begin = self.record.now();
        let result = client.execute(command(number, &call)).await;
        let end = self.record.now();
        let outcome = match result {
            Ok(reply) => Outcome::Done(history_reply(number, reply, &self.versions)),
            Err(error) if error.is_outcome_unknown() => Outcome::Unknown,
            Err(_) => Outcome::Refused,
        };
        self.record.count(match &outcome {
            Outcome::Done(_) => "calls answered",
            Outcome::Refused => "calls refused",
            Outcome::Unknown => "calls of unknown outcome",
        });
        self.record.history.borrow_mut().push(Operation {
            key: number,
            client: client.number,
            begin,
            end,
            call,
            outcome,
        });
    }

    async fn use_expiring(&self, client: &Client) {
        let number = draw_from(EXPIRING);
        let expiry = Expiry::After(1 + world().draw(TTL_MAX_MS));
        let value = self.value();
        let command = match world().draw(10) {
            0..=2 => Command::Write(store(number, StoreMode::Set, expiry, value.to_string())),
            3 => Command::Write(Write::Touch { key: key(number), expiry }),
            _ => Command::Read(Read::Get { key: key(number) }),
        };
        let begin = self.record.now();
        let result = client.execute(command).await;
        let end = self.record.now();
        tracing::debug!(key = number, begin, end, value, ?result, "call on a key that expires");
        let call = match result {
            Ok(Reply::Stored { .. }) => ExpiringCall::Stored(value),
            Ok(Reply::Record(record)) => ExpiringCall::Found(number_of(&record.value)),
            Ok(Reply::NotFound) => ExpiringCall::NotFound,
            _ => return,
        };
        self.record.expiring.borrow_mut().push(ExpiryEvent { key: number, begin, end, call });
    }
}

struct UnlimitedMemory;

impl AdmitValue for UnlimitedMemory {
    fn admit(&self, _: usize) -> bool {
        true
    }
}

/// Returns `None` if a slave would repeat the gets as commands.
async fn get_many(router: Router, keys: Vec<Key>) -> Option<Vec<Reply>> {
    let names: Vec<&[u8]> = keys.iter().map(|key| &key.bytes[..]).collect();
    let answers =
        router.get_many(&keys[0].namespace, &names, Arc::new(UnlimitedMemory), Instant::now())?.await;
    let records = answers.records(usize::MAX)?;
    Some(records.into_iter().map(|found| found.map_or(Reply::NotFound, record_reply)).collect())
}

fn record_reply(record: RecordRef<'_>) -> Reply {
    let RecordRef { value, flags, version, expires_at_ms, modified_at_ms, recache } = record;
    let value = Bytes::copy_from_slice(value);
    Reply::Record(dkc_kv::Record { value, flags, version, expires_at_ms, modified_at_ms, recache })
}

fn draw_from(range: std::ops::Range<u32>) -> u32 {
    pick(&range.collect::<Vec<_>>()).expect("no range is empty")
}

fn store(number: u32, mode: StoreMode, expiry: Expiry, value: String) -> Write {
    Write::Store { key: key(number), mode, flags: 0, expiry, value: Bytes::from(value) }
}

fn command(number: u32, call: &Call) -> Command {
    let text = |value: &u64| if LISTS.contains(&number) { format!("{value},") } else { value.to_string() };
    let put = |mode, value| Command::Write(store(number, mode, Expiry::Never, text(value)));
    match call {
        Call::Get => Command::Read(Read::Get { key: key(number) }),
        Call::Set { value } => put(StoreMode::Set, value),
        Call::Add { value } => put(StoreMode::Add, value),
        Call::Cas { version, value } => put(StoreMode::Cas(*version), value),
        Call::Append { piece } => put(StoreMode::Append, piece),
        Call::Delete => Command::Write(Write::Delete { key: key(number), version: None }),
        Call::Increment { by } => {
            Command::Write(Write::Increment { key: key(number), by: *by, is_decrement: false })
        }
    }
}

pub fn number_of(value: &[u8]) -> u64 {
    String::from_utf8_lossy(value).trim_end_matches(',').parse().unwrap_or(u64::MAX)
}

fn history_reply(number: u32, reply: Reply, versions: &RefCell<BTreeMap<u32, u64>>) -> HistoryReply {
    match reply {
        Reply::Record(record) if LISTS.contains(&number) => {
            let pieces = record.value.split(|byte| *byte == b',').filter(|piece| !piece.is_empty());
            HistoryReply::Pieces(pieces.map(number_of).collect())
        }
        Reply::Record(record) => {
            versions.borrow_mut().insert(number, record.version);
            HistoryReply::Value { value: number_of(&record.value), version: Some(record.version) }
        }
        Reply::Stored { .. } => HistoryReply::Stored,
        Reply::NotStored => HistoryReply::NotStored,
        Reply::Exists => HistoryReply::Exists,
        Reply::NotFound => HistoryReply::NotFound,
        Reply::Deleted => HistoryReply::Deleted,
        Reply::Number { value, .. } => HistoryReply::Number(value),
        other => panic!("key {number} was answered with {other:?}"),
    }
}
