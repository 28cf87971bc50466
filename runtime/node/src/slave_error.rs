//! The reasons why a slave cannot start. They are defined here, so that the start error of the daemon can include
//! them without making the server depend on the slave.

use dkc_net::TlsError;

use crate::control::ControlError;

#[derive(Debug, thiserror::Error)]
pub enum SlaveError {
    #[error("node.yaml is for a server, not a slave")]
    NotASlave,
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot listen on {listen} for applications: {source}")]
    Listen { listen: String, source: std::io::Error },
    #[error(transparent)]
    Control(#[from] ControlError),
}
