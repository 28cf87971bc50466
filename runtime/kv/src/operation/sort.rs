//! Defines the arguments of `SORT`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The arguments of `SORT` and `SORT_RO`. A pattern names another key, with `*` as a placeholder for the
/// element. The suffix `->field` selects a hash field of that key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sort {
    /// The `BY` pattern. A pattern without `*` disables sorting.
    pub by: Option<Bytes>,
    /// The `GET` patterns. `#` means the element itself.
    pub gets: Vec<Bytes>,
    /// The number of elements to skip (`LIMIT`).
    pub offset: u64,
    /// The maximum number of elements to return (`LIMIT`).
    pub count: Option<u64>,
    /// `DESC`
    pub is_descending: bool,
    /// `ALPHA`
    pub by_bytes: bool,
    /// `STORE`
    pub into: Option<Bytes>,
}
