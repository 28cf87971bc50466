//! Makes the connections of a server take turns at receiving large frames.
//!
//! A server can refuse a write only after it has the whole frame. Without turns, it would need that memory
//! once for each slave, and refused writes would be sent repeatedly. A frame that waits stays with its
//! sender, and delays the later frames of its connection.
//!
//! *Invariant:* the frames that have a turn fit into the budget together, or there is only one. A sender that
//! stalls or disappears loses its turn.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A larger frame can hold up the other frames of its connection for longer than a heartbeat's interval, even
/// at 1 Gbit/s.
pub const LARGE_FRAME_BYTES: usize = 8 * 1024 * 1024;
/// A connection loses its place if it has not asked for this long.
const PLACE_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time, a frame no longer waits for the server's earlier writes, which may be stuck.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(5);

/// The connections that receive a large frame or wait to do so, in the order of their arrival.
pub struct LargeFrames {
    bytes_max: usize,
    has_room: Box<dyn Fn(usize) -> bool + Send + Sync>,
    places: Mutex<Vec<Place>>,
}

struct Place {
    connection: u64,
    bytes: usize,
    since: Instant,
    asked_at: Instant,
    has_turn: bool,
}

impl LargeFrames {
    /// `has_room` returns whether the server would now admit writes of this total size.
    pub fn new(bytes_max: usize, has_room: impl Fn(usize) -> bool + Send + Sync + 'static) -> LargeFrames {
        LargeFrames { bytes_max, has_room: Box::new(has_room), places: Mutex::default() }
    }

    /// Returns whether the connection may read more of its frame. Call it before every read.
    pub(crate) fn may_read(&self, connection: u64, bytes: usize) -> bool {
        let (now, mut places) = (Instant::now(), self.places.lock());
        places.retain(|place| place.connection == connection || now < place.asked_at + PLACE_TIMEOUT);
        let at = places.iter().position(|place| place.connection == connection).unwrap_or_else(|| {
            places.push(Place { connection, bytes, since: now, asked_at: now, has_turn: false });
            places.len() - 1
        });
        let total = places[..=at].iter().map(|place| place.bytes).sum();
        let place = &mut places[at];
        place.asked_at = now;
        place.has_turn |= (at == 0 || total <= self.bytes_max)
            && ((self.has_room)(total) || now >= place.since + ROOM_WAIT_MAX);
        place.has_turn
    }

    /// Ends the connection's turn, after the server has admitted or refused its frame.
    pub(crate) fn leave(&self, connection: u64) {
        self.places.lock().retain(|place| place.connection != connection);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn frames_get_their_turns_in_order_and_within_the_budget() {
        let frames = LargeFrames::new(100, |_| true);
        assert!(frames.may_read(1, 50) && frames.may_read(2, 40));
        assert!(!frames.may_read(3, 500) && !frames.may_read(4, 10));
        frames.leave(1);
        assert!(!frames.may_read(3, 500));
        frames.leave(2);
        assert!(!frames.may_read(4, 10) && frames.may_read(3, 500));
        advance(PLACE_TIMEOUT).await;
        assert!(frames.may_read(4, 10) && !frames.may_read(3, 500), "a stalled sender loses its turn");
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_writes_block_a_connection_only_for_a_limited_time() {
        let frames = LargeFrames::new(100, |_| false);
        assert!(!frames.may_read(1, 50));
        advance(ROOM_WAIT_MAX).await;
        assert!(frames.may_read(1, 50));
    }
}
