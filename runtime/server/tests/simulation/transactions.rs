//! Transactions that append unique numbers to a few lists and read them, mixed with single commands. The
//! lists have their own namespace, which no other workload uses. Its transactions span tablets.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkc_history::transactions::{Status, Step, Transaction};
use dkc_kv::operation::{Act, End, ListAct, Span};
use dkc_kv::{Key, Operation, Operations, Reply, Value};
use dkc_platform::simulation::world;

use crate::clients::{Client, Clients, number_of, pause};
use crate::record::Record;

/// The number of lists that are in use at one time.
const KEYS: u32 = 4;
/// The first of these lists share a slot. Each other list has its own.
const KEYS_IN_ONE_SLOT: u32 = 2;
/// The share of transactions that use only the lists of that slot.
const ONE_SLOT_PERCENT: u64 = 25;
/// The share of the writing transactions that also watch a list.
const WATCH_PERCENT: u64 = 25;
/// After this many transactions the next lists are used, so that replies stay small.
const TRANSACTIONS_PER_KEYS: usize = 24;
const STEPS_MAX: u64 = 4;
/// The share of transactions that only read, and therefore bypass the log.
const READ_ONLY_PERCENT: u64 = 30;
const PAUSE_MAX_MS: u64 = 80;

fn key(number: u32) -> Key {
    let tag = if number % KEYS < KEYS_IN_ONE_SLOT { number - number % KEYS } else { number };
    let bytes = format!("{{{tag}}}list{number}").into();
    Key { namespace: "transactions".parse().expect("a name"), bytes }
}

fn operation(step: &Step) -> Operation {
    let act = match step {
        Step::Append { value, .. } => ListAct::Push {
            end: End::Right,
            elements: vec![value.to_string().into()],
            only_if_present: false,
        },
        Step::Read { .. } => ListAct::Range { span: Span { start: 0, end: -1 } },
    };
    Operation { key: key(step.key()).bytes, act: Act::List(act) }
}

/// Copies the lists in the answers into the steps that read them. Returns `None` if an answer does not fit.
fn fill_reads(steps: &mut [Step], answers: &[Value]) -> Option<()> {
    let number = |element: &Value| match element {
        Value::Text(text) => Some(number_of(text)),
        _ => None,
    };
    for (step, answer) in steps.iter_mut().zip(answers) {
        match (step, answer) {
            (Step::Append { .. }, Value::Integer(_)) => {}
            (Step::Read { values, .. }, Value::Array(list)) => {
                *values = list.iter().map(number).collect::<Option<_>>()?;
            }
            _ => return None,
        }
    }
    Some(())
}

/// Sends a command or a transaction. Returns one answer for each operation, or the status if it is not
/// `Committed`. Any error in the reply is a violation, because clients must never see a conflict.
pub async fn send(client: &Client, record: &Record, operations: Operations) -> Result<Vec<Value>, Status> {
    let command = operations.clone().into_command();
    let result = client.with_router(|router| async move { router.execute(command).await }).await;
    tracing::debug!(?operations, ?result, "transaction ended");
    let is_valid = |answer: &Value| !matches!(answer, Value::Fault(_) | Value::Error(_));
    match (result, &operations.watched) {
        (Ok(Reply::Value(answer)), None) if is_valid(&answer) => Ok(vec![answer]),
        (Ok(Reply::Value(Value::Array(answers))), Some(_))
            if answers.len() == operations.all.len() && answers.iter().all(is_valid) =>
        {
            Ok(answers)
        }
        (Ok(Reply::Value(Value::NilArray)), Some(watched)) if !watched.is_empty() => {
            record.count("transactions aborted by a watched key");
            Err(Status::Aborted)
        }
        (Ok(Reply::Value(error)), Some(_)) if error == Value::error(dkc_kv::WATCH_LOST) => {
            record.count("transactions that lost their watch");
            Err(Status::Aborted)
        }
        (Ok(other), _) => {
            record.violate(format!("N1: {other:?} is the reply to {operations:?}"));
            Err(Status::Unknown)
        }
        (Err(error), _) if error.is_outcome_unknown() => Err(Status::Unknown),
        (Err(_), _) => Err(Status::Aborted),
    }
}

