//! Keeps the pages of collections in rows.
//!
//! The overlay has the pages that the batch has changed. After the batch they are in the store's memtable,
//! where the next batch finds them without validation. So the memtable is the cache that outlives an entry.

use std::borrow::Cow;
use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use crate::head::{PREFIX_BYTES, marks};
use crate::overlay::{Content, Overlay};
use crate::page::{Page, PageEdit};
use crate::tree::{HeldPage, PageStore};
use crate::{Origin, Rows};

/// A batch forgets its [`InnerPages`] when they reach this size.
const INNER_PAGES_MAX_BYTES: usize = 1024 * 1024;

/// The common prefix of a collection's element rows.
pub(crate) type Prefix = [u8; PREFIX_BYTES];

type PageRow = [u8; PREFIX_BYTES + 1 + 8];

#[inline]
fn page_row(prefix: &Prefix, number: u64) -> PageRow {
    let mut row = [marks::PAGE; _];
    row[..PREFIX_BYTES].copy_from_slice(prefix);
    row[PREFIX_BYTES + 1..].copy_from_slice(&number.to_be_bytes());
    row
}

fn stored_page<R: Rows>(rows: &R, row: &PageRow) -> Result<Option<Page>, R::Error> {
    Ok(match rows.get_with_origin(row)? {
        Some((bytes, Origin::ThisProcess)) => Some(Page::decode_trusted(bytes)?),
        Some((bytes, Origin::Unknown)) => Some(Page::decode(bytes)?),
        None => None,
    })
}

/// Reads a page of the collection with this prefix, with the batch's changes on top.
pub(crate) fn read_page<'o, R: Rows>(
    rows: &R,
    changes: &'o Overlay,
    prefix: &Prefix,
    number: u64,
) -> Result<Option<Cow<'o, Page>>, R::Error> {
    let row = page_row(prefix, number);
    let page = match changes.find(&row) {
        Some((_, Content::Page(page))) => return Ok(Some(Cow::Borrowed(page))),
        Some((_, changed)) => changed.shared_value().map(Page::decode).transpose()?,
        None => stored_page(rows, &row)?,
    };
    Ok(page.map(Cow::Owned))
}

/// The inner pages that a batch has read from the store, which does not change meanwhile.
#[derive(Default)]
pub(crate) struct InnerPages {
    pages: HashTable<(PageRow, Page)>,
    hasher: RandomState,
    bytes: usize,
}

impl InnerPages {
    fn get<R: Rows>(&mut self, rows: &R, row: &PageRow) -> Result<Option<Page>, R::Error> {
        let hash = self.hasher.hash_one(row);
        if let Some((_, page)) = self.pages.find(hash, |(known, _)| known == row) {
            return Ok(Some(page.clone()));
        }
        let Some(page) = stored_page(rows, row)? else { return Ok(None) };
        if self.bytes >= INNER_PAGES_MAX_BYTES {
            *self = InnerPages { hasher: self.hasher.clone(), ..InnerPages::default() };
        }
        self.bytes += size_of::<(PageRow, Page)>() + page.bytes().len();
        self.pages.insert_unique(hash, (*row, page.clone()), |(row, _)| self.hasher.hash_one(row));
        Ok(Some(page))
    }
}

/// The pages of one collection, for a write.
pub(crate) struct CollectionPages<'c, R> {
    pub rows: &'c R,
    pub changes: &'c mut Overlay,
    pub inner_pages: &'c mut InnerPages,
    pub prefix: &'c Prefix,
}

impl<R: Rows> PageStore for CollectionPages<'_, R> {
    type Error = R::Error;

    fn read(&self, number: u64) -> Result<Option<Cow<'_, Page>>, R::Error> {
        read_page(self.rows, self.changes, self.prefix, number)
    }

    #[inline]
    fn hold(&mut self, number: u64, is_inner: bool) -> Result<Option<HeldPage>, R::Error> {
        let row = page_row(self.prefix, number);
        let page = match self.changes.find(&row) {
            Some((at, Content::Page(_))) => return Ok(Some(HeldPage::Changed(at))),
            Some(_) => self.read(number)?.map(Cow::into_owned),
            None if is_inner => self.inner_pages.get(self.rows, &row)?,
            None => stored_page(self.rows, &row)?,
        };
        Ok(page.map(HeldPage::Unchanged))
    }

    #[inline]
    fn changed(&self, position: usize) -> &Page {
        self.changes.page(position)
    }

    #[inline]
    fn edit(&mut self, position: usize, edit: &PageEdit<'_>) {
        self.changes.edit_page(position, edit);
    }

    fn write(&mut self, number: u64, page: Page) {
        self.changes.write_page(page_row(self.prefix, number), page);
    }

    fn remove(&mut self, number: u64) {
        self.changes.write(page_row(self.prefix, number), Content::Removed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;

    const PREFIX: &Prefix = &[5; _];

    #[test]
    fn only_a_row_that_was_written_as_a_page_is_read_without_validation() {
        let (mut overlay, page) = (Overlay::default(), Page::new(0, &[(b"key", b"value")]));
        let mut damaged = page.bytes().to_vec();
        damaged[5] = 1;
        let rows = BTreeMap::from([(page_row(PREFIX, 2).to_vec(), Bytes::from(damaged))]);
        overlay.insert(page_row(PREFIX, 1).to_vec(), Some("no page".into()));
        overlay.begin();
        overlay.write_page(page_row(PREFIX, 1), page.clone());
        assert_eq!(read_page(&rows, &overlay, PREFIX, 1).unwrap().as_deref(), Some(&page));
        overlay.roll_back();
        assert!([1, 2].iter().all(|number| read_page(&rows, &overlay, PREFIX, *number).is_err()));
    }

    #[test]
    fn a_batch_keeps_inner_pages_within_a_limit_and_prefers_its_own_changes() {
        let page_of = |number: u64| Page::new(0, &[(&number.to_be_bytes(), &[0; 2000])]);
        let stored =
            (0..2000).map(|number| (page_row(PREFIX, number).to_vec(), page_of(number).into_bytes()));
        let (rows, changes, inner_pages) =
            (&BTreeMap::from_iter(stored), &mut Overlay::default(), &mut InnerPages::default());
        let mut pages = CollectionPages { rows, changes, inner_pages, prefix: PREFIX };
        for number in (0..2000).flat_map(|number| [number, number / 2]) {
            let held = pages.hold(number, true).unwrap();
            assert!(matches!(held, Some(HeldPage::Unchanged(page)) if page == page_of(number)));
            assert!(pages.inner_pages.pages.len() <= INNER_PAGES_MAX_BYTES / 2000);
        }
        pages.write(999, page_of(0));
        assert!(matches!(pages.hold(999, true), Ok(Some(HeldPage::Changed(_)))));
        pages.remove(999);
        assert!(matches!(pages.hold(999, true), Ok(None)));
    }
}
