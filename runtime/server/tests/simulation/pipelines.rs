//! Pipelines that append unique numbers to a few keys and read them in between. The keys are in different
//! slots, so a pipeline may span tablets, and a split may divide it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dkc_kv::operation::{Act, Script};
use dkc_kv::{Command, Operation, Operations, Read, Reply, Write};
use dkc_platform::simulation::world;
use dkc_resp::{Request, request};
use dkc_router::{AdmitValue, Call, Outcome, Router};

use crate::clients::{Client, Clients, key, number_of};
use crate::record::PipelineStep;

const FIRST_KEY: u32 = 1_000;
/// The keys that are in use at one time.
const KEYS: u32 = 3;
/// After at most this many steps the next keys are used, so that sessions can keep the replies to reads.
const STEPS_PER_KEYS: u64 = 240;
const PAUSE_MAX_MS: u64 = 80;
const RUNS_IN_CHAIN: usize = 3;

fn append(number: u32, piece: u64) -> Command {
    let key = key(number);
    let Ok(Request::Operation(operation)) =
        request(&["append".into(), key.bytes, format!("{piece},").into()], 0)
    else {
        panic!("APPEND is an operation")
    };
    Command::Write(Write::Operations(Box::new(Operations::one(key.namespace, operation))))
}

/// A leader takes a short chained run only if it has a script.
fn append_by_script(number: u32, piece: u64) -> Command {
    let key = key(number);
    let source = format!("return redis.call('append', KEYS[1], '{piece},')").into();
    let script = Script {
        digest: piece.to_string().into(),
        source,
        keys: vec![key.bytes.clone()],
        ..Script::default()
    };
    let operation = Operation { key: key.bytes, act: Act::Script(Box::new(script)) };
    Command::Write(Write::Operations(Box::new(Operations::one(key.namespace, operation))))
}

fn pieces(reply: Reply) -> Vec<u64> {
    match reply {
        Reply::NotFound => Vec::new(),
        Reply::Record(record) => record.value.split_inclusive(|byte| *byte == b',').map(number_of).collect(),
        other => panic!("a read of a pipeline was answered with {other:?}"),
    }
}

struct Unlimited;

impl AdmitValue for Unlimited {
    fn admit(&self, _: usize) -> bool {
        true
    }
}

/// Returns the outcomes of the write and of the reads that were answered with it.
async fn write_then_read(router: &Router, mut commands: Vec<Command>) -> Vec<Outcome> {
    let write = Call::from(commands.remove(0));
    let reads =
        Vec::from_iter(commands.into_iter().map(|read| Call { reply_is_bounded: true, ..read.into() }));
    let (outcome, of_reads) = router.execute_then_read(write, reads.iter(), Arc::new(Unlimited)).await;
    std::iter::once(outcome).chain(of_reads).collect()
}

/// Sends the writes as a chain of runs, with two in flight, and stops after a run that has failed. Returns
/// the outcomes of the runs that it has begun, and how many of them have followed another without a retry.
async fn chain(router: &Router, commands: Vec<Command>) -> (Vec<Outcome>, usize) {
    let mut runs = commands.chunks(commands.len().div_ceil(RUNS_IN_CHAIN)).map(<[Command]>::to_vec);
    let mut oldest = router.begin_chained(runs.next().expect("there are commands"), None, None);
    let (mut outcomes, mut overlaps) = (Vec::new(), 0);
    for (run, place) in runs.zip(0..) {
        let newest = router.begin_chained(run, Some(&oldest), None);
        outcomes.extend(oldest.outcomes().await);
        overlaps += usize::from(place > 0 && !oldest.was_retried());
        if outcomes.iter().any(Result::is_err) {
            let abandoned = newest.outcomes();
            drop(newest);
            outcomes.extend(abandoned.await);
            return (outcomes, overlaps);
        }
        newest.release();
        oldest = newest;
    }
    outcomes.extend(oldest.outcomes().await);
    (outcomes, overlaps)
}

impl Clients {
    pub async fn send_pipelines(&self, client: &Client, steps_max: u64) {
        let pipelines_per_keys = (STEPS_PER_KEYS / steps_max) as usize;
        while !self.is_over.get() {
            let generation = (self.record.pipelines.borrow().sent.len() / pipelines_per_keys) as u32;
            let draw = |_| {
                let number = FIRST_KEY + generation * KEYS + world().draw(KEYS.into()) as u32;
                (number, world().chance(75).then(|| self.value()))
            };
            let mut planned: Vec<(u32, Option<u64>)> =
                (0..2 + world().draw(steps_max - 1)).map(draw).collect();
            let has_one_write = planned[0].1.is_some() && world().chance(25);
            if has_one_write {
                let key = planned[0].0;
                planned[1..].fill((key, None));
            }
            let is_chain = !has_one_write && world().chance(25);
            if is_chain {
                let key = planned[0].0;
                planned.fill_with(|| (key, Some(self.value())));
            }
            let command = |(number, piece): &(u32, Option<u64>)| match piece {
                Some(piece) if is_chain => append_by_script(*number, *piece),
                Some(piece) => append(*number, *piece),
                None => Command::Read(Read::Get { key: key(*number) }),
            };
            let commands = planned.iter().map(command).collect();
            let sending = client.with_router(async move |router| {
                if has_one_write {
                    (write_then_read(&router, commands).await, 0)
                } else if is_chain {
                    chain(&router, commands).await
                } else {
                    (router.execute_in_order(commands, None).await, 0)
                }
            });
            let (outcomes, overlaps) = sending.await;
            (0..overlaps).for_each(|_| self.record.count("chained runs answered at once"));
            let steps = planned.into_iter().zip(outcomes).filter_map(|((key, piece), outcome)| {
                self.record.count(if outcome.is_ok() {
                    "pipelined calls answered"
                } else {
                    "pipelined calls failed"
                });
                Some(match (piece, outcome) {
                    (None, outcome) => PipelineStep::Read { key, pieces: pieces(outcome.ok()?) },
                    (Some(piece), Err(error)) if error.is_outcome_unknown() => {
                        PipelineStep::Append { key, piece, is_applied: None }
                    }
                    (Some(piece), outcome) => {
                        PipelineStep::Append { key, piece, is_applied: Some(outcome.is_ok()) }
                    }
                })
            });
            let steps = steps.collect();
            self.record.pipelines.borrow_mut().sent.push(steps);
            tokio::time::sleep(Duration::from_millis(world().draw(PAUSE_MAX_MS))).await;
        }
    }

    /// Reads all keys of the pipelines, after all faults and writes have ended.
    pub async fn read_pipelines(&self, client: &Client) -> Result<(), String> {
        let numbers: BTreeSet<u32> =
            self.record.pipelines.borrow().sent.iter().flatten().map(PipelineStep::key).collect();
        for number in numbers {
            let read = client.execute(Command::Read(Read::Get { key: key(number) })).await;
            let reply =
                read.map_err(|error| format!("key {number} cannot be read after healing: {error}"))?;
            self.record.pipelines.borrow_mut().last.insert(number, pieces(reply));
        }
        Ok(())
    }
}
