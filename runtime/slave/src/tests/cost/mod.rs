//! The work that Redis commands cause, measured without a clock. A real slave sends each command to a tablet
//! on the real storage engine, which counts the rows and bytes that the command reads and writes.

mod commands;
mod queues;
mod strings;

use super::counting_store::Cost;
use super::extremes::slave_on;
use super::redis::{Answers, RespReply};
use super::*;

/// Fewer bytes than one block of a disk cost as much as the block.
const BLOCK_BYTES: u64 = 4096;
/// Commands in one transaction, or elements in one command, while data is loaded.
const LOAD_STEP: usize = 1000;

/// A slave with a store of its own, and a connection to it.
struct Database {
    _slave: TestSlave,
    store: Arc<Store>,
    answers: Answers,
}

impl Database {
    async fn start() -> Database {
        Database::with_value_max(VALUE_MAX_BYTES_DEFAULT).await
    }

    async fn with_value_max(bytes: usize) -> Database {
        let (slave, store) = slave_on(Store::with_limit(bytes), bytes).await;
        let answers = Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
        Database { _slave: slave, store, answers }
    }

    /// Sends an inline command, and returns its answer and its cost.
    async fn measure(&mut self, command: &str) -> (RespReply, Cost) {
        self.store.take_cost();
        self.answers.stream.write_all(format!("{command}\r\n").as_bytes()).await.unwrap();
        (self.answers.next().await, self.store.take_cost())
    }

    /// Sends an inline command that must succeed.
    async fn run(&mut self, command: &str) -> RespReply {
        let (answer, _) = self.measure(command).await;
        assert!(!is_error(&answer), "{command:.100}: {answer:?}");
        answer
    }

    /// Runs the commands as one transaction, which is much faster than one by one.
    async fn run_together(&mut self, commands: impl IntoIterator<Item = String>) {
        let commands = Vec::from_iter(commands);
        let sent = format!("multi\r\n{}\r\nexec\r\n", commands.join("\r\n"));
        self.answers.stream.write_all(sent.as_bytes()).await.unwrap();
        for _ in 0..commands.len() + 2 {
            let answer = self.answers.next().await;
            assert!(!is_error(&answer), "{:.100}: {:.300}", commands[0], format!("{answer:?}"));
        }
    }
}

fn is_error(answer: &RespReply) -> bool {
    match answer {
        RespReply::Line(line) => line.starts_with('-'),
        RespReply::Text(_) => false,
        RespReply::All(_, all) => all.iter().any(is_error),
    }
}

/// Describes each measure in which `cost` is more than `factor` times `base`.
fn excess(base: Cost, cost: Cost, factor: u64) -> Option<String> {
    let measures = [
        ("rows visited", base.rows_visited, cost.rows_visited, 1),
        ("bytes read", base.bytes_read, cost.bytes_read, BLOCK_BYTES),
        ("rows written", base.rows_written, cost.rows_written, 1),
        ("bytes written", base.bytes_written, cost.bytes_written, BLOCK_BYTES),
    ];
    let exceeded = measures.into_iter().filter(|&(_, base, cost, least)| cost > factor * base.max(least));
    let texts = Vec::from_iter(exceeded.map(|(name, base, cost, _)| format!("{name} {base} -> {cost}")));
    (!texts.is_empty()).then(|| texts.join(", "))
}

/// A size that the environment may replace, for a longer run by hand.
fn size_from(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}
