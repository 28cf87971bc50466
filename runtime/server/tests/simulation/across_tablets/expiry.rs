//! Checks N3 with counters that may expire while they are locked. A transaction must leave the value and the
//! expiry time that it has reported to its client.

use dkc_kv::operation::{KeyAct, StringAct};
use dkc_kv::{Expiry, Key, Operation, Value};
use dkc_platform::simulation::world;

use crate::accounts::{draw_account, increment, key_beside, numbers, operation, transaction};
use crate::clients::Client;
use crate::record::Record;
use crate::transactions::send;

/// The longest time to live. It lasts for a few transactions.
const TTL_MAX_MS: u64 = 80;
/// The numbers that [`inspect`] finds for an absent key.
const ABSENT: [i64; 2] = [0, -2];

/// Reads a counter's value and its expiry time.
fn inspect(key: &Key) -> Vec<Operation> {
    vec![operation(key, StringAct::Get), operation(key, KeyAct::ExpiresAt { in_seconds: false })]
}

/// Increments a counter, optionally sets its time to live, and inspects it.
pub fn update(key: &Key, ttl_ms: Option<u64>) -> Vec<Operation> {
    let expire = |ttl_ms| operation(key, KeyAct::Expire { expiry: Expiry::After(ttl_ms), condition: None });
    [increment(key, 1)].into_iter().chain(ttl_ms.map(expire)).chain(inspect(key)).collect()
}

/// Compares a counter with the answers of a committed transaction that ended with its [`update`]. Returns
/// `None` if it cannot be read.
pub async fn compare(client: &Client, record: &Record, key: &Key, answers: &[Value]) -> Option<()> {
    let reported = numbers(record, &answers[answers.len() - ABSENT.len()..]);
    let found = numbers(record, &send(client, record, transaction(inspect(key))).await.ok()?);
    if found == reported {
        record.count("expiring keys compared");
    } else if found == ABSENT && reported[1] > 0 {
        record.count("keys expired");
    } else {
        record.violate(format!("N3: {key:?} has the value and expiry {found:?} instead of {reported:?}"));
    }
    Some(())
}

/// Creates two expiring counters, and increments them again at about the time at which they expire.
pub async fn use_expiring_keys(client: &Client, record: &Record) {
    let [first, last] = [(); 2].map(|()| key_beside(draw_account(), &format!("expiring{}", record.now())));
    for ttl_ms in [Some(1 + world().draw(TTL_MAX_MS)), None] {
        let all = [update(&first, ttl_ms), update(&last, ttl_ms)].concat();
        // A transaction with an unknown outcome could change the counters at any later time.
        let Ok(answers) = send(client, record, transaction(all)).await else { return };
        compare(client, record, &last, &answers).await;
    }
}
