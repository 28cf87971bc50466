//! Serves a consumer inside the cluster, which moves from snapshot to snapshot and needs no markers.

use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::feed::{ChangeCursor, FeedReply, TabletPosition};
use dkc_kv::change::ChangeForm;
use dkc_platform::task::spawn_blocking;
use dkc_tablet::{NamespaceRead, NamespaceReply};

use super::Feed;
use super::changes::History;
use super::messages::{PeerReply, PeerRequest};

const RECORD_TIMEOUT: Duration = Duration::from_secs(1);
const CHANGES_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(20);

impl Feed {
    /// Makes all servers that answer record their changes, until the consumer with this name is forgotten.
    pub(crate) async fn record_for(&self, consumer: &str) {
        self.request_all(&PeerRequest::Record(consumer.into()), RECORD_TIMEOUT).await;
    }

    /// Returns a page of one tablet's changes up to the index of a snapshot. It asks the snapshot's holder
    /// first, because the followers may not have applied that entry yet.
    pub(crate) async fn changes_up_to(&self, holder: NodeId, start: ChangeCursor, last: u64) -> FeedReply {
        let request = PeerRequest::ChangesIn(ChangeForm::Compact, start, last, None);
        match self.request(holder, &request, CHANGES_TIMEOUT).await {
            Ok(PeerReply::Feed(changes @ FeedReply::Changes(..))) => changes,
            _ => self.tablet_changes(History::Unknown, ChangeForm::Compact, start, last, &None).await,
        }
    }

    /// Reads from the snapshot with this number, and also returns its position.
    pub async fn read_namespace(
        &self,
        holder: NodeId,
        number: u64,
        read: NamespaceRead,
    ) -> Result<(TabletPosition, NamespaceReply), String> {
        match self.request(holder, &PeerRequest::ReadNamespace(number, read), READ_TIMEOUT).await {
            Ok(PeerReply::Namespace(reply)) => reply,
            Ok(_) => Err("unexpected reply of a server".into()),
            Err(error) => Err(error.to_string()),
        }
    }

    pub(super) async fn read_local_namespace(
        &self,
        number: u64,
        read: NamespaceRead,
    ) -> Result<(TabletPosition, NamespaceReply), String> {
        let kept = self.cuts.snapshots().local(number);
        let (tablet, reader) = kept.ok_or("the server no longer has the snapshot that was being copied")?;
        let (position, _) = reader.describe(tablet);
        let reading = spawn_blocking(move || reader.read_namespace(&read).map_err(|error| error.to_string()));
        Ok((position, reading.await.map_err(|error| error.to_string())??))
    }
}
