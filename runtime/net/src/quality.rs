//! Measures the quality of the link to a server: round-trip time, packet loss, silence and speed.
//!
//! The measurements span successive connections. They use only existing traffic and send no probes.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dkc_platform::recent::{RecentDurations, WINDOW};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The shortest silence that is reported. A live server is heard at least once a second, because the client
/// pings it. This is twice that interval.
const SILENCE_MIN: Duration = Duration::from_secs(2);
/// The minimum number of packets for a loss rate. With fewer, one random loss would look like a bad link.
const PACKETS_MIN: u64 = 40;
/// A link is slow if data has waited for it in this many samples of `SLOW_WINDOW`, and it carried less than
/// `SLOW_BYTES_PER_S`. At that speed, the largest append delays a heartbeat by a second.
const SLOW_SAMPLES_MIN: usize = 3;
const SLOW_WINDOW: Duration = Duration::from_secs(15);
const SLOW_BYTES_PER_S: u64 = 4 * 1024 * 1024;

/// The kernel's view of the data that one side of a connection sends.
#[derive(Debug, Clone, Copy)]
pub struct Backlog {
    pub acked_bytes: u64,
    pub has_unsent: bool,
    /// The total time during which the receiver had no room.
    pub receiver_limited: Duration,
}

/// Counts of the data packets that one side of a connection has sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Packets {
    /// The number of packets sent, including retransmissions.
    pub sent: u64,
    /// The number of retransmitted packets. A packet that the peer reported as a duplicate is not counted.
    pub again: u64,
}

impl Packets {
    fn since(self, before: Packets) -> Packets {
        Packets {
            sent: self.sent.saturating_sub(before.sent),
            // This count can decrease, because the peer may later report a retransmission as a duplicate.
            again: self.again.saturating_sub(before.again),
        }
    }
}

/// Collects the measurements of one link.
pub struct Quality {
    state: Mutex<State>,
    /// True if the last connection attempt established a TCP connection but timed out waiting for the server.
    hangs: AtomicBool,
    /// The extra silence in milliseconds that is allowed before a Ping. See [`Quality::set_patience`].
    extra_silence_ms: AtomicU64,
}

struct State {
    round_trips: RecentDurations,
    /// The packet counts of each sampling interval within the last [`WINDOW`], with the end of the interval.
    packets: VecDeque<(Instant, Packets)>,
    last_contact: Instant,
    /// The bytes per second of each recent sample during which data waited for the link itself.
    saturated: VecDeque<(Instant, u64)>,
}

/// The measurements of one link at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkMeasurements {
    /// The typical recent round-trip time, or `None` without recent replies.
    pub round_trip: Option<Duration>,
    /// The share of packets that had to be retransmitted, in thousandths.
    pub sent_again_permille: u32,
    /// How long the server has been silent, or `None` if that is less than two seconds.
    pub unanswered: Option<Duration>,
    /// Whether the host accepts TCP connections while the server does not complete the handshake.
    pub hangs: bool,
}

impl Default for Quality {
    fn default() -> Self {
        let state = State {
            round_trips: RecentDurations::default(),
            packets: VecDeque::new(),
            last_contact: Instant::now(),
            saturated: VecDeque::new(),
        };
        Quality {
            state: Mutex::new(state),
            hangs: AtomicBool::new(false),
            extra_silence_ms: AtomicU64::new(0),
        }
    }
}

impl Quality {
    /// Sets how much longer the server may be silent before it gets a Ping. This applies only while no
    /// request is in flight.
    pub fn set_patience(&self, extra_silence: Duration) {
        self.extra_silence_ms.store(extra_silence.as_millis() as u64, Ordering::Relaxed);
    }

    pub fn patience(&self) -> Duration {
        Duration::from_millis(self.extra_silence_ms.load(Ordering::Relaxed))
    }

    /// Records that the server counts as alive now, because data has arrived or its silence is still within
    /// `patience`.
    pub fn heard(&self) {
        self.hangs.store(false, Ordering::Relaxed);
        self.state.lock().last_contact = Instant::now();
    }

    /// Records a round-trip time. For a batch of replies, pass the shortest time.
    pub fn answered(&self, now: Instant, elapsed: Duration) {
        self.state.lock().round_trips.note(now, elapsed);
    }

    /// Records the end of a connection attempt. `is_taken` is true if the attempt timed out after the host
    /// had accepted the TCP connection.
    pub(crate) fn not_connected(&self, is_taken: bool) {
        self.hangs.store(is_taken, Ordering::Relaxed);
    }

