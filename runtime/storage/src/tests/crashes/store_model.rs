//! Draws the operations on the state store, and knows what each tablet may hold after a crash: its state at
//! one applied position, which is not older than the last durable one (D1, D5, D6).

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use fastrand::Rng;

use super::requests::{Content, ROWS_PER_SLOT, ReadBack, Request, Row, SLOTS, StoreRequest, Value, Values};
use super::tracer::{Child, Crashed};

const TABLETS_MAX: usize = 5;
const SNAPSHOTS_MAX: usize = 3;
/// Tablets that a split creates get new ids from here on. The lower ids are dropped and created again.
const FIRST_CHILD: u16 = 3;

/// A tablet at one applied position.
#[derive(Debug, Clone)]
struct State {
    applied: u64,
    membership: u64,
    slots: RangeInclusive<u16>,
    rows: Content,
    /// The tablets that this one has split off. They must exist if this state is recovered.
    children: Vec<u16>,
}

impl State {
    fn empty() -> State {
        State { applied: 0, membership: 0, slots: 0..=SLOTS - 1, rows: Content::new(), children: Vec::new() }
    }

    /// A tablet may still store rows of the slots that it has given away, so those are ignored.
    fn compare(&self, text: &str, reading: &ReadBack) {
        assert_eq!((reading.applied, reading.membership), (self.applied, self.membership), "{text}");
        for (method, found) in [("scan", &reading.scanned), ("lookup", &reading.fetched)] {
            for row in Row::all(self.slots.clone()) {
                assert_eq!(
                    found.get(&row),
                    self.rows.get(&row),
                    "{method} of {row:?} in {text} at {}",
                    self.applied
                );
            }
        }
    }
}

struct Tablet {
    /// The last durable state, and all later ones.
    states: Vec<State>,
    /// Whether the store has the tablet. Until then, and while it is being dropped, a crash may remove it.
    is_open: bool,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Commit,
    Ingest,
    Create,
    Drop,
    Split,
    Install,
    Snapshot,
    Reclaim,
    Merge,
    Release,
    Read,
}

pub(crate) struct StoreModel {
    values: Values,
    /// Each step, as often as it is likely. The weights differ between seeds, because some faults need a long
    /// time without some operation, such as a compaction.
    steps: Vec<Step>,
    /// The share of commits that only have small values.
    small_percent: u8,
    /// The usual number of rows in an installed snapshot.
    snapshot_rows: usize,
    tablets: BTreeMap<u16, Tablet>,
    installing: Option<(u16, State)>,
    snapshots: VecDeque<State>,
    last_applied: u64,
    next_child: u16,
}

impl StoreModel {
    pub(crate) fn new(values: Values, random: &mut Rng) -> StoreModel {
        use Step::*;
        let mut steps = [[Commit; 12].as_slice(), &[Ingest; 8], &[Create, Create, Read]].concat();
        for step in [Drop, Split, Install, Install, Snapshot, Reclaim, Merge, Release] {
            steps.extend(std::iter::repeat_n(step, random.choice([0, 1, 1, 4]).unwrap()));
        }
        StoreModel {
            values,
            steps,
            small_percent: random.choice([0, 50, 95, 100]).unwrap(),
            snapshot_rows: random.choice([3, 20, 150, 300]).unwrap(),
            tablets: BTreeMap::new(),
            installing: None,
            snapshots: VecDeque::new(),
            last_applied: 0,
            next_child: FIRST_CHILD,
        }
    }

    fn newest(&self, tablet: u16) -> &State {
        self.tablets[&tablet].states.last().unwrap()
    }

    fn open_tablets(&self) -> Vec<u16> {
        self.tablets.iter().filter(|(_, it)| it.is_open).map(|(tablet, _)| *tablet).collect()
    }

    /// Sends a request, and forgets the states that the store says it can no longer fall back to.
    fn ask(&mut self, child: &mut Child, request: StoreRequest) -> Result<ReadBack, Crashed> {
        let reply = child.ask(&Request::Store(request))?;
        for tablet in self.open_tablets() {
            assert!(reply.durable.contains_key(&tablet), "tablet {tablet} is gone");
        }
        for (tablet, durable) in reply.durable {
            let known = self.tablets.get_mut(&tablet).unwrap_or_else(|| panic!("tablet {tablet} is back"));
            let at = known.states.iter().position(|state| state.applied == durable);
            let at = at.unwrap_or_else(|| panic!("tablet {tablet} went back to {durable}"));
            known.states.drain(..at);
            known.is_open = true;
        }
        Ok(reply.reading)
    }

