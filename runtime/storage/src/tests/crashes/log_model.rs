//! Draws the changes to the Raft log, and knows what the log may hold after a crash: the state after some
//! prefix of all submitted changes, which includes every acknowledged one (D1, D7).

use std::collections::BTreeSet;

use fastrand::Rng;

use super::requests::{Fingerprint, LogChange, LoggedGroup, Request, Values};
use super::tracer::{Child, Crashed};

pub(crate) const GROUPS: u16 = 3;
/// A group with more entries is purged. One group seldom purges, so that the log must copy its entries.
const ENTRIES_MAX: usize = 60;

type Groups = [LoggedGroup; GROUPS as usize];

pub(crate) struct LogModel {
    values: Values,
    /// The state at the last acknowledgement, and after each record since.
    states: Vec<Groups>,
    /// The commit positions that each group has saved. The log may recover any of them, or none.
    committed: [BTreeSet<Fingerprint>; GROUPS as usize],
}

impl LogModel {
    pub(crate) fn new(values: Values) -> LogModel {
        LogModel { values, states: vec![Groups::default()], committed: Default::default() }
    }

    fn newest(&self) -> &Groups {
        self.states.last().unwrap()
    }

    pub(crate) fn recover(&mut self, child: &mut Child) -> Result<(), Crashed> {
        let (found, committed): (Vec<_>, Vec<_>) = child.ask(&Request::ReadLog)?.log.into_iter().unzip();
        let Some(state) = self.states.iter().find(|state| state[..] == found).cloned() else {
            panic!("the log has recovered {found:?}\nbut it had acknowledged {:?}", self.states[0])
        };
        self.states = vec![state];
        for (found, saved) in committed.iter().zip(&self.committed) {
            assert!(found.is_none_or(|found| saved.contains(&found)), "that commit position was never saved");
        }
        Ok(())
    }

    pub(crate) fn step(&mut self, child: &mut Child, random: &mut Rng) -> Result<(), Crashed> {
        if random.u8(..20) == 0 {
            let found: Vec<_> = child.ask(&Request::ReadLog)?.log.into_iter().map(|(it, _)| it).collect();
            assert_eq!(found, self.newest(), "queued changes are readable at once");
            return Ok(());
        }
        let group = random.choice([0, 0, 0, 0, 1, 1, 1, 2]).unwrap();
        let change = self.draw(group, random);
        let is_awaited = random.bool() && !matches!(change, LogChange::Committed(_));
        self.submit(child, group, change, is_awaited)
    }

    pub(crate) fn submit(
        &mut self,
        child: &mut Child,
        group: usize,
        change: LogChange,
        is_awaited: bool,
    ) -> Result<(), Crashed> {
        self.apply(group, &change);
        child.ask(&Request::Log { group: group as u16, change, is_awaited })?;
        if is_awaited {
            self.states.drain(..self.states.len() - 1);
        }
        Ok(())
    }

    fn draw(&self, group: usize, random: &mut Rng) -> LogChange {
        let state = &self.newest()[group];
        let first = state.purged.map_or(0, |(index, _)| index + 1);
        let next = state.entries.last_key_value().map_or(first, |(index, _)| index + 1);
        let small = self.values.of_length(random.usize(8..40), random);
        let purges = state.entries.len() > ENTRIES_MAX || (group < 2 && random.u8(..5) == 0);
        match random.u8(..100) {
            // A purge beyond the last entry is what an installed snapshot causes.
            0..5 if purges => LogChange::Purge(next + random.u64(..10), small),
            _ if purges && first < next => LogChange::Purge(random.u64((first + next) / 2..next), small),
            0..2 => LogChange::Drop,
            2..10 => LogChange::Truncate(random.u64(next.saturating_sub(5).max(first)..=next)),
            10..20 => LogChange::Vote(small),
            20..30 => LogChange::Committed(small),
            _ => {
                let payloads = (0..random.u8(1..12)).map(|_| self.values.draw(random)).collect();
                LogChange::Append { first: next, payloads }
            }
        }
    }

    fn apply(&mut self, group: usize, change: &LogChange) {
        let mut record = |change: &dyn Fn(&mut LoggedGroup)| {
            let mut state = self.states.last().unwrap().clone();
            change(&mut state[group]);
            self.states.push(state);
        };
        match change {
            LogChange::Append { first, payloads } => {
                for (index, payload) in (*first..).zip(payloads) {
                    record(&|state| state.entries.extend([(index, payload.fingerprint())]));
                }
            }
            LogChange::Vote(vote) => record(&|state| state.vote = Some(vote.fingerprint())),
            LogChange::Committed(position) => self.committed[group].extend([position.fingerprint()]),
            LogChange::Truncate(from) => record(&|state| state.entries.retain(|index, _| index < from)),
            LogChange::Purge(last, marker) => record(&|state| {
                state.entries.retain(|index, _| index > last);
                state.purged = Some((*last, marker.fingerprint()));
            }),
            LogChange::Drop => record(&|state| *state = LoggedGroup::default()),
        }
    }
}
