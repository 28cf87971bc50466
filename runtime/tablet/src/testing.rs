//! Runs commands on two replicas of a tablet and compares them, for tests and fuzz targets.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::{Capability, Command, Reply, VALUE_MAX_BYTES_DEFAULT, Write};

use crate::rows::write_changes;
use crate::{Batch, Item, Outcome, Tablet};

/// The initial time: a day in 2025, so that small absolute times are in the past.
pub const BEGAN_MS: u64 = 1_763_000_000_000;
/// The number of batches after which the second replica is reopened.
const REOPEN_EVERY: u64 = 8;

type Rows = BTreeMap<Vec<u8>, Bytes>;

struct Replica {
    tablet: Tablet,
    rows: Rows,
}

impl Replica {
    fn new() -> Replica {
        let rows = Rows::new();
        Replica { tablet: open(&rows), rows }
    }

    fn apply(&mut self, batch: &Batch) -> Vec<Outcome> {
        self.tablet.start_with_next_batch(Capability::BASELINE);
        let (outcomes, changes) = self.tablet.apply(&self.rows, batch).expect("rows that were written here");
        write_changes(&mut self.rows, changes);
        outcomes
    }
}

fn open(rows: &Rows) -> Tablet {
    Tablet::open(rows, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).expect("rows that were written here")
}

/// Two replicas, one of which is regularly reopened from its rows. The methods panic if the replicas differ.
pub struct Replicas {
    one: Replica,
    other: Replica,
    batches: u64,
    step_ms: u64,
}

impl Replicas {
    /// Creates empty replicas. Each batch advances the clock by `step_ms`.
    pub fn new(step_ms: u64) -> Replicas {
        Replicas { one: Replica::new(), other: Replica::new(), batches: 0, step_ms }
    }

    /// Returns the time of the last batch.
    pub fn now_ms(&self) -> u64 {
        BEGAN_MS + self.batches * self.step_ms
    }

    /// Runs a command on both replicas. Like a server, it rejects a command that exceeds a limit, and then
    /// returns `None`.
    pub fn carry_out(&mut self, command: Command) -> Option<Reply> {
        command.check_limits(VALUE_MAX_BYTES_DEFAULT).ok()?;
        match command {
            Command::Read(read) => {
                let answer =
                    |replica: &Replica| replica.tablet.read(&replica.rows, &read, 1).expect("own rows");
                let reply = answer(&self.one);
                assert_eq!(reply, answer(&self.other), "{read:?}");
                reply
            }
            Command::Write(write) => self.write(write),
        }
    }

    fn write(&mut self, write: Write) -> Option<Reply> {
        self.batches += 1;
        if self.batches.is_multiple_of(REOPEN_EVERY) {
            self.other.tablet = open(&self.other.rows);
        }
        let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
        let batch = Batch { now_ms: self.now_ms(), epoch: 1, items: vec![item] };
        match self.apply(&batch).pop() {
            Some(Outcome::Reply(reply)) => Some(reply),
            other => panic!("{other:?} to {batch:?}"),
        }
    }

    fn apply(&mut self, batch: &Batch) -> Vec<Outcome> {
        let outcomes = self.one.apply(batch);
        assert_eq!(outcomes, self.other.apply(batch), "{batch:?}");
        outcomes
    }

    /// Applies a few empty batches to remove expired data, and asserts that both replicas have the same rows.
    pub fn end(mut self) {
        for _ in 0..3 {
            self.batches += 1;
            let batch = Batch { now_ms: self.now_ms(), epoch: 1, items: Vec::new() };
            self.apply(&batch);
        }
        assert!(self.one.rows == self.other.rows, "R1: two replicas differ");
    }
}
