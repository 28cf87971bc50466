//! Checks N1: transactions and single commands on several keys are strictly serializable.

use dkc_history::{Report, transactions};

use crate::record::Record;

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let anomaly = transactions::check(&record.transactions.borrow()).err();
    anomaly.into_iter().map(|anomaly| anomaly.explanation).collect()
}
