//! Answers a batch without a log entry if its evaluation or its trial on the leader changed nothing.
//!
//! The evaluation counts as a read and must pass the same checks afterwards (see [`crate::read`]). If a check
//! fails, the batch is proposed like any other.

use std::sync::{Arc, OnceLock, Weak};

use dkc_tablet::Outcome;
use dkc_tablet::evaluation::UnloggedResult;
use futures::future::BoxFuture;

/// Lets the proposer ask its group whether a script that changed nothing may be answered without a log entry.
/// That requires that this node still leads in the same term, that no entry was applied since the
/// evaluation, and that no split is pending.
pub(crate) trait UnloggedReadCheck: Send + Sync {
    /// Returns whether an evaluation that saw exactly the entries before `index` is valid as a read.
    fn is_valid_as_read(&self, index: u64) -> BoxFuture<'_, bool>;
}

/// The proposer's access to the read checks of its group. It is connected later, because the proposer starts
/// before the group is in an `Arc`.
#[derive(Clone, Default)]
pub(crate) struct ReadCheck(Arc<OnceLock<Weak<dyn UnloggedReadCheck>>>);

impl ReadCheck {
    pub(crate) fn connect(&self, group: Weak<dyn UnloggedReadCheck>) {
        self.0.get_or_init(|| group);
    }

    /// Returns the outcomes if they may be sent without a log entry.
    pub(crate) async fn confirm(&self, unlogged: Option<UnloggedResult>) -> Option<Vec<Outcome>> {
        let UnloggedResult { index, outcomes } = unlogged?;
        let group = self.0.get()?.upgrade()?;
        group.is_valid_as_read(index).await.then_some(outcomes)
    }
}
