//! Compares a tree with a map and with a vector.

use std::cell::Cell;
use std::collections::BTreeMap;

use proptest::prelude::*;

use super::edit::{CUT_SEPARATOR_BYTES, PAGE_MAX_BYTES, SINGLE_ROW_MAX_BYTES};
use super::*;
use crate::page::PageEdit;

type Read<'a> = ReadPage<'a, 'a, BadBytes>;
type Entries = Vec<(Vec<u8>, Vec<u8>)>;

#[derive(Default)]
struct Stored {
    tree: Tree,
    pages: BTreeMap<u64, Page>,
    reads: Cell<u64>,
    written_bytes: usize,
}

impl PageStore for Stored {
    type Error = BadBytes;

    fn read(&self, number: u64) -> Result<Option<Cow<'_, Page>>, BadBytes> {
        Ok(self.pages.get(&number).map(Cow::Borrowed))
    }

    /// Every third page counts as unchanged, so that edits both copy pages and change them in place.
    fn hold(&mut self, number: u64, _: bool) -> Result<Option<HeldPage>, BadBytes> {
        let Some(page) = self.pages.get(&number) else { return Ok(None) };
        let copy = Page::decode(Bytes::copy_from_slice(page.bytes()))?;
        Ok(Some(if number.is_multiple_of(3) {
            HeldPage::Unchanged(copy)
        } else {
            HeldPage::Changed(number as usize)
        }))
    }

    fn changed(&self, position: usize) -> &Page {
        &self.pages[&(position as u64)]
    }

    fn edit(&mut self, position: usize, edit: &PageEdit<'_>) {
        let mut page = self.pages.remove(&(position as u64)).unwrap();
        page.apply(edit);
        self.write(position as u64, page);
    }

    fn write(&mut self, number: u64, page: Page) {
        assert_eq!(Page::decode(Bytes::copy_from_slice(page.bytes())).as_ref(), Ok(&page));
        self.written_bytes += page.bytes().len();
        self.pages.insert(number, page);
    }

    fn remove(&mut self, number: u64) {
        self.pages.remove(&number);
    }
}

