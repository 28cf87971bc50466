//! Runs the read checks for a script that is answered without a log entry. See [`crate::write::unlogged`].

use std::sync::Arc;

use futures::future::BoxFuture;

use super::Group;
use crate::write::unlogged::UnloggedReadCheck;

impl UnloggedReadCheck for Group {
    fn is_valid_as_read(&self, index: u64) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            // Read the slots before the applied index. If that index is still the one on which the script was
            // evaluated, no split came in between, so the script saw these slots.
            let slots = self.machine.slots();
            let applied = self.machine.applied().filter(|applied| applied.index + 1 == index);
            let Some((slots, applied)) = slots.zip(applied) else { return false };
            self.term_if_leader().await == Some(applied.leader_id.term) && !self.awaits_split(*slots.end())
        })
    }
}

impl Group {
    /// Moves the group into an `Arc` and connects the proposer to it. From then on, scripts that change
    /// nothing can be answered without a log entry.
    pub fn into_shared(self) -> Arc<Group> {
        let group = Arc::new(self);
        group.proposer.read_check.connect(Arc::<Group>::downgrade(&group));
        group
    }
}
