//! Stores a slave's certificate for the partner cluster, and which of the two clusters it uses. The slave can
//! then restart while its own cluster is gone.

use std::io;
use std::path::Path;

use dkc_base::ids::{ClusterId, Namespace, NodeUuid};
use dkc_cluster::config::{ServerEntry, paths};
use dkc_cluster::token::TokenId;
use dkc_platform::durable_file::{self, PRIVATE_MODE};
use serde::{Deserialize, Serialize};

const STATE_FILE: &str = "partner.json";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedPartner {
    pub cluster: ClusterId,
    /// The slave's identity in the partner cluster.
    pub node: NodeUuid,
    /// The id of the token that linked the two clusters when the certificate was obtained. If the id changes,
    /// the slave asks for a new certificate.
    pub link: Option<TokenId>,
    pub namespaces: Vec<Namespace>,
    pub servers: Vec<ServerEntry>,
    /// The highest generation of a primary that the slave has seen.
    pub generation: u64,
    /// True if the slave sends its commands to the partner, because the partner is the primary with
    /// `generation`.
    pub is_used: bool,
}

impl SavedPartner {
    pub(crate) fn read(directory: &Path) -> io::Result<Option<SavedPartner>> {
        let bytes = durable_file::if_exists(std::fs::read(directory.join(STATE_FILE)))?;
        Ok(bytes.map(|bytes| serde_json::from_slice(&bytes)).transpose()?)
    }

    pub(crate) fn write(&self, directory: &Path) -> io::Result<()> {
        durable_file::replace(&directory.join(STATE_FILE), &serde_json::to_vec(self)?, PRIVATE_MODE)
    }
}

/// Writes the partner's CA certificates, and the slave's key with its chain.
pub(crate) fn write_certificates(directory: &Path, anchors: &str, node: &str) -> io::Result<()> {
    durable_file::create_private_directory(&directory.join(paths::TLS_DIR))?;
    durable_file::replace(&directory.join(paths::TLS_CA), anchors.as_bytes(), PRIVATE_MODE)?;
    durable_file::replace(&directory.join(paths::TLS_CERT), node.as_bytes(), PRIVATE_MODE)
}

pub(crate) fn remove(directory: &Path) -> io::Result<()> {
    std::fs::remove_dir_all(directory)
}
