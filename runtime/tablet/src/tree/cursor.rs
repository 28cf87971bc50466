//! Finds the place of an edit. A cursor remembers where the store keeps each page on its path, so that the
//! edit needs neither a second search nor a lookup.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use dkc_kv::codec::BadBytes;

use super::{MISSING_PAGE, Ranks, Search, Target, Tree, WRONG_LEVEL};
use crate::page::{Child, Page, PageEdit};

/// A page on the path of a cursor.
pub(crate) enum HeldPage {
    /// The position of a page that the store has changed, and can change again in place.
    Changed(usize),
    Unchanged(Page),
}

/// The pages of one tree below its root.
pub(crate) trait PageStore {
    type Error: From<BadBytes>;

    fn read(&self, number: u64) -> Result<Option<Cow<'_, Page>>, Self::Error>;

    /// Like `read`, for a cursor. Most cursors pass the same inner pages.
    fn hold(&mut self, number: u64, is_inner: bool) -> Result<Option<HeldPage>, Self::Error>;

    fn changed(&self, position: usize) -> &Page;

    /// Applies an edit to the page of a [`HeldPage::Changed`].
    fn edit(&mut self, position: usize, edit: &PageEdit<'_>);

    fn write(&mut self, number: u64, page: Page);

    fn remove(&mut self, number: u64);
}

/// One step from a page to its child.
pub(super) struct Step {
    /// The child's index in the parent.
    pub index: usize,
    /// The offset of `child` in the parent's bytes.
    pub child_at: usize,
    pub child: Child,
    pub page: HeldPage,
}

/// The path from the root to a position in a leaf. It is valid until the tree is edited.
pub(crate) struct Cursor {
    pub(super) path: Vec<Step>,
    pub(super) index: usize,
    /// The place of the value in the leaf's bytes, if there is an entry at this position.
    pub(super) value: Option<Range<usize>>,
}

impl Cursor {
    /// Returns the length of the value at this position, if there is one.
    #[inline]
    pub(crate) fn value_bytes(&self) -> Option<usize> {
        self.value.as_ref().map(Range::len)
    }

    /// Returns the position just before this entry, at which a list inserts an element.
    pub(crate) fn before(self) -> Cursor {
        Cursor { value: None, ..self }
    }
}

impl Tree {
    /// Returns the page at which a path ends. `changed` is [`PageStore::changed`].
    #[inline(always)]
    pub(super) fn page_at<'p>(
        &'p self,
        path: &'p [Step],
        changed: impl FnOnce(usize) -> &'p Page,
    ) -> &'p Page {
        match path.last().map(|step| &step.page) {
            None => &self.root,
            Some(HeldPage::Changed(position)) => changed(*position),
            Some(HeldPage::Unchanged(page)) => page,
        }
    }

    /// Returns the position at which the target is or would be.
    pub(crate) fn seek<S: PageStore>(&self, store: &mut S, target: Target<'_>) -> Result<Cursor, S::Error> {
        let (search, mut ranks, mut level) = (Search::of(target), Ranks::default(), self.root.level());
        let mut path = Vec::with_capacity(level.into());
        loop {
            let page = self.page_at(&path, |position| store.changed(position));
            if page.level() != level {
                return Err(WRONG_LEVEL.into());
            }
            if level == 0 {
                let (index, is_found) = search.index_in(page, ranks.first);
                let value = is_found.then(|| page.value_range(index));
                return Ok(Cursor { path, index, value });
            }
            let (index, first) = search.child_in(&|number| store.read(number), page, ranks)?;
            let child_at = page.value_range(index).start;
            let child = page.child_at(child_at);
            (ranks, level) = (Ranks { first, count: Some(child.entries) }, level - 1);
            let page = store.hold(child.number, level > 0)?.ok_or(MISSING_PAGE)?;
            path.push(Step { index, child_at, child, page });
        }
    }

    /// Returns the value at a cursor, if there is one. `changed` is [`PageStore::changed`].
    #[inline]
    pub(crate) fn value_at<'p>(
        &'p self,
        cursor: &'p Cursor,
        changed: impl FnOnce(usize) -> &'p Page,
    ) -> Option<&'p [u8]> {
        cursor.value.clone().map(|value| &self.page_at(&cursor.path, changed).bytes()[value])
    }

    /// Like `value_at`, for a caller that keeps the value beyond an edit.
    pub(crate) fn owned_value_at(&self, cursor: &Cursor, store: &impl PageStore) -> Option<Bytes> {
        let leaf = || self.page_at(&cursor.path, |position| store.changed(position));
        cursor.value.is_some().then(|| leaf().value(cursor.index))
    }
}
