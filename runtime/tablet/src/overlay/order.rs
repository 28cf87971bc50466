//! Sorts the changed rows of a batch. Rows of one kind share a long prefix, especially in a one-slot
//! namespace, which makes comparisons of whole rows slow.

/// The kind of a row is its first byte. Greater bytes count as the last kind.
const KINDS: usize = 16;

fn kind_of(row: &[u8]) -> usize {
    row.first().map_or(0, |kind| usize::from(*kind).min(KINDS - 1))
}

/// Returns the positions of the items in the bytewise order of their rows.
pub(crate) fn sorted_positions<T>(items: &[T], row_of: impl Fn(&T) -> &[u8]) -> Vec<usize> {
    let mut prefixes: [Option<&[u8]>; KINDS] = [None; KINDS];
    for row in items.iter().map(&row_of) {
        let prefix = prefixes[kind_of(row)].get_or_insert(row);
        if !row.starts_with(prefix) {
            *prefix = &prefix[..prefix.iter().zip(row).take_while(|(one, other)| one == other).count()];
        }
    }
    // The kind and the seven bytes after its prefix decide most comparisons.
    let summary = |row: &[u8]| {
        let rest = row[prefixes[kind_of(row)].map_or(0, <[u8]>::len)..].iter().chain(&[0; 7]).take(7);
        rest.fold(kind_of(row) as u64, |number, byte| number << 8 | u64::from(*byte))
    };
    let mut order = Vec::from_iter(items.iter().map(|item| summary(row_of(item))).zip(0..));
    order.sort_unstable_by_key(|(summary, _)| *summary);
    for tied in order.chunk_by_mut(|one, other| one.0 == other.0).filter(|tied| tied.len() > 1) {
        tied.sort_unstable_by_key(|(_, at)| row_of(&items[*at]));
    }
    order.into_iter().map(|(_, at)| at).collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_are_sorted_bytewise(rows in vec(vec(prop_oneof![0..2_u8, 14..18_u8], 0..12), 0..40), shared in 0..9_usize) {
            let rows = Vec::from_iter(rows.iter().map(|row| [&row[..row.len().min(1)], &[7; 9][..shared], row].concat()));
            let sorted = Vec::from_iter(sorted_positions(&rows, |row| row).into_iter().map(|at| &rows[at]));
            prop_assert!(sorted.is_sorted() && sorted.len() == rows.len());
        }
    }
}
