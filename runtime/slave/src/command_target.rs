//! Describes a command that a batch has already sent. The protocols use this description to build replies,
//! and the activity statistics use it to find hot keys and big keys.

use dkc_kv::operation::{Act, CompoundAct, StreamAct};
use dkc_kv::{Adjustment, Command, Expiry, Key, Operations, Read, Write};
use dkc_platform::clock::of_servers;

/// The facts about a command that the batch keeps after the command has been sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommandTarget {
    pub key: Option<Key>,
    pub is_write: bool,
    /// The size of a write's keys and values. It is 0 for a read.
    pub payload_bytes: usize,
    /// How to fetch the reply if only its size has arrived. `None` if it cannot be fetched again, in which
    /// case the server is asked for the whole reply at once.
    pub fetch: Option<Fetch>,
    /// A weaker form of the command, which may succeed where the command is refused (see [`fallback_write`]).
    pub substitute: Option<Box<Command>>,
}

/// The command that gets a large reply once memory is reserved for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fetch {
    /// Repeats a read of the key's record.
    Record,
    /// Repeats operations that change nothing.
    Operations(Box<Operations>),
    /// Runs a get-and-touch that was postponed because its value is large. It changes the expiry time, so it
    /// must not be repeated.
    Touch(Expiry),
}

impl CommandTarget {
    /// Returns whether the reply may be dropped and read again.
    pub(crate) fn is_repeatable(&self) -> bool {
        matches!(self.fetch, Some(Fetch::Record | Fetch::Operations(_)))
    }

    /// Returns the bytes of the key, or an empty slice for a command without a key.
    pub(crate) fn name(&self) -> &[u8] {
        self.key.as_ref().map_or(&[], |key| &key.bytes)
    }
}

/// Returns the weaker form of a write, if it has one:
///
/// - An increment that creates a missing counter becomes one without the initial value. Existing counters can
///   still change in a namespace that is over its quota.
/// - Operations that use the log only to get its clock become a read, which a standby answers.
pub(crate) fn fallback_write(write: &Write) -> Option<Command> {
    match write {
        Write::Adjust { key, adjustment } if adjustment.initial.is_some() => {
            let adjustment = Box::new(Adjustment { initial: None, ..**adjustment });
            Some(Command::Write(Write::Adjust { key: key.clone(), adjustment }))
        }
        Write::Operations(operations) if only_needs_clock(operations) => {
            let (mut operations, now_ms) = (operations.clone(), of_servers::now_ms());
            for operation in &mut operations.all {
                if let Act::Stream(StreamAct::Group { group, act }) = operation.act.clone() {
                    operation.act = CompoundAct::InspectGroup { group, act, now_ms }.into();
                }
            }
            Some(Command::Read(Read::Operations(operations)))
        }
        _ => None,
    }
}

fn only_needs_clock(operations: &Operations) -> bool {
    operations.is_write()
        && !operations.has(Act::changes_data)
        && operations.watched.as_ref().is_none_or(Vec::is_empty)
}
