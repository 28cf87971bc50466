//! Writes segments in the background, one at a time and in order, so that a slow location does not stop the
//! reading of the feed.

use std::collections::VecDeque;
use std::sync::Arc;

use dkc_cluster::control::FeedHistoryId;
use dkc_cluster::feed::Marker;
use tokio::task::JoinHandle;

use dkc_archive::ArchiveError;
use dkc_archive::continuous::{Segment, SegmentName};
use dkc_archive::store::Store;

pub(crate) struct Uploads {
    store: Arc<dyn Store>,
    /// The public keys for the next attempt.
    pub recipients: Arc<[String]>,
    /// The segments that are not stored yet, each with its history and its size.
    waiting: VecDeque<(Arc<Segment>, Option<FeedHistoryId>, usize)>,
    /// The attempt to store the first of them. It returns the stored name and the marker at its start.
    writing: Option<JoinHandle<Result<(SegmentName, Marker), ArchiveError>>>,
    /// The result of the last successful attempt.
    last: Option<(SegmentName, Marker)>,
}

impl Uploads {
    pub(crate) fn new(store: Arc<dyn Store>, recipients: Vec<String>) -> Uploads {
        Uploads { store, recipients: recipients.into(), waiting: VecDeque::new(), writing: None, last: None }
    }

    pub(crate) fn push(&mut self, segment: Segment, history: Option<FeedHistoryId>, bytes: usize) {
        self.waiting.push_back((Arc::new(segment), history, bytes));
        self.start();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting.iter().map(|(_, _, bytes)| bytes).sum()
    }

    /// Returns the last segment that is stored.
    pub(crate) fn newest(&self) -> Option<SegmentName> {
        self.last.as_ref().map(|(name, _)| *name)
    }

    /// Starts an attempt, unless one is running.
    pub(crate) fn start(&mut self) {
        let Some((segment, history, _)) = self.waiting.front().filter(|_| self.writing.is_none()) else {
            return;
        };
        let (store, recipients, segment) = (self.store.clone(), self.recipients.clone(), segment.clone());
        let history = *history;
        // An idle segment replaces an idle one before it, so that an idle cluster does not fill the location.
        let name = segment.name();
        let replaced =
            self.last.clone().filter(|(last, _)| last.is_idle && name.is_idle && last.chain == name.chain);
        self.writing = Some(tokio::task::spawn_blocking(move || {
            let Some((replaced, start)) = replaced else {
                segment.write(&*store, &recipients, history)?;
                return Ok((name, segment.start.clone()));
            };
            let longer = Segment { start, ..Segment::clone(&segment) };
            longer.write(&*store, &recipients, history)?;
            // Readers ignore the shorter segment if it stays.
            let _ = store.remove(&replaced.to_string());
            Ok((longer.name(), longer.start))
        }));
    }

    /// Waits for the running attempt, and starts the next one after a success. It can be cancelled.
    pub(crate) async fn finish_one(&mut self) -> Result<(), ArchiveError> {
        let Some(writing) = &mut self.writing else { return std::future::pending().await };
        let outcome = writing.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        self.writing = None;
        self.last = Some(outcome?);
        self.waiting.pop_front();
        self.start();
        Ok(())
    }
}
