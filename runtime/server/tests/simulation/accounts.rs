//! Transfers amounts between accounts in several tablets.
//!
//! An absent account has the balance 0, so the sum is 0 in every state that has only whole transactions. Each
//! transfer also increments a key of its own, its *receipt*, which shows how often it has taken effect.

use std::cell::RefCell;
use std::sync::LazyLock;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SLOTS, slot_of};
use dkc_history::transactions::Status;
use dkc_kv::operation::{Act, KeyAct, SetAnswer, StringAct};
use dkc_kv::{Key, Operation, Operations, Value};
use dkc_platform::simulation::world;
use futures::future::join_all;

use crate::clients::Client;
use crate::record::Record;
use crate::transactions::{send, watch};

pub const ACCOUNTS: usize = 8;
const ACCOUNTS_PER_SLOT: usize = 2;
const AMOUNT_MAX: u64 = 1_000;
/// The share of transfers that use `WATCH`, `GET` and `SET` instead of `INCRBY`.
const WATCH_PERCENT: u64 = 40;

/// The hash tags of the accounts, one in each equal share of the slots. The first and the last account are
/// therefore in different tablets.
static TAGS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let shares = ACCOUNTS / ACCOUNTS_PER_SLOT;
    let share_of = |tag: &str| usize::from(slot_of(&namespace(), tag.as_bytes()).0) * shares / SLOTS as usize;
    let tags = || (0..SLOTS).map(|number| format!("{{{number}}}"));
    (0..shares).map(|share| tags().find(|tag| share_of(tag) == share).expect("a tag")).collect()
});

pub fn namespace() -> Namespace {
    "accounts".parse().expect("a name")
}

/// Returns a key in the slot of this account.
pub fn key_beside(account: usize, name: &str) -> Key {
    Key { namespace: namespace(), bytes: format!("{}{name}", TAGS[account / ACCOUNTS_PER_SLOT]).into() }
}

pub fn account(number: usize) -> Key {
    key_beside(number, &format!("account{number}"))
}

pub fn draw_account() -> usize {
    world().draw(ACCOUNTS as u64) as usize
}

pub fn operation(key: &Key, act: impl Into<Act>) -> Operation {
    Operation { key: key.bytes.clone(), act: act.into() }
}

pub fn increment(key: &Key, by: i64) -> Operation {
    operation(key, StringAct::Increment { by })
}

/// Returns a transaction that watches no key. The tablet of its first operation decides it.
pub fn transaction(all: Vec<Operation>) -> Operations {
    let key = Key { namespace: namespace(), bytes: all[0].key.clone() };
    Operations { key, watched: Some(Vec::new()), all }
}

/// Parses a stored number. Anything else is a violation.
pub fn parse(record: &Record, text: &[u8]) -> i64 {
    String::from_utf8_lossy(text).parse().unwrap_or_else(|_| {
        record.violate(format!("N1: {} is not a number", text.escape_ascii()));
        0
    })
}

/// Returns the numbers in these answers and their arrays. An absent key counts as 0.
pub fn numbers(record: &Record, answers: &[Value]) -> Vec<i64> {
    let mut all = Vec::new();
    for answer in answers {
        match answer {
            Value::Array(elements) => all.extend(numbers(record, elements)),
            Value::Integer(number) => all.push(*number),
            Value::Text(text) => all.push(parse(record, text)),
            Value::Nil => all.push(0),
            other => {
                record.violate(format!("N1: {other:?} is not a number"));
                all.push(0);
            }
        }
    }
    all
}

/// Reads an account with a plain `GET`.
pub async fn balance(client: &Client, record: &Record, number: usize) -> Option<i64> {
    let get = Operations::one(namespace(), operation(&account(number), StringAct::Get));
    numbers(record, &send(client, record, get).await.ok()?).pop()
}

/// Records a violation unless the sum is 0. `source` starts with the label of the guarantee.
pub fn check_sum(record: &Record, source: &str, balances: &[i64]) {
    let sum: i64 = balances.iter().sum();
    if sum != 0 {
        record.violate(format!("{source} has the balances {balances:?}, whose sum is {sum} instead of 0"));
    }
}

/// Returns one `MGET` for each slot, which together read all accounts in order.
fn read_all() -> Vec<Operation> {
    let read_slot = |first: usize| {
        let others = (first + 1..first + ACCOUNTS_PER_SLOT).map(|number| account(number).bytes).collect();
        operation(&account(first), StringAct::GetMany { others })
    };
    (0..ACCOUNTS).step_by(ACCOUNTS_PER_SLOT).map(read_slot).collect()
}