/// Watches a key, and returns its entry for `Operations::watched`.
pub async fn watch(client: &Client, record: &Record, key: Key) -> Option<(Bytes, u64)> {
    let reply =
        client.execute(Operations::watch(key.namespace, key.bytes.clone()).into_command()).await.ok()?;
    if let Reply::Value(Value::Array(answers)) = &reply
        && let [Value::Integer(version)] = answers[..]
    {
        return Some((key.bytes, version as u64));
    }
    record.violate(format!("N1: {reply:?} is the reply to WATCH"));
    None
}

/// A list that was watched and then read. A transaction commits only if the list is unchanged, so its history
/// includes that read.
struct WatchedList {
    version: (Bytes, u64),
    read: Step,
}

impl Clients {
    pub async fn send_transactions(&self, client: &Client) {
        while !self.is_over.get() {
            self.send_transaction(client).await;
            pause(PAUSE_MAX_MS).await;
        }
    }

    /// Sends one random transaction or plain command.
    pub async fn send_transaction(&self, client: &Client) {
        let generation = (self.record.transactions.borrow().len() / TRANSACTIONS_PER_KEYS) as u32;
        let is_read_only = world().chance(READ_ONLY_PERCENT);
        let keys = if world().chance(ONE_SLOT_PERCENT) { KEYS_IN_ONE_SLOT } else { KEYS };
        let draw_key = || generation * KEYS + world().draw(keys.into()) as u32;
        let draw = |_| {
            if is_read_only || world().chance(30) {
                Step::Read { key: draw_key(), values: Vec::new() }
            } else {
                Step::Append { key: draw_key(), value: self.value() }
            }
        };
        let steps: Vec<Step> = (0..=world().draw(STEPS_MAX)).map(draw).collect();
        let watches =
            steps.iter().any(|step| matches!(step, Step::Append { .. })) && world().chance(WATCH_PERCENT);
        let watched = if watches { self.watch_list(client, draw_key()).await } else { None };
        self.transact(client, steps, watched).await;
    }

    async fn watch_list(&self, client: &Client, number: u32) -> Option<WatchedList> {
        let version = watch(client, &self.record, key(number)).await?;
        let steps = vec![Step::Read { key: number, values: Vec::new() }];
        Some(WatchedList { version, read: self.transact(client, steps, None).await?.pop()? })
    }

    /// Reads all lists of the transactions, after all faults and writes have ended.
    pub async fn read_transaction_lists(&self, client: &Client) -> Result<(), String> {
        let generations: BTreeSet<u32> =
            self.record.transactions.borrow().iter().map(|sent| sent.steps[0].key() / KEYS).collect();
        for generation in generations {
            let keys = generation * KEYS..(generation + 1) * KEYS;
            let steps = keys.clone().map(|key| Step::Read { key, values: Vec::new() }).collect();
            if self.transact(client, steps, None).await.is_none() {
                return Err(format!("lists {keys:?} cannot be read after healing"));
            }
        }
        Ok(())
    }

    /// Sends several steps as a transaction, or one step as a plain command, and records the result.
    /// Returns the steps with the lists that they have read, if they have committed.
    async fn transact(
        &self,
        client: &Client,
        mut steps: Vec<Step>,
        list: Option<WatchedList>,
    ) -> Option<Vec<Step>> {
        let (version, read) = list.map(|list| (list.version, list.read)).unzip();
        let watched = (steps.len() > 1 || version.is_some()).then(|| Vec::from_iter(version));
        let all = steps.iter().map(operation).collect();
        let begin = self.record.now();
        let result = send(client, &self.record, Operations { key: key(steps[0].key()), watched, all }).await;
        let end = self.record.now();
        if let Ok(answers) = &result
            && fill_reads(&mut steps, answers).is_none()
        {
            self.record.violate(format!("N1: {steps:?} was answered with {answers:?}"));
        }
        let status = result.err().unwrap_or(Status::Committed);
        self.record.count(match status {
            Status::Committed => "transactions committed",
            Status::Unknown => "transactions of unknown outcome",
            Status::Aborted => "transactions refused",
        });
        let recorded = read.into_iter().chain(steps.iter().cloned()).collect();
        self.record.transactions.borrow_mut().push(Transaction { begin, end, steps: recorded, status });
        (status == Status::Committed).then_some(steps)
    }
}
