//! Keeps the public items of earlier releases working. Live code does not use this module.

mod arguments;

pub use dkc_archive as archive;

pub use crate::execution::{operation, session};
pub use crate::hosts::{observe, world};
pub use crate::line::cli;
pub use crate::local::store;
pub use crate::words::moment;

pub mod error {
    pub use crate::errors::{Code, CommandError, Exit, Language, codes};
}