    /// Records the packets that were sent since the last call.
    pub fn sent(&self, packets: Packets) {
        let now = Instant::now();
        let mut state = self.state.lock();
        state.packets.push_back((now, packets));
        while state.packets.front().is_some_and(|(at, _)| now.duration_since(*at) >= WINDOW) {
            state.packets.pop_front();
        }
    }

    /// Returns the speed of the link if it has recently been too slow for the data that waited.
    pub fn slow_bytes_per_s(&self) -> Option<u64> {
        let saturated = &mut self.state.lock().saturated;
        saturated.retain(|(at, _)| at.elapsed() < SLOW_WINDOW);
        let total: u64 = saturated.iter().map(|(_, bytes_per_s)| bytes_per_s).sum();
        (saturated.len() >= SLOW_SAMPLES_MIN).then(|| total / saturated.len() as u64)
    }

    pub fn reached(&self) -> LinkMeasurements {
        let now = Instant::now();
        let state = self.state.lock();
        let counted = state.packets.iter().filter(|(at, _)| now.duration_since(*at) < WINDOW);
        let sum = counted.fold(Packets::default(), |sum, (_, packets)| Packets {
            sent: sum.sent + packets.sent,
            again: sum.again + packets.again,
        });
        let silent = now.saturating_duration_since(state.last_contact);
        LinkMeasurements {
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

/// Samples the running totals of one connection and passes the differences to a [`Quality`].
#[derive(Default)]
pub struct QualitySampler {
    last: Packets,
    received_count: u64,
    backlog: Option<(Instant, Backlog)>,
}

impl QualitySampler {
    /// Records the speed since the last call, if data waited throughout, and not for a slow receiver.
    pub(crate) fn take_backlog(&mut self, quality: &Quality, backlog: Backlog) {
        let now = Instant::now();
        let Some((since, before)) = self.backlog.replace((now, backlog)) else { return };
        let bytes_per_s = (backlog.acked_bytes.saturating_sub(before.acked_bytes) as f64
            / (now - since).as_secs_f64()) as u64;
        if before.has_unsent
            && backlog.has_unsent
            && backlog.receiver_limited.saturating_sub(before.receiver_limited) < (now - since) / 2
            && (1..SLOW_BYTES_PER_S).contains(&bytes_per_s)
        {
            let saturated = &mut quality.state.lock().saturated;
            saturated.retain(|(at, _)| at.elapsed() < SLOW_WINDOW);
            saturated.push_back((now, bytes_per_s));
        }
    }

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
    async fn packet_loss_needs_enough_packets_and_silence_is_reported_after_a_delay() {
        let quality = Quality::default();
        let mut sampler = QualitySampler::default();
        let empty =
            LinkMeasurements { round_trip: None, sent_again_permille: 0, unanswered: None, hangs: false };
        sampler.take(&quality, 1, Some(Packets { sent: 39, again: 20 }));
        assert_eq!(quality.reached(), empty, "too few");
        sampler.take(&quality, 2, Some(Packets { sent: 100, again: 40 }));
        quality.answered(Instant::now(), Duration::from_millis(3));
        assert_eq!(
            quality.reached(),
            LinkMeasurements {
                round_trip: Some(Duration::from_millis(3)),
                sent_again_permille: 400,
                ..empty
            }
        );
        tokio::time::sleep(Duration::from_secs(12)).await;
        sampler.take(&quality, 2, Some(Packets { sent: 100, again: 40 }));
        quality.not_connected(true);
        let reached = quality.reached();
        assert_eq!((reached.unanswered, reached.hangs), (Some(Duration::from_secs(12)), true));
        // A new connection starts its counts at zero.
        tokio::time::sleep(Duration::from_secs(20)).await;
        QualitySampler::default().take(&quality, 1, Some(Packets { sent: 50, again: 0 }));
        assert_eq!(quality.reached(), empty, "what was long ago is forgotten");
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_is_slow_only_while_data_waits_for_the_link_itself() {
        for (bytes_per_s, has_unsent, limited_ms, want) in [
            (500_000, true, 0, Some(500_000)),
            (500_000, false, 0, None),
            (500_000, true, 900, None),
            (0, true, 0, None),
            (100_000_000, true, 0, None),
        ] {
            let (quality, mut sampler) = (Quality::default(), QualitySampler::default());
            for second in 0..4 {
                assert_eq!(quality.slow_bytes_per_s(), None);
                let receiver_limited = Duration::from_millis(second * limited_ms);
                sampler.take_backlog(
                    &quality,
                    Backlog { acked_bytes: second * bytes_per_s, has_unsent, receiver_limited },
                );
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            assert_eq!(quality.slow_bytes_per_s(), want);
            tokio::time::advance(SLOW_WINDOW).await;
            assert_eq!(quality.slow_bytes_per_s(), None);
        }
    }
}
