//! Distinguishes a slow leader from a failed one.
//!
//! While a request is slow, the client asks the server on every tick whether it still leads the request's
//! group (`Kind::ProgressQuery`). As long as the server confirms this, the request's timeout is extended, up
//! to its [`ExtensionLimits`].
//!
//! A large frame holds up these queries or their replies. Timeouts are therefore also extended while one is
//! under way, because a retry would only queue more data behind it. The answer `NotLeading` overrides
//! this, so that a steady flow of large frames cannot delay a failover.
//!
//! *Invariant:* only a server that is heard extends a timeout. A request to a server that is dead, frozen or
//! partitioned times out as usual.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::GroupId;
use dkc_cluster::wire::Progress;
use tokio::time::Instant;

/// How long a server's confirmation that it leads a Raft group can extend timeouts.
const CONFIRMATION_VALID: Duration = Duration::from_secs(1);

/// How far the timeout of a request may be extended while the server confirms that it still leads.
#[derive(Debug, Clone, Copy)]
pub struct ExtensionLimits {
    /// The latest timeout while the server leads the request's Raft group.
    pub leading: Instant,
    /// The latest timeout while the server leads and has committed its whole log, so that only the execution
    /// of commands delays the reply. It also applies while large frames or entries are under way.
    pub executing: Instant,
}

/// When the server last reported that it leads one Raft group, and that it is executing the group's commands.
struct ConfirmationTimes {
    leading: Instant,
    executing: Option<Instant>,
}

/// The Raft groups that the server on one connection has recently confirmed that it leads.
#[derive(Default)]
pub(super) struct Confirmations {
    by_group: BTreeMap<GroupId, ConfirmationTimes>,
    /// When the server answered `NotLeading`, for each group for which that was its last answer.
    denied_at: BTreeMap<GroupId, Instant>,
    /// When a large frame last kept confirmations from arriving.
    congested_at: Option<Instant>,
}

impl Confirmations {
    pub(crate) fn note(&mut self, group: GroupId, progress: Progress, now: Instant) {
        let earlier = self.by_group.remove(&group).and_then(|confirmed| confirmed.executing);
        let executing = match progress {
            Progress::NotLeading => {
                self.denied_at.insert(group, now);
                return;
            }
            // Keep the time of the last `Executing` report, because a command that has finished executing
            // needs a moment to be replicated.
            Progress::Replicating => earlier,
            Progress::Executing => Some(now),
        };
        self.denied_at.remove(&group);
        self.by_group.insert(group, ConfirmationTimes { leading: now, executing });
    }

    pub(crate) fn note_congestion(&mut self, now: Instant) {
        self.congested_at = Some(now);
    }

    pub(crate) fn remove_expired(&mut self, now: Instant) {
        self.by_group.retain(|_, confirmed| now < confirmed.leading + CONFIRMATION_VALID);
        // The server may lead again, and a large frame may hold up that answer.
        self.denied_at.retain(|_, at| now < *at + CONFIRMATION_VALID);
    }

    pub(crate) fn is_leading(&self, group: GroupId) -> bool {
        self.by_group.contains_key(&group)
    }

    /// Returns true if a request to this group may keep waiting although its own timeout has passed.
    pub(crate) fn extends(&self, group: GroupId, limits: ExtensionLimits, now: Instant) -> bool {
        if self.denied_at.contains_key(&group) {
            return false;
        }
        let leading = self.by_group.get(&group).map(|confirmed| confirmed.leading);
        (now < limits.leading && is_valid(leading, now))
            || (now < limits.executing && self.is_executing(group, now))
    }

    /// Returns true if only the execution of commands, or a large frame, delays the group's replies.
    pub(crate) fn is_executing(&self, group: GroupId, now: Instant) -> bool {
        let executing = self.by_group.get(&group).and_then(|confirmed| confirmed.executing);
        !self.denied_at.contains_key(&group) && is_valid(executing.max(self.congested_at), now)
    }
}

fn is_valid(confirmed_at: Option<Instant>, now: Instant) -> bool {
    confirmed_at.is_some_and(|at| now < at + CONFIRMATION_VALID)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_frame_extends_every_timeout_while_it_is_under_way() {
        let (start, mut confirmations) = (Instant::now(), Confirmations::default());
        let at = |ms| start + Duration::from_millis(ms);
        let limits = ExtensionLimits { leading: at(5_000), executing: at(9_000) };
        for (congested_ms, now_ms, want) in
            [(500, 1_499, true), (500, 1_500, false), (6_000, 6_500, true), (8_900, 9_000, false)]
        {
            confirmations.note_congestion(at(congested_ms));
            assert_eq!(confirmations.extends(GroupId(1), limits, at(now_ms)), want, "{now_ms}");
        }
    }

    #[test]
    fn a_large_frame_does_not_extend_a_request_to_a_server_that_no_longer_leads() {
        let (start, mut confirmations) = (Instant::now(), Confirmations::default());
        let at = |ms| start + Duration::from_millis(ms);
        let limits = ExtensionLimits { leading: at(0), executing: at(9_000) };
        for (now_ms, answer, want) in [
            (250, Some(Progress::NotLeading), false),
            (1_000, None, false),
            (1_250, None, true),
            (1_500, Some(Progress::NotLeading), false),
            (1_750, Some(Progress::Replicating), true),
        ] {
            let now = at(now_ms);
            if let Some(progress) = answer {
                confirmations.note(GroupId(1), progress, now);
            }
            confirmations.note_congestion(now);
            confirmations.remove_expired(now);
            assert_eq!(confirmations.extends(GroupId(1), limits, now), want, "{now_ms}");
            assert!(confirmations.extends(GroupId(2), limits, now), "another group");
        }
    }

    #[test]
    fn a_progress_report_extends_a_timeout_until_the_report_expires_or_is_withdrawn() {
        use Progress::*;
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let limits = ExtensionLimits { leading: at(5_000), executing: at(9_000) };
        let extends = |reports: &[(u64, Progress)], now_ms| {
            let mut confirmations = Confirmations::default();
            reports.iter().for_each(|(ms, progress)| confirmations.note(GroupId(1), *progress, at(*ms)));
            assert!(!confirmations.extends(GroupId(2), limits, at(now_ms)), "another group");
            confirmations.extends(GroupId(1), limits, at(now_ms))
        };
        assert!(!extends(&[], 1_000));
        assert!(extends(&[(500, Replicating)], 1_499));
        assert!(!extends(&[(500, Executing)], 1_500));
        assert!(!extends(&[(500, Executing), (750, NotLeading)], 1_000));
        assert!(!extends(&[(4_900, Replicating)], 5_000));
        assert!(extends(&[(6_000, Executing), (6_250, Replicating)], 6_500));
        assert!(!extends(&[(6_000, Executing), (6_900, Replicating)], 7_000));
        assert!(!extends(&[(8_900, Executing)], 9_000));
    }
}
