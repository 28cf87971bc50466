//! Limits how long a merge waits for new replicas to apply their logs. Under a steady load, a replica that is
//! slower than its leader would never be ready, so the merge waits only while the backlog shrinks.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::{NodeId, TabletId};
use tokio::time::Instant;

/// The wait ends when a replica's backlog has not reached a new low for this long.
const NO_PROGRESS_MAX: Duration = Duration::from_secs(60);

/// The smallest backlog of each awaited replica, and the time at which it was reported.
#[derive(Default)]
pub(crate) struct ApplyWaits(BTreeMap<(TabletId, NodeId), (u64, Instant)>);

impl ApplyWaits {
    /// Records how many entries a replica must still apply, and returns whether the merge waits for it.
    /// `backlog` is `None` if the replica has not answered, which neither starts nor ends a wait.
    pub(crate) fn must_wait(
        &mut self,
        replica: (TabletId, NodeId),
        backlog: Option<u64>,
        now: Instant,
    ) -> bool {
        if backlog == Some(0) {
            self.0.remove(&replica);
        } else if let Some(backlog) = backlog
            && self.0.get(&replica).is_none_or(|(least, _)| backlog < *least)
        {
            self.0.insert(replica, (backlog, now));
        }
        self.0.get(&replica).is_some_and(|(_, since)| now < *since + NO_PROGRESS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports two backlogs in each `NO_PROGRESS_MAX`.
    fn waits<const N: usize>(backlogs: [Option<u64>; N]) -> [bool; N] {
        let (mut waits, mut now) = (ApplyWaits::default(), Instant::now());
        backlogs.map(|backlog| {
            now += NO_PROGRESS_MAX / 2;
            waits.must_wait((TabletId(0), NodeId(1)), backlog, now)
        })
    }

    #[test]
    fn a_merge_waits_only_while_the_backlog_shrinks() {
        assert_eq!(waits([9, 8, 7, 6, 0].map(Some)), [true, true, true, true, false]);
        assert_eq!(waits([5, 9, 5, 6].map(Some)), [true, true, false, false]);
        assert_eq!(waits([None, Some(5), None, None]), [false, true, true, false]);
    }
}
