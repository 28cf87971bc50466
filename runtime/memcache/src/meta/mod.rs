//! The meta commands `mg`, `ms`, `md`, `ma` and `me` as memcached 1.6.18 carries them out. A meta command is
//! a key-value command with flags; which of them come back in the answer, and with what, is `answer`'s.

mod answer;
mod parse;
mod recache;
#[cfg(test)]
mod tests;

pub use answer::write_meta;
use bytes::Bytes;
pub(super) use parse::{MetaLine, SetHead};
use recache::Renewal;

/// Which meta command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// `mg`
    Get,
    /// `ms`
    Set,
    /// `md`
    Delete,
    /// `ma`
    Arithmetic,
    /// `me`
    Debug,
}

impl Verb {
    pub(super) fn of(word: &[u8]) -> Option<Verb> {
        Some(match word {
            b"mg" => Verb::Get,
            b"ms" => Verb::Set,
            b"md" => Verb::Delete,
            b"ma" => Verb::Arithmetic,
            b"me" => Verb::Debug,
            _ => return None,
        })
    }
}

/// What is needed to answer a meta command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Meta {
    /// Decides which flags are returned.
    pub verb: Verb,
    /// The key as it was sent.
    key: Bytes,
    is_base64: bool,
    is_quiet: bool,
    wants_value: bool,
    /// `mg` with `u`: it does not count as a use.
    pub(super) is_unnoted: bool,
    /// Of `mg` with `N` or `R`. Boxed, because most have neither.
    renewal: Option<Box<Renewal>>,
    /// The flags as they were sent, separated by spaces.
    flags: Bytes,
}
