//! Reads the facts that control replies and the meta state hold only as text.
//!
//! *Invariant:* these texts never change, because nodes of earlier releases send and store them. The list is
//! closed, so a new fact gets a field.

use dkc_kv::Refusal;

use crate::control::{Cause, ControlReply, SNAPSHOT_IN_USE, ServerStatus, StoppedReplica, UNREADABLE};
use crate::meta::{LEAVE_TEXT, MembershipOperation};

impl ControlReply {
    /// Returns the cause, if this is an error.
    pub fn cause(&self) -> Option<Cause> {
        let ControlReply::Error { message, is_unreachable, .. } = self else { return None };
        Some(if *is_unreachable { Cause::NoLeader } else { Cause::quoted_in(message) })
    }
}

impl Cause {
    /// Returns the cause of the error that `text` is or quotes.
    pub fn quoted_in(text: &str) -> Cause {
        match text {
            _ if is_unknown_request(text) => Cause::UnknownRequest,
            _ if text.contains(SNAPSHOT_IN_USE) => Cause::SnapshotInUse,
            _ if text.contains(LEAVE_TEXT) => Cause::LeaveHeld,
            _ => Cause::Refused(Refusal::quoted_in(text)),
        }
    }
}

/// The releases introduce serde's error with different words.
fn is_unknown_request(text: &str) -> bool {
    text.split_once(": ")
        .is_some_and(|(start, error)| start.contains("request") && error.starts_with("unknown variant"))
}

impl MembershipOperation {
    /// Returns whether the lock is a leave to stop servers.
    pub fn is_leave(&self) -> bool {
        self.what.starts_with(LEAVE_TEXT)
    }
}

impl ServerStatus {
    /// Returns whether the server refuses writes because its disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.trouble.as_ref().is_some_and(|reason| reason.contains("space"))
    }
}

impl StoppedReplica {
    /// Returns whether the replica has stopped because it has lost rows, and not because of a log entry.
    pub fn is_unreadable(&self) -> bool {
        self.failure.as_deref().is_some_and(|failure| failure.starts_with(UNREADABLE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errors_of_servers_have_their_causes() {
        let unknown = crate::control::ControlRequest::from_json(r#"{"do":"later"}"#).unwrap_err();
        for (text, want) in [
            (&format!("invalid request: {unknown}")[..], Cause::UnknownRequest),
            ("another backup of this cluster runs, or has just ended", Cause::SnapshotInUse),
            ("ann@admin1 holds the lock for a stop of the servers c0-1", Cause::LeaveHeld),
            ("key a: OOM the namespace n has used its quota", Cause::Refused(Refusal::QuotaUsed)),
            ("key a: OOM the servers' disks are full", Cause::Refused(Refusal::DisksFull)),
            (&format!("refused: {}", dkc_kv::standby::FENCED), Cause::Refused(Refusal::Fenced)),
            ("the key ROOM 1 has changed", Cause::Refused(Refusal::Other)),
            ("the key `unknown variant` has changed", Cause::Refused(Refusal::Other)),
        ] {
            assert_eq!(ControlReply::refusal(text).cause(), Some(want), "{text}");
        }
        assert_eq!(ControlReply::Ok.cause(), None);
        let error =
            ControlReply::Error { message: "any".into(), is_outcome_unknown: false, is_unreachable: true };
        assert_eq!(error.cause(), Some(Cause::NoLeader));
    }
}
