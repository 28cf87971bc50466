//! Tests the listing of the keys with a prefix.

use std::cell::Cell;

use dkc_base::ids::Namespace;
use dkc_kv::codec::BadBytes;
use proptest::prelude::*;

use super::*;

/// Counts the rows that scans visit.
struct Counted<'r>(&'r Map, Cell<usize>);

impl Rows for Counted<'_> {
    type Error = BadBytes;

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, BadBytes> {
        Rows::get(self.0, row)
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), BadBytes> {
        self.0.scan(from, &mut |row, value| {
            self.1.update(|count| count + 1);
            visit(row, value)
        })
    }
}

fn replica_with(keys: impl IntoIterator<Item = Key>) -> Replica {
    let store =
        |key| Write::Store { key, mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value: "v".into() };
    let mut replica = Replica::new();
    replica.at(1000, &Vec::from_iter(keys.into_iter().map(store)));
    replica
}

/// Returns the keys of all pages, and the number of visited rows.
fn listed(replica: &Replica, namespace: &Namespace, prefix: &[u8], limit: u32) -> (Vec<Bytes>, usize) {
    let (rows, mut found, mut cursor) =
        (Counted(&replica.rows, Cell::new(0)), Vec::new(), Some(Bytes::new()));
    while let Some(after) = cursor {
        let read = Read::Scan { namespace: namespace.clone(), prefix: prefix.to_vec().into(), after, limit };
        let reply = replica.tablet.read(&rows, &read, u32::MAX).unwrap();
        let Some(Reply::Keys { keys, next }) = reply else { panic!("{reply:?}") };
        found.extend(keys);
        cursor = next;
    }
    (found, rows.1.get())
}

#[test]
fn a_scan_skips_most_rows_of_other_prefixes_and_namespaces() {
    for (name, visited_max) in [("app", 1000), ("{app}", 100)] {
        let [own, other] = [name, "{other}"].map(|name| name.parse::<Namespace>().unwrap());
        let key = |namespace: &Namespace, prefix: &str, number: usize| Key {
            namespace: namespace.clone(),
            bytes: format!("{prefix}{{{}}}{number}", number % 20).into(),
        };
        let wanted = BTreeSet::from_iter((0..40).map(|number| key(&own, "job:", number).bytes));
        let around = (0..4000).flat_map(|n| [key(&own, "a", n), key(&own, "z", n), key(&other, "job:", n)]);
        let replica = replica_with(around.chain((0..40).map(|number| key(&own, "job:", number))));
        let (found, visited) = listed(&replica, &own, b"job:", 7);
        assert_eq!((found.len(), BTreeSet::from_iter(found)), (40, wanted), "{name}");
        assert!(visited <= visited_max, "{name}: {visited} rows");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_scan_lists_exactly_the_keys_with_its_prefix(
        names in proptest::collection::vec((0..3_usize, "[ab]{0,3}", 0..2_u8, 0..30_u8), 0..600),
        prefix in "[ab]{0,3}",
        limit in 1..50_u32,
    ) {
        let namespaces = ["n", "nn", "{n}"].map(|name| name.parse::<Namespace>().unwrap());
        let key = |(namespace, start, tag, end): (usize, String, u8, u8)| Key {
            namespace: namespaces[namespace].clone(),
            bytes: format!("{start}{{{tag}}}{end}").into(),
        };
        let keys = Vec::from_iter(names.into_iter().map(key));
        let replica = replica_with(keys.clone());
        for namespace in &namespaces {
            let is_wanted = |key: &&Key| key.namespace == *namespace && key.bytes.starts_with(prefix.as_bytes());
            let want = BTreeSet::from_iter(keys.iter().filter(is_wanted).map(|key| key.bytes.clone()));
            let (mut found, _) = listed(&replica, namespace, prefix.as_bytes(), limit);
            found.sort();
            prop_assert_eq!(found, Vec::from_iter(want));
        }
    }
}
