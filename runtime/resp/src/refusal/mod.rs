//! Classifies the errors with which dkc refuses a command that Redis would accept. If the command exceeded
//! one of dkc's limits, the client gets the error code `TOOLARGE` instead of `ERR`.
//!
//! Some clients hide errors with the code `ERR`. phpredis, for example, returns `false` for them, and throws
//! an exception for an unknown code.
//!
//! The message of a new limit begins with [`TOO_LARGE`] itself.

mod limit_texts;

pub(crate) use limit_texts::with_visible_code;

/// The error code of a command that exceeds one of dkc's limits, with the space that follows it.
pub const TOO_LARGE: &str = "TOOLARGE ";
/// The error for a command for which the slave has no memory.
pub const NO_ROOM: &str = "OOM command not allowed: no memory for it in this slave (slave_memory_bytes)";

/// The reason why dkc has refused a command that Redis would accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// A value exceeds `value_max_bytes`.
    Value,
    /// A key or another name is too long.
    Name,
    /// A command or transaction has too many bytes, arguments or commands.
    Request,
    /// The reply would be too large.
    Reply,
    /// The command would load or change too much data.
    Work,
    /// The slave has no memory for the command.
    Memory,
    /// The keys are in different slots.
    CrossSlot,
}

impl Reason {
    /// All variants, in the order of their declaration.
    pub const ALL: [Reason; 7] = [
        Reason::Value,
        Reason::Name,
        Reason::Request,
        Reason::Reply,
        Reason::Work,
        Reason::Memory,
        Reason::CrossSlot,
    ];

    /// Returns the value of the label `reason` in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Reason::Value => "value",
            Reason::Name => "name",
            Reason::Request => "request",
            Reason::Reply => "reply",
            Reason::Work => "work",
            Reason::Memory => "memory",
            Reason::CrossSlot => "cross_slot",
        }
    }
}
