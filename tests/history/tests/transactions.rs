//! Tests the checker of strict serializability with an example of each anomaly, and compares it with a search
//! through all serial orders.

mod support;

use std::collections::BTreeMap;

use dkc_history::transactions::AnomalyKind::{self, *};
use dkc_history::transactions::{Status, Step, Transaction, check};
use support::HistoryRng;

fn append(key: u32, value: u64) -> Step {
    Step::Append { key, value }
}

fn read(key: u32, values: &[u64]) -> Step {
    Step::Read { key, values: values.to_vec() }
}

/// A committed transaction that lasts for one unit of time.
fn at(begin: u64, steps: &[Step]) -> Transaction {
    Transaction { begin, end: begin + 1, steps: steps.to_vec(), status: Status::Committed }
}

fn concurrent(transactions: &[&[Step]]) -> Vec<Transaction> {
    transactions.iter().map(|steps| at(0, steps)).collect()
}

#[track_caller]
fn assert_anomaly(history: &[Transaction], kind: AnomalyKind, transactions: &[usize], text: &str) {
    let anomaly = check(history).unwrap_err();
    assert_eq!((anomaly.kind, &anomaly.transactions[..]), (kind, transactions), "{}", anomaly.explanation);
    assert!(anomaly.explanation.contains(text), "{}", anomaly.explanation);
}

#[test]
fn torn_transaction_is_explained() {
    let history = concurrent(&[&[append(0, 7), append(1, 8)], &[read(0, &[7]), read(1, &[])]]);
    assert_eq!(
        check(&history).unwrap_err().explanation,
        "no serial order exists: T0 appended 7 to key 0 before T1 read it, \
         and T1 read key 1 before T0 appended 8
  T0: Committed, from 0 to 1, append 7 to key 0, append 8 to key 1
  T1: Committed, from 0 to 1, read key 0 as [7], read key 1 as []"
    );
}

#[test]
fn unwritten_duplicate_and_aborted_values_are_found() {
    let history = concurrent(&[&[append(1, 7)], &[read(0, &[7])]]);
    assert_anomaly(&history, UnwrittenValue, &[1], "T1 read 7 in key 0 although no transaction appended it");
    let history = concurrent(&[&[append(0, 7)], &[read(0, &[7, 7])]]);
    assert_anomaly(&history, Duplicate, &[0, 1], "T1 read 7 in key 0 twice");
    let mut history = concurrent(&[&[append(0, 7)], &[read(0, &[7])]]);
    history[0].status = Status::Aborted;
    assert_anomaly(&history, AbortedRead, &[0, 1], "T1 read 7 in key 0 although its append was aborted");
}

#[test]
fn divergent_reads_are_found() {
    let history = concurrent(&[&[append(0, 7)], &[append(0, 8)], &[read(0, &[8])], &[read(0, &[7, 8])]]);
    assert_anomaly(&history, DivergentReads, &[2, 3], "T2 read 8 at index 0 of key 0, but T3 read 7");
}

#[test]
fn steps_take_effect_in_order() {
    assert_eq!(check(&[at(0, &[read(0, &[]), append(0, 7), read(0, &[7]), append(0, 8)])]), Ok(()));
    for (steps, text) in [
        (vec![append(0, 7), read(0, &[])], "step 2 read key 0 before step 1 appended 7"),
        (vec![read(0, &[7]), append(0, 7)], "step 2 appended 7 to key 0 before step 1 read it"),
        (vec![append(0, 7), append(0, 8), read(0, &[8, 7])], "before step 1 appended 7"),
    ] {
        assert_anomaly(&[at(0, &steps)], StepOrder, &[0], text);
    }
}

#[test]
fn dirty_write_is_a_cycle() {
    let reads = [read(0, &[7, 8]), read(1, &[8, 7])];
    let history = concurrent(&[&[append(0, 7), append(1, 7)], &[append(0, 8), append(1, 8)], &reads]);
    assert_anomaly(&history, Cycle, &[0, 1], "T1 appended 8 to key 1 before T0 appended 7");
}

#[test]
fn intermediate_and_circular_reads_are_cycles() {
    let history = concurrent(&[&[append(0, 7), append(0, 8)], &[read(0, &[7])]]);
    assert_anomaly(&history, Cycle, &[0, 1], "T1 read key 0 before T0 appended 8");
    let history = concurrent(&[&[append(0, 7), read(1, &[8])], &[append(1, 8), read(0, &[7])]]);
    assert_anomaly(&history, Cycle, &[0, 1], "T1 appended 8 to key 1 before T0 read it");
}

#[test]
fn lost_update_and_write_skew_are_cycles() {
    for other in [0, 1] {
        let history = concurrent(&[&[read(0, &[]), append(other, 7)], &[read(other, &[]), append(0, 8)]]);
        assert_anomaly(&history, Cycle, &[0, 1], "T0 read key 0 before T1 appended 8");
    }
}

#[test]
fn long_fork_is_a_cycle() {
    let (left, right) = ([read(0, &[7]), read(1, &[])], [read(0, &[]), read(1, &[8])]);
    let history = concurrent(&[&[append(0, 7)], &[append(1, 8)], &left, &right]);
    assert_anomaly(&history, Cycle, &[0, 1, 2, 3], "T3 read key 0 before T0 appended 7");
}

