//! Reads the change feed, as its consumers do.

use dkc_cluster::feed::{ChangesRequest, FeedPosition, FeedReply, FeedRequest};
use dkc_kv::change::{Change, ChangeForm};

use crate::cluster::Cluster;
use crate::record::Record;

/// Sends a request to a random server. Returns `None` if it does not answer in time.
pub async fn ask(cluster: &Cluster, request: FeedRequest) -> Option<FeedReply> {
    let member = cluster.any_running()?;
    let server = member.server()?;
    member.ask(async move { server.standby().serve(request).await }).await
}

/// Returns the changes between two markers, `Some(None)` for a gap, or `None` if no server answered.
pub async fn changes(
    cluster: &Cluster,
    record: &Record,
    from: Option<&FeedPosition>,
    to: &FeedPosition,
) -> Option<Option<Vec<Change>>> {
    let Some(from) = from else { return Some(None) };
    if !to.is_at_least(from) {
        record.violate(format!("C2: the marker {to:?} is before {from:?}"));
    }
    let mut request = ChangesRequest { from: from.clone(), to: to.clone(), cursor: None, namespace: None };
    let mut all = Vec::new();
    loop {
        let (entries, next) =
            match ask(cluster, FeedRequest::ChangesIn(ChangeForm::Full, request.clone())).await? {
                FeedReply::Changes(entries, next) => (entries, next),
                FeedReply::Gap => return Some(None),
                _ => return None,
            };
        let mut changes = entries.iter().flat_map(|entry| &entry.changes);
        if changes.any(|change| change.gap_cause(ChangeForm::Full).is_some()) {
            return Some(None);
        }
        if !entries.is_sorted_by_key(|entry| (entry.tablet, entry.index)) {
            record.violate("C1: changes arrive in another order than they were made".into());
        }
        all.extend(entries.into_iter().flat_map(|entry| from.later_changes(entry)));
        let Some(next) = next else { return Some(Some(all)) };
        request.cursor = Some(next);
    }
}
