//! Combines the problems of a cluster with the reports whose states they decide.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, SlaveId};

use super::{ClusterReport, SlaveReport};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::reports::condition::State;
use crate::reports::troubles::{Details, Kind, Problem, problems_of};
use crate::wanted::model::{Inventory, NodeName};

/// The health of one cluster.
#[derive(Debug, Clone)]
pub struct Diagnosis {
    /// The report on the cluster and its servers.
    pub cluster: ClusterReport,
    /// The reports on its registered slaves.
    pub slaves: Vec<SlaveReport>,
    /// The problems of all these, worst first.
    pub problems: Vec<Problem>,
}

impl Diagnosis {
    /// Returns `None` if the cluster is not registered.
    pub fn of(
        inventory: &Inventory,
        observed: &ObservedState,
        details: &Details,
        name: &ClusterName,
    ) -> Option<Diagnosis> {
        let problems = problems_of(inventory, observed, details, name);
        let cluster = ClusterReport::with_problems(inventory, observed, name, problems.clone())?;
        let mut by_slave: BTreeMap<SlaveId, Vec<Problem>> = BTreeMap::new();
        for problem in &problems {
            if let Some(NodeName::Slave(_, id)) = problem.node(name) {
                by_slave.entry(id).or_default().push(problem.clone());
            }
        }
        let ring = RingFacts::of(inventory, observed, name);
        let report = |id: SlaveId| {
            let own = by_slave.remove(&id).unwrap_or_default();
            let failure = backup_failure(details, id, &own, &problems);
            let mut report = SlaveReport::new(inventory, observed, id, own, ring.as_ref())?;
            if let Some((state, why)) = failure.filter(|_| report.status == State::Running) {
                (report.status, report.why) = (state, Some(why));
            }
            Some(report)
        };
        let slaves = inventory.slaves_of(name).into_iter().filter_map(report).collect();
        Some(Diagnosis { cluster, slaves, problems })
    }
}

/// Returns the state of a backup node whose work fails, and the reason.
fn backup_failure(
    details: &Details,
    id: SlaveId,
    own: &[Problem],
    all: &[Problem],
) -> Option<(State, String)> {
    let Some(report) = details.backup_reports.get(&id)? else {
        return Some((
            State::Unknown,
            own.iter().find(|problem| problem.kind == Kind::Unknown)?.what.clone(),
        ));
    };
    if let Some(failed) = own.iter().find(|problem| problem.kind.is_of_backup_node()) {
        return Some((State::Degraded, failed.what.clone()));
    }
    let place = &report.settings.as_ref().filter(|settings| settings.is_continuous)?.to;
    let behind = Problem::id_of_backup_behind(place);
    let why = "its continuous backup lacks the newest writes";
    all.iter().any(|problem| problem.id == behind).then(|| (State::Degraded, why.to_owned()))
}
