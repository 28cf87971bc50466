//! Checks that a consumer's position belongs to this cluster's history.
//!
//! A cluster that is destroyed and created again keeps its id and repeats its positions. So does a cluster
//! whose directories are all replaced by earlier copies. Each server process therefore draws a random id,
//! adds it to its markers, and announces it to the other servers. An id that no server remembers comes from
//! another history.
//!
//! The ids survive a clean restart (`saved.rs`), but deliberately no crash. A copy of a running server's
//! directory would otherwise have the id of markers that were taken after the copy.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::time::Duration;

use dkc_cluster::control::FeedHistoryId;
use dkc_cluster::feed::FeedReply;
use dkc_platform::random;
use parking_lot::Mutex;

use super::messages::{PeerReply, PeerRequest};
use super::{AskError, Feed};

/// The limit on remembered ids. Beyond it, the id that was announced longest ago is forgotten.
const KNOWN_IDS_MAX: usize = 1024;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Histories {
    own: OnceLock<FeedHistoryId>,
    /// The ids in the order of their last announcement.
    known: Mutex<VecDeque<FeedHistoryId>>,
}

impl Histories {
    pub fn remember(&self, id: FeedHistoryId) {
        let mut known = self.known.lock();
        known.retain(|other| *other != id);
        known.push_back(id);
        if known.len() > KNOWN_IDS_MAX {
            known.pop_front();
        }
    }

    pub fn contains(&self, id: FeedHistoryId) -> bool {
        self.known.lock().contains(&id)
    }

    pub fn known(&self) -> Vec<FeedHistoryId> {
        self.known.lock().iter().copied().collect()
    }
}

impl Feed {
    /// Announces this process's id to all servers, and returns it. Call it for every marker, so that servers
    /// that have crashed or joined learn the id too.
    pub async fn announce_history(&self) -> FeedHistoryId {
        let id = *self.histories.own.get_or_init(|| FeedHistoryId(random::unique_u64()));
        self.histories.remember(id);
        self.request_all(&PeerRequest::RememberHistory(id), ANSWER_TIMEOUT).await;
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

/// Judges the servers' replies to `FindHistory`. A server of release 0.2.0 remembers no ids, so the id is
/// accepted. A majority is enough for a gap, because a dead server would otherwise hide it forever.
fn check_replies(replies: &[Result<PeerReply, AskError>]) -> Result<(), FeedReply> {
    if replies
        .iter()
        .any(|reply| matches!(reply, Ok(PeerReply::Feed(FeedReply::Done)) | Err(AskError::OldRelease)))
    {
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
    fn a_history_is_foreign_only_if_a_majority_denies_it_and_no_server_may_know_it() {
        let (yes, no) = (|| Ok(PeerReply::Feed(FeedReply::Done)), || Ok(PeerReply::Feed(FeedReply::Gap)));
        let silent = || Err(AskError::Silent(String::new()));
        assert_eq!(check_replies(&[no(), no(), yes()]), Ok(()));
        assert_eq!(check_replies(&[no(), no(), Err(AskError::OldRelease)]), Ok(()));
        assert_eq!(check_replies(&[no(), no(), silent()]), Err(FeedReply::Gap));
        assert!(matches!(check_replies(&[no(), silent(), silent()]), Err(FeedReply::Unavailable(_))));
        assert!(matches!(check_replies(&[]), Err(FeedReply::Unavailable(_))));
    }
}
