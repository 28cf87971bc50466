//! Lets a standby copy a tablet from a snapshot of it. The standby can read digests of the keys, to find out
//! which differ from its own, and the keys themselves, in the form of changes that create them.

use std::time::Duration;

use dkc_cluster::feed::{
    BUCKETS_MAX, CopyCursor, CopyId, CopyRequest, CopyScope, CopySource, FeedReply, bucket_of,
};
use dkc_cluster::ring::{SLOTS, SlotId};
use dkc_kv::change::{Change, Slots};
use dkc_platform::task::spawn_blocking;
use dkc_raft::read::consistent_snapshot::FrozenTabletReader;
use dkc_storage::StorageError;

use super::Feed;
use super::messages::{PeerReply, PeerRequest};

const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// The limit on pages of keys, of about a megabyte each, that a server hashes for one `Digest` request. If
/// more remain, the reply contains a cursor for the next request.
const DIGEST_PAGES: usize = 16;

impl Feed {
    pub(super) async fn open_copy(&self, slot: u16) -> FeedReply {
        let Some(ring) = self.ring.map().filter(|_| u32::from(slot) < SLOTS) else {
            return FeedReply::Unavailable(format!("this server knows no tablet with slot {slot}"));
        };
        match self.cuts.snapshots().take_slot(&ring, SlotId(slot)).await {
            Some(id) => {
                self.ask_copy_holder(CopyId { node: id.node, number: id.number }, CopyRequest::Describe).await
            }
            None => FeedReply::Unavailable(format!("the tablet with slot {slot} has no leader")),
        }
    }

    pub(super) async fn ask_copy_holder(&self, id: CopyId, request: CopyRequest) -> FeedReply {
        match self.request(id.node, &PeerRequest::Copy(id.number, request), STEP_TIMEOUT).await {
            Ok(PeerReply::Feed(reply)) => reply,
            Ok(_) => FeedReply::Refused("unexpected reply of a server".into()),
            Err(error) => FeedReply::Unavailable(error.to_string()),
        }
    }

    pub(super) async fn local_copy(&self, number: u64, request: CopyRequest) -> FeedReply {
        let snapshots = self.cuts.snapshots();
        let Some((tablet, reader)) = snapshots.local(number) else {
            return FeedReply::Refused("the server no longer has the snapshot that was being copied".into());
        };
        let read = match request {
            CopyRequest::Describe => {
                let ((position, records), node) = (reader.describe(tablet), self.replicas.node());
                return FeedReply::CopySource(CopySource { id: CopyId { node, number }, position, records });
            }
            CopyRequest::Close => {
                snapshots.drop_local(number);
                return FeedReply::Done;
            }
            CopyRequest::Digest(slots, buckets, from) => {
                spawn_blocking(move || digests(&reader, slots, buckets, from))
            }
            CopyRequest::Read(scope, from) => {
                spawn_blocking(move || reader.copy(&scope, from.as_ref()).map(FeedReply::CopyPage))
            }
        };
        match read.await {
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) => FeedReply::Refused(error.to_string()),
            Err(error) => FeedReply::Refused(error.to_string()),
        }
    }
}

fn digests(
    reader: &FrozenTabletReader,
    slots: Slots,
    buckets: u32,
    mut from: Option<CopyCursor>,
) -> Result<FeedReply, StorageError> {
    let scope = CopyScope { slots, buckets: Vec::new(), is_for_deletion: false };
    let mut sums = vec![0_u64; buckets.clamp(1, BUCKETS_MAX) as usize];
    for _ in 0..DIGEST_PAGES {
        let page = reader.copy(&scope, from.as_ref())?;
        for change in &page.changes {
            if let Change::Key(key, edit) = change {
                let bucket = bucket_of(key.fingerprint(), sums.len());
                sums[bucket] = sums[bucket].wrapping_add(edit.digest(key));
            }
        }
        from = page.next;
        if from.is_none() {
            break;
        }
    }
    Ok(FeedReply::Digests(sums, from))
}
