//! For tests and fuzz targets: a tablet that is carried out twice, as on two replicas.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::{Command, Reply, VALUE_MAX_BYTES_DEFAULT, Write};

use crate::rows::write_changes;
use crate::{Batch, EntryTerms, Item, Layout, Outcome, Tablet};

/// When it begins: some day in 2025, so that small absolute times lie in the past.
pub const BEGAN_MS: u64 = 1_763_000_000_000;
/// Batches after which a replica starts again.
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

    fn apply(&mut self, batch: &Batch, starts: Option<Layout>) -> Vec<Outcome> {
        self.tablet.set_terms(EntryTerms {
            value_max_bytes: VALUE_MAX_BYTES_DEFAULT,
            has_budget: true,
            starts,
        });
        let (outcomes, changes) = self.tablet.apply(&self.rows, batch).expect("rows that were written here");
        write_changes(&mut self.rows, changes);
        outcomes
    }
}

fn open(rows: &Rows) -> Tablet {
    Tablet::open(rows, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).expect("rows that were written here")
}

/// Two replicas, of which one starts again now and then. Both have the same rows and answers, or it panics.
pub struct Replicas {
    one: Replica,
    other: Replica,
    batches: u64,
    step_ms: u64,
}

impl Replicas {
    /// Each batch moves the clock so far.
    pub fn new(step_ms: u64) -> Replicas {
        Replicas { one: Replica::new(), other: Replica::new(), batches: 0, step_ms }
    }

    /// The time of the last batch.
    pub fn now_ms(&self) -> u64 {
        BEGAN_MS + self.batches * self.step_ms
    }

    /// As a server does: what exceeds a limit does not reach the tablet.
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

    /// The first replica is the leader, which decides when a layout starts.
    fn apply(&mut self, batch: &Batch) -> Vec<Outcome> {
        let starts = Layout::newest(|layout| self.one.tablet.needs(layout, batch));
        let outcomes = self.one.apply(batch, starts);
        assert_eq!(outcomes, self.other.apply(batch, starts), "{batch:?}");
        outcomes
    }

    /// After the last command: what has expired is removed, and both are the same.
    pub fn end(mut self) {
        for _ in 0..3 {
            self.batches += 1;
            let batch = Batch { now_ms: self.now_ms(), epoch: 1, items: Vec::new() };
            self.apply(&batch);
        }
        assert!(self.one.rows == self.other.rows, "R1: two replicas differ");
    }
}
