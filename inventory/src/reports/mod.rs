//! Turns the wanted and the observed state into reports and decisions for the operator.

pub mod autoscale;
pub mod certificates;
pub mod check;
pub(crate) mod condition;
pub mod cross_check;
pub mod live;
pub mod rollback;
pub mod show;
pub mod sizing;
pub mod status;
pub mod troubles;
