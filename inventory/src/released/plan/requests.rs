//! The released requests that contain plans or actions.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, Namespace};

use super::{ClusterAction, PastPlan};
use crate::planning::{
    AuthorityView, KeyCounts, LiveRestoration, Operation, Program, Restoration, Selection, {self as live},
};
use crate::wanted::generation::Generation;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeployRequest {
    pub operation: Operation,
    pub selection: Selection,
    pub program: Program,
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
    pub config_only: bool,
    pub past: Vec<PastPlan>,
}

impl DeployRequest {
    pub(super) fn live(&self) -> live::DeployRequest {
        let mut live = live::DeployRequest::new(&self.operation, &self.program, &self.authorities);
        (live.selection, live.config_only) = (self.selection.clone(), self.config_only);
        live.past = live_past(&self.past);
        live
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaunchRequest {
    pub operation: Operation,
    pub cluster: ClusterName,
    pub base: Generation,
    pub program: Program,
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
    pub restore: Option<Restoration>,
    pub past: Vec<PastPlan>,
}

impl LaunchRequest {
    pub(super) fn live(&self) -> live::LaunchRequest {
        let LaunchRequest { operation, cluster, base, program, authorities, restore, past } = self.clone();
        let mut live = live::LaunchRequest::new(operation, cluster, base, program, authorities);
        (live.restore, live.past) = (restore, live_past(&past));
        live
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreRequest {
    pub operation: Operation,
    pub cluster: ClusterName,
    pub records: Restoration,
    pub past: Vec<PastPlan>,
}

impl RestoreRequest {
    pub(super) fn live(&self) -> live::RestoreRequest {
        let RestoreRequest { operation, cluster, records, past } = self.clone();
        live::RestoreRequest::new(operation, cluster, records, live_past(&past))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveRestoreRequest {
    pub operation: Operation,
    pub cluster: ClusterName,
    pub records: LiveRestoration,
    pub counts: BTreeMap<Namespace, KeyCounts>,
    pub undo_name: String,
    pub undo_directory: String,
    pub encrypt_to: Vec<String>,
    pub past: Vec<PastPlan>,
}

impl LiveRestoreRequest {
    pub(super) fn live(&self) -> live::LiveRestoreRequest {
        let it = self.clone();
        let (undo, past) = ((it.undo_name, it.undo_directory), live_past(&it.past));
        live::LiveRestoreRequest::new(
            it.operation,
            it.cluster,
            it.records,
            it.counts,
            undo,
            it.encrypt_to,
            past,
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandbyRequest {
    pub operation: Operation,
    pub primary: ClusterName,
    pub standby: ClusterName,
    pub holder: String,
    pub launch: Option<LaunchRequest>,
    pub backup: ClusterAction,
}

impl StandbyRequest {
    pub(super) fn live(&self) -> live::StandbyRequest {
        let StandbyRequest { operation, primary, standby, holder, launch, backup } = self.clone();
        let mut live = live::StandbyRequest::new(operation, primary, standby, holder, backup.live());
        live.launch = launch.as_ref().map(LaunchRequest::live);
        live
    }
}

fn live_past(past: &[PastPlan]) -> Vec<live::PastPlan> {
    past.iter().map(|past| live::PastPlan::new(past.plan.live(), past.done.clone())).collect()
}
