//! Derives status reports on clusters, servers and slaves from observed facts. Callers format the reports.
//!
//! *Invariant:* states are never guessed. A node whose host does not answer is `unknown`, never `stopped`.

mod cluster;
mod consumer;
mod diagnosis;
mod instance;
mod joined;
mod ring_report;
mod slave;

pub use cluster::{ClusterReport, ServerReport};
pub use diagnosis::Diagnosis;
pub use instance::InstanceReport;
pub use joined::{JoinedSlave, joined_slaves};
pub use ring_report::{OperationReport, RingReport};
pub use slave::SlaveReport;

pub use crate::reports::condition::{State, state_of};
pub use crate::wording::duration::duration;

fn is_zero(count: &u64) -> bool {
    *count == 0
}
