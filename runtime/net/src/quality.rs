//! How well a server is reached, over all connections to it one after the other: round trips, lost packets,
//! silence. Measured on what is sent anyway.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dkc_platform::recent::{Recent, WINDOW};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A living server is heard within a second, because it is sent a Ping when it says nothing; this is twice as
/// long.
const SILENCE_MIN: Duration = Duration::from_secs(2);
/// With fewer packets than this one that was lost by chance would look like a bad link.
const PACKETS_MIN: u64 = 40;

/// Packets with data, from one side of a connection to the other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Packets {
    /// All, each as often as it was sent.
    pub sent: u64,
    /// Those that had not arrived before.
    pub again: u64,
}

impl Packets {
    fn since(self, before: Packets) -> Packets {
        Packets {
            sent: self.sent.saturating_sub(before.sent),
            // What turns out to have arrived is taken back.
            again: self.again.saturating_sub(before.again),
        }
    }
}

pub struct Quality {
    state: Mutex<State>,
    /// The last attempt to connect got a connection from the other host, and no word from the server.
    hangs: AtomicBool,
    /// See `set_patience`.
    patience_ms: AtomicU64,
}

struct State {
    round_trips: Recent,
    /// What was sent until when; of the last half minute.
    packets: VecDeque<(Instant, Packets)>,
    heard_at: Instant,
}

/// What is known of a server at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reached {
    pub round_trip: Option<Duration>,
    pub sent_again_permille: u32,
    pub unanswered: Option<Duration>,
    pub hangs: bool,
}

impl Default for Quality {
    fn default() -> Self {
        let state =
            State { round_trips: Recent::default(), packets: VecDeque::new(), heard_at: Instant::now() };
        Quality { state: Mutex::new(state), hangs: AtomicBool::new(false), patience_ms: AtomicU64::new(0) }
    }
}

impl Quality {
    /// While nothing is asked of the server, it may be silent for so much longer before it is sent a Ping.
    pub fn set_patience(&self, patience: Duration) {
        self.patience_ms.store(patience.as_millis() as u64, Ordering::Relaxed);
    }

    pub fn patience(&self) -> Duration {
        Duration::from_millis(self.patience_ms.load(Ordering::Relaxed))
    }

    /// Something has come from the server.
    pub fn heard(&self) {
        self.hangs.store(false, Ordering::Relaxed);
        self.state.lock().heard_at = Instant::now();
    }

    /// The fastest of the answers that came together.
    pub fn answered(&self, now: Instant, took: Duration) {
        self.state.lock().round_trips.note(now, took);
    }

    /// An attempt to connect has found nobody who answers.
    pub fn not_connected(&self, is_taken: bool) {
        self.hangs.store(is_taken, Ordering::Relaxed);
    }

    /// More packets were sent since the last call.
    pub fn sent(&self, packets: Packets) {
        let now = Instant::now();
        let mut state = self.state.lock();
        state.packets.push_back((now, packets));
        while state.packets.front().is_some_and(|(at, _)| now.duration_since(*at) >= WINDOW) {
            state.packets.pop_front();
        }
    }

    pub fn reached(&self) -> Reached {
        let now = Instant::now();
        let state = self.state.lock();
        let counted = state.packets.iter().filter(|(at, _)| now.duration_since(*at) < WINDOW);
        let sum = counted.fold(Packets::default(), |sum, (_, packets)| Packets {
            sent: sum.sent + packets.sent,
            again: sum.again + packets.again,
        });
        let silent = now.saturating_duration_since(state.heard_at);
        Reached {
            round_trip: state.round_trips.usual_us(now).map(Duration::from_micros),
            sent_again_permille: match sum.sent {
                0..PACKETS_MIN => 0,
                sent => (sum.again.min(sent) * 1000 / sent) as u32,
            },
            unanswered: (silent >= SILENCE_MIN).then_some(silent),
            hangs: self.hangs.load(Ordering::Relaxed),
        }
    }
}

/// Looks at one connection, now and then.
#[derive(Default)]
pub struct Look {
    last: Packets,
    received_count: u64,
}

impl Look {
    pub fn take(&mut self, quality: &Quality, received_count: u64, packets: Option<Packets>) {
        if received_count != self.received_count {
            self.received_count = received_count;
            quality.heard();
        }
        if let Some(packets) = packets {
            quality.sent(packets.since(self.last));
            self.last = packets;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn loss_is_told_from_enough_packets_and_silence_after_a_while() {
        let quality = Quality::default();
        let mut look = Look::default();
        let nothing = Reached { round_trip: None, sent_again_permille: 0, unanswered: None, hangs: false };
        look.take(&quality, 1, Some(Packets { sent: 39, again: 20 }));
        assert_eq!(quality.reached(), nothing, "too few");
        look.take(&quality, 2, Some(Packets { sent: 100, again: 40 }));
        quality.answered(Instant::now(), Duration::from_millis(3));
        assert_eq!(
            quality.reached(),
            Reached { round_trip: Some(Duration::from_millis(3)), sent_again_permille: 400, ..nothing }
        );
        tokio::time::sleep(Duration::from_secs(12)).await;
        look.take(&quality, 2, Some(Packets { sent: 100, again: 40 }));
        quality.not_connected(true);
        let reached = quality.reached();
        assert_eq!((reached.unanswered, reached.hangs), (Some(Duration::from_secs(12)), true));
        // Another connection counts from its own beginning.
        tokio::time::sleep(Duration::from_secs(20)).await;
        Look::default().take(&quality, 1, Some(Packets { sent: 50, again: 0 }));
        assert_eq!(quality.reached(), nothing, "what was long ago is forgotten");
    }
}
