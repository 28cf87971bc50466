//! Redis clients that move and pop values, run scripts and flush, while the operator changes the layout of
//! their namespace. All their commands must be strictly serializable.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dkc_history::commands::{Answer, Command, History, NO_SUCH_KEY, Request};
use dkc_history::transactions::Status;
use parking_lot::Mutex;

use crate::cluster::{Cluster, SLAVES};
use crate::random::Chance;
use crate::redis::{Connection, Reply};
use crate::since;

const CLIENTS_PER_SLAVE: usize = 2;
const PAUSE_MAX_MS: u64 = 100;

pub struct Commands {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    epoch: Instant,
    is_over: AtomicBool,
    record: Mutex<Record>,
}

#[derive(Default)]
struct Record {
    history: History,
    /// The answered commands by their kind, and the other requests by their outcome.
    counts: BTreeMap<&'static str, usize>,
    unexpected: Option<String>,
}

fn flatten(reply: Reply) -> Answer {
    match reply {
        Reply::Nil => Vec::new(),
        Reply::Text(text) | Reply::Refused(text) | Reply::Unknown(text) => vec![text],
        Reply::Array(all) => all.into_iter().flat_map(flatten).collect(),
    }
}

fn send(redis: &mut Connection, request: &Request) -> io::Result<Vec<Answer>> {
    let line = |command: &Command| format!("\"{}\"", command.words(request.group).join("\" \""));
    let lines: Vec<String> = request.commands.iter().map(line).collect();
    let replies = match &lines[..] {
        [single] => match redis.call(single) {
            Err(error) if error.to_string() == NO_SUCH_KEY => vec![Reply::Refused(NO_SUCH_KEY.into())],
            reply => vec![reply?],
        },
        all => redis.transaction(all)?.into_array()?,
    };
    Ok(replies.into_iter().map(flatten).collect())
}

impl Shared {
    fn execute(&self, redis: &mut Connection, request: Request) -> io::Result<()> {
        redis.call(&format!("select {}", request.database()))?;
        let begin = since(self.epoch);
        let result = send(redis, &request);
        let end = since(self.epoch);
        let (outcome, counted) = match &result {
            Ok(answers) => (Ok(answers.clone()), request.commands.iter().map(|it| it.kind()).collect()),
            Err(error) if error.kind() == Connection::REFUSED => (Err(Status::Aborted), vec!["refused"]),
            Err(_) => (Err(Status::Unknown), vec!["unknown"]),
        };
        let mut record = self.record.lock();
        for name in counted {
            *record.counts.entry(name).or_default() += 1;
        }
        record.history.record(request, begin, end, outcome);
        result.map(drop)
    }

    fn run_client(&self, socket: &Path, mut chance: Chance) {
        let mut connection = None;
        while !self.is_over.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(chance.below(PAUSE_MAX_MS)));
            let Some(mut redis) = connection.take().or_else(|| Connection::open(socket).ok()) else {
                continue;
            };
            let request = self.record.lock().history.next_request(&mut |bound| chance.below(bound));
            match self.execute(&mut redis, request) {
                Ok(()) => connection = Some(redis),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    self.record.lock().unexpected.get_or_insert(error.to_string());
                }
                // A new connection has no open transaction.
                Err(_) => {}
            }
        }
    }

    fn read_everything(&self, socket: &Path) -> io::Result<()> {
        let mut redis = Connection::open(socket)?;
        let reads = self.record.lock().history.final_reads();
        reads.into_iter().try_for_each(|read| self.execute(&mut redis, read))
    }
}

impl Commands {
    pub fn start(cluster: &Cluster, seed: u64, epoch: Instant) -> Commands {
        // The first flush is atomic only if every replica's version is known, so it precedes the faults.
        let socket = cluster.moving_socket(SLAVES[0]);
        Connection::open(&socket).and_then(|mut redis| redis.call("flushdb")).expect("the first flush");
        let shared = Arc::new(Shared { epoch, is_over: AtomicBool::new(false), record: Mutex::default() });
        let start = |client: usize| {
            let (socket, shared) = (cluster.moving_socket(SLAVES[client % SLAVES.len()]), shared.clone());
            std::thread::spawn(move || shared.run_client(&socket, Chance::new(seed, 3_000 + client as u64)))
        };
        let threads = (0..CLIENTS_PER_SLAVE * SLAVES.len()).map(start).collect();
        Commands { shared, threads }
    }

    /// Stops the clients, reads their keys and checks every reply.
    pub fn check(self, cluster: &Cluster) -> Result<(), String> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().expect("a client's thread");
        }
        let read = self.shared.read_everything(&cluster.moving_socket(SLAVES[0]));
        let record = self.shared.record.lock();
        let counts: Vec<String> =
            record.counts.iter().map(|(name, count)| format!("{count} {name}")).collect();
        println!("commands:    {}", counts.join(", "));
        let undecided = record.history.check().map_err(|reason| format!("commands: {reason}"))?;
        println!("             {undecided} groups of keys undecided");
        if let Some(reply) = &record.unexpected {
            return Err(format!("commands: {reply}"));
        }
        read.map_err(|error| format!("reading the moved lists and sets at the end: {error}"))?;
        let missing = Command::KINDS.into_iter().find(|kind| !record.counts.contains_key(kind));
        missing.map_or(Ok(()), |kind| Err(format!("no {kind} were answered")))
    }
}
