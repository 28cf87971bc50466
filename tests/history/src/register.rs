//! Checks a register, which is a key used with get, set, add, cas and delete. The check is exact and makes
//! one sweep over time.
//!
//! The sweep keeps the set of possible states. Each state is the key's value plus the set of in-flight calls
//! that have already taken effect (just-in-time linearization: Lowe, "Testing for linearizability", 2017).
//! Few clients share a key, so the set stays small and the cost is roughly linear in the number of
//! operations.
//!
//! Two rules keep the set small under faults:
//!
//! - A write with an unknown outcome whose value was read must have taken effect before the first such read
//!   ended. Unknown writes that were never read are called *spare*. They are interchangeable, so only their
//!   number matters.
//! - Calls pile up during an outage. In-flight writes with the same precondition and effect (deletes, or sets
//!   of values that were never read) are interchangeable, so only the write that ends first is tried.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::explain::explain;
use crate::operation::{Call, Operation, Outcome, Reply};
use crate::violation::{Kind, Verdict, Violation};

/// The maximum number of concurrent calls on one key. Each takes one bit of a `u64`.
const IN_FLIGHT_MAX: usize = 64;
/// The number of states explored for one key before the check gives up. This is far more than a run with a
/// dozen clients per key needs.
const STATES_MAX: usize = 2_000_000;

/// The content of the register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum RegisterContent {
    Absent,
    Value(u64),
    /// The key is present, with a value that was never read.
    Nameless,
}

/// The precondition that the register must meet for an operation to give its recorded reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RegisterCondition {
    Any,
    Absent,
    Present,
    Is(u64),
    PresentAndNot(u64),
}

impl RegisterCondition {
    fn is_met(self, now: RegisterContent) -> bool {
        match self {
            RegisterCondition::Any => true,
            RegisterCondition::Absent => now == RegisterContent::Absent,
            RegisterCondition::Present => now != RegisterContent::Absent,
            RegisterCondition::Is(value) => now == RegisterContent::Value(value),
            RegisterCondition::PresentAndNot(value) => {
                now != RegisterContent::Absent && now != RegisterContent::Value(value)
            }
        }
    }
}

/// An operation that certainly took effect between `begin` and `end`. `at` is its index in the key's history.
#[derive(Debug, Clone, Copy)]
struct Step {
    at: usize,
    begin: u64,
    end: u64,
    need: RegisterCondition,
    /// The register's content after the operation. It is `None` if the operation changes nothing.
    leaves: Option<RegisterContent>,
}

/// A write with an unknown outcome whose effect was never read. It may take effect at any time after `begin`,
/// or never.
#[derive(Debug, Clone, Copy)]
struct Spare {
    begin: u64,
    kind: SpareKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SpareKind {
    Delete,
    Set,
    Add,
    Cas { expected: u64 },
}

/// The numbers of spare deletes, sets and adds that a state has consumed.
type SpareCounts = [u32; 3];

/// Indexes over the operations of one key.
pub(crate) struct Facts<'a> {
    pub operations: &'a [&'a Operation],
    /// The value of each version.
    pub versions: BTreeMap<u64, u64>,
    /// For each value, the index of the operation that wrote it.
    pub writers: HashMap<u64, usize>,
    /// For each value, the earliest end time of a read that returned it.
    pub first_seen: HashMap<u64, u64>,
}

pub(crate) fn check(operations: &[&Operation]) -> Verdict {
    let facts = match gather(operations) {
        Ok(facts) => facts,
        Err(verdict) => return verdict,
    };
    let mut steps = Vec::new();
    let mut spares = Vec::new();
    for at in 0..operations.len() {
        if let Err(verdict) = facts.translate(at, &mut steps, &mut spares) {
            return verdict;
        }
    }
    match sweep(&steps, &spares) {
        Ok(()) => Verdict::Fine,
        Err(SweepFailure::At(at)) => Verdict::Violated(explain(&facts, at)),
        Err(SweepFailure::TooComplex(reason)) => Verdict::Undecided(reason),
    }
}

