//! Defines the reasons for which an operation ends early.

use dkc_kv::Fault;

use crate::Rows;

pub enum Stop<E> {
    /// An error with a fixed text.
    Fault(Fault),
    /// An error with its own text.
    Refused(String),
    /// The storage failed.
    Rows(E),
}

impl<E> From<E> for Stop<E> {
    fn from(error: E) -> Stop<E> {
        Stop::Rows(error)
    }
}

/// The result of an operation on the rows `R`.
pub type Ran<T, R> = Result<T, Stop<<R as Rows>::Error>>;
