//! Checks that a consumer's position belongs to this cluster's history.
//!
//! A cluster that is destroyed and created again keeps its id and repeats its positions. So does a cluster
//! whose directories are all replaced by earlier copies. Each server process therefore draws a random id,
//! adds it to its markers, and announces it to the other servers. An id that no server remembers comes from
//! another history.
//!
//! The process counts its id up for each marker with a new position, and an id vouches only for itself and
//! its predecessors. The ids can therefore be saved at any time (`saved.rs`): a copy of a running server's
//! directory does not vouch for markers that were taken after the copy.

use std::collections::VecDeque;
use std::time::Duration;

use dkc_cluster::control::FeedHistoryId;
use dkc_cluster::feed::{FeedPosition, FeedReply};
use dkc_platform::random;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;

use super::messages::{PeerReply, PeerRequest};
use super::{AskError, Feed};

/// The limit on remembered ids. Beyond it, the oldest is forgotten.
const KNOWN_IDS_MAX: usize = 1024;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The ids of one process differ only in this many low bits. An overflow acts like a new process.
const COUNTER_BITS: u32 = 24;

fn first_id() -> u64 {
    random::unique_u64() & (u64::MAX << COUNTER_BITS)
}

fn vouches_for(known: FeedHistoryId, id: FeedHistoryId) -> bool {
    known.0 >> COUNTER_BITS == id.0 >> COUNTER_BITS && known.0 >= id.0
}

#[derive(Default)]
pub struct Histories {
    /// The id and the position of the last marker that this process has taken.
    own: Mutex<Option<(FeedHistoryId, FeedPosition)>>,
    /// The ids in the order of their last announcement.
    known: Mutex<VecDeque<FeedHistoryId>>,
}

impl Histories {
    fn id_for(&self, position: &FeedPosition) -> FeedHistoryId {
        let mut own = self.own.lock();
        let id = FeedHistoryId(match &*own {
            Some((id, last)) => id.0.wrapping_add(u64::from(last != position)),
            None => first_id(),
        });
        *own = Some((id, position.clone()));
        id
    }

    pub fn remember(&self, id: FeedHistoryId) {
        let mut known = self.known.lock();
        known.retain(|other| !vouches_for(id, *other));
        known.push_back(id);
        if known.len() > KNOWN_IDS_MAX {
            known.pop_front();
        }
    }

    pub fn contains(&self, id: FeedHistoryId) -> bool {
        self.known.lock().iter().any(|known| vouches_for(*known, id))
    }

    pub fn known(&self) -> Vec<FeedHistoryId> {
        self.known.lock().iter().copied().collect()
    }
}

impl Feed {
    /// Returns the id for a marker that has just been taken, and announces it to all servers.
    pub(crate) async fn announce_marker(&self, position: &FeedPosition) -> FeedHistoryId {
        self.announce(self.histories.id_for(position)).await
    }

    /// Waits only for a majority, because it takes another majority to deny the id.
    async fn announce(&self, id: FeedHistoryId) -> FeedHistoryId {
        self.histories.remember(id);
        let (ring, request) = (self.ring.map(), PeerRequest::RememberHistory(id));
        let nodes = ring.iter().flat_map(|ring| &ring.nodes);
        let mut pending: FuturesUnordered<_> =
            nodes.map(|node| self.request(node.node_id, &request, ANSWER_TIMEOUT)).collect();
        let (mut missing, deadline) = (pending.len() / 2 + 1, tokio::time::Instant::now() + ANSWER_TIMEOUT);
        while missing > 0
            && let Ok(Some(reply)) = tokio::time::timeout_at(deadline, pending.next()).await
        {
            missing -= usize::from(reply.is_ok());
        }
        id
    }

    /// Fails with the reply for the consumer, unless this id belongs to the cluster's history.
    pub async fn check_history(&self, id: FeedHistoryId) -> Result<(), FeedReply> {
        if self.histories.contains(id) {
            return Ok(());
        }
        check_replies(&self.request_all(&PeerRequest::FindHistory(id), ANSWER_TIMEOUT).await)
    }
}

/// Judges the servers' replies to `FindHistory`. A majority is enough for a gap, because a dead server would
/// otherwise hide it forever.
fn check_replies(replies: &[Result<PeerReply, AskError>]) -> Result<(), FeedReply> {
    if replies.iter().any(|reply| matches!(reply, Ok(PeerReply::Feed(FeedReply::Done)))) {
        return Ok(());
    }
    if replies.iter().flatten().count() > replies.len() / 2 {
        return Err(FeedReply::Gap);
    }
    Err(FeedReply::Unavailable(
        "too few servers answer to confirm that the position is from this cluster".into(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_vouches_for_earlier_markers_of_its_process_and_evicts_no_other_process() {
        let histories = Histories::default();
        let [first, second] = ["AQAA_38J", "AQAA_38K"].map(|word| FeedPosition::of_word(word).unwrap());
        let start = histories.id_for(&first);
        assert_eq!(histories.id_for(&first), start);
        let other = FeedHistoryId(!start.0);
        histories.remember(other);
        for position in [&second, &first].repeat(KNOWN_IDS_MAX) {
            let id = histories.id_for(position);
            assert!(!histories.contains(id));
            histories.remember(id);
        }
        assert!(histories.contains(start) && histories.contains(other));
        assert_eq!(histories.known().len(), 2);
    }

    #[test]
    fn a_history_is_foreign_only_if_a_majority_denies_it_and_no_server_may_know_it() {
        let (yes, no) = (|| Ok(PeerReply::Feed(FeedReply::Done)), || Ok(PeerReply::Feed(FeedReply::Gap)));
        let silent = || Err(AskError::Silent(String::new()));
        assert_eq!(check_replies(&[no(), no(), yes()]), Ok(()));
        assert_eq!(check_replies(&[no(), no(), silent()]), Err(FeedReply::Gap));
        assert!(matches!(check_replies(&[no(), silent(), silent()]), Err(FeedReply::Unavailable(_))));
        assert!(matches!(check_replies(&[]), Err(FeedReply::Unavailable(_))));
    }
}
