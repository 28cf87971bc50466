//! The keys of a namespace, tablet by tablet, for the commands of both protocols that list or count them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::ring::{RingMap, SLOTS, SlotId};
use dkc_kv::channels::{Inquiry, Question};
use dkc_kv::codec::unpack;
use dkc_kv::quota::Quota;
use dkc_kv::{Command, Read, Reply, Value};
use dkc_resp::Cursor;
use dkc_router::RouteError;

use crate::protocol::{Protocol, Service};
use crate::upstream::Upstream;

/// Clients ask for statistics when they connect, and do nothing before the answer. A tablet without a leader
/// must not keep them.
const SOON: Duration = Duration::from_millis(500);

/// What the cluster says soon.
pub(super) async fn soon<T>(answer: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(SOON, answer).await.ok()
}

/// The slot that a row of a tablet's scan begins with.
pub(super) fn slot_of_row(row: &[u8]) -> SlotId {
    SlotId(row.first_chunk().map_or(0, |slot| u16::from_be_bytes(*slot)))
}

impl<P: Protocol> Service<P> {
    /// Keys of a namespace behind a row, which begins with its slot, and the row behind which there may be
    /// more; `None` at the end.
    pub async fn keys_behind(
        &self,
        namespace: &Namespace,
        after: Bytes,
        limit: u32,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), RouteError> {
        let tablet = self.tablet_of(slot_of_row(&after)).await?;
        let (keys, next) = self.keys_after(namespace, tablet, after, limit).await?;
        if next.is_some() {
            return Ok((keys, next));
        }
        let slot = self.last_slot_of(tablet)? + 1;
        Ok((keys, (slot < SLOTS).then(|| Cursor { slot, hash: 0 }.row())))
    }

    /// Live records and bytes of a namespace, over all tablets.
    pub async fn count(&self, namespace: &Namespace) -> Result<(u64, u64), RouteError> {
        self.sum(Read::Count { namespace: namespace.clone() }).await
    }

    /// For statistics: the quota of a namespace if it has one, and the keys that were evicted.
    pub async fn quota_soon(&self, namespace: &Namespace) -> Option<(Quota, u64)> {
        let question = Read::Channels(Box::new(Inquiry::new(namespace.clone(), Question::Quota)));
        let Reply::Value(Value::Text(packed)) =
            soon(self.router.execute(Command::Read(question))).await?.ok()?
        else {
            return None;
        };
        let quota = unpack::<Option<Quota>>(&packed, "quota").ok()??;
        Some((quota, soon(self.sum(Read::Evicted { namespace: namespace.clone() })).await?.ok()?.0))
    }

    async fn sum(&self, read: Read) -> Result<(u64, u64), RouteError> {
        let command = Command::Read(read);
        let (mut all_records, mut all_bytes) = (0, 0);
        for outcome in self.router.execute_everywhere(command).await? {
            if let Reply::Count { records, bytes } = outcome? {
                all_records += records;
                all_bytes += bytes;
            }
        }
        Ok((all_records, all_bytes))
    }

    /// The same for statistics, which do without where a tablet does not answer.
    pub async fn count_soon(&self, namespace: &Namespace) -> Option<(u64, u64)> {
        soon(self.count(namespace)).await?.ok()
    }

    /// Waits until there is a ring map.
    async fn tablet_of(&self, slot: SlotId) -> Result<TabletId, RouteError> {
        self.router.tablets().await?;
        Ok(self.ring()?.tablet_of_slot(slot))
    }

    /// Asked for after the tablet has answered: one that was split before has not answered for more than
    /// this.
    fn last_slot_of(&self, tablet: TabletId) -> Result<u32, RouteError> {
        let ring = self.ring()?;
        let place = ring.place_of(tablet).ok_or_else(|| RouteError::Refused("no such tablet".into()))?;
        Ok(u32::from(place.last_slot.0))
    }

    fn ring(&self) -> Result<Arc<RingMap>, RouteError> {
        let ring = self.router.ring().borrow().clone();
        ring.ok_or_else(|| RouteError::Refused("no ring map yet".into()))
    }

    /// Keys of a tablet after a row, and the row after which there are more.
    async fn keys_after(
        &self,
        namespace: &Namespace,
        tablet: TabletId,
        after: Bytes,
        limit: u32,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), RouteError> {
        let read = Read::Scan { namespace: namespace.clone(), after, limit };
        match self.router.execute_on(tablet, Command::Read(read)).await? {
            Reply::Keys { keys, next } => Ok((keys, next)),
            other => Err(RouteError::Refused(format!("the tablet answered a scan with {other:?}"))),
        }
    }

    /// Marks of keys that came from an upstream are no keys of the application.
    pub fn is_hidden(&self, key: &[u8]) -> bool {
        self.upstream.is_some() && Upstream::is_own(key)
    }
}