fn violation(operation: &Operation, kind: Kind, why: String) -> Verdict {
    Verdict::Violated(Violation { key: operation.key, kind, why })
}

/// Builds the indexes, and runs the checks that do not depend on the order of operations.
fn gather<'a>(operations: &'a [&'a Operation]) -> Result<Facts<'a>, Verdict> {
    let mut facts =
        Facts { operations, versions: BTreeMap::new(), writers: HashMap::new(), first_seen: HashMap::new() };
    for (at, operation) in operations.iter().enumerate() {
        if let Some(value) = operation.written()
            && facts.writers.insert(value, at).is_some()
        {
            return Err(Verdict::Undecided("a value that is written by two calls"));
        }
    }
    facts.read_versions()?;
    facts.compare_winners()?;
    facts.check_sources()?;
    Ok(facts)
}

impl Facts<'_> {
    fn read_versions(&mut self) -> Result<(), Verdict> {
        let mut version_of = HashMap::new();
        for operation in self.operations {
            let Some(&Reply::Value { value, version }) = operation.reply() else { continue };
            let seen = self.first_seen.entry(value).or_insert(operation.end);
            *seen = (*seen).min(operation.end);
            let Some(version) = version else { continue };
            let before = *version_of.entry(value).or_insert(version);
            if before != version {
                let reason = format!(
                    "value {value} had version {before} and version {version}: it was written more than once"
                );
                return Err(violation(operation, Kind::Double, reason));
            }
            let named = *self.versions.entry(version).or_insert(value);
            if named != value {
                let reason = format!("version {version} names value {named} and value {value}");
                return Err(violation(operation, Kind::NoOrder, reason));
            }
        }
        Ok(())
    }

    fn compare_winners(&self) -> Result<(), Verdict> {
        let mut winners: HashMap<u64, &Operation> = HashMap::new();
        for operation in self.operations {
            let Call::Cas { version, value } = operation.call else { continue };
            if operation.reply() != Some(&Reply::Stored) {
                continue;
            }
            if let Some(first) = winners.insert(version, operation) {
                let reason = format!(
                    "version {version} accepted {:?} of client {} and value {value} of client {}",
                    first.written(),
                    first.client,
                    operation.client
                );
                return Err(violation(operation, Kind::TwoWinners, reason));
            }
        }
        Ok(())
    }

    /// Checks that every value that was read comes from a write that did not definitely fail.
    fn check_sources(&self) -> Result<(), Verdict> {
        for operation in self.operations {
            let Some(&Reply::Value { value, .. }) = operation.reply() else { continue };
            let Some(writer) = self.writers.get(&value).map(|at| self.operations[*at]) else {
                let reason = format!(
                    "client {} read {value} at {}, which nobody wrote",
                    operation.client, operation.end
                );
                return Err(violation(operation, Kind::FromNowhere, reason));
            };
            let is_definite_failure = match &writer.outcome {
                Outcome::Done(reply) => *reply != Reply::Stored,
                Outcome::Refused => true,
                Outcome::Unknown => false,
            };
            if is_definite_failure {
                let reason = format!(
                    "value {value}, whose write was answered {:?} at {}, was read at {}",
                    writer.outcome, writer.end, operation.end
                );
                return Err(violation(operation, Kind::RefusedHappened, reason));
            }
        }
        Ok(())
    }

    fn translate(&self, at: usize, steps: &mut Vec<Step>, spares: &mut Vec<Spare>) -> Result<(), Verdict> {
        let operation = self.operations[at];
        let (begin, end) = (operation.begin, operation.end);
        match &operation.outcome {
            Outcome::Refused => Ok(()),
            Outcome::Unknown => {
                self.unknown(at, steps, spares);
                Ok(())
            }
            Outcome::Done(reply) => {
                let (need, leaves) = self.done(&operation.call, reply)?;
                if need == RegisterCondition::Present
                    && matches!(operation.call, Call::Cas { .. })
                    && *reply == Reply::Stored
                {
                    let reason = "a cas was accepted for a version that no read showed".to_owned();
                    return Err(violation(operation, Kind::NoOrder, reason));
                }
                steps.push(Step { at, begin, end, need, leaves });
                Ok(())
            }
        }
    }

    fn done(
        &self,
        call: &Call,
        reply: &Reply,
    ) -> Result<(RegisterCondition, Option<RegisterContent>), Verdict> {
        let named = |version: &u64| self.versions.get(version).copied();
        // All values that were never read are equivalent.
        let written = |value: &u64| {
            if self.first_seen.contains_key(value) {
                RegisterContent::Value(*value)
            } else {
                RegisterContent::Nameless
            }
        };
        Ok(match (call, reply) {
            (Call::Get, Reply::NotFound)
            | (Call::Cas { .. }, Reply::NotFound)
            | (Call::Delete, Reply::NotFound) => (RegisterCondition::Absent, None),
            (Call::Get, Reply::Value { value, .. }) => (RegisterCondition::Is(*value), None),
            (Call::Set { value }, Reply::Stored) => (RegisterCondition::Any, Some(written(value))),
            (Call::Add { value }, Reply::Stored) => (RegisterCondition::Absent, Some(written(value))),
            (Call::Add { .. }, Reply::NotStored) => (RegisterCondition::Present, None),
            (Call::Cas { version, value }, Reply::Stored) => (
                named(version).map_or(RegisterCondition::Present, RegisterCondition::Is),
                Some(written(value)),
            ),
            (Call::Cas { version, .. }, Reply::Exists) => {
                (named(version).map_or(RegisterCondition::Present, RegisterCondition::PresentAndNot), None)
            }
            (Call::Delete, Reply::Deleted) => (RegisterCondition::Present, Some(RegisterContent::Absent)),
            _ => return Err(Verdict::Undecided("an answer that does not belong to its call")),
        })
    }

    /// Translates a call with an unknown outcome. If its value was read, it becomes a step that ends with the
    /// first such read. Otherwise a write becomes a spare.
    fn unknown(&self, at: usize, steps: &mut Vec<Step>, spares: &mut Vec<Spare>) {
        let operation = self.operations[at];
        let begin = operation.begin;
        let expected = match operation.call {
            Call::Cas { version, .. } => self.versions.get(&version).copied(),
            _ => None,
        };
        let seen = operation.written().and_then(|value| Some((value, *self.first_seen.get(&value)?)));
        if let Some((value, seen)) = seen {
            let need = match (&operation.call, expected) {
                (Call::Add { .. }, _) => RegisterCondition::Absent,
                (Call::Cas { .. }, Some(expected)) => RegisterCondition::Is(expected),
                // No read returned this version, so the cas cannot have succeeded. Use a precondition that is
                // never met.
                (Call::Cas { .. }, None) => RegisterCondition::Is(value),
                _ => RegisterCondition::Any,
            };
            steps.push(Step {
                at,
                begin,
                end: seen.max(begin),
                need,
                leaves: Some(RegisterContent::Value(value)),
            });
            return;
        }
        let kind = match (&operation.call, expected) {
            (Call::Delete, _) => SpareKind::Delete,
            (Call::Set { .. }, _) => SpareKind::Set,
            (Call::Add { .. }, _) => SpareKind::Add,
            (Call::Cas { .. }, Some(expected)) => SpareKind::Cas { expected },
            _ => return,
        };
        spares.push(Spare { begin, kind });
    }
}