impl Stored {
    fn inspect<T>(&self, inspect: impl FnOnce(&Tree, Read<'_>) -> Result<T, BadBytes>) -> T {
        let read = |number| {
            self.reads.set(self.reads.get() + 1);
            self.read(number)
        };
        inspect(&self.tree, &read).unwrap()
    }

    /// Puts or removes the entry at a target, or puts it before that entry. Returns its previous value.
    fn change(
        &mut self,
        target: Target<'_>,
        is_before: bool,
        item: Option<Item<'_>>,
        is_apart: bool,
    ) -> Option<Vec<u8>> {
        let mut tree = std::mem::take(&mut self.tree);
        let cursor = tree.seek(self, target).unwrap();
        let cursor = if is_before { cursor.before() } else { cursor };
        let old = tree.owned_value_at(&cursor, self).map(Vec::from);
        assert_eq!(tree.value_at(&cursor, |position| self.changed(position)), old.as_deref());
        match item {
            Some(item) if is_apart => tree.put_apart(self, &cursor, item),
            Some(item) => tree.put(self, &cursor, item),
            None => tree.remove(self, &cursor),
        }
        .unwrap();
        self.tree = tree;
        old
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>, is_apart: bool) -> Option<Vec<u8>> {
        self.change(Target::Key(key), false, value.map(|value| (key, value)), is_apart)
    }

    fn entries_from(&self, from: Target<'_>) -> Entries {
        let mut all = Vec::new();
        self.inspect(|tree, read| {
            tree.scan(read, from, &mut |key, value| {
                all.push((key.to_vec(), value.to_vec()));
                true
            })
        });
        all
    }

    /// Checks counts and sizes below a page, and returns the number of pages there.
    fn check_below(&self, page: &Page) -> usize {
        let below = |index| {
            let (child, recorded) =
                (self.inspect(|_, read| Ok(read_child(read, page, index)?.into_owned())), page.child(index));
            assert_eq!(
                (child.entries_before(child.length()), child.bytes().len()),
                (recorded.entries, recorded.bytes)
            );
            assert!(child.length() > 0 && recorded.number < self.tree.next_page);
            assert!(
                recorded.bytes <= PAGE_MAX_BYTES || child.length() <= if child.is_leaf() { 1 } else { 3 }
            );
            1 + self.check_below(&child)
        };
        if page.is_leaf() { 0 } else { (0..page.length()).map(below).sum() }
    }

    fn check(&self, want: &Entries) {
        assert_eq!(self.check_below(&self.tree.root), self.pages.len(), "every page has a parent");
        assert_eq!(self.tree.length(), want.len() as u64);
        assert!(self.entries_from(Target::Rank(0)) == *want);
        let ranks: Vec<Target<'_>> = (0..=want.len() as u64).map(Target::Rank).collect();
        let mut want = want.iter().map(|(key, value)| (&key[..], &value[..]));
        assert!(self.inspect(|tree, read| tree.get_each(read, &ranks, &mut |found| found == want.next())));
    }
}

/// Generates sizes from zero to several pages.
fn size() -> impl Strategy<Value = usize> {
    prop_oneof![4 => 0..40_usize, 4 => 100..700_usize, 1 => 1500..6000_usize]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_tree_with_keys_is_a_map_with_ranks(
        padding in prop_oneof![Just(0_usize), Just(300), Just(3000), Just(5000)],
        is_apart: bool,
        steps in proptest::collection::vec((0..400_u16, proptest::option::weighted(0.7, size())), 1..900),
    ) {
        let (mut stored, mut model) = (Stored::default(), BTreeMap::<Vec<u8>, Vec<u8>>::new());
        // Some keys are short, and some end near the length of a cut separator.
        let padding_of = |number: u16| match number % 8 {
            0 if is_apart => 1,
            1 if is_apart => padding.min(CUT_SEPARATOR_BYTES - 2),
            _ => padding,
        };
        let key_of = |number: u16| {
            [vec![b'k'; padding_of(number)], vec![b'j' + (number % 3) as u8], number.to_string().into()].concat()
        };
        let emptying: Vec<_> = steps.iter().map(|(number, _)| (*number, None)).collect();
        for steps in [steps, emptying] {
            for (step, (number, size)) in steps.into_iter().enumerate() {
                let key = key_of(number);
                let (old, want) = match size.map(|size| vec![step as u8; size]) {
                    Some(value) => (stored.set(&key, Some(&value), is_apart), model.insert(key.clone(), value)),
                    None => (stored.set(&key, None, is_apart), model.remove(&key)),
                };
                prop_assert_eq!(old, want);
                let found = stored.inspect(|tree, read| tree.get(read, Target::Key(&key)));
                prop_assert_eq!(found.as_deref(), model.get(&key).map(Vec::as_slice));
                let rank = model.range(..key.clone()).count();
                prop_assert_eq!(stored.inspect(|tree, read| tree.rank(read, &key)), rank as u64);
                if step % 64 == 0 {
                    let want: Entries = model.clone().into_iter().collect();
                    stored.check(&want);
                    prop_assert!(stored.entries_from(Target::Key(&key)) == want[rank..]);
                }
            }
            stored.check(&model.clone().into_iter().collect());
        }
        prop_assert!(stored.pages.is_empty());
    }

    #[test]
    fn a_tree_without_keys_is_a_vector(
        is_apart: bool,
        steps in proptest::collection::vec((any::<usize>(), 0..5_u8, size()), 1..900),
    ) {
        let (mut stored, mut model) = (Stored::default(), Entries::new());
        for (step, (place, action, size)) in steps.into_iter().enumerate() {
            let (index, value) = (place % (model.len() + 1), vec![step as u8; size]);
            let target = Target::Rank(index as u64);
            if action == 0 && index < model.len() {
                prop_assert_eq!(stored.change(target, false, None, is_apart), Some(model.remove(index).1));
            } else if action == 1 && index < model.len() {
                let old = stored.change(target, false, Some((&[], &value)), is_apart);
                prop_assert_eq!(old, Some(std::mem::replace(&mut model[index].1, value)));
            } else {
                prop_assert_eq!(stored.change(target, true, Some((&[], &value)), is_apart), None);
                model.insert(index, (Vec::new(), value));
            }
            let found = stored.inspect(|tree, read| tree.get(read, target));
            prop_assert_eq!(found.as_deref(), model.get(index).map(|(_, value)| &value[..]));
            if step % 64 == 0 {
                stored.check(&model);
                prop_assert!(stored.entries_from(target) == model[index..]);
            }
        }
        stored.check(&model);
    }
}

#[test]
fn a_lookup_reads_few_pages_and_a_tree_that_shrinks_becomes_one_row_again() {
    let (mut stored, count) = (Stored::default(), 30_000_u32);
    for number in 0..count {
        stored.set(&number.to_be_bytes(), Some(b"value"), false);
        assert!(number as usize > SINGLE_ROW_MAX_BYTES / 18 || stored.pages.is_empty());
    }
    assert_eq!(stored.inspect(|tree, read| tree.rank(read, &12_345_u32.to_be_bytes())), 12_345);
    assert_eq!(stored.reads.get(), 2);
    for number in (0..count).filter(|number| number % 2000 != 0) {
        stored.set(&number.to_be_bytes(), None, false);
    }
    assert_eq!((stored.tree.length(), stored.pages.len()), (15, 0));
}

#[test]
fn long_keys_with_a_common_prefix_are_written_once_and_stay_out_of_inner_pages() {
    let (mut stored, length) = (Stored::default(), 100_000);
    let key_of = |number: u32| [vec![b'k'; length], number.to_be_bytes().to_vec()].concat();
    for number in (0..200).map(|step| step * 77 % 200) {
        stored.set(&key_of(number), Some(b""), true);
        let written = std::mem::take(&mut stored.written_bytes);
        // The second key also moves the first one out of the root.
        assert!(written < length + 10 * PAGE_MAX_BYTES || stored.tree.length() == 2, "{written}");
    }
    assert!(stored.tree.root.bytes().len() <= PAGE_MAX_BYTES);
    stored.check(&(0..200).map(|number| (key_of(number), Vec::new())).collect());
    assert_eq!(stored.inspect(|tree, read| tree.rank(read, &key_of(123))), 123);
}
