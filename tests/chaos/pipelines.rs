//! Redis clients that pipeline writes to a list and a sorted set of their own. At the end, every acknowledged
//! write must be there once and in its order, and no refused write may be there.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::cluster::{Cluster, SLAVES};
use crate::redis::{Connection, Reply};

const CLIENTS_PER_SLAVE: usize = 2;
/// Each element is pushed to the list and counted in the sorted set.
const ELEMENTS_PER_PIPELINE: usize = 10;
const PAUSE: Duration = Duration::from_millis(100);
/// The collections must grow beyond their first pages.
const ACKNOWLEDGED_MIN: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Done,
    Refused,
    Unknown,
}

/// The outcomes of the push and of the increment of each element, by its number.
type Outcomes = Vec<[Outcome; 2]>;

pub struct Pipelines {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Outcomes>>,
}

/// Sends the next pipeline. The outcomes of commands that get no answer stay unknown.
fn send(connection: &mut Connection, client: usize, outcomes: &mut Outcomes) -> io::Result<()> {
    let first = outcomes.len();
    outcomes.resize(first + ELEMENTS_PER_PIPELINE, [Outcome::Unknown; 2]);
    let commands =
        |number| format!("rpush {{q{client}}}l {number:040}\r\nzincrby {{q{client}}}z 1 {number:040}\r\n");
    connection.send(&(first..outcomes.len()).map(commands).collect::<String>())?;
    for outcome in outcomes[first..].iter_mut().flatten() {
        *outcome = match connection.reply()? {
            Reply::Refused(_) => Outcome::Refused,
            Reply::Unknown(_) => Outcome::Unknown,
            _ => Outcome::Done,
        };
    }
    Ok(())
}

fn run(client: usize, socket: PathBuf, is_over: &AtomicBool) -> Outcomes {
    let (mut outcomes, mut connection) = (Outcomes::new(), None);
    while !is_over.load(Ordering::Relaxed) {
        connection = connection.or_else(|| Connection::open(&socket).ok());
        connection.take_if(|connection| send(connection, client, &mut outcomes).is_err());
        std::thread::sleep(PAUSE);
    }
    outcomes
}

impl Pipelines {
    pub fn start(cluster: &Cluster) -> Pipelines {
        let is_over = Arc::new(AtomicBool::new(false));
        let start = |client: usize| {
            let (socket, is_over) = (cluster.redis_socket(SLAVES[client % SLAVES.len()]), is_over.clone());
            std::thread::spawn(move || run(client, socket, &is_over))
        };
        let threads = (0..CLIENTS_PER_SLAVE * SLAVES.len()).map(start).collect();
        Pipelines { is_over, threads }
    }

    /// Stops the clients and compares their collections with the answers that they received.
    pub fn check(self, cluster: &Cluster) -> Result<(), String> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut acknowledged = 0;
        for (client, thread) in self.threads.into_iter().enumerate() {
            let outcomes = thread.join().expect("a client's thread");
            let read = |command: String| {
                let numbers = Connection::open(&cluster.redis_socket(SLAVES[0]))
                    .and_then(|mut it| it.call(&command)?.into_numbers::<usize>());
                numbers.map_err(|error| format!("{command}: {error}"))
            };
            let list = read(format!("lrange {{q{client}}}l 0 -1"))?;
            let scores = read(format!("zrange {{q{client}}}z 0 -1 withscores"))?;
            compare(&outcomes, &list, &scores)
                .map_err(|reason| format!("pipelines of client {client}: {reason}"))?;
            acknowledged += outcomes.iter().flatten().filter(|outcome| **outcome == Outcome::Done).count();
        }
        println!("pipelines:   {acknowledged} acknowledged writes to collections");
        if acknowledged < ACKNOWLEDGED_MIN {
            Err("too few pipelines were acknowledged".into())
        } else {
            Ok(())
        }
    }
}

/// `scores` alternates between members and their scores.
fn compare(outcomes: &Outcomes, list: &[usize], scores: &[usize]) -> Result<(), String> {
    let mut counts: HashMap<usize, [usize; 2]> = HashMap::new();
    list.iter().for_each(|number| counts.entry(*number).or_default()[0] += 1);
    scores.chunks(2).for_each(|pair| counts.entry(pair[0]).or_default()[1] += pair[1]);
    for (number, told) in outcomes.iter().enumerate() {
        let found = counts.remove(&number).unwrap_or_default();
        let agrees = |(outcome, count): (&Outcome, usize)| {
            matches!((outcome, count), (Outcome::Done, 1) | (Outcome::Refused, 0) | (Outcome::Unknown, 0 | 1))
        };
        if !told.iter().zip(found).all(agrees) {
            return Err(format!("element {number} was answered with {told:?} and applied {found:?} times"));
        }
    }
    if let Some(number) = counts.keys().next() {
        return Err(format!("element {number} was never sent"));
    }
    // A push with an unknown outcome may arrive after later ones.
    let acknowledged = list.iter().filter(|number| outcomes[**number][0] == Outcome::Done);
    if acknowledged.is_sorted() { Ok(()) } else { Err("the list is out of order".into()) }
}
