//! Notices that the slave is cut off from its cluster, so that health checks send clients elsewhere.

use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_platform::worker;
use dkc_router::Router;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The reason that health checks get.
pub(crate) const CUT_OFF: &str = "this slave cannot reach its cluster";

/// How long the cluster must be out of reach. A failover takes much less.
const PATIENCE: Duration = Duration::from_secs(4);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// When the slave lost its cluster, once that has lasted for `PATIENCE`.
#[derive(Default)]
pub(crate) struct Reach(Mutex<Option<Instant>>);

impl Reach {
    pub(crate) fn is_cut_off(&self) -> bool {
        self.0.lock().is_some()
    }

    pub(crate) fn cut_off_for(&self) -> Option<Duration> {
        self.0.lock().map(|since| since.elapsed())
    }

    /// Checks periodically whether the router reaches the cluster, and records the result. A check may read
    /// from the namespace that `namespace` returns, so the slave must have the right to use it.
    pub(crate) async fn watch(&self, router: &Router, namespace: impl Fn() -> Option<Namespace>) {
        let mut lost_at = None;
        loop {
            let is_reached = router.reaches_cluster(namespace().as_ref()).await;
            lost_at = (!is_reached).then(|| lost_at.unwrap_or_else(Instant::now));
            let now = lost_at.filter(|at| at.elapsed() >= PATIENCE);
            match (std::mem::replace(&mut *self.0.lock(), now), now) {
                (None, Some(_)) => tracing::warn!("cut off from the cluster: health checks fail"),
                (Some(_), None) => tracing::info!("the cluster is in reach again"),
                _ => {}
            }
            worker::sleep(if is_reached { CHECK_INTERVAL } else { RECHECK_INTERVAL }).await;
        }
    }
}
