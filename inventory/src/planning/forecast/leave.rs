//! Describes the leave to stop servers, which a cluster grants to one plan at a time.
//!
//! The leave is the ring's lock with a text of its own, so servers of every release can grant it. A shell
//! holds it from before its last check until the servers have stopped. The next holder's check therefore
//! counts these servers as down.
//!
//! A membership operation holds that lock for hours, and may need a restart to make progress. So a shell also
//! posts a notice on the servers' hosts, and backs off if it finds another plan's. Two plans that each see a
//! quorum share a host. Every leave has notices, because the operation may end between two plans' requests.
//!
//! Unlike a membership operation, a leave has no work to continue or undo. The meta group's leader or any
//! shell ends it once its holder's heartbeats have stopped.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::text::join;
use dkc_cluster::meta::{HOLDER_SILENT_MS, LEAVE_TEXT, MembershipOperation, OperationId};
use uuid::Uuid;

use crate::facts::ring_facts::RingFacts;
use crate::planning::{Endpoint, Plan, Refusal};
use crate::wanted::model::NodeName;
use crate::wording::error_ids;
use crate::wording::problem::ProblemKind;

/// A request for leave to stop some servers of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leave {
    /// The cluster that grants the leave.
    pub cluster: ClusterName,
    /// The lock's id. It follows from the plan, so `resume` need not wait for the leave of a killed shell.
    pub id: OperationId,
    /// The lock's text.
    pub what: String,
    /// The servers to ask for the leave, beginning with the servers that keep running.
    pub endpoints: Vec<Endpoint>,
    /// False while a membership operation holds the ring's lock.
    pub takes_lock: bool,
    /// The hosts that get a notice, each with its root directory.
    pub notice_roots: BTreeMap<HostAddress, String>,
}

impl Leave {
    pub(super) fn new(plan: &Plan, servers: &[&NodeName], endpoints: Vec<Endpoint>) -> Leave {
        // Seven bits for each character keep the eight hex digits clear of the UUID's reserved bits.
        let number = plan.operation.bytes().fold(0_u128, |number, byte| (number << 7) | u128::from(byte));
        Leave {
            cluster: servers[0].cluster().clone(),
            id: OperationId::of_speaking_holder(Uuid::from_u128(number)),
            what: format!("{LEAVE_TEXT}{}", join(servers, " ")),
            endpoints,
            takes_lock: true,
            notice_roots: BTreeMap::new(),
        }
    }

    /// Returns the refusal for a leave that has neither the lock nor notices on most hosts.
    pub fn unanswered(&self) -> Refusal {
        let name = &self.cluster;
        let message = format!("cannot rule out that another operator is stopping a server of {name}");
        Refusal::new(error_ids::RING_SILENT, message)
            .because("the ring's lock is unavailable, and too few hosts could store a notice")
            .advise([
                format!("check cluster -n {name}   (finds full disks and failing logins)"),
                format!("status cluster -n {name}"),
            ])
    }

    /// Returns the refusal for a leave that the cluster keeps denying with this reply.
    pub fn denied(&self, reply: &str) -> Refusal {
        let name = &self.cluster;
        let take_over = format!("or, if its owner abandoned it: ring abortmerge -n {name} --take-over");
        Refusal::new(error_ids::OPERATION_RUNS, format!("{name} grants no leave to stop a server: {reply}"))
            .of_kind(ProblemKind::Stale)
            .advise(
                [format!("status cluster -n {name}")].into_iter().chain(self.takes_lock.then_some(take_over)),
            )
    }
}

impl<'a> RingFacts<'a> {
    /// Returns the leave that most of the answering servers report. A single server may lag behind.
    pub(crate) fn leave(&self) -> Option<&'a MembershipOperation> {
        let full = self.statuses.iter().copied().filter(|status| !status.is_brief);
        let locks: Vec<_> = full.map(|status| status.operation.as_ref()).collect();
        locks.iter().copied().flatten().find(|lock| {
            lock.is_leave() && 2 * locks.iter().filter(|other| **other == Some(*lock)).count() > locks.len()
        })
    }

    /// Returns the leave whose holder has stopped sending heartbeats, if there is one.
    pub fn abandoned_leave(&self) -> Option<&'a MembershipOperation> {
        let leave = self.leave()?;
        let reporting = self.statuses.iter().filter(|status| status.operation.as_ref() == Some(leave));
        (reporting.filter_map(|status| status.holder_silent_ms).min()? >= HOLDER_SILENT_MS).then_some(leave)
    }
}
