//! Answers a rehearsed batch that changes nothing without a log entry. The rehearsal counts as a read, and
//! passes the same checks afterwards (see `read`). If a check fails, the batch is proposed like any other.

use std::sync::{Arc, OnceLock, Weak};

use dkc_core::tablet::Outcome;
use dkc_core::tablet::rehearsal::Unlogged;

use super::group::Group;

/// The proposer's access to the read checks of its group, which is created after the proposer.
#[derive(Clone, Default)]
pub struct ReadCheck(Arc<OnceLock<Weak<Group>>>);

impl ReadCheck {
    /// Returns the outcomes if they may be sent as they are.
    pub async fn confirm(&self, unlogged: Option<Unlogged>) -> Option<Vec<Outcome>> {
        let Unlogged { index, outcomes } = unlogged?;
        let group = self.0.get()?.upgrade()?;
        // The slots are read first. If nothing has been applied after that, they are those of the rehearsal.
        let last_slot = *group.machine.slots()?.end();
        let applied = group.machine.applied().filter(|applied| applied.index + 1 == index)?;
        let is_current = group.term_if_leader().await == Some(applied.leader_id.term);
        (is_current && !group.awaits_split(last_slot)).then_some(outcomes)
    }
}

impl Group {
    /// Shares a tablet's group. From now on its scripts can be answered without an entry.
    pub fn into_shared(self) -> Arc<Group> {
        let group = Arc::new(self);
        group.read_check.0.get_or_init(|| Arc::downgrade(&group));
        group
    }
}
