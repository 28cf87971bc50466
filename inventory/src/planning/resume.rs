//! Decides whether an interrupted plan can be resumed, and which of its completed steps must be repeated.
//!
//! Steps are idempotent, so repeating one is always safe. Skipping a needed one is not.

use std::collections::BTreeSet;

use dkc_cluster::meta::MemberChange;

use super::{Action, ClusterAction, HostAction, Plan, PlanRefusals, Refusal, Step};
use crate::wanted::generation::Generation;
use crate::wanted::model::NodeName;

impl Plan {
    /// Refuses if the inventory is no longer at the generation from which the plan's files were rendered.
    /// After any change, even an unrelated one, the operator must run the command again to make a new plan.
    pub fn check_resumable(&self, now: Generation) -> Result<(), PlanRefusals> {
        if now == self.running {
            return Ok(());
        }
        Err(Refusal::stale_generation(self.running, now).into())
    }

    /// Returns the completed steps that need not be repeated.
    pub fn still_done(&self, mut done: BTreeSet<u32>) -> BTreeSet<u32> {
        let again: Vec<u32> = self
            .failed_starts(&done)
            .chain(self.ring_changes_to_repeat(&done))
            .chain(self.stops_before_work(&done))
            .collect();
        done.retain(|number| !again.contains(number));
        done
    }

    /// Returns whether the first wanted step after step `number` is still to be done.
    fn is_next_pending(&self, number: u32, done: &BTreeSet<u32>, wanted: fn(&ClusterAction) -> bool) -> bool {
        let mut later = self.steps.iter().filter(|step| step.number > number);
        later
            .find(|step| step.action.on_cluster().is_some_and(wanted))
            .is_some_and(|step| !done.contains(&step.number))
    }

    /// Returns the start steps of nodes that never became ready. Their processes may have exited since.
    fn failed_starts(&self, done: &BTreeSet<u32>) -> impl Iterator<Item = u32> {
        let is_wait = |action: &Action| {
            matches!(action.on_host(), Some(HostAction::WaitReady { .. } | HostAction::WaitJoined { .. }))
        };
        let is_ready = move |node: &Option<NodeName>| {
            let mut waits = self.steps.iter().filter(|step| step.node == *node && is_wait(&step.action));
            waits.all(|step| done.contains(&step.number))
        };
        let starts = self
            .steps
            .iter()
            .filter(|step| matches!(step.action.on_host(), Some(HostAction::StartNode { .. })));
        starts.filter(move |step| !is_ready(&step.node)).map(|step| step.number)
    }

    /// Returns the steps that take a host into maintenance, if its program or reboot is still to run. An
    /// operator may have brought the host back since.
    fn stops_before_work(&self, done: &BTreeSet<u32>) -> impl Iterator<Item = u32> {
        let is_work = |step: &&Step| {
            matches!(step.action.on_host(), Some(HostAction::RunProgram { .. } | HostAction::Reboot { .. }))
        };
        let work = self.steps.iter().filter(is_work).find(|step| !done.contains(&step.number));
        let prepares = |step: &Step, work: &Step| match (step.action.on_host(), step.action.on_cluster()) {
            (Some(HostAction::PrepareStop { .. } | HostAction::StopNode { .. }), _) => {
                step.phase == work.phase
            }
            (
                _,
                Some(ClusterAction::ChangeMembers {
                    change: MemberChange::SetMaintenance { is_on, .. }, ..
                }),
            ) => *is_on && step.phase + 1 == work.phase,
            _ => false,
        };
        let steps = self.steps.iter().filter(move |step| work.is_some_and(|work| prepares(step, work)));
        steps.map(|step| step.number)
    }

