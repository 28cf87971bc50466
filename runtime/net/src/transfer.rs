//! Decides how long a request waits if it or its reply may be large. Such a *transfer* has no deadline,
//! because the speed of its link is unknown. It fails only if the peer has had the whole request for a while,
//! and no reply is under way.
//!
//! Numbered Pings serve as markers. Frames keep their order, so the Pong to a marker proves that the peer has
//! read everything before the marker, and that everything it had sent until then has arrived.

use std::time::Duration;

use tokio::time::Instant;

/// When a request gives up.
#[derive(Debug, Clone, Copy)]
pub enum Limit {
    /// At this time.
    Until(Instant),
    /// Once the peer has had the request for this long without starting to answer.
    Patience(Duration),
}

/// The markers of one connection.
#[derive(Default)]
pub(super) struct Markers {
    sent: u64,
    /// The highest marker that the peer has answered.
    pub echoed: u64,
    is_wanted: bool,
}

impl Markers {
    /// Returns the marker to send now, if a transfer waits for one.
    pub(crate) fn take_wanted(&mut self) -> Option<u64> {
        std::mem::take(&mut self.is_wanted).then(|| {
            self.sent += 1;
            self.sent
        })
    }
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    Queued,
    Sending { marker: u64 },
    Delivered { at: Instant },
    Receiving { marker: u64 },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Transfer {
    patience: Duration,
    stage: Stage,
}

impl Transfer {
    pub(crate) fn new(patience: Duration) -> Transfer {
        Transfer { patience, stage: Stage::Queued }
    }

    /// Returns whether the request or a possible reply is on the link.
    pub(crate) fn is_under_way(&self) -> bool {
        matches!(self.stage, Stage::Sending { .. } | Stage::Receiving { .. })
    }

    /// Advances the transfer by one tick. Returns false if it has failed.
    pub(crate) fn keeps_waiting(&mut self, markers: &mut Markers, now: Instant) -> bool {
        let next = markers.sent + 1;
        self.stage = match self.stage {
            Stage::Queued => Stage::Sending { marker: next },
            Stage::Sending { marker } if markers.echoed >= marker => Stage::Delivered { at: now },
            Stage::Delivered { at } if now >= at + self.patience => Stage::Receiving { marker: next },
            Stage::Receiving { marker } if markers.echoed >= marker => return false,
            unchanged => unchanged,
        };
        // A full queue can refuse a marker, so every tick sends another.
        markers.is_wanted |= self.is_under_way();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_between_the_request_and_the_start_of_the_reply_is_limited() {
        let (mut transfer, mut markers) = (Transfer::new(Duration::from_secs(5)), Markers::default());
        let start = Instant::now();
        let mut tick = |seconds: u64, echoed: u64| {
            markers.echoed = echoed;
            (
                transfer.keeps_waiting(&mut markers, start + Duration::from_secs(seconds)),
                markers.take_wanted(),
            )
        };
        assert_eq!([tick(0, 0), tick(1000, 0)], [(true, Some(1)), (true, Some(2))], "the request is slow");
        assert_eq!([tick(1001, 1), tick(1005, 2)], [(true, None); 2], "the peer works");
        assert_eq!([tick(1006, 2), tick(2000, 2)], [(true, Some(3)), (true, Some(4))], "a reply may be slow");
        assert_eq!(tick(2001, 3), (false, None), "there was none");
    }
}
