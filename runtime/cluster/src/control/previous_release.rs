//! Reads the facts that a node of 0.5.0 sends only as text. Later nodes send each of them in a field.
//!
//! *Invariant:* nodes keep these texts while 0.5.0 is the previous release, because its shell reads them.

use dkc_kv::quota::QUOTA_USED;
use dkc_kv::standby::{FENCED, LOADING, READ_ONLY};

use crate::control::{Cause, ControlReply, SNAPSHOT_IN_USE, ServerStatus, StoppedReplica, UNREADABLE};
use crate::meta::{LEAVE_TEXT, MetaRefusal};

impl ControlReply {
    /// Returns the cause, if this is an error.
    pub fn cause(&self) -> Option<Cause> {
        let ControlReply::Error { message, cause, .. } = self else { return None };
        Some(cause.unwrap_or_else(|| cause_in(message)))
    }
}

fn cause_in(message: &str) -> Cause {
    match message {
        _ if message.starts_with("invalid request: unknown variant") => Cause::UnknownRequest,
        _ if message.contains(SNAPSHOT_IN_USE) => Cause::SnapshotInUse,
        _ if message.contains(LEAVE_TEXT) => Cause::LeaveHeld,
        _ if message == MetaRefusal::NotFounded.to_string() => Cause::NotFounded,
        _ if message.contains(QUOTA_USED) => Cause::QuotaUsed,
        _ if [READ_ONLY, LOADING, FENCED].iter().any(|text| message.contains(text)) => Cause::NotPrimary,
        _ => Cause::Other,
    }
}

impl ServerStatus {
    /// Returns whether the server refuses writes because its disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.is_disk_full.unwrap_or_else(|| self.trouble.as_ref().is_some_and(|text| text.contains("space")))
    }
}

impl StoppedReplica {
    /// Returns whether the replica has stopped because it has lost rows, and not because of a log entry.
    pub fn is_unreadable(&self) -> bool {
        let in_text = || self.failure.as_ref().is_some_and(|failure| failure.starts_with(UNREADABLE));
        self.is_unreadable.unwrap_or_else(in_text)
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
            ("the cluster is not founded yet; `dkc start cluster` founds it", Cause::NotFounded),
            ("key a: OOM the namespace n has used its quota", Cause::QuotaUsed),
            ("key a: OOM the servers' disks are full", Cause::Other),
            (&format!("refused: {FENCED}"), Cause::NotPrimary),
            ("the key ROOM 1 has changed", Cause::Other),
            ("the key `unknown variant` has changed", Cause::Other),
        ] {
            let line = serde_json::json!({"error": {"message": text, "is_outcome_unknown": false}});
            assert_eq!(ControlReply::from_json(&line.to_string()).unwrap().cause(), Some(want), "{text}");
        }
        assert_eq!(ControlReply::Ok.cause(), None);
    }
}
