//! Collects the steps of one `ring` subcommand, and tags each change with the operation that holds the lock.

use dkc_cluster::meta::{MemberChange, OperationId};

use super::steps::{Phase, Steps};
use super::{ClusterAction, Endpoint};

pub(super) struct RingChangeBuilder<'a> {
    pub(super) steps: &'a mut Steps,
    pub(super) endpoints: &'a [Endpoint],
    pub(super) operation: Option<OperationId>,
}

impl RingChangeBuilder<'_> {
    pub(super) fn change(&mut self, change: MemberChange, about: String) {
        let operation = self.operation;
        self.step(ClusterAction::ChangeMembers { operation, change, about });
    }

    pub(super) fn step(&mut self, action: ClusterAction) {
        self.steps.cluster_action(Phase::Merge, self.endpoints.to_vec(), action);
    }

    pub(super) fn end(&mut self) {
        if let Some(id) = self.operation {
            self.steps.cluster_action(
                Phase::Finish,
                self.endpoints.to_vec(),
                ClusterAction::EndOperation { id },
            );
        }
    }
}