/// Sets a balance. It deletes an empty account, so that transactions keep meeting absent keys.
fn store(number: usize, balance: i64) -> Operation {
    if balance == 0 {
        return operation(&account(number), KeyAct::Delete { others: Vec::new() });
    }
    let value = balance.to_string().into();
    operation(
        &account(number),
        StringAct::Set { value, condition: None, expiry: None, answer: SetAnswer::Okay },
    )
}

/// Keys with the versions that `WATCH` has returned.
type WatchedKeys = Vec<(Bytes, u64)>;

#[derive(Debug)]
struct Transfer {
    from: usize,
    to: usize,
    amount: i64,
    receipt: Key,
    status: Status,
}

/// The transfers of one run.
pub struct Accounts<'r> {
    record: &'r Record,
    transfers: RefCell<Vec<Transfer>>,
}

impl<'r> Accounts<'r> {
    pub fn new(record: &'r Record) -> Accounts<'r> {
        Accounts { record, transfers: RefCell::default() }
    }

    /// Makes one attempt at a random transfer.
    pub async fn transfer(&self, client: &Client) {
        let from = draw_account();
        let to = (from + 1 + world().draw(ACCOUNTS as u64 - 1) as usize) % ACCOUNTS;
        let mut amount = 1 + world().draw(AMOUNT_MAX) as i64;
        let (watched, mut all, event) = if world().chance(WATCH_PERCENT) {
            let Some((watched, [source, target])) = self.watch_and_read(client, from, to).await else {
                return;
            };
            if source != 0 && world().chance(50) {
                amount = source;
            }
            (watched, vec![store(from, source - amount), store(to, target + amount)], "transfers with WATCH")
        } else {
            let all = vec![increment(&account(from), -amount), increment(&account(to), amount)];
            (Vec::new(), all, "transfers with INCRBY")
        };
        let receipt = key_beside(draw_account(), &format!("receipt{}", self.record.now()));
        all.push(increment(&receipt, 1));
        let result =
            send(client, self.record, Operations { watched: Some(watched), ..transaction(all) }).await;
        if let Ok(answers) = &result {
            self.record.count(event);
            if answers.last() != Some(&Value::Integer(1)) {
                self.record
                    .violate(format!("N2: the transfer with {receipt:?} was answered with {answers:?}"));
            }
        }
        let status = result.err().unwrap_or(Status::Committed);
        self.transfers.borrow_mut().push(Transfer { from, to, amount, receipt, status });
    }

    /// Watches both accounts and often a third. Returns the watched versions and the two balances.
    async fn watch_and_read(
        &self,
        client: &Client,
        from: usize,
        to: usize,
    ) -> Option<(WatchedKeys, [i64; 2])> {
        let third = Some(draw_account()).filter(|third| ![from, to].contains(third));
        let keys = [from, to].into_iter().chain(third).map(account);
        let versions = join_all(keys.map(|key| watch(client, self.record, key))).await;
        let watched = versions.into_iter().collect::<Option<_>>()?;
        Some((watched, [balance(client, self.record, from).await?, balance(client, self.record, to).await?]))
    }

    /// Checks the sum with a read-only transaction. Returns the balances, unless the read has failed.
    pub async fn read_sum(&self, client: &Client) -> Option<Vec<i64>> {
        let balances = numbers(self.record, &send(client, self.record, transaction(read_all())).await.ok()?);
        self.record.count("sums read");
        check_sum(self.record, "N1: a read-only transaction", &balances);
        Some(balances)
    }

    /// Checks that each transfer has taken effect as often as its client was told, and that the balances
    /// follow from these transfers. All transfers must have returned.
    pub async fn audit(self, client: &Client) -> Result<(), String> {
        let (record, transfers, mut all) = (self.record, self.transfers.into_inner(), read_all());
        all.extend(transfers.iter().map(|transfer| operation(&transfer.receipt, StringAct::Get)));
        let answers = send(client, record, transaction(all)).await;
        let found = numbers(record, &answers.map_err(|_| "the accounts cannot be read after healing")?);
        let (balances, receipts) = found.split_at(ACCOUNTS);
        let mut expected = [0_i64; ACCOUNTS];
        for (transfer, &times) in transfers.iter().zip(receipts) {
            if !matches!(
                (transfer.status, times),
                (Status::Committed, 1) | (Status::Aborted, 0) | (Status::Unknown, 0 | 1)
            ) {
                record.violate(format!("N2: {transfer:?} has taken effect {times} times"));
            }
            expected[transfer.from] -= transfer.amount * times;
            expected[transfer.to] += transfer.amount * times;
        }
        if balances != expected {
            record.violate(format!("N2: the balances are {balances:?}, but the receipts give {expected:?}"));
        }
        record.count("audits");
        Ok(())
    }
}
