//! Pins the bytes of the steps and the rows, which later releases must still read.

use std::collections::BTreeSet;

use dkc_kv::codec::{pack, unpack};
use dkc_kv::operation::CompoundAct;
use dkc_kv::operation::transaction::ReadStamp;
use proptest::collection::vec;
use proptest::proptest;

use super::*;
use crate::rows::KIND_SYSTEM;

/// In `want`, `NS` stands for the default namespace.
fn assert_bytes(bytes: &[u8], want: &str) {
    let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex.concat(), want.replace("NS", "07 64656661756c74").replace(' ', ""));
}

#[test]
fn steps_and_stamps_have_their_golden_bytes() {
    let id = AttemptId { began_ms: 1000, nonce: 2, number: 3, generation: 4 };
    let decided = Decision { other_answers: Some("x".into()), positions: vec![5], ..decision(id) };
    for (step, want) in [
        (TransactionStep::InNamespace { namespace: Namespace::default(), must_be_absent: true }, "00 NS 01"),
        (TransactionStep::Read, "01"),
        (TransactionStep::Prepare { id, decider: k("d"), holds_locks: true }, "02 e807020304 NS 0164 01"),
        (TransactionStep::Decide(decided), "03 e807020304 01 01 NS 0177 0105 010178 08"),
        (TransactionStep::Conclude(None), "04 00"),
        (TransactionStep::Conclude(Some("x".into())), "04 010178"),
        (TransactionStep::Resolve { id, is_committed: true }, "05 e807020304 01"),
        (TransactionStep::Inquire(id), "06 e807020304"),
        (TransactionStep::Forget(id), "07 e807020304"),
    ] {
        let act = Act::from(CompoundAct::Transaction(step));
        let bytes = pack(&act);
        assert_bytes(&bytes, &format!("0e 09 {want}"));
        assert_eq!(unpack::<Act>(&bytes, "action"), Ok(act));
    }
    assert_bytes(&pack(&ReadStamp { position: 1, digest: 2, removed_version: 3 }), "01 02 03");
}

#[test]
fn the_rows_of_transactions_have_their_golden_bytes() {
    let mut group = Group::unused();
    group.write(prepare(5, "del a; get b"));
    group.write(decide(decision(id(6)), "incr d"));
    group.write(step(TransactionStep::Inquire(id(7))));
    for (row, want) in [
        ("\x01x", ""),
        ("\x01g", "01"),
        ("\x01t\0\0\0\0", "05000000 NS 0164 NS 0161 01 0161 010100 01 0162 01 e807 808040"),
        ("\x01u\0\0\0\0", "06000000 NS 0164 01 NS 0177"),
    ] {
        assert_bytes(&group.rows[row.as_bytes()], want);
    }
}

proptest! {
    #[test]
    fn a_transaction_record_takes_the_lowest_free_row_on_running_and_reopened_replicas(attempts in vec(0..6_u64, 1..24)) {
        let (mut group, mut model) = (Group::with(""), [None; 6]);
        for attempt in attempts {
            if let Some(at) = model.iter().position(|used| *used == Some(attempt)) {
                model[at] = None;
                group.apply(vec![resolve(attempt, true), step(TransactionStep::Forget(id(attempt)))]);
            } else {
                *model.iter_mut().find(|used| used.is_none()).unwrap() = Some(attempt);
                let part = prepare(attempt, &format!("incr k{attempt}"));
                group.apply(vec![part, decide(decision(id(attempt)), "incr d")]);
            }
            let want: BTreeSet<_> = (0..model.len()).filter(|at| model[*at].is_some()).collect();
            for prefix in [[KIND_SYSTEM, b't'], [KIND_SYSTEM, b'u']] {
                let rows = group.rows.keys().filter(|row| row.starts_with(&prefix));
                assert_eq!(rows.map(|row| usize::from(row[5])).collect::<BTreeSet<_>>(), want);
            }
        }
    }
}
