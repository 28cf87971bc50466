//! Defines the reasons why a command gets no reply.

/// The reason why a command got no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    /// The command was refused. It was not executed and never will be.
    #[error("{0}")]
    Refused(String),
    /// The command has had no effect, because no server accepted it before the deadline or because it is a
    /// read. `after_ms` is 0 if the deadline played no part, as after a revocation.
    #[error("{}: {why}", without_effect(*.after_ms, .why))]
    Unreachable { after_ms: u64, why: Why },
    /// The command may or may not have been executed.
    #[error("outcome unknown after {after_ms} ms: {why}")]
    Unknown { after_ms: u64, why: Why },
    /// The command was executed, but the value in its reply, of `bytes` bytes, was dropped. Either the caller
    /// had no memory for it ([`crate::AdmitValue`]), or the server did not send it
    /// ([`crate::Call::reply_is_bounded`]).
    #[error("no room for a reply of {bytes} bytes")]
    NoRoom { bytes: usize },
}

/// The reason why the last attempt to send a command has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Why {
    /// The leader was alive, but slow or busy.
    #[error("too slow for request_deadline_ms: {0}")]
    TooSlow(String),
    /// The command was executed, but the tablet has not kept its reply for the retry.
    #[error("its reply was lost")]
    ReplyLost,
    #[error("{0}")]
    Other(String),
}

fn without_effect(after_ms: u64, why: &Why) -> String {
    match (why, after_ms) {
        (Why::ReplyLost, _) => "send the read again".into(),
        (_, 0) => "no server executed it".into(),
        _ => format!("no server executed it within {after_ms} ms"),
    }
}

impl RouteError {
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, RouteError::Unknown { .. })
    }

    /// Returns true if the command has had no effect and never will.
    pub fn is_not_carried_out(&self) -> bool {
        matches!(self, RouteError::Refused(_) | RouteError::Unreachable { .. })
    }

    /// Returns true if the command was not executed because its leader was slow or busy, not because a server
    /// failed.
    pub fn is_too_slow(&self) -> bool {
        matches!(self, RouteError::Unreachable { why: Why::TooSlow(_), .. })
    }
}
