//! Adapts a queued transaction when the namespace changes its layout.
//!
//! The router sends most transactions to the twin as they are. Commands on all keys, such as `FLUSHDB` and
//! `DBSIZE`, have a different form in each layout, so `EXEC` converts them and tries again.

use dkc_kv::Operation;
use dkc_kv::operation::Act;

use super::{QueuedCommand, Transaction};

pub(super) const MISPLACED_LISTING: &str = "EXECABORT Transaction discarded because the namespace is spread \
    now. KEYS, SCAN and DBSIZE must come before or after all commands on keys.";

impl Transaction {
    /// Leaves the commands on all keys to the slave. Returns false if a listing is between commands on keys.
    pub(super) fn convert_for_spread_namespace(&mut self) -> bool {
        self.separate_flushes();
        let mut listings = std::mem::take(&mut self.listings).into_iter();
        let (mut has_keys, mut is_sealed) = (false, false);
        for queued in &mut self.queue {
            if matches!(queued, QueuedCommand::Operation(Operation { act: Act::Namespace(_), .. }))
                && let Some(request) = listings.next()
            {
                (*queued, is_sealed) = (QueuedCommand::Server(request), has_keys);
            } else if !queued.operations().is_empty() {
                if is_sealed {
                    return false;
                }
                has_keys = true;
            }
        }
        true
    }
}
