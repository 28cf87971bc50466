//! Compares the loading of a table with a `set` of each record.

use bytes::BytesMut;
use dkc_cluster::ring::{SlotId, slot_of};
use proptest::prelude::*;

use super::*;
use crate::evaluation::Evaluation;
use crate::evaluation::tests::Lines;
use crate::table::{DECLINED, LOADED, TableRecord, UNSUPPORTED};

fn encoded(sets: &[Write]) -> Bytes {
    let mut table = BytesMut::new();
    for set in sets {
        let Write::Store { key, flags, expiry, value, .. } = set else { panic!("{set:?}") };
        let expires_at_ms = if let Expiry::At(at_ms) = expiry { Some(*at_ms) } else { None };
        TableRecord { key: &key.bytes, value, flags: *flags, expires_at_ms }.encode(&mut table);
    }
    table.freeze()
}

fn load(key: Key, table: Bytes, keeps_existing: bool) -> Write {
    Write::LoadTable { key, table, keeps_existing }
}

fn sorted(mut sets: Vec<Write>) -> Vec<Write> {
    sets.sort_by_key(|set| set.key().map(crate::rows::data_row));
    sets
}

/// Half of the keys share a slot.
fn name(number: u8) -> String {
    if number.is_multiple_of(2) { format!("{{tag}}{number}") } else { number.to_string() }
}

fn set_until((number, at_ms): (u8, Option<u64>)) -> Write {
    let value = "v".repeat(usize::from(number % 5));
    store(&name(number), StoreMode::Set, &value, at_ms.map_or(Expiry::Never, Expiry::At))
}

fn other_writes() -> impl Strategy<Value = Vec<Write>> {
    let add = |number| {
        let operation =
            Operation { key: name(number).into(), act: Act::Set(SetAct::Add { members: vec!["m".into()] }) };
        Write::Operations(Box::new(Operations::one(Namespace::default(), operation)))
    };
    let write = prop_oneof![
        (0..60_u8, proptest::option::of(0..40_u64)).prop_map(set_until),
        (0..60_u8).prop_map(add),
        (0..60_u8).prop_map(|number| Write::Delete { key: k(&name(number)), version: None }),
        Just(Write::Flush { namespace: Namespace::default(), after_ms: 0 }),
    ];
    proptest::collection::vec(write, 0..4)
}

proptest! {
    #[test]
    fn a_table_leaves_the_same_rows_as_a_set_of_each_record(
        records in proptest::collection::btree_map(0..60_u8, proptest::option::of(0..40_u64), 1..50),
        earlier in other_writes(),
        before in other_writes(),
        after in other_writes(),
    ) {
        let sets = sorted(records.into_iter().map(set_until).collect());
        let [loaded, written] = [vec![load(k("a"), encoded(&sets), false)], sets].map(|writes| {
            let mut replica = Replica::new();
            replica.tablet.start_with_next_batch(Capability::LargeElements);
            replica.at(10, &earlier);
            replica.at(20, &[&before[..], &writes[..], &after[..]].concat());
            let (rows, changed) = (replica.rows.clone(), replica.changed.take());
            replica.at(30, &[]);
            replica.remove_all_due();
            (rows, changed, replica.rows)
        });
        prop_assert_eq!(loaded, written);
    }

    #[test]
    fn a_table_that_keeps_existing_keys_is_loaded_only_if_an_add_of_each_would_succeed(
        numbers in proptest::collection::btree_set(0..60_u8, 1..40),
        earlier in other_writes(),
        before in other_writes(),
    ) {
        let sets = sorted(numbers.iter().map(|number| set_until((*number, None))).collect());
        let [mut replica, mut oracle] = [(); 2].map(|()| {
            let mut replica = Replica::new();
            replica.tablet.start_with_next_batch(Capability::BASELINE);
            replica.at(10, &earlier);
            replica
        });
        let adds = numbers.iter().map(|number| store(&name(*number), StoreMode::Add, "v", Expiry::Never));
        let added = oracle.at(20, &Vec::from_iter(before.iter().cloned().chain(adds)));
        let are_new = !added[before.len()..].contains(&Outcome::Reply(Reply::NotStored));

        let writes = before.iter().cloned().chain([load(k("a"), encoded(&sets), true), set("later", "1")]);
        let items = writes.map(|write| Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write });
        let batch = Batch { now_ms: 20, epoch: replica.tablet.state.epoch, items: items.collect() };
        let evaluated = Evaluation::new(&replica.tablet, &batch, 7).run(&replica.rows, &batch, &Lines).unwrap();
        let logged = Batch::decode(&evaluated.batch.encode()).unwrap();
        prop_assert!(!logged.is_void_at(7) && logged.is_void_at(8));
        prop_assert!(logged.items.iter().all(|item| !item.needs_evaluation()));
        prop_assert_eq!(logged.items.len(), before.len() + 1 + usize::from(evaluated.has_fence));
        let outcomes = replica.at(20, &Vec::from_iter(logged.items.into_iter().map(|item| item.write)));
        prop_assert_eq!(&outcomes[before.len()], &Outcome::Reply(if are_new { LOADED } else { DECLINED }));
    }
}

#[test]
fn a_table_that_the_tablet_cannot_take_stores_nothing() {
    let sets = sorted(vec![set("a", "1"), set("b", "2"), set("c", "3")]);
    let key = sets[1].key().unwrap().clone();
    let mut replica = Replica::new();
    let slots = SlotId(0)..=slot_of(&key.namespace, &key.bytes);
    replica.tablet = Tablet::open(&replica.rows, VALUE_MAX_BYTES, slots).unwrap();
    let check = |replica: &mut Replica, table: Bytes, reply: Reply, keys: usize| {
        assert_eq!(replica.at(1, &[load(key.clone(), table, false)]), [Outcome::Reply(reply)]);
        assert_eq!(replica.rows_of(KIND_DATA), keys);
    };
    let valid = encoded(&sets[..2]);
    check(&mut replica, valid.clone(), UNSUPPORTED, 0);
    replica.tablet.start_with_next_batch(Capability::LargeElements);
    let too_large = set(std::str::from_utf8(&key.bytes).unwrap(), &"v".repeat(VALUE_MAX_BYTES + 1));
    for table in [
        encoded(&sets),
        encoded(&[sets[1].clone(), sets[0].clone()]),
        encoded(&[sets[0].clone(), sets[0].clone()]),
        encoded(&[sets[0].clone(), too_large]),
        valid.slice(..valid.len() - 1),
    ] {
        check(&mut replica, table, DECLINED, 0);
    }
    check(&mut replica, valid, LOADED, 2);
}
