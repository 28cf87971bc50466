//! Defines the causes of control errors on which the shell acts.

use dkc_kv::Refusal;
use serde::{Deserialize, Serialize};

use super::ControlReply;
use crate::meta::{MembershipOperation, MetaRefusal};

/// The cause of a [`ControlReply::Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The node cannot decode the request, for example because it runs an earlier release.
    UnknownRequest,
    /// Another backup has a consistent snapshot of the cluster.
    SnapshotInUse,
    /// A leave to stop servers holds the ring's lock, which it does only briefly.
    LeaveHeld,
    /// The cluster has no ring yet.
    NotFounded,
    /// The namespace has used its quota.
    QuotaUsed,
    /// The cluster is a standby or a former primary.
    NotPrimary,
    /// The shell only prints the message. A cause that this release does not know is also read as `Other`.
    #[serde(other)]
    Other,
}

impl From<Refusal> for Cause {
    fn from(refusal: Refusal) -> Cause {
        match refusal {
            Refusal::QuotaUsed => Cause::QuotaUsed,
            Refusal::ReadOnly | Refusal::Loading | Refusal::Fenced => Cause::NotPrimary,
            _ => Cause::Other,
        }
    }
}

impl From<MetaRefusal> for ControlReply {
    fn from(refusal: MetaRefusal) -> ControlReply {
        let cause = match &refusal {
            MetaRefusal::NotFounded => Cause::NotFounded,
            MetaRefusal::Held { what, .. } if MembershipOperation::describes_leave(what) => Cause::LeaveHeld,
            _ => Cause::Other,
        };
        ControlReply::refusal_for(cause, refusal.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{LEAVE_TEXT, OperationId};

    #[test]
    fn the_text_of_an_error_does_not_decide_its_cause() {
        let reply = ControlReply::refusal("OOM the namespace n: another backup of this cluster runs");
        assert_eq!(ControlReply::from_json(&reply.to_json().unwrap()).unwrap().cause(), Some(Cause::Other));
        let held = |holder: &str, what: &str| {
            let id = OperationId(uuid::Uuid::nil());
            ControlReply::from(MetaRefusal::Held { id, holder: holder.into(), what: what.into() }).cause()
        };
        assert_eq!(held("ann", LEAVE_TEXT), Some(Cause::LeaveHeld));
        assert_eq!(held(LEAVE_TEXT, "grow c0"), Some(Cause::Other));
    }

    #[test]
    fn the_cause_of_a_later_release_is_read() {
        let line = r#"{"error":{"message":"no","is_outcome_unknown":false,"cause":"later"}}"#;
        assert_eq!(ControlReply::from_json(line).unwrap(), ControlReply::refusal("no"));
    }
}
