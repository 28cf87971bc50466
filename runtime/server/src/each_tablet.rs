//! Sends a driver's write to every tablet of its own cluster, even while tablets split.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_cluster::ring::RingMap;
use dkc_kv::change::Slots;
use dkc_platform::retry::Retry;
use dkc_router::Router;
use futures::{StreamExt, stream};

/// How long [`each_tablet`] retries when a tablet has split but the ring map does not show it yet.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(10);
const SPLIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) async fn ring_of(router: &Router) -> Result<Arc<RingMap>, String> {
    router.tablets().await.map_err(|error| error.to_string())?;
    router.ring().borrow().clone().ok_or_else(|| "no ring map".into())
}

/// Calls `write` for every tablet, `at_once` at a time, and returns the results. `write` returns `None` if
/// the tablet has split, and is then called for both halves. After a later split, the new tablet inherits the
/// effect.
pub(crate) async fn each_tablet<T, Writing>(
    router: &Router,
    at_once: usize,
    write: impl Fn(TabletId, Slots) -> Writing,
) -> Result<Vec<T>, String>
where
    Writing: Future<Output = Result<Option<T>, String>>,
{
    let (mut done, mut results, mut retry) = (Vec::<Slots>::new(), Vec::new(), None);
    loop {
        let (ring, mut open) = (ring_of(router).await?, Vec::new());
        for place in &ring.tablets {
            let slots = Slots { first: place.first_slot.0, last: place.last_slot.0 };
            if !done.iter().any(|done| done.covers(slots)) {
                let writing = write(place.tablet, slots);
                open.push(async move { (slots, writing.await) });
            }
        }
        let count = done.len() + open.len();
        let mut replies = stream::iter(open).buffer_unordered(at_once);
        while let Some((slots, reply)) = replies.next().await {
            if let Some(result) = reply? {
                done.push(slots);
                results.push(result);
            }
        }
        if done.len() == count {
            return Ok(results);
        }
        if !retry.get_or_insert_with(|| Retry::within(SPLIT_TIMEOUT, SPLIT_POLL_INTERVAL)).pause().await {
            return Err("the ring map does not show the split of a tablet yet".into());
        }
    }
}
