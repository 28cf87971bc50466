//! The arguments of `SORT`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A pattern names a key by `*` for the element, and a field of it behind `->`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sort {
    /// `BY`. One without `*` leaves the order as it is.
    pub by: Option<Bytes>,
    /// `GET`; `#` is the element.
    pub gets: Vec<Bytes>,
    /// Of `LIMIT`.
    pub offset: u64,
    /// Of `LIMIT`.
    pub count: Option<u64>,
    /// `DESC`
    pub is_descending: bool,
    /// `ALPHA`
    pub by_bytes: bool,
    /// `STORE`
    pub into: Option<Bytes>,
}
