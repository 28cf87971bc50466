//! Checks counters and lists. For these keys, the replies reveal each operation's position in a single
//! sequence. An increment by 1 that returned 7 moved the counter from 6 to 7. An append whose piece is third
//! in the list moved the length from 2 to 3.
//!
//! Each operation therefore covers an interval `low..high`. The intervals must not overlap and must respect
//! real time. Gaps between them must be explained by calls with unknown outcomes. Sorting is enough to check
//! this, so no search is needed.

use std::collections::{BTreeSet, HashMap};

use crate::operation::{Call, Operation, Outcome, Reply};
use crate::violation::{Kind, Verdict, Violation};

/// The maximum number of subset sums of unknown increments to enumerate. Beyond that, only their total is
/// checked.
const SUMS_MAX: usize = 100_000;

/// An operation and the interval of the sequence that it covers. A read has `low == high`.
#[derive(Debug, Clone, Copy)]
struct SequenceInterval<'a> {
    operation: &'a Operation,
    /// The time by which the operation had certainly taken effect.
    end: u64,
    low: u64,
    high: u64,
}

impl<'a> SequenceInterval<'a> {
    fn new(operation: &'a Operation, low: u64, high: u64) -> SequenceInterval<'a> {
        let end = if operation.is_unknown() { u64::MAX } else { operation.end };
        SequenceInterval { operation, end, low, high }
    }
}

type CheckResult<T> = Result<T, Verdict>;

fn violation<T>(operation: &Operation, kind: Kind, why: String) -> CheckResult<T> {
    Err(Verdict::Violated(Violation { key: operation.key, kind, why }))
}

const MISMATCHED_ANSWER: Verdict = Verdict::Undecided("an answer that does not belong to its call");

fn to_verdict(found: CheckResult<()>) -> Verdict {
    found.err().unwrap_or(Verdict::Fine)
}

pub(crate) fn check_counter(operations: &[&Operation]) -> Verdict {
    to_verdict(counter(operations))
}

/// Checks a counter, which is created by `add 0` and changed only by increments.
fn counter(operations: &[&Operation]) -> CheckResult<()> {
    let mut intervals = Vec::new();
    for &operation in operations {
        let Outcome::Done(reply) = &operation.outcome else { continue };
        match (&operation.call, reply) {
            (Call::Get, Reply::Value { value, .. }) => {
                intervals.push(SequenceInterval::new(operation, *value, *value))
            }
            (Call::Increment { by }, Reply::Number(number)) => match number.checked_sub(*by) {
                Some(low) => intervals.push(SequenceInterval::new(operation, low, *number)),
                None => return violation(operation, Kind::Lost, format!("adding {by} made {number}")),
            },
            (Call::Add { value: 0 }, Reply::Stored) => intervals.push(SequenceInterval::new(operation, 0, 0)),
            (Call::Add { value: 0 }, Reply::NotStored)
            | (Call::Get | Call::Increment { .. }, Reply::NotFound) => {}
            _ => return Err(MISMATCHED_ANSWER),
        }
    }
    check_presence(operations)?;
    check_order(&mut intervals)?;
    check_overlap(&mut intervals)?;
    check_sums(operations, &intervals)
}

/// Checks that the key is created at most once, is not seen before that, and is never absent afterwards.
fn check_presence(operations: &[&Operation]) -> CheckResult<()> {
    let stored = |operation: &&&Operation| {
        matches!(operation.call, Call::Add { .. }) && operation.reply() == Some(&Reply::Stored)
    };
    let mut makers = operations.iter().filter(stored);
    if let (Some(_), Some(second)) = (makers.next(), makers.next()) {
        return violation(
            second,
            Kind::Lost,
            format!("made a second time at {}, as if it had been absent", second.end),
        );
    }
    let makes = |operation: &&Operation| {
        matches!(operation.call, Call::Add { .. })
            && matches!(operation.outcome, Outcome::Unknown | Outcome::Done(Reply::Stored))
    };
    let created_from = operations.iter().copied().filter(makes).map(|operation| operation.begin).min();
    let shows = |operation: &&Operation| is_presence(operation);
    let present_from = operations.iter().copied().filter(shows).map(|operation| operation.end).min();
    for operation in operations {
        if is_presence(operation) && created_from.is_none_or(|from| operation.end < from) {
            return violation(
                operation,
                Kind::FromNowhere,
                format!("there at {}, before it was made", operation.end),
            );
        }
        let is_absent = matches!(
            (&operation.call, operation.reply()),
            (_, Some(Reply::NotFound)) | (Call::Append { .. }, Some(Reply::NotStored))
        );
        if is_absent && present_from.is_some_and(|from| operation.begin > from) {
            let reason =
                format!("absent at {}, though it was there at {}", operation.end, present_from.unwrap_or(0));
            return violation(operation, Kind::Lost, reason);
        }
    }
    Ok(())
}

/// Returns whether the operation's reply proves that the key exists.
fn is_presence(operation: &Operation) -> bool {
    let reply = operation.reply();
    matches!(reply, Some(Reply::Value { .. } | Reply::Pieces(_) | Reply::Number(_) | Reply::Stored))
        || (matches!(operation.call, Call::Add { .. }) && reply == Some(&Reply::NotStored))
}

/// Checks real-time order: an operation that ended before another began must come first in the sequence.
fn check_order(intervals: &mut [SequenceInterval<'_>]) -> CheckResult<()> {
    intervals.sort_by_key(|place| place.operation.begin);
    let mut by_end: Vec<SequenceInterval<'_>> = intervals.to_vec();
    by_end.sort_by_key(|place| place.end);
    let mut ended = by_end.into_iter().peekable();
    let mut highest: Option<SequenceInterval<'_>> = None;
    for place in intervals {
        while let Some(before) = ended.next_if(|before| before.end < place.operation.begin) {
            if highest.is_none_or(|highest| before.high > highest.high) {
                highest = Some(before);
            }
        }
        if let Some(before) = highest.filter(|before| before.high > place.low) {
            return violation(place.operation, out_of_order(place), describe_order(&before, place));
        }
    }
    Ok(())
}

/// Classifies an operation that is too early in the sequence. A read is stale. A write has overwritten an
/// acknowledged write, which is therefore lost.
fn out_of_order(place: &SequenceInterval<'_>) -> Kind {
    if place.low == place.high { Kind::Stale } else { Kind::Lost }
}

fn describe_order(before: &SequenceInterval<'_>, after: &SequenceInterval<'_>) -> String {
    format!(
        "it stood at {} at {} (client {}), and at {} when client {} called {:?} at {}",
        before.high,
        before.operation.end,
        before.operation.client,
        after.low,
        after.operation.client,
        after.operation.call,
        after.operation.begin
    )
}

/// Checks that no two writes overlap in the sequence, and that no read falls inside a write's interval.
fn check_overlap(intervals: &mut [SequenceInterval<'_>]) -> CheckResult<()> {
    intervals.sort_by_key(|place| (place.low, place.high));
    let mut highest: Option<SequenceInterval<'_>> = None;
    for place in intervals {
        if let Some(before) = highest.filter(|before| before.high > place.low && before.low < place.high) {
            let reason = format!(
                "client {} took it from {} to {}, client {} found {} to {}",
                before.operation.client,
                before.low,
                before.high,
                place.operation.client,
                place.low,
                place.high
            );
            let kind = if place.low == place.high { Kind::NoOrder } else { Kind::Lost };
            return violation(place.operation, kind, reason);
        }
        if highest.is_none_or(|highest| place.high > highest.high) {
            highest = Some(*place);
        }
    }
    Ok(())
}

/// Checks that the counter never exceeds the increments that clients sent. For every observed value, the part
/// that acknowledged increments do not explain must be covered by unknown increments that had already begun.
fn check_sums(operations: &[&Operation], intervals: &[SequenceInterval<'_>]) -> CheckResult<()> {
    let unknown = UnknownSums::new(operations);
    let mut acknowledged = 0;
    let mut last: Option<SequenceInterval<'_>> = None;
    for place in intervals {
        acknowledged += place.high - place.low;
        // A read has an empty interval, so it adds nothing to `acknowledged`.
        let left_over = place.high.checked_sub(acknowledged);
        match left_over {
            None => {
                let reason = format!("{acknowledged} were acknowledged below {}", place.high);
                return violation(place.operation, Kind::Lost, reason);
            }
            Some(left_over) if left_over > unknown.started_until(place.operation.end) => {
                let reason = format!(
                    "it stood at {} at {}: {left_over} more than acknowledged, and only {} unknown",
                    place.high,
                    place.operation.end,
                    unknown.started_until(place.operation.end)
                );
                return violation(place.operation, Kind::Double, reason);
            }
            Some(_) => {}
        }
        last = Some(*place);
    }
    let Some(last) = last else { return Ok(()) };
    let left_over = last.high - acknowledged;
    if unknown.reaches(left_over) {
        return Ok(());
    }
    let reason = format!("at the end {left_over} more than acknowledged, which no unknown increments make");
    violation(last.operation, Kind::Double, reason)
}

/// The increments whose outcome is unknown.
struct UnknownSums {
    /// The start time of each increment, with the running total up to and including it.
    sums: Vec<(u64, u64)>,
    steps: Vec<u64>,
}

impl UnknownSums {
    fn new(operations: &[&Operation]) -> UnknownSums {
        let increment = |operation: &&Operation| match operation.call {
            Call::Increment { by } if operation.is_unknown() => Some((operation.begin, by)),
            _ => None,
        };
        let mut calls: Vec<(u64, u64)> = operations.iter().filter_map(increment).collect();
        calls.sort_unstable();
        let steps = calls.iter().map(|(_, by)| *by).collect();
        let mut total = 0;
        for (_, by) in &mut calls {
            total += *by;
            *by = total;
        }
        UnknownSums { sums: calls, steps }
    }

    fn started_until(&self, time: u64) -> u64 {
        let count = self.sums.partition_point(|(begin, _)| *begin <= time);
        if count == 0 { 0 } else { self.sums[count - 1].1 }
    }

    /// Returns whether some subset of the increments adds up to `sum`. Returns `true` if there are too many
    /// sums to try.
    fn reaches(&self, sum: u64) -> bool {
        let mut sums = BTreeSet::from([0]);
        for step in &self.steps {
            let more: Vec<u64> =
                sums.iter().map(|before| before + step).filter(|next| *next <= sum).collect();
            sums.extend(more);
            if sums.len() > SUMS_MAX {
                return true;
            }
        }
        sums.contains(&sum)
    }
}

pub(crate) fn check_list(operations: &[&Operation]) -> Verdict {
    to_verdict(list(operations))
}

/// Checks a list, which is created by an add of its first piece and changed only by appends.
fn list(operations: &[&Operation]) -> CheckResult<()> {
    check_presence(operations)?;
    let reads = operations.iter().copied().filter_map(|operation| Some((operation, pieces(operation)?)));
    let Some((longest, all)) = reads.max_by_key(|(_, pieces)| pieces.len()) else { return Ok(()) };
    let positions = positions(longest, all)?;
    let mut intervals = Vec::new();
    for &operation in operations {
        if let Some(place) = list_place(operation, all, &positions)? {
            intervals.push(place);
        }
    }
    check_missing(operations, &intervals, all, &positions)?;
    check_known(operations, longest, all)?;
    check_order(&mut intervals)?;
    check_overlap(&mut intervals)
}

fn pieces(operation: &Operation) -> Option<&[u64]> {
    match operation.reply() {
        Some(Reply::Pieces(pieces)) => Some(pieces),
        Some(Reply::Value { value, .. }) => Some(std::slice::from_ref(value)),
        _ => None,
    }
}

fn positions(longest: &Operation, all: &[u64]) -> CheckResult<HashMap<u64, u64>> {
    let mut positions = HashMap::new();
    for (position, piece) in (0..).zip(all) {
        if let Some(first) = positions.insert(*piece, position) {
            let reason = format!("piece {piece} is in the list twice, at {first} and {position}");
            return violation(longest, Kind::Double, reason);
        }
    }
    Ok(positions)
}

fn list_place<'a>(
    operation: &'a Operation,
    all: &[u64],
    positions: &HashMap<u64, u64>,
) -> CheckResult<Option<SequenceInterval<'a>>> {
    if let Some(read) = pieces(operation) {
        if !all.starts_with(read) {
            let reason = format!("{read:?}, read at {}, is no beginning of {all:?}", operation.end);
            return violation(operation, Kind::Lost, reason);
        }
        let length = read.len() as u64;
        return Ok(Some(SequenceInterval::new(operation, length, length)));
    }
    let (Call::Append { piece } | Call::Add { value: piece }) = operation.call else { return Ok(None) };
    match (&operation.outcome, positions.get(&piece)) {
        (Outcome::Done(Reply::Stored) | Outcome::Unknown, Some(low)) => {
            Ok(Some(SequenceInterval::new(operation, *low, low + 1)))
        }
        (Outcome::Refused | Outcome::Done(Reply::NotStored), Some(_)) => {
            let reason = format!("piece {piece}, refused at {}, is in the list", operation.end);
            violation(operation, Kind::RefusedHappened, reason)
        }
        _ => Ok(None),
    }
}

/// Checks for lost pieces. An acknowledged piece that is missing from the longest read must come after all
/// pieces in that read. So no operation that began after the acknowledgement can have a position within that
/// read.
fn check_missing(
    operations: &[&Operation],
    intervals: &[SequenceInterval<'_>],
    all: &[u64],
    positions: &HashMap<u64, u64>,
) -> CheckResult<()> {
    let missing = |operation: &Operation| match operation.call {
        Call::Append { piece } | Call::Add { value: piece }
            if operation.reply() == Some(&Reply::Stored) && !positions.contains_key(&piece) =>
        {
            Some((operation.end, piece))
        }
        _ => None,
    };
    let first = operations
        .iter()
        .filter_map(|operation| Some((missing(operation)?, *operation)))
        .min_by_key(|((end, _), _)| *end);
    let Some(((end, piece), lost)) = first else { return Ok(()) };
    match intervals.iter().find(|place| place.operation.begin > end) {
        None => Ok(()),
        Some(later) => {
            let reason = format!(
                "piece {piece}, acknowledged at {end}, is not in {all:?}, where {:?} of {} stands or read",
                later.operation.call, later.operation.begin
            );
            violation(lost, Kind::Lost, reason)
        }
    }
}

/// Checks that every piece was sent by some client before it was read.
fn check_known(operations: &[&Operation], longest: &Operation, all: &[u64]) -> CheckResult<()> {
    let written = |operation: &&Operation| match operation.call {
        Call::Append { piece } | Call::Add { value: piece } => Some((piece, operation.begin)),
        _ => None,
    };
    let writers: HashMap<u64, u64> = operations.iter().copied().filter_map(|one| written(&one)).collect();
    for operation in operations {
        // Check all pieces of the longest read, but only the last and newest piece of every other read.
        let read = pieces(operation).unwrap_or_default();
        let is_known = |piece: &u64| writers.get(piece).is_some_and(|begin| *begin <= operation.end);
        let suspects =
            if std::ptr::eq(*operation, longest) { all } else { &read[read.len().saturating_sub(1)..] };
        if let Some(piece) = suspects.iter().find(|piece| !is_known(piece)) {
            let reason =
                format!("piece {piece} was in the list at {} before anybody wrote it", operation.end);
            return violation(operation, Kind::FromNowhere, reason);
        }
    }
    Ok(())
}
