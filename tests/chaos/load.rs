//! Runs the applications, each on its own thread, and records their replies. At the end, one more application
//! reads all keys.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dkc_history::{Call, Operation, Outcome, Reply};

use crate::application::{Application, Form};
use crate::cluster::{Cluster, SLAVES};
use crate::keys::Keys;
use crate::random::Chance;
use crate::since;

/// The number of applications on each slave. Each waits for its reply, so this is also the number of commands
/// in flight.
const APPLICATIONS_PER_SLAVE: u32 = 32;
/// The maximum length of the filler, which gives values different lengths.
const FILLER_MAX: u64 = 400;
/// A slave that was killed is back within a second or two.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);
/// The pause between two commands during a change of layout, which does not switch on a saturated machine.
const LAYOUT_PAUSE: Duration = Duration::from_millis(200);
/// The number of key versions that an application remembers. Older versions would only make more `cas`
/// commands fail.
const VERSIONS_MAX: usize = 256;
/// The number of attempts to read each key at the end, when the cluster reports that it is healthy.
const READ_ATTEMPTS_MAX: u32 = 5;

pub struct Load {
    is_over: Arc<AtomicBool>,
    operations: Arc<AtomicUsize>,
    threads: Vec<JoinHandle<History>>,
}

/// All calls and their replies.
#[derive(Default)]
pub struct History {
    pub operations: Vec<Operation>,
    /// Invalid replies, which cannot be part of any history.
    pub unexpected: Vec<String>,
}

impl Load {
    pub fn start(cluster: &Cluster, seed: u64, epoch: Instant) -> Load {
        let is_over = Arc::new(AtomicBool::new(false));
        let operations = Arc::<AtomicUsize>::default();
        let keys = Arc::new(Keys::new());
        let mut threads = Vec::new();
        for slave in SLAVES {
            let socket = cluster.socket(slave);
            for _ in 0..APPLICATIONS_PER_SLAVE {
                let client = threads.len() as u32;
                let (socket, keys, is_over) = (socket.clone(), keys.clone(), is_over.clone());
                let worker = Worker {
                    client,
                    epoch,
                    chance: Chance::new(seed, 1_000 + u64::from(client)),
                    versions: HashMap::new(),
                    done: History::default(),
                    operations: operations.clone(),
                    is_changing_layout: cluster.is_changing_layout.clone(),
                };
                threads.push(std::thread::spawn(move || worker.run(&socket, &keys, &is_over)));
            }
        }
        Load { is_over, operations, threads }
    }

    /// Returns the number of operations that the applications have finished so far.
    pub fn operations(&self) -> usize {
        self.operations.load(Ordering::Relaxed)
    }

    pub fn stop(self) -> History {
        self.is_over.store(true, Ordering::Relaxed);
        let mut history = History::default();
        for thread in self.threads {
            let done = thread.join().expect("an application's thread");
            history.operations.extend(done.operations);
            history.unexpected.extend(done.unexpected);
        }
        history
    }
}

struct Worker {
    client: u32,
    epoch: Instant,
    chance: Chance,
    /// The version that the last read of each key returned.
    versions: HashMap<u32, u64>,
    done: History,
    /// Counts the operations of all workers.
    operations: Arc<AtomicUsize>,
    is_changing_layout: Arc<AtomicBool>,
}

impl Worker {
    fn run(mut self, socket: &std::path::Path, keys: &Keys, is_over: &AtomicBool) -> History {
        while !is_over.load(Ordering::Relaxed) {
            let Ok(mut application) = Application::connect(socket) else {
                std::thread::sleep(CONNECT_PAUSE);
                continue;
            };
            while !is_over.load(Ordering::Relaxed) && self.step(&mut application, keys) {
                if self.is_changing_layout.load(Ordering::Relaxed) {
                    std::thread::sleep(LAYOUT_PAUSE);
                }
            }
        }
        self.done
    }

    /// Executes one command. Returns false if the connection is lost.
    fn step(&mut self, application: &mut Application, keys: &Keys) -> bool {
        let task = keys.task(&mut self.chance);
        let version = self.versions.remove(&task.key);
        let call = task.call(version, &mut self.chance);
        let filler = self.chance.below(FILLER_MAX) as usize;
        let begin = since(self.epoch);
        let answered = application.call(task.key, task.usage.form(), &call, filler);
        let end = since(self.epoch);
        let (outcome, is_valid) = answered.unwrap_or_else(|unexpected| {
            self.done.unexpected.push(unexpected.0);
            (Outcome::Unknown, false)
        });
        if let Outcome::Done(Reply::Value { version: Some(version), .. }) = outcome {
            if self.versions.len() >= VERSIONS_MAX {
                self.versions.clear();
            }
            self.versions.insert(task.key, version);
        }
        self.operations.fetch_add(1, Ordering::Relaxed);
        self.done.operations.push(Operation {
            key: task.key,
            client: self.client,
            begin,
            end,
            call,
            outcome,
        });
        is_valid
    }
}

/// Reads every key that was ever used and adds the answers to the history.
pub fn read_all_keys(cluster: &Cluster, history: &mut History, epoch: Instant) -> Result<(), String> {
    let mut keys: BTreeMap<u32, Form> = BTreeMap::new();
    for operation in &history.operations {
        let form = match operation.call {
            Call::Increment { .. } => Form::Number,
            Call::Append { .. } => Form::Pieces,
            Call::Set { .. } | Call::Cas { .. } | Call::Delete => Form::Padded,
            Call::Get | Call::Add { .. } => continue,
        };
        keys.insert(operation.key, form);
    }
    let socket = cluster.socket(SLAVES[0]);
    let mut application =
        Application::connect(&socket).map_err(|error| format!("reading at the end: {error}"))?;
    for (key, form) in keys {
        let operation = read(&mut application, key, form, epoch)?;
        history.operations.push(operation);
    }
    Ok(())
}

fn read(application: &mut Application, key: u32, form: Form, epoch: Instant) -> Result<Operation, String> {
    for _ in 0..READ_ATTEMPTS_MAX {
        let begin = since(epoch);
        let (outcome, _) = application.call(key, form, &Call::Get, 0).map_err(|unexpected| unexpected.0)?;
        if matches!(outcome, Outcome::Done(_)) {
            return Ok(Operation {
                key,
                client: u32::MAX,
                begin,
                end: since(epoch),
                call: Call::Get,
                outcome,
            });
        }
    }
    Err(format!("key {key} could not be read at the end, though the cluster is whole"))
}
