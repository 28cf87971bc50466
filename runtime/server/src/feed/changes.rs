//! Collects the changes between two markers from the replicas that have recorded them.
//!
//! Tablets are read in the order of their ids. A split gives the new tablet a higher id, so the changes that
//! a key had before a split are returned before its changes in the new tablet.

use std::time::Duration;

use dkc_base::ids::{Namespace, NodeId, TabletId};
use dkc_base::mutant::Mutant;
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::feed::{ChangeCursor, ChangesRequest, EntryChanges, FeedReply};
use dkc_kv::change::{ChangeForm, packed_bytes};
use dkc_platform::retry::Retry;
use dkc_platform::task::spawn_blocking;
use dkc_services::feed_buffer::{Missing, Page};
use futures::{StreamExt, stream};

use super::messages::{PeerReply, PeerRequest};
use super::{AskError, Feed};

/// Once a page of changes has reached this size, no further tablet's changes are added to it.
const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// The number of tablets that are read concurrently for the first page of changes.
const FIRST_PAGE_JOBS: usize = 16;
/// The number of tablets that are read concurrently for later pages. It is lower because these pages are
/// likely to fill up, and changes that do not fit into the page are discarded and read again.
const LATER_PAGE_JOBS: usize = 2;
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a lagging replica waits to apply the last requested log entry. After that it answers without
/// changes, and the next replica is asked.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Whether a consumer's position is known to belong to this cluster's history.
///
/// A server cannot tell a crash from a start on an earlier copy of its directory. The changes that it has
/// recovered are therefore a gap for a consumer without a history id, such as a standby (C1).
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum History {
    Confirmed,
    Unknown,
}

impl Feed {
    pub async fn changes(
        &self,
        history: History,
        form: ChangeForm,
        ChangesRequest { from, to, cursor, namespace }: ChangesRequest,
    ) -> FeedReply {
        let reached: std::collections::BTreeMap<TabletId, u64> =
            from.0.iter().map(|part| (part.tablet, part.index)).gather();
        let mut wanted = Vec::new();
        for part in to.0.iter().filter(|part| cursor.is_none_or(|cursor| part.tablet >= cursor.tablet)) {
            // A tablet that is missing from `from` was created by a later split. The split counts as its log
            // entry 0, so its changes start at index 1.
            let index = reached.get(&part.tablet).map_or(1, |index| index.saturating_add(1));
            let start = cursor.filter(|cursor| cursor.tablet == part.tablet);
            wanted
                .push((start.unwrap_or(ChangeCursor { tablet: part.tablet, index, offset: 0 }), part.index));
        }
        wanted.retain(|(start, last)| start.index <= *last);
        wanted.order_by_key(|(start, _)| start.tablet);

        let reading = stream::iter(wanted.clone())
            .map(|(start, last)| self.tablet_changes(history, form, start, last, &namespace));
        let mut replies = reading.buffered(if cursor.is_some() { LATER_PAGE_JOBS } else { FIRST_PAGE_JOBS });
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (start, _) in wanted {
            if bytes >= PAGE_BYTES {
                return FeedReply::Changes(entries, Some(start));
            }
            match replies.next().await {
                Some(FeedReply::Changes(more, next)) => {
                    bytes += packed_bytes(&more);
                    entries.extend(more);
                    if next.is_some() {
                        return FeedReply::Changes(entries, next);
                    }
                }
                Some(failure) => return failure,
                None => break,
            }
        }
        FeedReply::Changes(entries, None)
    }

