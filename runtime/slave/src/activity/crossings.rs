//! Keeps a pair's counts of the commands that would cross slots (see `resp/crossings.rs`).

use std::time::Instant;

use dkc_base::ids::Namespace;
use dkc_base::text::in_one_line;
use dkc_cluster::control::crossings::{Crossing, CrossingEffect, PairCrossings};

use super::shorten;

/// An application uses few such commands, so a list is faster than a map.
pub(crate) struct CrossingCounts {
    since: Instant,
    rows: Vec<Crossing>,
}

impl Default for CrossingCounts {
    fn default() -> Self {
        CrossingCounts { since: Instant::now(), rows: Vec::new() }
    }
}

impl CrossingCounts {
    pub(crate) fn add(&mut self, command: &'static str, effect: CrossingEffect, key: &[u8]) {
        match self.rows.iter_mut().find(|row| row.effect == effect && row.command == command) {
            Some(row) => {
                row.count += 1;
                if row.example_key.is_empty() {
                    row.example_key = in_one_line(&shorten(key));
                }
            }
            None => {
                let example_key = in_one_line(&shorten(key));
                self.rows.push(Crossing { command: command.to_owned(), effect, count: 1, example_key });
            }
        }
    }

    pub(crate) fn report(&self, namespace: Namespace, commands: u64) -> PairCrossings {
        let observed_s = self.since.elapsed().as_secs();
        PairCrossings { namespace, observed_s, commands, crossings: self.rows.clone() }
    }
}