    /// Checks the store after it has opened, and continues from the states that it has recovered.
    pub(crate) fn recover(&mut self, child: &mut Child) -> Result<(), Crashed> {
        (self.installing, self.snapshots) = (None, VecDeque::new());
        let found = child.ask(&Request::ReadLog)?.durable;
        for (tablet, known) in &mut self.tablets {
            assert!(!known.is_open || found.contains_key(tablet), "tablet {tablet} is lost");
            let Some(applied) = found.get(tablet) else { continue };
            let durable = known.states[0].applied;
            known.states.retain(|state| state.applied == *applied);
            let Some(state) = known.states.first() else {
                panic!("tablet {tablet} has recovered {applied}, but {durable} was durable")
            };
            assert!(
                state.children.iter().all(|it| found.contains_key(it)),
                "a split of {tablet} is half done"
            );
            known.is_open = true;
        }
        self.tablets.retain(|tablet, _| found.contains_key(tablet));
        for tablet in found.into_keys() {
            assert!(self.tablets.contains_key(&tablet), "tablet {tablet} is back");
            // The server does this for each tablet that has taken part in a split.
            let slots = self.newest(tablet).slots.clone();
            if slots != State::empty().slots {
                self.ask(child, StoreRequest::KeepSlots { tablet, slots })?;
            }
            self.read(child, tablet)?;
        }
        Ok(())
    }

    fn read(&mut self, child: &mut Child, tablet: u16) -> Result<(), Crashed> {
        let reading = self.ask(child, StoreRequest::Read { tablet })?;
        self.newest(tablet).compare(&format!("tablet {tablet}"), &reading);
        Ok(())
    }

    /// Compacts all tables, which removes the blob files that count as dead, and reads every tablet.
    pub(crate) fn compact_and_compare(&mut self, child: &mut Child) -> Result<(), Crashed> {
        self.ask(child, StoreRequest::Merge)?;
        self.open_tablets().into_iter().try_for_each(|tablet| self.read(child, tablet))
    }

    pub(crate) fn step(&mut self, child: &mut Child, random: &mut Rng) -> Result<(), Crashed> {
        let (step, open) = (self.steps[random.usize(..self.steps.len())], self.open_tablets());
        let request = match (step, random.choice(open.iter().copied())) {
            (Step::Create, _) | (_, None) => {
                let tablet = random.u16(..FIRST_CHILD);
                self.tablets.entry(tablet).or_insert(Tablet { states: vec![State::empty()], is_open: false });
                StoreRequest::Create { tablet }
            }
            (Step::Drop, Some(tablet)) => return self.drop_tablet(child, tablet),
            (Step::Split, Some(tablet))
                if open.len() < TABLETS_MAX && self.newest(tablet).slots.len() > 1 =>
            {
                self.split(tablet, random)
            }
            (Step::Commit | Step::Split, Some(tablet)) => self.commit(tablet, random),
            (Step::Ingest, _) => {
                StoreRequest::Ingest { steps: if random.u8(..3) == 0 { random.u32(..12) } else { u32::MAX } }
            }
            (Step::Install, Some(tablet)) => self.install(tablet, random),
            (Step::Snapshot, Some(tablet)) => return self.snapshot(child, tablet, random),
            (Step::Reclaim, _) => StoreRequest::Reclaim,
            (Step::Merge, _) => StoreRequest::Merge,
            (Step::Release, _) => StoreRequest::Release,
            (Step::Read, Some(tablet)) => return self.read(child, tablet),
        };
        self.ask(child, request).map(drop)
    }

    /// Adds the tablet's next state, as a copy of its newest one with a new applied position.
    fn advance(&mut self, tablet: u16) -> &mut State {
        self.last_applied += 1;
        let next = State { applied: self.last_applied, ..self.newest(tablet).clone() };
        self.tablets.get_mut(&tablet).unwrap().states.push_mut(next)
    }

