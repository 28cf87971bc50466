//! Sums a page of keys by prefix, for `data usage`.
//!
//! Each page reads its own snapshot of one tablet, on a thread of its own. So it pauses no write, retains
//! nothing between requests, and does not compete with a backup for the cluster's snapshot.

use std::time::Duration;

use dkc_cluster::control::usage::{Usage, UsagePage, UsageRequest};
use dkc_cluster::control::{Blob, ControlReply};
use dkc_raft::read::consistent_snapshot::FrozenTablet;
use tokio::time::Instant;

use super::ServerControl;

/// A page ends after this time, or after this many scans of the tablet, which bounds its memory.
const PAGE_TIME: Duration = Duration::from_millis(100);
const PAGE_SCANS_MAX: usize = 10;

impl ServerControl {
    pub(crate) async fn usage(&self, request: UsageRequest) -> ControlReply {
        let Some(snapshot) = self.own_snapshot(&request).await else { return ControlReply::Usage(None) };
        match dkc_platform::task::spawn_long(async move { page(&snapshot, &request) }).await {
            Ok(Ok(page)) => ControlReply::Usage(Some(Box::new(page))),
            Ok(Err(reason)) => ControlReply::refusal(reason),
            Err(error) => ControlReply::refusal(error.to_string()),
        }
    }

    async fn own_snapshot(&self, request: &UsageRequest) -> Option<FrozenTablet> {
        let tablet = self.server.ring().map()?.tablet_of_slot(request.slot);
        let snapshot = self.server.replicas().get(tablet.group())?.snapshot_if_leader().await.ok()??;
        // A split may have moved the slot before the ring map shows it.
        snapshot.slots().contains(&request.slot).then_some(snapshot)
    }
}

fn page(snapshot: &FrozenTablet, request: &UsageRequest) -> Result<UsagePage, String> {
    let (reader, began) = (snapshot.open().map_err(|error| error.to_string())?, Instant::now());
    let after = request.after.as_ref().map(Blob::to_bytes).transpose().map_err(|error| error.to_string())?;
    let (mut usage, mut cursor) = (Usage::default(), Some(after.unwrap_or_default()));
    for _ in 0..PAGE_SCANS_MAX {
        let Some(after) = cursor.as_ref().filter(|_| began.elapsed() < PAGE_TIME) else { break };
        let add = |key: &[u8], bytes, expires| usage.add(request, key, bytes, expires);
        let next = reader.scan_sizes(&request.namespace, after, add).map_err(|error| error.to_string())?;
        cursor = next.map(Vec::from);
    }
    Ok(usage.into_page(cursor.as_deref().map(Blob::from_bytes), *snapshot.slots().end()))
}
