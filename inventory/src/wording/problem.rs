//! Defines the common form of this crate's errors: a stable code, a message, causes and advice. The shell
//! maps the kind to an exit status and prints the other fields.

/// The kind of refusal. The shell has one exit status for each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKind {
    /// Invalid input (exit 2).
    Usage,
    /// An unregistered name, or a broken inventory file (exit 3).
    UnknownName,
    /// A safety rule forbids the request (exit 4).
    Refused,
    /// The state changed since the plan was made (exit 6).
    Stale,
    /// A host does not answer or refuses the login (exit 7).
    Unreachable,
}

/// A refusal ready to be printed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The error code, such as `DKC-E0301`. A code is never reused for another error.
    pub code: &'static str,
    /// The kind of refusal, which determines the exit status.
    pub kind: ProblemKind,
    /// The message, on one line.
    pub what: String,
    /// The causes, one per line. The list is empty if `what` is explanation enough.
    pub cause: Vec<String>,
    /// The next steps for the operator, one per line.
    pub advice: Vec<String>,
}
