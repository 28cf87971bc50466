//! Defines what an action means (see [`crate::kind`]).

use bytes::Bytes;

use super::CompoundAct;
pub use crate::released::carrier::PackedAct;

/// The meaning of an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActKind<'a> {
    /// The action is not compound, and means what its variant says.
    Plain,
    /// A compound action that means what its variant says.
    Compound(&'a CompoundAct),
    /// `DELIFEQ`, with the value that the key must have.
    DeleteIfEqual(&'a Bytes),
    /// Reads one part of a collection of any type, from this cursor. The reply is a packed
    /// [`Content`](crate::operation::Content) and the next cursor.
    ReadPart(&'a [u8]),
    /// Reads a value for a command across slots. The bytes are a packed `WholeRead` of `dkc-tablet`.
    ReadWhole(&'a [u8]),
    /// Replaces or removes a key for a command across slots. The bytes are a packed `WholeWrite`.
    WriteWhole(&'a Bytes),
    /// An action that release 0.4.0 lacks. New kinds of reads and writes are such actions too.
    Added(PackedAct<'a>),
}
