//! Checks N1: transactions and single commands on several keys are strictly serializable.

use dkc_history::{Report, transactions};

use crate::record::Record;

pub fn check(record: &Record, _: &Report) -> Vec<String> {
    let anomaly = transactions::check(&record.transactions.borrow()).err();
    let commands = record.commands.borrow().check();
    if commands.as_ref().is_ok_and(|undecided| *undecided > 0) {
        record.count("seeds with an undecided group of keys");
    }
    anomaly.into_iter().map(|anomaly| anomaly.explanation).chain(commands.err()).collect()
}
