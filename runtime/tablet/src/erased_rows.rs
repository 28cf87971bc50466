//! Hides the type of a store and of its errors, so that the operations are compiled once, in this crate.
//! Generic operations would be compiled again in every crate that applies a batch or answers a read.

use std::cell::Cell;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::codec::BadBytes;

use crate::{Origin, Rows};

/// The rows of any store.
pub(crate) type AnyRows<'a> = dyn Rows<Error = RowError> + 'a;

/// The error of [`AnyRows`].
pub(crate) enum RowError {
    /// A row has an unknown format.
    Format(BadBytes),
    /// The store has failed. [`with_any_rows`] returns the store's own error.
    Store,
}

impl From<BadBytes> for RowError {
    fn from(error: BadBytes) -> RowError {
        RowError::Format(error)
    }
}

/// Calls `work` with `rows` as [`AnyRows`]. If `work` fails, the [`RowError`] is converted to the store's own
/// error type.
pub(crate) fn with_any_rows<R: Rows, T>(
    rows: &R,
    work: impl FnOnce(&AnyRows<'_>) -> Result<T, RowError>,
) -> Result<T, R::Error> {
    let adapter = Adapter { rows, last_error: Cell::new(None) };
    work(&adapter).map_err(|error| match error {
        RowError::Format(error) => error.into(),
        RowError::Store => adapter.last_error.take().expect("only the adapter reports a failed store"),
    })
}

struct Adapter<'r, R: Rows> {
    rows: &'r R,
    last_error: Cell<Option<R::Error>>,
}

impl<R: Rows> Adapter<'_, R> {
    fn store_error(&self, error: R::Error) -> RowError {
        self.last_error.set(Some(error));
        RowError::Store
    }
}

impl<R: Rows> Rows for Adapter<'_, R> {
    type Error = RowError;

    fn note_progress(&self) {
        self.rows.note_progress();
    }

    fn touch_keys(&self, keys: &[(&Namespace, &[u8])]) {
        self.rows.touch_keys(keys);
    }

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, RowError> {
        self.rows.get(row).map_err(|error| self.store_error(error))
    }

    fn get_with_origin(&self, row: &[u8]) -> Result<Option<(Bytes, Origin)>, RowError> {
        self.rows.get_with_origin(row).map_err(|error| self.store_error(error))
    }

    fn visit_row(&self, row: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<(), RowError> {
        self.rows.visit_row(row, visit).map_err(|error| self.store_error(error))
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), RowError> {
        self.rows.scan(from, visit).map_err(|error| self.store_error(error))
    }

    fn scan_range(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowError> {
        self.rows.scan_range(from, to, visit).map_err(|error| self.store_error(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    enum Failure {
        Format(&'static str),
        Get,
        Scan,
    }

    impl From<BadBytes> for Failure {
        fn from(error: BadBytes) -> Failure {
            Failure::Format(error.what)
        }
    }

    struct FailingStore;

    impl Rows for FailingStore {
        type Error = Failure;

        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, Failure> {
            Err(Failure::Get)
        }

        fn scan(&self, _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Failure> {
            Err(Failure::Scan)
        }
    }

    #[test]
    fn the_caller_gets_the_error_of_its_store() {
        assert_eq!(with_any_rows(&FailingStore, |rows| rows.get(b"a")), Err(Failure::Get));
        assert_eq!(
            with_any_rows(&FailingStore, |rows| rows.scan(b"a", &mut |_, _| true)),
            Err(Failure::Scan)
        );
        let in_range = with_any_rows(&FailingStore, |rows| rows.scan_range(b"a", b"b", &mut |_, _| true));
        assert_eq!(in_range, Err(Failure::Scan));
        let damaged = BadBytes { what: "head", at: 0, rule: "unknown" };
        assert_eq!(
            with_any_rows(&FailingStore, |_| Err::<(), _>(damaged.into())),
            Err(Failure::Format("head"))
        );
    }
}
