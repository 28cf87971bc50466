//! Decides whether a connection's transaction may share a commit with the transactions of other connections.
//! `joint_transactions.rs` combines the admitted transactions and commits them.

use dkc_kv::{Command, Write};
use dkc_router::AdmitValue;
use dkc_tablet::transactions::spans_slots;

use super::Connection;
use super::unreachable::{PROBE_TIMEOUT, find_unreachable};
use crate::batch::combined;
use crate::joint_transactions::{Admission, NotJoined};
use crate::protocol::{Outcome, Protocol};

impl<P: Protocol> Connection<'_, P> {
    /// Admits a write across slots that could be part of a larger transaction.
    pub(super) fn admit_to_join(&self, command: &Command) -> Option<Admission> {
        let Command::Write(Write::Operations(all)) = command else { return None };
        let may_join = all.watched.is_some()
            && spans_slots(command)
            && self.window.has_seen_only_small_values()
            && combined::is_combinable(command);
        may_join.then(|| self.service.joint_transactions.admit(&self.service.router, all))?
    }

    /// Executes the command that [`Self::admit_to_join`] has admitted.
    pub(super) async fn join(&self, admission: Admission, command: Command) -> Result<Outcome, NotJoined> {
        let Command::Write(Write::Operations(all)) = command else { return Err(NotJoined::Refused) };
        let outcome = self.service.joint_transactions.execute(&self.service.router, admission, all).await?;
        // The reply to a write is kept even if there is no memory for it.
        outcome.iter().for_each(|reply| _ = self.share.admit(reply.value_bytes()));
        Ok(outcome)
    }

    /// Like [`Self::join`], for a command that cannot be divided. Returns `None` if it must run alone. It
    /// does not wait for a second deadline if one of its tablets is down.
    pub(super) async fn join_or_probe(&self, admission: Admission, command: &Command) -> Option<Outcome> {
        match self.join(admission, command.clone()).await {
            Ok(outcome) => Some(outcome),
            Err(NotJoined::Refused) => None,
            Err(NotJoined::TimedOut) => {
                find_unreachable(self.service, &[(0, command)], PROBE_TIMEOUT).await.remove(&0)
            }
        }
    }
}
