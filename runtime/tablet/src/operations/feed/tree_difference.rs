//! Finds the entries in which two versions of a collection's tree differ. The work depends on the number of
//! changed pages, not on the size of the collection.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_kv::change::Element;
use dkc_kv::codec::BadBytes;

use crate::page::{Item, Page};
use crate::tree::ReadPage;

const BEFORE: usize = 0;
const AFTER: usize = 1;

/// A tree before and after one log entry.
pub(crate) struct TreeVersions {
    pub roots: [Page; 2],
    /// The pages that the entry wrote or removed, by number.
    pub pages: BTreeMap<u64, [Option<Page>; 2]>,
}

/// A stretch of a list: the elements of changed leaves, followed by a subtree that has not changed.
#[derive(Default)]
struct Span {
    elements: Vec<Bytes>,
    /// The subtree's page number and its number of elements.
    unchanged: Option<(u64, u64)>,
}

impl TreeVersions {
    fn changed_leaf_items(&self, side: usize) -> Vec<Item<'_>> {
        let pages = self.pages.values().filter_map(|versions| versions[side].as_ref());
        let leaves = pages.chain([&self.roots[side]]).filter(|page| page.is_leaf());
        let mut items: Vec<Item<'_>> = leaves.flat_map(|leaf| leaf.items(0..leaf.length())).collect();
        // The stable sort merges the sorted runs of the leaves.
        items.sort_by_key(|(key, _)| *key);
        items
    }

    /// Returns the written entries in key order, followed by the removed entries in reverse key order. With
    /// this order, a stream's consumer group is created before its consumers and removed after them.
    pub(crate) fn changed_entries(&self) -> Vec<(&[u8], Option<&[u8]>)> {
        let mut before = self.changed_leaf_items(BEFORE).into_iter().peekable();
        let (mut written, mut removed) = (Vec::new(), Vec::new());
        for (key, value) in self.changed_leaf_items(AFTER) {
            while let Some((gone, _)) = before.next_if(|(old, _)| *old < key) {
                removed.push((gone, None));
            }
            if before.next_if(|(old, _)| *old == key).is_none_or(|(_, old)| old != value) {
                written.push((key, Some(value)));
            }
        }
        removed.extend(before.map(|(gone, _)| (gone, None)));
        written.extend(removed.into_iter().rev());
        written
    }

    /// Returns the old and the new value of an entry, if the entry has changed. An absent entry is empty.
    pub(crate) fn changed_values(&self, key: &[u8]) -> Option<[&[u8]; 2]> {
        let [old, new] = [BEFORE, AFTER].map(|side| {
            let found = self.changed_leaf_items(side).into_iter().find(|(known, _)| *known == key);
            found.map_or(&[][..], |(_, value)| value)
        });
        (old != new).then_some([old, new])
    }

    /// Returns the insertions and removals that turn the old list into the new one. `read` reads the pages
    /// that have not changed.
    pub(crate) fn list_changes<E: From<BadBytes>>(
        &self,
        read: ReadPage<'_, '_, E>,
    ) -> Result<Vec<Element>, E> {
        // Replacing an element with one of the same size changes no page above its leaf. Only then does the
        // walk have to read the unchanged inner pages to find that leaf.
        let (before, after) = match (self.spans::<E>(BEFORE, None)?, self.spans::<E>(AFTER, None)?) {
            (Some(before), Some(after)) => (Some(before), Some(after)),
            _ => (self.spans(BEFORE, Some(read))?, self.spans(AFTER, Some(read))?),
        };
        let anchors = |all: &[Span]| all.iter().map(|span| span.unchanged).collect::<Vec<_>>();
        let matching = before.zip(after).filter(|(before, after)| anchors(before) == anchors(after));
        let (before, after) = matching.ok_or(bad_list("its versions have the same unchanged pages"))?;
        let (mut index, mut changes) = (0, Vec::new());
        for (old, new) in before.iter().zip(&after) {
            let (old, elements) = (&old.elements, &new.elements);
            let front = old.iter().zip(elements).take_while(|(old, new)| old == new).count();
            let ends = old[front..].iter().rev().zip(elements[front..].iter().rev());
            let common_suffix = ends.take_while(|(old, new)| old == new).count();
            let inserted = (index + front as u64..).zip(&elements[front..elements.len() - common_suffix]);
            changes.extend(inserted.map(|(index, value)| Element::Insert(index, value.clone())));
            index += elements.len() as u64;
            if let removed @ 1.. = old.len() - front - common_suffix {
                changes.push(Element::RemoveRange(index - common_suffix as u64, removed as u64));
            }
            index += new.unchanged.map_or(0, |(_, entries)| entries);
        }
        Ok(changes)
    }

    /// Divides one version of a list into stretches. Returns `None` if the walk missed a changed page.
    fn spans<E: From<BadBytes>>(
        &self,
        side: usize,
        read: Option<ReadPage<'_, '_, E>>,
    ) -> Result<Option<Vec<Span>>, E> {
        let (mut done, mut current) = (Vec::new(), Span::default());
        let mut unseen = self.pages.values().filter(|versions| versions[side].is_some()).count();
        let mut path = vec![(self.roots[side].clone(), 0)];
        while let Some((page, next)) = path.pop() {
            if page.is_leaf() {
                current.elements.extend(page.items(0..page.length()).map(|(_, value)| page.share(value)));
                continue;
            }
            let (child, has_inner_children) = (page.child(next), page.level() > 1);
            if next + 1 < page.length() {
                path.push((page, next + 1));
            }
            match (self.pages.get(&child.number), read.filter(|_| has_inner_children)) {
                (Some(versions), _) => {
                    path.push((versions[side].clone().ok_or(bad_list("its pages exist"))?, 0));
                    unseen = unseen.saturating_sub(1);
                }
                (None, Some(read)) => {
                    path.push((read(child.number)?.ok_or(bad_list("its pages exist"))?.into_owned(), 0));
                }
                (None, None) => {
                    current.unchanged = Some((child.number, child.entries));
                    done.push(std::mem::take(&mut current));
                }
            }
        }
        done.push(current);
        Ok((unseen == 0).then_some(done))
    }
}

fn bad_list(rule: &'static str) -> BadBytes {
    BadBytes { what: "list", at: 0, rule }
}
