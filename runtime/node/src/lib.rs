//! A node.

pub mod config;
pub mod control;
pub mod directory_lock;
pub mod history;
pub mod logging;
pub mod metrics_port;
pub mod prometheus;
pub mod slave_error;
pub mod versions;
