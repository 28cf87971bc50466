//! Checks O1: the writes of a run take effect in order, each at most once, and none without its predecessors.
//! A read in a run sees all earlier writes of that run and no later one.

use std::collections::BTreeMap;

use dkc_history::Report;

use crate::record::{PipelineStep, Record};

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let (pipelines, mut found) = (record.pipelines.borrow(), Vec::new());
    for steps in &pipelines.sent {
        if steps.iter().all(|step| pipelines.last.contains_key(&step.key())) {
            check_writes(steps, &pipelines.last, &mut found);
        }
        check_reads(steps, &mut found);
    }
    found
}

fn check_writes(steps: &[PipelineStep], last: &BTreeMap<u32, Vec<u64>>, found: &mut Vec<String>) {
    let (mut missing, mut latest) = (None, BTreeMap::new());
    for step in steps {
        let PipelineStep::Append { key, piece, is_applied } = step else { continue };
        let positions: Vec<usize> =
            (0..last[key].len()).filter(|place| last[key][*place] == *piece).collect();
        if positions.len() > 1 || is_applied.is_some_and(|is_applied| is_applied == positions.is_empty()) {
            found.push(format!("{step:?} took effect {} times", positions.len()));
        }
        let Some(place) = positions.first().copied() else {
            missing = Some(piece);
            continue;
        };
        if let Some(missing) = missing {
            found.push(format!("{piece} took effect without its predecessor {missing}"));
        }
        if latest.insert(key, place) > Some(place) {
            found.push(format!("{piece} has overtaken an earlier write to key {key}"));
        }
    }
}

fn check_reads(steps: &[PipelineStep], found: &mut Vec<String>) {
    for (read_at, read) in steps.iter().enumerate() {
        let PipelineStep::Read { key, pieces } = read else { continue };
        for (write_at, write) in steps.iter().enumerate().filter(|(_, step)| step.key() == *key) {
            if let PipelineStep::Append { piece, .. } = write
                && pieces.contains(piece) != (write_at < read_at)
            {
                found.push(format!("the read at {read_at} is on the wrong side of {piece} at {write_at}"));
            }
        }
    }
}
