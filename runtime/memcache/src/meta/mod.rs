//! Implements the meta commands `mg`, `ms`, `md`, `ma` and `me` of memcached 1.6.18. Each becomes a key-value
//! command and a [`Meta`], from which [`write_meta`] builds the reply.

mod answer;
mod parse;
mod recache;
#[cfg(test)]
mod tests;

pub use answer::write_meta;
use bytes::Bytes;
pub(super) use parse::{MetaLine, SetHead};
use recache::Renewal;
pub use recache::get_command;

/// The name of a meta command.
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
    pub(super) fn parse(word: &[u8]) -> Option<Verb> {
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

/// The parts of a meta command that are needed to build its reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Meta {
    /// The command, which determines the flags that can be returned.
    pub verb: Verb,
    /// The key as it was sent.
    key: Bytes,
    is_base64: bool,
    is_quiet: bool,
    wants_value: bool,
    /// Whether the flag `u` is set, with which an `mg` does not count as an access.
    pub(super) skips_access_time: bool,
    /// The recache options of an `mg` with `N` or `R`. Boxed, because most commands have neither.
    renewal: Option<Box<Renewal>>,
    /// The flags as they were sent, separated by spaces.
    flags: Bytes,
}
