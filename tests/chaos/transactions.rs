//! Redis clients that run transactions across slots. Their appends to lists must be strictly serializable,
//! and their transfers must never change the sum of the accounts.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dkc_history::transactions::{Status, Step, Transaction, check};

use crate::cluster::{Cluster, SLAVES};
use crate::random::Chance;
use crate::redis::{Connection, Reply};
use crate::since;

const CLIENTS_PER_SLAVE: usize = 3;
const PAUSE: Duration = Duration::from_millis(100);
const ACCOUNTS: u64 = 8;
const STEPS_MAX: u64 = 4;
/// All clients use the same few lists, so that their transactions conflict.
const ACTIVE_LISTS: u64 = 6;
/// After this many steps, a new list replaces the oldest. This keeps the reads short.
const STEPS_PER_LIST: u64 = 64;
/// A run proves too little with fewer transactions on lists, transfers or sums.
const COMMITTED_MIN: usize = 10;

pub struct Transactions {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Record>>,
}

struct Shared {
    epoch: Instant,
    is_over: AtomicBool,
    /// Numbers the steps of all clients. An append uses its number as its unique value.
    steps: AtomicU64,
}

#[derive(Default)]
struct Record {
    history: Vec<Transaction>,
    transfers: usize,
    /// Each sum of the accounts that was read, after the time of its reply.
    sums: Vec<(u64, i64)>,
    unexpected: Vec<String>,
}

impl Record {
    /// Runs the steps as a transaction, or a single step as a plain command.
    fn run_steps(&mut self, redis: &mut Connection, mut steps: Vec<Step>, epoch: Instant) -> io::Result<()> {
        let command = |step: &Step| match step {
            Step::Append { key, value } => format!("rpush list:{key} {value}"),
            Step::Read { key, .. } => format!("lrange list:{key} 0 -1"),
        };
        let (commands, begin) = (steps.iter().map(command).collect::<Vec<_>>(), since(epoch));
        let replies = match &commands[..] {
            [single] => redis.call(single).map(|reply| vec![reply]),
            all => redis.transaction(all).and_then(Reply::into_array),
        };
        let result = replies.and_then(|replies| {
            steps.iter_mut().zip(replies).try_for_each(|(step, reply)| match step {
                Step::Append { .. } => reply.into_number::<u64>().map(drop),
                Step::Read { values, .. } => reply.into_numbers().map(|read| *values = read),
            })
        });
        let status = match &result {
            Ok(()) => Status::Committed,
            Err(error) if error.kind() == Connection::REFUSED => Status::Aborted,
            Err(_) => Status::Unknown,
        };
        self.history.push(Transaction { begin, end: since(epoch), steps, status });
        result
    }

    fn transfer(&mut self, redis: &mut Connection, chance: &mut Chance) -> io::Result<()> {
        let (from, amount) = (chance.below(ACCOUNTS), 1 + chance.below(1_000) as i64);
        let to = (from + 1 + chance.below(ACCOUNTS - 1)) % ACCOUNTS;
        let withdrawal = if chance.one_in(2) {
            format!("decrby account:{from} {amount}")
        } else {
            // If `WATCH` misses a change, this write undoes half of another transfer.
            redis.call(&format!("watch account:{from}"))?;
            let balance: i64 = redis.call(&format!("get account:{from}"))?.into_number()?;
            format!("set account:{from} {}", balance - amount)
        };
        let mut commands = [withdrawal, format!("incrby account:{to} {amount}")];
        chance.shuffle(&mut commands);
        self.transfers += usize::from(matches!(redis.transaction(&commands)?, Reply::Array(_)));
        Ok(())
    }

    fn read_sum(&mut self, redis: &mut Connection, epoch: Instant) -> io::Result<()> {
        let reads: Vec<String> = (0..ACCOUNTS).map(|account| format!("get account:{account}")).collect();
        let balances: Vec<i64> = redis.transaction(&reads)?.into_numbers()?;
        self.sums.push((since(epoch), balances.iter().sum()));
        Ok(())
    }

