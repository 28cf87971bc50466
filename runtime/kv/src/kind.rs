//! Defines what a write, a read or a reply means. Match on these views to dispatch a command.
//!
//! Some commands are stored in the form of another one (see `stored_forms`). The method `kind` returns a view
//! in which each of them has a variant.

use bytes::Bytes;
use dkc_base::ids::Namespace;

use crate::layout::Moved;
use crate::standby::StandbyWrite;
use crate::{Effects, Operations};

/// The meaning of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteKind<'a> {
    /// A write to one record or one namespace. Its variant says which.
    Plain,
    /// Redis commands, or a step of the commit protocol.
    Operations(&'a Operations),
    /// The result of an evaluation at the leader.
    Effects(&'a Effects),
    /// Loads a sorted run of strings (`table.rs` in `dkc-tablet`).
    LoadTable {
        /// The encoded records.
        table: &'a Bytes,
        /// What a tablet runs instead before state format 12. These operations change nothing (R1).
        instead: &'a Operations,
    },
    /// A packed [`LayoutWrite`](crate::layout::LayoutWrite).
    Layout(&'a Bytes),
    /// A write that manages a standby or its primary.
    Standby(&'a StandbyWrite),
}

/// The meaning of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadKind<'a> {
    /// The read means what its variant says.
    Plain,
    /// Asks a tablet for its [`Report`](crate::layout::Report).
    LayoutReport,
    /// Asks the leader whether this namespace has a twin.
    HasTwin(&'a Namespace),
}

/// The meaning of a tablet's reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplyKind {
    /// The reply means what its variant says.
    Plain,
    /// The namespace is a hidden twin, and the sender must use the other.
    Moved(Moved),
    /// Neither twin serves at the moment, so the sender must try again.
    Switching,
}
