//! Keeps the public items of earlier releases working. Live code must not use this module, so it can change
//! its own types freely.
//!
//! A released type that live code has outgrown is defined here, and its functions convert to the live type of
//! the same name. Everything else is an alias.

/// Defines methods that call their namesakes on the live value.
macro_rules! forward {
    (|$this:ident| $live:expr; $(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        pub fn $name(&self, $($argument: $type),*) -> $result {
            let $this = self;
            $live.$name($($argument),*)
        }
    )*};
}

/// Like `forward`, for methods that can fail with a `CommandError`.
macro_rules! forward_fallible {
    (|$this:ident| $live:expr; $(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        pub fn $name(&self, $($argument: $type),*) -> Result<$result, CommandError> {
            let $this = self;
            $live.$name($($argument),*).map_err(CommandError::of)
        }
    )*};
}

pub(crate) mod aliases;
mod arguments;
pub mod error;
pub(crate) mod local_host;
pub mod operation;
pub mod session;
pub mod store;
pub(crate) mod stored_texts;

pub use dkc_archive as archive;

pub use crate::hosts::{observe, world};
pub use crate::line::cli;
pub use crate::words::moment;