    fn read_everything(&mut self, socket: &Path, epoch: Instant) -> io::Result<()> {
        let mut redis = Connection::open(socket)?;
        let keys: BTreeSet<u32> = self.history.iter().flat_map(|it| &it.steps).map(Step::key).collect();
        for key in keys {
            self.run_steps(&mut redis, vec![Step::Read { key, values: Vec::new() }], epoch)?;
        }
        self.read_sum(&mut redis, epoch)
    }
}

fn random_steps(shared: &Shared, chance: &mut Chance) -> Vec<Step> {
    let count = 1 + chance.below(STEPS_MAX);
    let step = |_| {
        let value = shared.steps.fetch_add(1, Ordering::Relaxed);
        let key = (value / STEPS_PER_LIST + chance.below(ACTIVE_LISTS)) as u32;
        if chance.one_in(2) { Step::Append { key, value } } else { Step::Read { key, values: Vec::new() } }
    };
    (0..count).map(step).collect()
}

fn run(socket: &Path, shared: &Shared, mut chance: Chance) -> Record {
    let (mut record, mut connection) = (Record::default(), None);
    while !shared.is_over.load(Ordering::Relaxed) {
        std::thread::sleep(PAUSE);
        let Some(mut redis) = connection.take().or_else(|| Connection::open(socket).ok()) else { continue };
        let result = match chance.below(6) {
            0 => record.read_sum(&mut redis, shared.epoch),
            1 | 2 => record.transfer(&mut redis, &mut chance),
            _ => record.run_steps(&mut redis, random_steps(shared, &mut chance), shared.epoch),
        };
        match result {
            Ok(()) => connection = Some(redis),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                record.unexpected.push(error.to_string())
            }
            // A new connection has no open transaction and no watched keys.
            Err(_) => {}
        }
    }
    record
}

impl Transactions {
    pub fn start(cluster: &Cluster, seed: u64, epoch: Instant) -> Transactions {
        let shared = Arc::new(Shared { epoch, is_over: AtomicBool::new(false), steps: AtomicU64::new(0) });
        let start = |client: usize| {
            let (socket, shared) = (cluster.redis_socket(SLAVES[client % SLAVES.len()]), shared.clone());
            std::thread::spawn(move || run(&socket, &shared, Chance::new(seed, 2_000 + client as u64)))
        };
        let threads = (0..CLIENTS_PER_SLAVE * SLAVES.len()).map(start).collect();
        Transactions { shared, threads }
    }

    /// Stops the clients, reads all their keys and checks every reply. A lock that remains fails the reads.
    pub fn check(self, cluster: &Cluster) -> Result<(), String> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let mut all = Record::default();
        for thread in self.threads {
            let record = thread.join().expect("a client's thread");
            all.history.extend(record.history);
            all.transfers += record.transfers;
            all.sums.extend(record.sums);
            all.unexpected.extend(record.unexpected);
        }
        let read = all.read_everything(&cluster.redis_socket(SLAVES[0]), self.shared.epoch);
        let count = |status: Status| {
            all.history.iter().filter(|it| it.steps.len() > 1 && it.status == status).count()
        };
        let [committed, refused, unknown] = [Status::Committed, Status::Aborted, Status::Unknown].map(count);
        println!("lists:       {committed} transactions committed, {refused} refused, {unknown} unknown");
        println!("accounts:    {} transfers, {} sums", all.transfers, all.sums.len());
        check(&all.history).map_err(|it| format!("transactions: {:?}: {}", it.kind, it.explanation))?;
        if let Some((time, sum)) = all.sums.iter().filter(|(_, sum)| *sum != 0).min() {
            return Err(format!("the accounts add up to {sum} instead of 0 at time {time}"));
        }
        if let Some(reply) = all.unexpected.first() {
            return Err(format!("transactions: {reply}"));
        }
        read.map_err(|error| format!("reading the lists and accounts at the end: {error}"))?;
        if committed.min(all.transfers).min(all.sums.len()) < COMMITTED_MIN {
            return Err("too few transactions were committed".into());
        }
        Ok(())
    }
}
