//! Defines the errors with which a slave can fail to start. They are in this crate so that `StartError` in
//! `dkc-server` can include them without depending on `dkc-slave`.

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