    fn commit(&mut self, tablet: u16, random: &mut Rng) -> StoreRequest {
        let (values, is_small) = (self.values, random.u8(..100) < self.small_percent);
        let state = self.advance(tablet);
        let mut changes = BTreeMap::new();
        for _ in 0..random.choice([0, 1, 4, 4, 16, 100]).unwrap() {
            let row = match random.u8(..10) {
                0 => Row(None, random.u8(..2)),
                1..4 => Row(Some(*state.slots.start()), random.u8(..4)),
                _ => Row(Some(random.u16(state.slots.clone())), random.u8(..ROWS_PER_SLOT)),
            };
            let value =
                if is_small { values.of_length(random.usize(..60), random) } else { values.draw(random) };
            changes.insert(row, (random.u8(..5) > 0).then_some(value));
        }
        for (row, value) in &changes {
            state.rows.remove(row);
            state.rows.extend(value.map(|value| (*row, value.fingerprint())));
        }
        let sets_membership = random.u8(..10) == 0;
        if sets_membership {
            state.membership = state.applied;
        }
        StoreRequest::Commit {
            tablet,
            changes: changes.into_iter().collect(),
            applied: state.applied,
            sets_membership,
        }
    }

    fn split(&mut self, tablet: u16, random: &mut Rng) -> StoreRequest {
        let child = self.next_child;
        self.next_child += 1;
        let parent = self.advance(tablet);
        let (applied, last) = (parent.applied, *parent.slots.end());
        let middle = random.u16(*parent.slots.start()..last);
        let (keeps, gives) = (*parent.slots.start()..=middle, middle + 1..=last);
        let rows = parent.rows.split_off(&Row(Some(middle + 1), 0));
        parent.slots = keeps.clone();
        parent.children.push(child);
        let child_state =
            State { applied, membership: applied, slots: gives.clone(), rows, children: Vec::new() };
        self.tablets.insert(child, Tablet { states: vec![child_state], is_open: false });
        StoreRequest::Split { tablet, keeps, child, gives, applied }
    }

    fn drop_tablet(&mut self, child: &mut Child, tablet: u16) -> Result<(), Crashed> {
        for state in self.tablets.values_mut().flat_map(|known| &mut known.states) {
            state.children.retain(|it| *it != tablet);
        }
        self.tablets.get_mut(&tablet).unwrap().is_open = false;
        self.ask(child, StoreRequest::Drop { tablet })?;
        assert!(
            self.tablets.remove(&tablet).is_some_and(|known| !known.is_open),
            "tablet {tablet} has stayed"
        );
        if self.installing.take_if(|(into, _)| *into == tablet).is_some() {
            self.ask(child, StoreRequest::AbandonInstall)?;
        }
        Ok(())
    }

    /// Returns a request that begins the installation of a snapshot, or that finishes or abandons the open
    /// installation. Other requests may come between the two.
    fn install(&mut self, tablet: u16, random: &mut Rng) -> StoreRequest {
        let Some((tablet, state)) = self.installing.take() else {
            let count = if random.u8(..4) == 0 { random.usize(..300) } else { self.snapshot_rows };
            let all = Row::all(State::empty().slots).take(count);
            let rows: Vec<(Row, Value)> = all.map(|row| (row, self.values.draw(random))).collect();
            let content = rows.iter().map(|(row, value)| (*row, value.fingerprint())).collect();
            self.installing = Some((tablet, State { rows: content, ..State::empty() }));
            return StoreRequest::BeginInstall { tablet, rows };
        };
        if random.u8(..4) == 0 {
            return StoreRequest::AbandonInstall;
        }
        let next = self.advance(tablet);
        *next = State { applied: next.applied, membership: next.applied, ..state };
        StoreRequest::FinishInstall { applied: next.applied }
    }

    fn snapshot(&mut self, child: &mut Child, tablet: u16, random: &mut Rng) -> Result<(), Crashed> {
        let closes = self.snapshots.len() >= SNAPSHOTS_MAX || random.u8(..3) > 0;
        let Some(state) = self.snapshots.pop_front_if(|_| closes) else {
            self.snapshots.push_back(self.newest(tablet).clone());
            return self.ask(child, StoreRequest::OpenSnapshot { tablet }).map(drop);
        };
        let reading = self.ask(child, StoreRequest::CloseSnapshot { slots: state.slots.clone() })?;
        state.compare("a snapshot", &reading);
        Ok(())
    }
}