enum SweepFailure {
    /// No order explains the reply of the operation at this index.
    At(usize),
    TooComplex(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Spare(usize),
    Begin(usize),
    End(usize),
}

/// The possible states, each with the spare writes consumed to reach it. A path to a state is dropped if
/// another path consumes no more spares of any kind.
#[derive(Default)]
struct States(HashMap<(RegisterContent, u64), Vec<SpareCounts>>);

impl States {
    /// Adds a state. Returns `false` if the state is already known with the same or lower consumption of
    /// spares.
    fn insert(&mut self, now: RegisterContent, taken: u64, used: SpareCounts) -> bool {
        let known_counts = self.0.entry((now, taken)).or_default();
        let is_within = |a: &SpareCounts, b: &SpareCounts| a.iter().zip(b).all(|(a, b)| a <= b);
        if known_counts.iter().any(|counts| is_within(counts, &used)) {
            return false;
        }
        known_counts.retain(|counts| !is_within(&used, counts));
        known_counts.push(used);
        true
    }

    fn each(&self) -> impl Iterator<Item = (RegisterContent, u64, SpareCounts)> {
        self.0
            .iter()
            .flat_map(|((now, taken), known_counts)| known_counts.iter().map(|used| (*now, *taken, *used)))
    }
}

struct Sweep<'a> {
    steps: &'a [Step],
    states: States,
    /// The in-flight step that occupies each bit position.
    slots: [Option<usize>; IN_FLIGHT_MAX],
    /// For each bit position, the mask of interchangeable steps that end earlier. Those steps must take
    /// effect first.
    before: [u64; IN_FLIGHT_MAX],
    /// The numbers of spare deletes, sets and adds whose calls have begun.
    spare: SpareCounts,
    spare_cas: HashSet<u64>,
    visited: usize,
}

