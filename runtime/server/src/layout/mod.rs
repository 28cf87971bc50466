//! Changes the layout of a namespace, by moving its data between two twins ([`dkc_cluster::layout`]).
//!
//! Any server stores an order in the *record*. The leader of the record's tablet is the *driver*, and carries
//! out the order. `docs/src/internals/layouts.md` explains the steps.
//!
//! ```text
//! orders.rs ──▶ record.rs ◀── driver.rs ──▶ copy.rs ──▶ range.rs ──▶ snapshots.rs   reads the source
//!                                 └───────▶ check.rs        └──────▶ tablets.rs     writes the target
//! ```

mod check;
mod copy;
mod driver;
mod mirror;
mod orders;
mod range;
mod record;
mod snapshots;
mod tablets;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dkc_cluster::layout::{LayoutError, LayoutRecord, LayoutReply, LayoutRequest};
use dkc_cluster::ring::SlotId;
use dkc_kv::standby::Mode;
use dkc_kv::{Read, Reply};
use dkc_platform::retry::backoff;
use dkc_platform::worker;
use dkc_raft::Group;
use dkc_router::Router;
use futures::future::BoxFuture;
pub(crate) use mirror::follow_record;
use record::Stored;
use tokio::sync::Notify;

use crate::feed::Feed;

/// The interval at which a server looks for a running change in its own replica of the record.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while a change runs. A new leader may have to end a pause.
const TAKEOVER_INTERVAL: Duration = Duration::from_millis(50);

/// The other cluster of a pair, which must be able to follow a change.
pub(crate) trait Partner: Send + Sync {
    /// Fails if there is a partner that cannot store twins, or does not answer.
    fn check_twins(&self) -> BoxFuture<'_, Result<(), String>>;
}

pub struct Layouts {
    feed: Arc<Feed>,
    partner: Arc<dyn Partner>,
    router: OnceLock<Router>,
    has_order: Notify,
}

/// Reads without Raft, so the tablet keeps hibernating and the reply may be stale.
async fn read_replica(group: &Group, read: Read) -> Option<Reply> {
    let reads = std::iter::once((&read, u32::MAX));
    group.machine.read_aside(reads, usize::MAX, 0).await.replies.pop().flatten()
}

async fn local_record(group: &Group) -> Option<LayoutRecord> {
    let reply = read_replica(group, Read::Get { key: LayoutRecord::key() }).await?;
    Stored::of_reply(reply).ok().map(|stored| stored.record)
}

impl Layouts {
    pub(crate) fn new(feed: Arc<Feed>, partner: Arc<dyn Partner>) -> Layouts {
        Layouts { feed, partner, router: OnceLock::new(), has_order: Notify::new() }
    }

    fn replica_of(&self, slot: SlotId) -> Option<Arc<Group>> {
        let group = self.feed.replicas.get(self.feed.ring.map()?.tablet_of_slot(slot).group())?;
        (!group.machine.is_stopped()).then_some(group)
    }

    /// Drives the running change whenever this server leads the record's tablet. Never returns.
    pub(crate) async fn run(self: Arc<Self>, router: Router, round_trip: Duration) {
        let (router, slot) = (self.router.get_or_init(|| router), record::slot());
        let (mut pauses, mut failures) = (driver::Pauses::new(round_trip), 0);
        loop {
            let mut running = self.replica_of(slot).filter(|group| group.machine.mode() == Mode::Primary);
            if let Some(group) = &running
                && local_record(group).await.is_none_or(|record| record.running().is_none())
            {
                running = None;
            }
            let Some(group) = running else {
                (pauses, failures) = (driver::Pauses::new(round_trip), 0);
                tokio::select! {
                    biased;
                    () = self.has_order.notified() => {}
                    () = worker::tick(POLL_INTERVAL) => {}
                }
                continue;
            };
            if !group.is_leader() {
                failures = 0;
            } else if let Err(why) = Box::pin(driver::drive(&self.feed, router, &group, &mut pauses)).await {
                worker::record_error(&why);
                tracing::warn!(why, "layout change: an attempt failed and will be repeated");
                failures = if std::mem::take(&mut pauses.is_unfinished) { 0 } else { failures + 1 };
            }
            worker::sleep(backoff(TAKEOVER_INTERVAL, failures, POLL_INTERVAL)).await;
        }
    }

    /// Answers a request of the shell.
    pub fn serve(&self, request: LayoutRequest) -> BoxFuture<'_, LayoutReply> {
        Box::pin(async move {
            let unavailable = |reason: &str| LayoutError::Unavailable(reason.into());
            if request == LayoutRequest::LocalStatus {
                let record = match self.replica_of(record::slot()).filter(|group| group.is_leader()) {
                    Some(group) => local_record(&group).await,
                    None => None,
                };
                return record.ok_or_else(|| unavailable("this server does not lead the record's tablet"));
            }
            let router = self.router.get().ok_or_else(|| unavailable("the server is starting"))?;
            self.order(router, &request).await
        })
    }
}
