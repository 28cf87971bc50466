//! Reads the records of an export, of an RDB file or of append-only files, for `data import`.
//!
//! [`Files`] opens the input and recognises its format. [`Source`] makes one pass over its records.
//! Append-only files hold commands instead of values, so they are first replayed in memory, on the same state
//! machine that the servers use.

pub(crate) mod aof;
mod database;
mod input;
mod json;
mod json_record;
mod manifest;
pub(crate) mod replay;
pub(crate) mod saved;
mod source;
pub(crate) mod step;

pub use saved::ImportLimits;
pub use source::{Batch, Checked, Files, Source};

/// The reason why an input cannot be imported. `name` is its path, or "standard input".
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The operating system reported an error.
    #[error("cannot read {name}")]
    Unreadable { name: String, why: String },
    /// The input is damaged or has an unknown format.
    #[error("{name} cannot be imported")]
    Invalid { name: String, why: String },
    /// A record exceeds a limit of the cluster.
    #[error("{name} cannot be imported")]
    Refused { name: String, why: String },
    /// A database was selected in a format that has none.
    #[error("--database is for files with several databases, and this export has one")]
    NoDatabases,
}
