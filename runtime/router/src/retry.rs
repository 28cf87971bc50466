//! Holds the commands that wait for their next attempt. A single task sends each of them when it is due.

use std::collections::BTreeMap;
use std::sync::Arc;

use dkc_platform::worker;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::Shared;
use crate::in_flight::InFlightCommand;

/// The retry queue. It needs no limit of its own, because callers limit the commands in flight.
#[derive(Default)]
pub(super) struct Retries {
    waiting: Mutex<RetryQueue>,
    work: Notify,
}

#[derive(Default)]
struct RetryQueue {
    /// The commands by due time. The second part of the key orders commands that are due at the same time.
    by_due: BTreeMap<(Instant, u64), Box<InFlightCommand>>,
    count: u64,
}

impl Retries {
    pub(crate) fn put(&self, due: Instant, operation: Box<InFlightCommand>) {
        let is_next = {
            let mut waiting = self.waiting.lock();
            waiting.count += 1;
            let place = (due, waiting.count);
            waiting.by_due.insert(place, operation);
            waiting.by_due.first_key_value().is_some_and(|(first, _)| *first == place)
        };
        if is_next {
            self.work.notify_one();
        }
    }

    #[expect(clippy::vec_box, reason = "the boxes are passed on, which avoids moving their large content")]
    fn take_due(&self, now: Instant) -> Vec<Box<InFlightCommand>> {
        let mut waiting = self.waiting.lock();
        let later = waiting.by_due.split_off(&(now, u64::MAX));
        std::mem::replace(&mut waiting.by_due, later).into_values().collect()
    }

    fn next_due(&self) -> Option<Instant> {
        let waiting = self.waiting.lock();
        waiting.by_due.first_key_value().map(|((due, _), _)| *due)
    }
}

pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        let retries = &shared.retries;
        match retries.next_due() {
            None => worker::idle(retries.work.notified()).await,
            Some(due) => tokio::select! {
                () = worker::idle(tokio::time::sleep_until(due)) => {}
                () = retries.work.notified() => {}
            },
        }
        for operation in retries.take_due(Instant::now()) {
            operation.send();
        }
    }
}
