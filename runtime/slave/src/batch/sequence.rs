//! Forms the batches of a connection whose commands all keep their order. `connection/in_order.rs` executes
//! them.
//!
//! *Invariant:* a read that may be repeated for its large reply has no write after it in its sequence.

use std::collections::BTreeMap;

use dkc_kv::Command;
use dkc_router::Router;

use super::order::{Role, may_publish_at_once};
use super::{PipelineBatch, combined, payload_bytes};
use crate::protocol::Protocol;

impl<P: Protocol> PipelineBatch<P> {
    /// Returns whether a command can follow the batch's commands. Without `may_depend`, it must also be
    /// independent of them by the rules of `order.rs`.
    pub(super) fn can_extend_sequence(&self, command: &Command, role: Role, may_depend: bool) -> bool {
        if self.leaves_messages && may_publish_at_once(command) {
            return false;
        }
        // Leading reads form a batch of their own, which keeps them out of the log.
        if !self.has_writes && matches!(command, Command::Write(_)) && !self.may_log_reads_with(command) {
            return false;
        }
        // A read before a write cannot be repeated, so it could not wait for the memory of a large reply.
        if self.has_seen_large_values
            && role.is_write()
            && self.roles.last().is_some_and(|last| !last.is_write())
        {
            return false;
        }
        let mut earlier = self.roles.iter().zip(&self.touched);
        role.slot.is_some() == self.roles[0].slot.is_some()
            && (may_depend
                || !earlier
                    .any(|(other, target)| role.depends_on(command.key(), *other, target.key.as_ref())))
    }

    /// Returns whether the batch's reads are cheaper in one transaction with this write than on their own.
    /// A write that ends its pipeline is cheaper without a transaction.
    fn may_log_reads_with(&self, write: &Command) -> bool {
        let commands =
            self.calls.iter().map(|call| (&call.command, 0)).chain([(write, payload_bytes(write))]);
        self.expects_small_values && self.has_more_input && combined::count_in_one_slot(commands, true) > 0
    }

    /// Returns the positions of all commands as one sequence, or as one for each tablet if only the commands
    /// of a slot keep their order.
    pub(super) fn sequences(&mut self, router: &Router) -> Vec<Vec<usize>> {
        let sequences = match self.roles[0].slot.and_then(|_| router.placement()) {
            None => vec![(0..self.calls.len()).collect()],
            Some(placement) => {
                let mut by_tablet = BTreeMap::<_, Vec<usize>>::new();
                for (place, target) in self.touched.iter().enumerate() {
                    let tablet = target.key.as_ref().map(|key| placement.tablet_of(key));
                    by_tablet.entry(tablet).or_default().push(place);
                }
                by_tablet.into_values().collect()
            }
        };
        for sequence in &sequences {
            let is_write = |place: &usize| matches!(self.calls[*place].command, Command::Write(_));
            for place in &sequence[..sequence.iter().rposition(is_write).unwrap_or(0)] {
                self.touched[*place].fetch = None;
                self.calls[*place].reply_is_bounded = false;
            }
        }
        sequences
    }
}
