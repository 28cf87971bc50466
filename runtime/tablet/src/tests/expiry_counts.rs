//! Tests the counts of expiring and expired keys. `model` also checks them after random batches.

use dkc_kv::expiry_counts::ExpiryCounts;

use super::*;
use crate::expiry_census::COUNTED_PER_READ_MAX;
use crate::rows::{split_data_row, split_expiry_row};

impl Replica {
    fn expiry_counts(&self, namespace: &Namespace) -> ExpiryCounts {
        let read = Read::Expiring { namespace: namespace.clone() };
        ExpiryCounts::from_reply(&self.tablet.read(&self.rows, &read, u32::MAX).unwrap().unwrap()).unwrap()
    }

    /// Compares the counts of every namespace with its expiry rows.
    pub(super) fn check_expiry_counts(&self) {
        for namespace in self.tablet.namespaces() {
            let rows = self.rows.keys().filter(|row| row[0] == KIND_EXPIRY);
            let times: Vec<u128> = rows
                .map(|row| split_expiry_row(row).unwrap())
                .filter(|(_, data_row)| split_data_row(data_row).unwrap().0 == namespace.as_str())
                .map(|(at_ms, _)| at_ms.into())
                .collect();
            let counts = self.expiry_counts(namespace);
            let want = (times.len() as u64, times.iter().sum(), false);
            assert_eq!((counts.expiring, counts.sum_ms, counts.is_partial), want, "{namespace}");
        }
    }
}

fn expiring(number: usize, at_ms: u64) -> Write {
    store(&format!("k{number}"), StoreMode::Set, "v", Expiry::At(at_ms))
}

#[test]
fn a_count_that_takes_several_reads_includes_the_writes_between_them() {
    let (mut replica, count) = (Replica::new(), 2 * COUNTED_PER_READ_MAX + 5);
    let writes: Vec<Write> = (0..count).map(|number| expiring(number, 1000 + number as u64)).collect();
    writes.chunks(1000).for_each(|writes| drop(replica.at(1, writes)));
    let first = replica.expiry_counts(&Namespace::default());
    assert_eq!((first.expiring, first.is_partial), (COUNTED_PER_READ_MAX as u64, true));
    // Keys move from the counted rows to the others and back, and some lose their expiry time.
    replica.at(1, &[expiring(0, 900_000), expiring(count - 1, 500), set("k1", "v"), set("k20000", "v")]);
    assert!(replica.expiry_counts(&Namespace::default()).is_partial);
    replica.check_expiry_counts();
    assert_eq!(replica.expiry_counts(&Namespace::default()).expiring, count as u64 - 2);
}

#[test]
fn an_expired_key_counts_once_whether_it_is_removed_or_overwritten() {
    let mut replica = Replica::new();
    replica.at(1, &[expiring(0, 10), expiring(1, 10), expiring(2, 10), expiring(3, 5020)]);
    replica.at(2, &[Write::Delete { key: k("k2"), version: None }]);
    replica.at(20, &[set("k0", "new")]);
    replica.remove_all_due();
    let counts = replica.expiry_counts(&Namespace::default());
    assert_eq!((counts.expired, counts.expiring, counts.average_ttl_ms(20)), (2, 1, 5000));
}
