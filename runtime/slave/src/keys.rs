//! Lists and counts the keys of a namespace, tablet by tablet, for the commands of both protocols.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::ring::{RingMap, SLOTS, SlotId, slot_of};
use dkc_kv::channels::{LeaderQuery, LeaderQueryKind};
use dkc_kv::expiry_counts::ExpiryCounts;
use dkc_kv::quota::Quota;
use dkc_kv::{Command, Read, Reply, Value};
use dkc_resp::Cursor;
use dkc_router::RouteError;

use crate::protocol::{Protocol, Service};
use crate::upstream::{Upstream, without_leftover_marks};

/// The timeout of cluster queries for statistics. Many clients request statistics when they connect and wait
/// for the reply, so a tablet without a leader must not block them.
pub(super) const STATS_TIMEOUT: Duration = Duration::from_millis(500);

/// The reason why a figure about the keys is missing.
pub(super) const NOT_COUNTED: &str = "a tablet has not answered in time";

/// Awaits a query for at most [`STATS_TIMEOUT`]. Returns `None` on timeout.
pub(super) async fn with_stats_timeout<T>(answer: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(STATS_TIMEOUT, answer).await.ok()
}

/// Returns the slot of a scan position, which is stored in its first two bytes.
pub(super) fn slot_of_row(row: &[u8]) -> SlotId {
    SlotId(row.first_chunk().map_or(0, |slot| u16::from_be_bytes(*slot)))
}

/// How long `DBSIZE` waits for the tablets to count the marks of an upstream.
const MARK_COUNT_WAIT: std::time::Duration = std::time::Duration::from_secs(1);

impl<P: Protocol> Service<P> {
    /// Returns up to `limit` keys after the scan position `after`, all from one tablet, and the position at
    /// which to continue. That position is `None` after the namespace's last tablet. Keys without the prefix
    /// may be left out.
    pub(crate) async fn keys_behind(
        &self,
        namespace: &Namespace,
        prefix: &[u8],
        after: Bytes,
        limit: u32,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), RouteError> {
        let only_slot = namespace.tag().map(|_| slot_of(namespace, &[]));
        let tablet = self.tablet_of(only_slot.unwrap_or_else(|| slot_of_row(&after))).await?;
        let (keys, next) = self.router.scan(tablet, (namespace, prefix), after.clone(), limit).await?;
        if next.is_some() {
            return Ok((keys, next));
        }
        let slot = self.last_slot_of(tablet)? + 1;
        if let Some(only_slot) = only_slot {
            // A tablet that has just given the namespace to its child answers with an empty page.
            let has_moved = keys.is_empty() && u32::from(only_slot.0) >= slot;
            return Ok((keys, has_moved.then_some(after)));
        }
        Ok((keys, (slot < SLOTS).then(|| Cursor { slot, hash: 0 }.row())))
    }

    /// Returns the number of live records in a namespace and their size in bytes, summed over all tablets.
    pub(crate) async fn count(&self, namespace: &Namespace) -> Result<(u64, u64), RouteError> {
        self.router.count_on_all_tablets(Read::Count { namespace: namespace.clone() }).await
    }

    /// Returns the number of keys for `DBSIZE`. After a restart, the tablets first have to count the marks of
    /// an upstream. After [`MARK_COUNT_WAIT`], the result includes the marks that are not counted yet.
    pub(crate) async fn count_for_dbsize(&self, namespace: &Namespace) -> Result<u64, RouteError> {
        let until = tokio::time::Instant::now() + MARK_COUNT_WAIT;
        loop {
            let census = self.router.read_namespace(Read::Expiring { namespace: namespace.clone() });
            let (census, count) = futures::join!(census, self.count(namespace));
            let is_partial =
                census.iter().flatten().filter_map(ExpiryCounts::from_reply).any(|counts| counts.is_partial);
            if !is_partial || tokio::time::Instant::now() >= until {
                return Ok(count?.0);
            }
        }
    }

    /// Returns the quota of a namespace, if it has one. The outer `None` means that the cluster has not
    /// answered in time.
    pub(crate) async fn quota_for_stats(&self, namespace: &Namespace) -> Option<Option<Quota>> {
        let question = Read::Channels(Box::new(LeaderQuery::new(namespace.clone(), LeaderQueryKind::Quota)));
        match with_stats_timeout(self.router.execute(Command::Read(question))).await?.ok()? {
            Reply::Value(Value::Text(packed)) => Quota::from_reply(&packed).ok(),
            _ => Some(None),
        }
    }

    /// Returns the number of evicted keys, or `None` if a tablet fails or does not answer in time.
    pub(crate) async fn evicted_for_stats(&self, namespace: &Namespace) -> Option<u64> {
        if self.quota_for_stats(namespace).await?.is_none() {
            return Some(0);
        }
        let evicted = self.router.count_on_all_tablets(Read::Evicted { namespace: namespace.clone() });
        Some(with_stats_timeout(evicted).await?.ok()?.0)
    }

    /// Like [`Self::count`], but returns `None` if a tablet fails or does not answer in time.
    pub(crate) async fn count_for_stats(&self, namespace: &Namespace) -> Option<(u64, u64)> {
        with_stats_timeout(self.count(namespace)).await?.ok()
    }

    /// Returns the numbers of expiring and expired keys. Tablets count in steps, so this asks repeatedly
    /// until all have finished. If it runs out of time or a tablet fails, it returns the last sum, which is
    /// too low, and a later call continues the count. Returns `None` if not even the first round succeeds,
    /// for example because a server's release cannot count these keys.
    pub(crate) async fn expiry_counts_for_stats(&self, namespace: &Namespace) -> Option<ExpiryCounts> {
        let mut latest = None;
        let count = async {
            while latest.is_none_or(|counts: ExpiryCounts| counts.is_partial) {
                let replies =
                    self.router.read_namespace(Read::Expiring { namespace: namespace.clone() }).await.ok()?;
                let add = |sum: ExpiryCounts, reply| Some(sum.plus(ExpiryCounts::from_reply(reply)?));
                latest = Some(replies.iter().try_fold(ExpiryCounts::default(), add)?);
            }
            Some(())
        };
        with_stats_timeout(count).await;
        latest
    }

    /// Returns the tablet that holds the slot, after waiting for the first ring map.
    async fn tablet_of(&self, slot: SlotId) -> Result<TabletId, RouteError> {
        self.router.tablets().await?;
        Ok(self.ring()?.tablet_of_slot(slot))
    }

    /// Returns the last slot of a tablet in the current ring map. Call this after the tablet has answered a
    /// scan, not before. A split during the scan shortens the tablet, and continuing after its old last slot
    /// would skip keys.
    fn last_slot_of(&self, tablet: TabletId) -> Result<u32, RouteError> {
        let ring = self.ring()?;
        let place = ring.place_of(tablet).ok_or_else(|| RouteError::Refused("no such tablet".into()))?;
        Ok(u32::from(place.last_slot.0))
    }

    fn ring(&self) -> Result<Arc<RingMap>, RouteError> {
        let ring = self.router.placement().map(|placement| placement.ring());
        ring.ok_or_else(|| RouteError::Refused("no ring map yet".into()))
    }

    /// Removes the keys that listings must omit, because they are internal to a migration from an upstream.
    pub(crate) async fn without_hidden(
        &self,
        namespace: &Namespace,
        mut keys: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, RouteError> {
        if self.upstream.is_none() {
            return without_leftover_marks(&self.router, namespace, keys).await;
        }
        keys.retain(|key| !Upstream::is_own(key));
        Ok(keys)
    }
}
