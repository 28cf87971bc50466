//! Extends a step's wait while replicas catch up, which can take hours for large tablets.

use std::time::Duration;

use dkc_inventory::ring_facts::RingFacts;
use tokio::time::Instant;

/// A copy counts as stuck after this time without progress. A server may take as long to install a snapshot.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The limit for copies that keep starting again.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

pub(super) struct CatchUpWait {
    began: Instant,
    /// The bytes that the replicas have received, and the time at which that number last changed.
    latest: Option<(u64, Instant)>,
}

impl CatchUpWait {
    pub(crate) fn new() -> CatchUpWait {
        CatchUpWait { began: Instant::now(), latest: None }
    }

    /// Returns a description of the copies in these clusters, as long as they make progress.
    pub(crate) fn progress(&mut self, rings: &[RingFacts<'_>]) -> Option<String> {
        let bytes = rings.iter().filter_map(RingFacts::catch_up_bytes).reduce(u64::saturating_add)?;
        let members = rings.iter().flat_map(RingFacts::catching_up);
        let lines: Vec<String> = members.map(|(number, text)| format!("No.{number} {text}")).collect();
        self.is_moving(bytes, Instant::now()).then(|| lines.join("; "))
    }

    fn is_moving(&mut self, bytes: u64, now: Instant) -> bool {
        self.latest.take_if(|(known, _)| *known != bytes);
        let (_, changed_at) = *self.latest.get_or_insert((bytes, now));
        now < changed_at + STALL_TIMEOUT && now < self.began + WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_ends_when_the_copies_stall() {
        let (mut wait, mut now) = (CatchUpWait::new(), Instant::now());
        let moving = [1, 2, 3, 3, 3].map(|bytes| {
            now += STALL_TIMEOUT / 2;
            wait.is_moving(bytes, now)
        });
        assert_eq!(moving, [true, true, true, true, false]);
        assert!(!wait.is_moving(4, now + WAIT_MAX));
    }
}