    /// Asks the tablet's replicas in turn for its changes from `start` to the log index `last`. Returns `Gap`
    /// only if a majority of the voters has lost them and no replica is still catching up, because a gap
    /// forces the consumer to make a new copy. Other failures return `Unavailable`.
    pub(super) async fn tablet_changes(
        &self,
        history: History,
        form: ChangeForm,
        start: ChangeCursor,
        last: u64,
        namespace: &Option<Namespace>,
    ) -> FeedReply {
        let Some(place) = self.ring.map().and_then(|ring| ring.place_of(start.tablet).cloned()) else {
            return FeedReply::Unavailable(format!("this server does not know tablet {} yet", start.tablet));
        };
        let mut nodes: Vec<_> = place.replicas().collect();
        nodes.order_by_key(|node| (*node != self.replicas.node(), !self.liveness.is_up(*node)));
        let (mut missing, mut is_awaited, mut reason) = (0, false, "no replica has them yet".to_owned());
        for node in nodes {
            match self.replica_changes(node, history, form, start, last, namespace).await {
                Ok(PeerReply::Feed(changes @ FeedReply::Changes(..))) => return changes,
                Ok(PeerReply::Feed(FeedReply::Gap)) => missing += usize::from(place.voters.contains(&node)),
                Ok(PeerReply::Feed(other)) => (is_awaited, reason) = (true, other.into_error()),
                Ok(_) => {}
                Err(error) => reason = error.to_string(),
            }
        }
        if missing > place.voters.len() / 2 && !is_awaited {
            return FeedReply::Gap;
        }
        FeedReply::Unavailable(format!("the changes of tablet {}: {reason}", start.tablet))
    }

    /// Asks one server for a tablet's changes.
    async fn replica_changes(
        &self,
        node: NodeId,
        history: History,
        form: ChangeForm,
        start: ChangeCursor,
        last: u64,
        namespace: &Option<Namespace>,
    ) -> Result<PeerReply, AskError> {
        let request = if history == History::Confirmed {
            PeerRequest::ConfirmedChanges(form, start, last, namespace.clone())
        } else {
            PeerRequest::ChangesIn(form, start, last, namespace.clone())
        };
        self.request(node, &request, READ_TIMEOUT).await
    }

    /// Reads one page of a tablet's recorded changes from this server's replica, up to the log index `last`.
    pub(super) async fn local_changes(
        &self,
        history: History,
        form: ChangeForm,
        start: ChangeCursor,
        last: u64,
        namespace: Option<Namespace>,
    ) -> PeerReply {
        let Some(group) = self.replicas.get(start.tablet.group()) else { return PeerReply::NoReplica };
        let applied = group.machine.feed().map(|feed| feed.progress().1.index);
        let has_caught_up = || group.machine.feed().is_none_or(|feed| feed.progress().1.index >= last);
        Retry::within(CATCH_UP_TIMEOUT, CATCH_UP_POLL_INTERVAL).until(has_caught_up).await;
        let reading = spawn_blocking(move || {
            let Some(feed) = group.machine.feed() else { return PeerReply::NoReplica };
            PeerReply::Feed(match feed.page(form, (start.index, start.offset), last) {
                Ok(_) if history == History::Unknown && start.index <= feed.recovered_through() => {
                    FeedReply::Gap
                }
                Ok(page) => decode(start.tablet, page, namespace.as_ref()),
                // A running replica that is behind can still record the changes. A replica that has stopped
                // or waits for its first Raft snapshot never will, so it reports a gap below.
                Err(Missing::NotYet) if !group.machine.is_stopped() && feed.progress().1.term > 0 => {
                    // A replica that applied nothing during the wait may be stuck, for example on a full
                    // disk. It answers as if it did not exist, because `Unavailable` could hide a gap from
                    // the consumer forever.
                    if applied == Some(feed.progress().1.index) {
                        return PeerReply::NoReplica;
                    }
                    FeedReply::Unavailable("a replica is behind".into())
                }
                Err(_) => FeedReply::Gap,
            })
        });
        reading.await.unwrap_or(PeerReply::NoReplica)
    }
}

fn decode(tablet: TabletId, page: Page, namespace: Option<&Namespace>) -> FeedReply {
    let mut entries: Vec<EntryChanges> = Vec::new();
    for (index, captured) in page.changes {
        let Ok(mut changes) = captured.decode_all() else { return FeedReply::Gap };
        changes.retain(|change| namespace.is_none_or(|only| only == change.namespace()));
        if changes.is_empty() {
            continue;
        }
        match entries.last_mut().filter(|entry| entry.index == index) {
            Some(entry) => entry.changes.extend(changes),
            None => entries.push(EntryChanges { tablet, index, changes }),
        }
    }
    if Mutant::FeedReordered.is_active() {
        entries.reverse();
    }
    FeedReply::Changes(entries, page.next.map(|(index, offset)| ChangeCursor { tablet, index, offset }))
}