#[test]
fn read_is_stale_only_after_the_append_has_ended() {
    let history = |begin| [at(0, &[append(0, 7)]), at(begin, &[read(0, &[])])];
    assert_eq!(check(&history(1)), Ok(()));
    assert_anomaly(&history(2), Cycle, &[0, 1], "T0 ended before T1 began");
}

#[test]
fn unknown_outcome_may_commit_late_or_never_but_not_partly() {
    let mut history = [
        at(0, &[append(0, 7), append(1, 8), read(0, &[])]),
        at(2, &[read(0, &[])]),
        at(4, &[read(0, &[7])]),
        at(6, &[read(1, &[])]),
    ];
    history[0].status = Status::Unknown;
    assert_eq!((check(&history[..2]), check(&history[..3])), (Ok(()), Ok(())));
    assert_anomaly(&history, Cycle, &[0, 2, 3], "T3 read key 1 before T0 appended 8");
}

#[test]
#[should_panic(expected = "appends 7 to key 0 twice")]
fn reused_value_is_refused() {
    let _ = check(&[at(0, &[append(0, 7), append(0, 7)])]);
}

/// An edge for each ordered pair of these transactions would need more than a billion edges.
#[test]
fn long_history_has_a_short_explanation() {
    let step = |index| if index < 25_000 { read(0, &[]) } else { append(0, index) };
    let mut history: Vec<_> = (0..50_000).map(|index| at(2 * index, &[step(index)])).collect();
    history[0].steps.push(append(1, 7));
    assert_eq!(check(&history), Ok(()));
    history.push(at(100_000, &[read(1, &[])]));
    assert_anomaly(&history, Cycle, &[0, 50_000], "T0 ended before T50000 began");
}

type Lists = [Vec<u64>; 3];

/// Runs the transactions in every order that real time allows. It shares no logic with the checker.
fn has_serial_order(remaining: &[&Transaction], lists: &Lists) -> bool {
    let committed = remaining.iter().filter(|transaction| transaction.status == Status::Committed);
    let Some(first_end) = committed.map(|transaction| transaction.end).min() else { return true };
    (0..remaining.len()).any(|index| {
        let (mut rest, mut lists) = (remaining.to_vec(), lists.clone());
        let next = rest.remove(index);
        let run = |step: &Step| match step {
            Step::Append { key, value } => {
                lists[*key as usize].push(*value);
                true
            }
            Step::Read { key, values } => next.status == Status::Unknown || lists[*key as usize] == *values,
        };
        let may_be_next = next.status != Status::Aborted && next.begin <= first_end;
        may_be_next && next.steps.iter().all(run) && has_serial_order(&rest, &lists)
    })
}

/// Simulates a store that sometimes interleaves transactions, loses appends and corrupts reads.
fn random_history(random: &mut HistoryRng) -> Vec<Transaction> {
    let (count, keys) = (2 + random.below(5), 1 + random.below(3));
    let mut history = Vec::new();
    let mut schedule = Vec::new();
    for index in 0..count {
        let status = match random.below(10) {
            0 => Status::Aborted,
            1 | 2 => Status::Unknown,
            _ => Status::Committed,
        };
        let is_applied = status == Status::Committed || random.one_in(2);
        let mut time = 4 + random.below(8);
        let (begin, end) = (time - random.below(4), time + random.below(4));
        history.push(Transaction { begin, end, steps: Vec::new(), status });
        for _ in 0..=random.below(4) {
            time += if random.one_in(4) { random.below(6) } else { 0 };
            schedule.push((time, index as usize, is_applied));
        }
    }
    schedule.sort_unstable();
    let mut lists = Lists::default();
    for (value, (_, index, is_applied)) in (0..).zip(schedule) {
        let key = random.below(keys) as u32;
        let list = &mut lists[key as usize];
        history[index].steps.push(if random.one_in(2) {
            list.extend((is_applied && !random.one_in(20)).then_some(value));
            append(key, value)
        } else {
            let mut values = list.clone();
            match random.below(40) {
                0 => values.reverse(),
                1 => values.truncate(values.len() / 2),
                2 => values.push(random.below(value + 3)),
                _ => {}
            }
            Step::Read { key, values }
        });
    }
    history
}

#[test]
fn checker_agrees_with_a_search_through_all_orders() {
    let seeds = std::env::var("HISTORY_SEEDS").map_or(10_000, |seeds| seeds.parse().expect("a number"));
    let mut verdicts: BTreeMap<Option<AnomalyKind>, u64> = BTreeMap::new();
    for seed in 0..seeds {
        let history = random_history(&mut HistoryRng(seed));
        let expected = has_serial_order(&history.iter().collect::<Vec<_>>(), &Lists::default());
        let result = check(&history);
        assert_eq!(result.is_ok(), expected, "seed {seed}: {result:?} for {history:#?}");
        *verdicts.entry(result.err().map(|anomaly| anomaly.kind)).or_default() += 1;
    }
    assert_eq!(verdicts.len(), 7, "every verdict must occur: {verdicts:?}");
    assert!(verdicts[&None] > seeds / 4 && verdicts[&Some(Cycle)] > seeds / 10, "{verdicts:?}");
}
