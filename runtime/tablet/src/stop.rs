//! Defines the reasons for which an operation ends early.

use dkc_kv::Fault;

use crate::Rows;

pub(crate) enum EarlyExit<E> {
    /// An error with a fixed text.
    Fault(Fault),
    /// An error with its own text.
    Refused(String),
    /// The storage failed.
    Rows(E),
}

impl<E> From<E> for EarlyExit<E> {
    fn from(error: E) -> EarlyExit<E> {
        EarlyExit::Rows(error)
    }
}

/// The result of an operation on the rows `R`.
pub(crate) type ActResult<T, R> = Result<T, EarlyExit<<R as Rows>::Error>>;
