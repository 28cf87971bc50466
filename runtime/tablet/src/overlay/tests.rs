//! Compares the overlay with a model that has one map for the finished commands and one for the running
//! command. Both must give the same rows and sizes, because the sizes decide whether a command fails (R1).

use proptest::prelude::*;

use super::*;
use crate::page::Child;

type Writes = Vec<(Vec<u8>, Option<Bytes>)>;

fn writes() -> impl Strategy<Value = Writes> {
    let value = proptest::option::of((0..4_usize).prop_map(|length| Bytes::from(vec![7; length])));
    proptest::collection::vec(((0..40_u8).prop_map(|row| vec![row]), value), 0..30)
}

fn size_bytes(rows: &Changes) -> usize {
    rows.iter().map(|(row, value)| ROW_COST_BYTES + row.len() + value.as_ref().map_or(0, Bytes::len)).sum()
}

fn rows_from(overlay: &Overlay, from: &[u8]) -> Changes {
    let rows =
        Vec::from_iter(overlay.rows_from(from).map(|(row, content)| (row.clone(), content.shared_value())));
    assert!(rows.is_sorted_by(|left, right| left.0 < right.0));
    rows.into_iter().collect()
}

fn page_in<'o>(overlay: &'o Overlay, row: &[u8]) -> &'o Page {
    overlay.page(overlay.find(row).unwrap().0)
}

fn edit_row(overlay: &mut Overlay, row: &[u8], edit: &PageEdit<'_>) {
    match overlay.find(row) {
        Some((at, _)) => overlay.edit_page(at, edit),
        None => overlay.write_page(row, Page::new(0, &[]).edited(edit)),
    }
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
                prop_assert!(!scans || rows_from(&overlay, &[from]).iter().eq(changed.range(vec![from]..)));
            }
            prop_assert!((0..40).all(|row| overlay.get(&[row]).map(Content::shared_value).as_ref() == changed.get(&vec![row])));
            if is_kept {
                overlay.commit();
                committed = changed;
            } else {
                overlay.roll_back();
            }
        }
        prop_assert_eq!(&rows_from(&overlay, &[]), &committed);
        prop_assert_eq!(overlay.committed_bytes(), size_bytes(&committed));
        prop_assert_eq!(overlay.into_changes(), committed);
    }

    #[test]
    fn an_edited_page_counts_and_rolls_back_like_its_bytes(
        commands in proptest::collection::vec((proptest::collection::vec((0..3_u8, 0..9_usize, 0..3_usize), 0..9), 0..3), 0..9),
    ) {
        let (mut edited, mut written) = (Overlay::default(), Overlay::default());
        for (edits, ending) in commands {
            // With ending 0, the edits belong to no command.
            [&mut edited, &mut written].into_iter().filter(|_| ending > 0).for_each(Overlay::begin);
            for (row, length, replaced) in edits {
                let page = edited.find(&[row]).map_or(Page::new(0, &[]), |(at, _)| edited.page(at).clone());
                let item = [(&[row][..], &[7; 9][..length])];
                let start = page.length().min(length % 2);
                let (range, new) = (start..page.length().min(start + replaced), &item[..length.min(1)]);
                let edit = match page.items(range.clone()).collect::<Vec<_>>()[..] {
                    [(_, old)] if old.len() == length => {
                        PageEdit::Overwrite(page.value_range(start).start, &[8; 9][..length])
                    }
                    _ => PageEdit::Splice(range, new),
                };
                written.insert(vec![row], Some(page.edited(&edit).into_bytes()));
                edit_row(&mut edited, &[row], &edit);
                let [ours, theirs] = [&edited, &written].map(|it| (it.pending_bytes(), it.committed_bytes(), it.writes()));
                prop_assert_eq!(ours, theirs);
            }
            [&mut edited, &mut written].into_iter().for_each(if ending == 1 { Overlay::roll_back } else { Overlay::commit });
            prop_assert_eq!(rows_from(&edited, &[]), rows_from(&written, &[]));
        }
        prop_assert_eq!(edited.into_changes(), written.into_changes());
    }
}

#[test]
fn a_command_copies_the_page_of_an_earlier_one_only_after_many_edits() {
    let mut overlay = Overlay::default();
    overlay.write_page(b"row", Page::new(0, &[(b"key", b"0")]));
    let address = |overlay: &Overlay| page_in(overlay, b"row").bytes().as_ptr();
    let before = address(&overlay);
    overlay.begin();
    let mut edit = |value: &[u8]| {
        edit_row(&mut overlay, b"row", &PageEdit::Splice(0..1, &[(b"key", value)]));
        address(&overlay)
    };
    assert!((0..INVERSE_EDITS_MAX).all(|_| edit(b"1") == before));
    let [first, second] = [b"2", b"3"].map(|value| edit(value));
    assert!(first != before && second == first);
    assert_eq!(overlay.undo.len(), INVERSE_EDITS_MAX + 1);
    overlay.roll_back();
    assert_eq!(page_in(&overlay, b"row").item(0).1, b"0");
}

#[test]
fn a_rollback_undoes_edits_of_children_and_a_later_removal() {
    let child = |entries| Child { number: 7, entries, bytes: 100 };
    let (mut overlay, page) = (Overlay::default(), Page::new(1, &[(b"", &child(1).encode())]));
    overlay.write_page(b"row", page.clone());
    overlay.begin();
    for entries in [2, 3] {
        edit_row(
            &mut overlay,
            b"row",
            &PageEdit::Overwrite(page.value_range(0).start, &child(entries).encode()),
        );
    }
    overlay.insert(b"row".to_vec(), None);
    overlay.roll_back();
    assert_eq!(page_in(&overlay, b"row"), &page);
}
