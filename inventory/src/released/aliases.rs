//! Keeps the earlier names of renamed items. Each module here is exported from the module of the same name.

pub mod autoscale {
    pub use crate::reports::autoscale::{ServerUsage as ServerLook, UsageSample as Look};
}

pub mod config_drift {
    pub use crate::deployment::config_drift::ConfigAction as Way;
}

pub mod cross_check {
    pub use crate::reports::cross_check::ServerCrossCheck as Side;
}

pub mod edit {
    pub use crate::edit::{EditOutcome as Edited, UuidSource as Fresh};
}

pub mod live {
    pub use crate::reports::live::{
        ClusterHistory as Past, ClusterMonitor as Live, ClusterSample as Look, Dashboard as Picture,
        NodeHistory as NodePast,
    };
}

pub mod liveness {
    pub use crate::facts::liveness::ClusterLiveness as Hearing;
}

pub mod observed {
    pub use crate::facts::observed::{CronProblem as CronLack, ObservedState as Observed};
}

pub mod parameters {
    pub use crate::wanted::parameters::ResolvedParameter as Resolved;
}

pub mod ring_facts {
    pub use crate::facts::ring_facts::RebalanceEstimate as Reshape;
}

pub mod show {
    pub use crate::reports::show::ShowOutput as Shown;
}

pub mod troubles {
    pub use crate::reports::troubles::HealthProblem as Trouble;
}
