//! Transactions that append unique numbers to a few lists and read them, mixed with single commands. The
//! lists have their own namespace, which no other workload uses.

use std::collections::BTreeSet;
use std::time::Duration;

use dkc_history::transactions::{Status, Step, Transaction};
use dkc_kv::operation::{Act, End, ListAct, Span};
use dkc_kv::{Key, Operation, Operations, Reply, Value};
use dkc_platform::simulation::world;

use crate::clients::{Client, Clients, number_of};

/// The number of lists that are in use at one time.
const KEYS: u32 = 3;
/// The number of consecutive lists that share a hash tag. A transaction must stay within one slot. Set this
/// to 1 once it may span tablets.
const KEYS_PER_SLOT: u32 = KEYS;
/// After this many transactions the next lists are used, so that replies stay small.
const TRANSACTIONS_PER_KEYS: usize = 24;
const STEPS_MAX: u64 = 4;
/// The share of transactions that only read, and therefore bypass the log.
const READ_ONLY_PERCENT: u64 = 30;
const PAUSE_MAX_MS: u64 = 80;

fn key(number: u32) -> Key {
    let bytes = format!("{{{}}}list{number}", number / KEYS_PER_SLOT).into();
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

/// Copies the lists in a reply into the steps that read them.
fn fill_reads(steps: &mut [Step], reply: Reply) {
    let answers = match reply {
        Reply::Value(answer) if steps.len() == 1 => vec![answer],
        Reply::Value(Value::Array(answers)) if answers.len() == steps.len() => answers,
        other => panic!("{steps:?} was answered with {other:?}"),
    };
    let number = |element: Value| match element {
        Value::Text(text) => number_of(&text),
        other => panic!("an element is {other:?}"),
    };
    for (step, answer) in steps.iter_mut().zip(answers) {
        match (step, answer) {
            (Step::Append { .. }, Value::Integer(_)) => {}
            (Step::Read { values, .. }, Value::Array(list)) => values.extend(list.into_iter().map(number)),
            (step, other) => panic!("{step:?} was answered with {other:?}"),
        }
    }
}

impl Clients {
    pub async fn send_transactions(&self, client: &Client) {
        while !self.is_over.get() {
            let generation = (self.record.transactions.borrow().len() / TRANSACTIONS_PER_KEYS) as u32;
            let is_read_only = world().draw(100) < READ_ONLY_PERCENT;
            let draw = |_| {
                let key = generation * KEYS + world().draw(KEYS.into()) as u32;
                if is_read_only || world().chance(30) {
                    Step::Read { key, values: Vec::new() }
                } else {
                    Step::Append { key, value: self.value() }
                }
            };
            let steps = (0..=world().draw(STEPS_MAX)).map(draw).collect();
            self.transact(client, steps).await;
            tokio::time::sleep(Duration::from_millis(world().draw(PAUSE_MAX_MS))).await;
        }
    }

    /// Reads all lists of the transactions, after all faults and writes have ended.
    pub async fn read_transaction_lists(&self, client: &Client) -> Result<(), String> {
        let generations: BTreeSet<u32> =
            self.record.transactions.borrow().iter().map(|sent| sent.steps[0].key() / KEYS).collect();
        for generation in generations {
            let keys = generation * KEYS..(generation + 1) * KEYS;
            let steps = keys.clone().map(|key| Step::Read { key, values: Vec::new() }).collect();
            if self.transact(client, steps).await != Status::Committed {
                return Err(format!("lists {keys:?} cannot be read after healing"));
            }
        }
        Ok(())
    }

    /// Sends several steps as a transaction, or one step as a plain command, and records the result.
    async fn transact(&self, client: &Client, mut steps: Vec<Step>) -> Status {
        let watched = (steps.len() > 1).then(Vec::new);
        let all = steps.iter().map(operation).collect();
        let command = Operations { key: key(steps[0].key()), watched, all }.into_command();
        let begin = self.record.now();
        let result = client.with_router(|router| async move { router.execute(command).await }).await;
        let end = self.record.now();
        let (status, counter) = match result {
            Ok(reply) => {
                fill_reads(&mut steps, reply);
                (Status::Committed, "transactions committed")
            }
            Err(error) if error.is_outcome_unknown() => (Status::Unknown, "transactions of unknown outcome"),
            Err(_) => (Status::Aborted, "transactions refused"),
        };
        self.record.count(counter);
        self.record.transactions.borrow_mut().push(Transaction { begin, end, steps, status });
        status
    }
}
