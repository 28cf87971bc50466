//! Turns a machine into a slave with a join token. The machine generates a key, enrols it at one of the
//! token's servers, and receives its certificate and configuration.
//!
//! The caller decides where these files go. `dkcd slave --join` writes the directory itself, and `dkc join`
//! installs it in the same way as a deploy.
//!
//! *Invariant:* the key is on disk before a server is contacted. A machine that is killed at any moment
//! therefore enrols the same slave on its next attempt, and does not use the token twice.
//!
//! *Invariant:* the private key never leaves the machine. Neither the key nor the token appears in command
//! line arguments, logs or errors.

mod directory;
mod enrolment;
mod key;

use std::path::{Path, PathBuf};

pub(crate) use directory::join_directory;
use dkc_base::ids::Namespace;
use dkc_cluster::config::{
    BadConfig, NODE_CONFIG_VERSION, NodeConfig, Pair, Parameters, Protocol, Role, SlaveRole, SocketAccess,
};
use dkc_cluster::token::{BadToken, JoinToken, TOKEN_TEXT_MAX_BYTES};
use dkc_cluster::wire::Enrolment;
use dkc_net::TlsError;
use dkc_net::enrol::{EnrolError, EnrolmentGrant};
use dkc_node::directory_lock::LockError;
use dkc_platform::{fatal, secrets};
use dkc_server::StartError;
pub use enrolment::enrol_somewhere;
pub use key::StagedKey;

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("the token in {place}: {source}")]
    Token { place: String, source: BadToken },
    #[error("cannot {what} {}: {source}", path.display())]
    File { what: &'static str, path: PathBuf, source: std::io::Error },
    #[error("{}: not empty, and not the directory of a node; nothing was changed", path.display())]
    Occupied { path: PathBuf },
    #[error("the key in {}: {why}; remove the file to join with another one, which uses the token once", path.display())]
    Key { path: PathBuf, why: String },
    /// The first final refusal. No other server enrolled the machine either.
    #[error("{0}")]
    Refused(EnrolError),
    #[error("enrolment failed on all servers: {}", dkc_base::text::join(.0, "; "))]
    NotNow(Vec<EnrolError>),
    #[error("the token is for namespace {}, not {wanted}", list_namespaces(allowed))]
    Namespace { wanted: Namespace, allowed: Vec<Namespace> },
    #[error("the cluster's parameters: {0}; is this program as new as the cluster's?")]
    Parameters(String),
    #[error(transparent)]
    Config(#[from] BadConfig),
    #[error(transparent)]
    Certificate(#[from] TlsError),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Initialise(#[from] StartError),
}

impl JoinError {
    /// Returns a function for `map_err` that adds the operation and the path to an I/O error.
    pub fn file(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> JoinError {
        let path = path.to_owned();
        move |source| JoinError::File { what, path, source }
    }

    /// Returns the exit status of the process. It is `EXIT_CONFIG` if a restart would not help.
    pub fn exit_status(&self) -> i32 {
        match self {
            JoinError::NotNow(_) | JoinError::Lock(_) => 1,
            JoinError::File { .. } => fatal::EXIT_DISK,
            JoinError::Initialise(error) => error.exit_status(),
            _ => fatal::EXIT_CONFIG,
        }
    }
}

fn list_namespaces(namespaces: &[Namespace]) -> String {
    dkc_cluster::certificate::abbreviated(namespaces.iter().map(Namespace::as_str)).join(" or ")
}

/// Where a new slave listens for applications.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedPair {
    /// The listen address. `None` selects the protocol's default.
    pub listen: Option<String>,
    pub protocol: Protocol,
    /// The namespace. `None` selects the token's first namespace.
    pub namespace: Option<Namespace>,
    /// The group whose members may connect to a Unix socket.
    pub socket_group: Option<String>,
}

impl WantedPair {
    /// Returns the pair for this namespace.
    pub fn pair(&self, namespace: Namespace) -> Pair {
        let socket_access = SocketAccess::of_new_pair(&self.listen(), self.socket_group.clone());
        Pair { socket_access, ..Pair::new(self.listen(), self.protocol, namespace) }
    }

    /// Returns the requested address, or the protocol's default.
    pub fn listen(&self) -> String {
        self.listen.clone().unwrap_or_else(|| self.protocol.default_listen().to_owned())
    }
}

/// The contents of a new slave's directory.
#[derive(Debug)]
pub struct NewSlave {
    pub config: NodeConfig,
    /// The private key and the certificate chain. This is secret.
    pub node_pem: String,
    pub anchors_pem: String,
}

impl NewSlave {
    pub fn of(
        token: &JoinToken,
        key: &StagedKey,
        enrolled: EnrolmentGrant,
        wanted: &WantedPair,
    ) -> Result<NewSlave, JoinError> {
        let EnrolmentGrant { anchors_pem, enrolment } = enrolled;
        let node_pem = key.pem() + &enrolment.chain;
        let config = config_of(token, enrolment, wanted)?;
        let anchors_pem = String::from_utf8_lossy(&anchors_pem).into_owned();
        Ok(NewSlave { config, node_pem, anchors_pem })
    }
}

fn config_of(token: &JoinToken, enrolment: Enrolment, wanted: &WantedPair) -> Result<NodeConfig, JoinError> {
    let allowed = enrolment.namespaces;
    let namespace = match &wanted.namespace {
        Some(wanted) if !allowed.contains(wanted) => {
            return Err(JoinError::Namespace { wanted: wanted.clone(), allowed });
        }
        Some(wanted) => wanted.clone(),
        None => allowed.into_iter().next().unwrap_or_default(),
    };
    let parameters: Parameters = serde_yaml::from_str(&enrolment.parameters)
        .map_err(|error| JoinError::Parameters(error.to_string()))?;
    let pair = wanted.pair(namespace);
    let config = NodeConfig {
        version: NODE_CONFIG_VERSION,
        moved: Default::default(),
        cluster: enrolment.cluster,
        cluster_id: token.cluster,
        node_uuid: enrolment.node,
        role: Role::Slave(SlaveRole { id: enrolment.slave, pairs: vec![pair] }),
        servers: enrolment.servers.iter().map(Into::into).collect(),
        parameters,
    };
    // Apply the same validation as for a hand-written file.
    Ok(NodeConfig::parse(&config.to_yaml(), dkc_cluster::config::paths::CONFIG)?)
}

/// Reads a token from a file, or from standard input for `-`. The read is limited to the maximum size of a
/// token.
pub fn read_token(from: &Path) -> Result<JoinToken, JoinError> {
    let is_input = from.as_os_str() == "-";
    let place = if is_input { "standard input".to_owned() } else { secrets::file_name(from) };
    let read = if is_input {
        secrets::read_text(std::io::stdin().lock(), TOKEN_TEXT_MAX_BYTES)
    } else {
        secrets::read_file(from, TOKEN_TEXT_MAX_BYTES)
    };
    let text = read.map_err(JoinError::file("read", Path::new(&place)))?;
    JoinToken::decode(&text).map_err(|source| JoinError::Token { place, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_does_not_hide_the_prefix_of_a_token() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, format!("\u{feff}{}AAAA\r\n", dkc_cluster::token::PREFIX)).expect("written");
        assert!(matches!(read_token(file.path()), Err(JoinError::Token { source: BadToken::Damaged, .. })));
    }
}
