//! Compares the overlay with the design of release 0.4.0, which has one map for the finished commands and one
//! for the running command. Both must give the same rows and sizes, because the sizes decide whether a
//! command fails (R1).

use proptest::prelude::*;

use super::*;

type Writes = Vec<(Vec<u8>, Option<Bytes>)>;

fn writes() -> impl Strategy<Value = Writes> {
    let value = proptest::option::of((0..4_usize).prop_map(|length| Bytes::from(vec![7; length])));
    proptest::collection::vec(((0..40_u8).prop_map(|row| vec![row]), value), 0..30)
}

fn size_bytes(rows: &Changes) -> usize {
    rows.iter().map(|(row, value)| ROW_COST_BYTES + row.len() + value_bytes(value)).sum()
}

proptest! {
    #[test]
    fn an_overlay_reads_like_one_map_and_a_rollback_leaves_no_trace(
        commands in proptest::collection::vec((writes(), writes(), any::<(bool, bool)>()), 0..6),
        from in 0..40_u8,
    ) {
        let (mut overlay, mut committed) = (Overlay::default(), Changes::new());
        for (outside, inside, (is_kept, scans)) in commands {
            committed.extend(outside.clone());
            overlay.extend(outside);
            overlay.begin();
            let (mut changed, mut pending) = (committed.clone(), Changes::new());
            for (row, value) in inside {
                changed.insert(row.clone(), value.clone());
                pending.insert(row.clone(), value.clone());
                overlay.insert(row, value);
                prop_assert_eq!(overlay.pending_bytes(), size_bytes(&pending));
                prop_assert_eq!(overlay.committed_bytes(), size_bytes(&committed));
                prop_assert!(!scans || overlay.rows_from(&[from]).eq(changed.range(vec![from]..)));
            }
            prop_assert!((0..40).all(|row| overlay.get(&[row]) == changed.get(&vec![row])));
            if is_kept {
                overlay.commit();
                committed = changed;
            } else {
                overlay.roll_back();
            }
        }
        prop_assert!(overlay.rows_from(&[]).eq(&committed));
        prop_assert_eq!(overlay.committed_bytes(), size_bytes(&committed));
        prop_assert_eq!(overlay.into_changes(), committed);
    }
}

#[test]
fn only_a_row_that_was_written_as_a_page_is_read_without_validation() {
    let (mut overlay, page) = (Overlay::default(), Page::new(0, &[(b"key", b"value")]));
    overlay.insert(b"row".to_vec(), Some("no page".into()));
    overlay.begin();
    overlay.insert_page(b"row", Some(page.clone()));
    assert_eq!(overlay.page(b"row").map(Result::unwrap), Some(Some(page)));
    overlay.roll_back();
    assert!(matches!(overlay.page(b"row"), Some(Err(_))));
}
