//! Defines the limits of a planned promotion, and how a server reports an order that is still open.
//!
//! An *order* is a request to change a cluster's role or partner.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A primary resumes writes by itself if its standby has not taken over within this time. It is half of the
/// default `request_deadline_ms`, so that the slaves can hide the pause from applications.
pub const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A planned promotion fails if the standby is not ready to take over within this time. Every release of the
/// shell waits longer, so the order does not outlast its command.
pub const PROMOTION_MAX: Duration = Duration::from_secs(60);
/// The interval at which a shell sends a heartbeat for its planned promotion to every server of the standby.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A planned promotion ends if its shell has sent no heartbeat for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(5);

/// An order that a cluster has accepted and not yet finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenOrder {
    /// The work that the cluster is doing for the order.
    pub stage: OrderStage,
    /// The time until the cluster gives up, if this stage has a deadline.
    pub ends_in_ms: Option<u64>,
}

/// The stages of an [`OpenOrder`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OrderStage {
    /// A standby applies its primary's changes for a planned promotion, which can still be cancelled.
    CatchingUp,
    /// A standby fences its primary permanently and becomes the primary. That cannot be cancelled.
    TakingOver,
    /// A primary has paused all requests for the promotion of its standby.
    Paused,
    /// The cluster carries out another order, or is in a stage that only a later release knows.
    #[serde(other)]
    ChangingRole,
}

impl std::fmt::Display for OpenOrder {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self.stage {
            OrderStage::CatchingUp => "catching up for a promotion",
            OrderStage::TakingOver => "taking over as the primary",
            OrderStage::Paused => "pausing requests for a promotion",
            OrderStage::ChangingRole => "changing its role or partner",
        })?;
        self.ends_in_ms.map_or(Ok(()), |ms| write!(out, ", for at most {} s more", ms.div_ceil(1000)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_of_a_later_release_does_not_make_the_status_unreadable() {
        let order: OpenOrder = serde_json::from_str(r#"{"stage":"new","ends_in_ms":1200}"#).unwrap();
        assert_eq!(order.to_string(), "changing its role or partner, for at most 2 s more");
    }
}