fn sweep(steps: &[Step], spares: &[Spare]) -> Result<(), SweepFailure> {
    // At equal times, begins sort before ends, because only a strict order in time constrains two calls.
    let mut events: Vec<(u64, Event)> = Vec::with_capacity(steps.len() * 2 + spares.len());
    events.extend(spares.iter().enumerate().map(|(i, spare)| (spare.begin, Event::Spare(i))));
    for (i, step) in steps.iter().enumerate() {
        events.extend([(step.begin, Event::Begin(i)), (step.end, Event::End(i))]);
    }
    events.sort_unstable();
    let mut states = States::default();
    states.insert(RegisterContent::Absent, 0, [0; 3]);
    let mut sweep = Sweep {
        steps,
        states,
        slots: [None; IN_FLIGHT_MAX],
        before: [0; IN_FLIGHT_MAX],
        spare: [0; 3],
        spare_cas: HashSet::new(),
        visited: 0,
    };
    for (_, event) in events {
        match event {
            Event::Spare(i) => sweep.spare(spares[i].kind),
            Event::Begin(i) => sweep.begin(i)?,
            Event::End(i) => sweep.end(i)?,
        }
    }
    Ok(())
}

impl Sweep<'_> {
    fn spare(&mut self, kind: SpareKind) {
        match kind {
            SpareKind::Delete => self.spare[0] += 1,
            SpareKind::Set => self.spare[1] += 1,
            SpareKind::Add => self.spare[2] += 1,
            SpareKind::Cas { expected } => drop(self.spare_cas.insert(expected)),
        }
    }

    fn begin(&mut self, step: usize) -> Result<(), SweepFailure> {
        let free = self.slots.iter().position(Option::is_none);
        let free = free.ok_or(SweepFailure::TooComplex("more than 64 calls under way at once"))?;
        self.slots[free] = Some(step);
        let new = self.steps[step];
        for other in (0..IN_FLIGHT_MAX).filter(|place| *place != free) {
            let Some(old) = self.slots[other].map(|step| self.steps[step]) else { continue };
            if (old.need, old.leaves) != (new.need, new.leaves) {
                continue;
            }
            if old.end <= new.end { self.before[free] |= 1 << other } else { self.before[other] |= 1 << free }
        }
        Ok(())
    }

    /// Handles the end of a step, which must have taken effect by now. In each state where it has not, the
    /// search applies it, possibly after other in-flight calls. States in which that is impossible are
    /// dropped.
    fn end(&mut self, step: usize) -> Result<(), SweepFailure> {
        let place = self.slots.iter().position(|held| *held == Some(step));
        let bit = 1u64 << place.expect("a step ends after it began");
        let mut next = States::default();
        let mut seen = States::default();
        let mut open = Vec::new();
        for (now, taken, used) in self.states.each() {
            if taken & bit != 0 {
                next.insert(now, taken & !bit, used);
            } else {
                let taken = self.take_reads(now, taken);
                if seen.insert(now, taken, used) {
                    open.push((now, taken, used));
                }
            }
        }
        let wanted = self.steps[step];
        while let Some((now, taken, used)) = open.pop() {
            self.visited += 1;
            if self.visited > STATES_MAX {
                return Err(SweepFailure::TooComplex("too many states to decide"));
            }
            if wanted.need.is_met(now) {
                let after = wanted.leaves.unwrap_or(now);
                let taken = self.take_reads(after, taken | bit) & !bit;
                next.insert(after, taken, used);
                if wanted.leaves.is_none() {
                    continue;
                }
            }
            self.successors(now, taken, used, bit, |now, taken, used| {
                if seen.insert(now, taken, used) {
                    open.push((now, taken, used));
                }
            });
        }
        if next.0.is_empty() {
            return Err(SweepFailure::At(wanted.at));
        }
        self.states = next;
        let place = bit.trailing_zeros() as usize;
        self.slots[place] = None;
        self.before[place] = 0;
        self.before.iter_mut().for_each(|before| *before &= !bit);
        Ok(())
    }

    /// Marks every in-flight read-only call whose precondition holds as done. Delaying such a call never
    /// helps.
    fn take_reads(&self, now: RegisterContent, taken: u64) -> u64 {
        let mut all = taken;
        for (place, step) in self.in_flight() {
            if step.leaves.is_none() && step.need.is_met(now) {
                all |= 1 << place;
            }
        }
        all
    }

    fn in_flight(&self) -> impl Iterator<Item = (usize, &Step)> {
        self.slots.iter().enumerate().filter_map(|(place, held)| Some((place, &self.steps[(*held)?])))
    }

    /// Calls `put` for each state that one more write leads to. The write is a spare, or an in-flight step
    /// other than the one whose bit is `but`.
    fn successors(
        &self,
        now: RegisterContent,
        taken: u64,
        used: SpareCounts,
        but: u64,
        mut put: impl FnMut(RegisterContent, u64, SpareCounts),
    ) {
        for (place, step) in self.in_flight() {
            let bit = 1 << place;
            if let (Some(after), true) = (step.leaves, step.need.is_met(now))
                && taken & bit == 0
                && self.before[place] & !taken == 0
                && bit != but
            {
                put(after, self.take_reads(after, taken | bit), used);
            }
        }
        if !self.is_spare_wanted(now, taken) {
            return;
        }
        let mut by_spare = |kind_index: usize, after: RegisterContent| {
            if used[kind_index] < self.spare[kind_index] {
                let mut used = used;
                used[kind_index] += 1;
                put(after, self.take_reads(after, taken), used);
            }
        };
        if now != RegisterContent::Absent {
            by_spare(0, RegisterContent::Absent);
        }
        if now != RegisterContent::Nameless {
            by_spare(1, RegisterContent::Nameless);
        }
        if now == RegisterContent::Absent {
            by_spare(2, RegisterContent::Nameless);
        }
        if let RegisterContent::Value(value) = now
            && self.spare_cas.contains(&value)
        {
            put(RegisterContent::Nameless, self.take_reads(RegisterContent::Nameless, taken), used);
        }
    }

    /// Returns whether an in-flight call has an unmet precondition that a spare write could meet. Spare
    /// writes can always be delayed until then.
    fn is_spare_wanted(&self, now: RegisterContent, taken: u64) -> bool {
        let is_selected = |need| {
            matches!(
                need,
                RegisterCondition::Absent | RegisterCondition::Present | RegisterCondition::PresentAndNot(_)
            )
        };
        self.in_flight().any(|(place, step)| {
            taken & (1 << place) == 0 && is_selected(step.need) && !step.need.is_met(now)
        })
    }
}
