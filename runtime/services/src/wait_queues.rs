//! The clients that wait for an element of a key, in the order in which they came over all slaves. Only the
//! leader has them; a client brings its ticket along to the next one.
//!
//! *Invariant:* a line decides who is woken, and nothing else: the pop is a write like any other. A place
//! ends by itself, so a client that has vanished holds up the others for a moment only.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long a place is kept for its client's next question, or for its pop.
pub const KEPT: Duration = Duration::from_millis(200);

/// The fingerprint of a key, and a number that those share who compete for its elements.
pub type LineId = (u64, u64);

struct Place {
    until: Instant,
    is_told: bool,
    wake: Arc<Notify>,
}

/// By ticket.
type Line = BTreeMap<u64, Place>;

/// Of one tablet.
#[derive(Default)]
pub struct Lines(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    lines: BTreeMap<LineId, Line>,
    last_ticket: u64,
    /// Since places that have ended were last removed.
    entered: usize,
}

fn wake_next(line: &mut Line) {
    let now = Instant::now();
    while let Some(ended) = line.first_entry().filter(|first| first.get().until <= now) {
        ended.remove();
    }
    if let Some(next) = line.values().find(|place| !place.is_told && place.until > now) {
        next.wake.notify_one();
    }
}

impl Lines {
    pub fn ticket(&self, now_ms: u64) -> u64 {
        let mut waiting = self.0.lock();
        waiting.last_ticket = (waiting.last_ticket + 1).max(now_ms.saturating_mul(1000));
        waiting.last_ticket
    }

    pub fn enter(&self, lines: &[LineId], ticket: u64, until: Instant) -> Arc<Notify> {
        let (waiting, wake) = (&mut *self.0.lock(), Arc::new(Notify::new()));
        waiting.entered += lines.len();
        if waiting.entered > waiting.lines.len().max(1024) {
            let now = Instant::now();
            waiting.lines.values_mut().for_each(|line| line.retain(|_, place| place.until > now));
            waiting.lines.retain(|_, line| !line.is_empty());
            waiting.entered = 0;
        }
        for id in lines {
            waiting
                .lines
                .entry(*id)
                .or_default()
                .insert(ticket, Place { until, is_told: false, wake: wake.clone() });
        }
        wake
    }

    /// Until when the first one has its place, unless that is this one.
    pub fn ahead(&self, line: LineId, ticket: u64) -> Option<Instant> {
        let now = Instant::now();
        self.0
            .lock()
            .lines
            .get(&line)?
            .range(..ticket)
            .map(|(_, place)| place.until)
            .find(|until| *until > now)
    }

    /// The client is told that one of its keys has something. It keeps that place until the key changes.
    pub fn tell(&self, lines: &[LineId], ticket: u64, ready: LineId) {
        let mut waiting = self.0.lock();
        for id in lines {
            let Some(line) = waiting.lines.get_mut(id) else { continue };
            if let Some(place) = line.remove(&ticket).filter(|_| *id == ready) {
                line.insert(ticket, Place { until: Instant::now() + KEPT, is_told: true, ..place });
            }
            wake_next(line);
        }
    }

    /// The keys with these fingerprints have changed.
    pub fn changed(&self, keys: impl Iterator<Item = u64>) {
        let lines = &mut self.0.lock().lines;
        if lines.is_empty() {
            return;
        }
        let now = Instant::now();
        for key in keys {
            lines
                .extract_if((key, 0)..=(key, u64::MAX), |_, line| {
                    while let Some(done) =
                        line.first_entry().filter(|first| first.get().is_told || first.get().until <= now)
                    {
                        done.remove();
                    }
                    wake_next(line);
                    line.is_empty()
                })
                .for_each(drop);
        }
    }
}