    /// Returns the ring steps to repeat, because another operator may have ended or aborted the operation.
    /// The lock is acquired again unless the plan released it. The membership changes are submitted again
    /// unless their merge completed. A plan can have two operations, one after the other.
    fn ring_changes_to_repeat(&self, done: &BTreeSet<u32>) -> impl Iterator<Item = u32> {
        let is_repeated = move |number: u32, action: &Action| match action.on_cluster() {
            Some(ClusterAction::BeginOperation { .. }) => self
                .is_next_pending(number, done, |action| matches!(action, ClusterAction::EndOperation { .. })),
            Some(ClusterAction::ChangeMembers { change, .. }) => {
                !matches!(change, MemberChange::RegisterNode { .. } | MemberChange::RemoveNode { .. })
                    && self.is_next_pending(number, done, ClusterAction::is_merge)
            }
            _ => false,
        };
        self.steps.iter().filter(move |step| is_repeated(step.number, &step.action)).map(|step| step.number)
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::{MemberNo, NodeId};
    use dkc_cluster::meta::OperationId;

    use super::super::Danger;
    use super::*;
    use crate::facts::observed::ServiceManager;

    fn plan(actions: Vec<Action>) -> Plan {
        let node = NodeName::Server("c0".parse().unwrap(), MemberNo(0));
        let step = |(index, action)| Step {
            number: index as u32 + 1,
            phase: 1,
            host: "h".parse().unwrap(),
            node: Some(node.clone()),
            action,
        };
        Plan {
            operation: "op-00000001".into(),
            command: "test".into(),
            danger: Danger::Disruptive,
            base: Generation::new(4),
            running: Generation::new(5),
            target: Generation::new(6),
            content: None,
            ring_version: None,
            confirm: None,
            impact: Vec::new(),
            undo: String::new(),
            steps: actions.into_iter().enumerate().map(step).collect(),
            leaves: Vec::new(),
            allows_no_quorum: None,
            open_revocations: Vec::new(),
            unverified: Vec::new(),
        }
    }

    /// Asserts that a resume skips the steps `want` if the first `done` actions are complete.
    fn check(actions: Vec<Action>, done: u32, want: &[u32]) {
        let still_done = plan(actions).still_done((1..=done).collect());
        assert_eq!(Vec::from_iter(still_done), want);
    }

    #[test]
    fn a_resumed_plan_repeats_only_its_unfinished_ring_operation() {
        let id = OperationId(uuid::Uuid::nil());
        let ring = |action| Action::Cluster { endpoints: Vec::new(), action };
        let operation = |change, merge| {
            let (cluster, holder, what) = ("c0".parse().unwrap(), String::new(), String::new());
            let change = ClusterAction::ChangeMembers { operation: Some(id), change, about: String::new() };
            [
                ClusterAction::BeginOperation { cluster, id, holder, what },
                change,
                merge,
                ClusterAction::EndOperation { id },
            ]
        };
        let shrink = operation(
            MemberChange::ServiceOut { node: NodeId(3) },
            ClusterAction::Merge { operation: id, come: Vec::new(), leave: vec![NodeId(3)] },
        );
        let replicas = operation(
            MemberChange::SetReplicas { replicas: 1 },
            ClusterAction::MergeReplicas { operation: id, replicas: 1 },
        );
        let plan = plan(shrink.into_iter().chain(replicas).map(ring).collect());
        assert_eq!(plan.still_done((1..=6).collect()), (1..=4).collect());
    }

    #[test]
    fn a_plan_resumes_only_with_the_inventory_that_its_files_were_rendered_from() {
        let plan = plan(Vec::new());
        let check = |now| plan.check_resumable(Generation::new(now)).is_ok();
        assert_eq!([3, 4, 5, 6, 7].map(check), [false, false, true, false, false]);
    }

    #[test]
    fn a_start_that_never_became_ready_is_done_again() {
        let dir = || "/r/c0-0".to_owned();
        let actions = || {
            vec![
                HostAction::StartNode { dir: dir(), manager: ServiceManager::Supervise }.into(),
                HostAction::WaitReady { dir: dir() }.into(),
            ]
        };
        check(actions(), 1, &[]);
        check(actions(), 2, &[1, 2]);
    }

    #[test]
    fn a_resumed_ring_operation_retakes_its_lock_and_repeats_requests_until_data_has_moved() {
        let id = OperationId(uuid::Uuid::from_u128(1));
        let ring = |action| Action::Cluster { endpoints: Vec::new(), action };
        let change =
            |change| ring(ClusterAction::ChangeMembers { operation: Some(id), change, about: String::new() });
        let actions = || {
            let (cluster, holder, what) = ("c0".parse().unwrap(), String::new(), String::new());
            vec![
                ring(ClusterAction::BeginOperation { cluster, id, holder, what }),
                change(MemberChange::ServiceOut { node: NodeId(3) }),
                ring(ClusterAction::Merge { operation: id, come: Vec::new(), leave: vec![NodeId(3)] }),
                change(MemberChange::RemoveNode { node: NodeId(3) }),
                ring(ClusterAction::EndOperation { id }),
            ]
        };
        check(actions(), 2, &[]);
        check(actions(), 3, &[2, 3]);
        check(actions(), 4, &[2, 3, 4]);
        check(actions(), 5, &[1, 2, 3, 4, 5]);
    }
}
