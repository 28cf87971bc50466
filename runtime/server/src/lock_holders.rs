//! Who holds the ring's lock says at every server that it lives. Only this node's memory of it is here: the
//! lock itself is of the meta group, which reads no clock. *Invariant:* a holder is called silent only if
//! this process would have heard it.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_cluster::meta::{HOLDER_SILENT_MS, OperationId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Operations remembered. One holds the lock; others are of shells that are about to learn that it is taken.
const HEARD_MAX: usize = 16;

/// When each holder was heard last.
#[derive(Default)]
pub struct Holders(Mutex<BTreeMap<OperationId, Instant>>);

impl Holders {
    /// The holder of this operation, or who is about to begin it, has just said that it lives.
    pub fn speaks(&self, id: OperationId) {
        let mut heard = self.0.lock();
        heard.insert(id, Instant::now());
        if heard.len() > HEARD_MAX {
            let oldest = heard.iter().min_by_key(|(_, at)| **at).map(|(id, _)| *id);
            oldest.and_then(|id| heard.remove(&id));
        }
    }

    /// `None` where silence means nothing: the holder is of an earlier release, or this process is too young
    /// to have heard it.
    pub fn silent_for(&self, id: OperationId, uptime: Duration) -> Option<Duration> {
        if !id.has_speaking_holder() {
            return None;
        }
        let heard = self.0.lock().get(&id).map(Instant::elapsed);
        heard.or_else(|| (uptime >= Duration::from_millis(HOLDER_SILENT_MS)).then_some(uptime))
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn speaking(number: u128) -> OperationId {
        OperationId::of_speaking_holder(Uuid::from_u128(number))
    }

    #[tokio::test(start_paused = true)]
    async fn a_holder_is_silent_only_if_it_would_have_been_heard() {
        let (holders, day, second) =
            (Holders::default(), Duration::from_secs(86_400), Duration::from_secs(1));
        assert_eq!(holders.silent_for(OperationId(Uuid::from_u128(1)), day), None, "of an earlier release");
        assert_eq!(holders.silent_for(speaking(1), second), None, "this process has just started");
        assert_eq!(holders.silent_for(speaking(1), day), Some(day));
        holders.speaks(speaking(1));
        tokio::time::advance(second).await;
        assert_eq!(holders.silent_for(speaking(1), day), Some(second));
        for other in 2..100 {
            tokio::time::advance(second).await;
            holders.speaks(speaking(1));
            holders.speaks(speaking(other));
        }
        assert_eq!(holders.silent_for(speaking(1), day), Some(Duration::ZERO), "forgotten for others");
        assert_eq!(holders.0.lock().len(), HEARD_MAX);
    }
}
