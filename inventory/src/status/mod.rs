//! The status of clusters, slaves and hosts as data, judged from observed facts; callers draw it.
//! *Invariant:* states are never guessed: a host that does not answer is `unknown`, never `stopped`.

mod cluster;
mod instance;
mod joined;
mod ring_report;
mod slave;

pub use crate::condition::{State, state_of};
pub use crate::duration::duration;
pub use cluster::{ClusterReport, ServerReport};
pub use instance::InstanceReport;
pub use joined::{JoinedSlave, joined_slaves};
pub use ring_report::{OperationReport, RingReport};
pub use slave::SlaveReport;

fn is_zero(count: &u64) -> bool {
    *count == 0
}
