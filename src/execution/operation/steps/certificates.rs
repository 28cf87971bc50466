//! Executes the certificate steps. They manage the authority next to the inventory and the files in a node's
//! `tls/` directory.
//!
//! *Invariant:* each file of a node is replaced atomically, and a daemon that reads the files at any time
//! finds a consistent set.

use std::path::Path;

use dkc_base::ids::{ClusterId, ClusterName, HostAddress, Namespace, NodeUuid};
use dkc_cluster::certificate::shown;
use dkc_cluster::config::paths;
use dkc_inventory::model::NodeName;
use dkc_inventory::planning::AuthorityStep;
use dkc_inventory::render;
use dkc_platform::durable_file::{PRIVATE_MODE, PUBLIC_MODE};

use super::StepError;
use super::host::HostStep;
use crate::hosts::fleet::connection_test::public_anchors_path;
use crate::hosts::fleet::files::{ExpectedContent, NewFile};
use crate::hosts::fleet::{HostError, STEP_LIMIT, Script};
use crate::local::authority::{self, Authority, Subject};

/// The file in which `join` keeps the slave's key and certificate chain until the slave is installed.
pub(crate) const STAGED_NODE: &str = "node.pem";
/// The file in which `join` keeps the trust anchors until the slave is installed.
pub(crate) const STAGED_ANCHORS: &str = "ca.pem";

impl HostStep<'_> {
    /// Creates the cluster's authority on this machine. If the cluster has been bootstrapped since the plan
    /// was made, it keeps the authority that it already trusts.
    pub(super) fn make_authority(
        &self,
        name: &ClusterName,
        replaces: Option<ClusterId>,
    ) -> Result<(), StepError> {
        let cluster = self.inventory.clusters.get(name).ok_or(StepError::UnknownNode)?;
        let predecessor =
            authority::predecessor(self.authority_dir, name, cluster.id).filter(|_| !cluster.founded);
        if let Some(old) = replaces.or(predecessor) {
            authority::archive_previous(self.authority_dir, name, old)?;
        }
        Authority::make(self.authority_dir, name, cluster.id, cluster.founded)?;
        Ok(())
    }

    /// Carries out one stage of an authority rotation on this machine. Each stage is idempotent.
    pub(super) fn rotate_authority(&self, name: &ClusterName, step: AuthorityStep) -> Result<(), StepError> {
        let id = self.cluster_id(name)?;
        Ok(match step {
            AuthorityStep::Begin => authority::begin_rotation(self.authority_dir, name, id),
            AuthorityStep::Switch => authority::switch(self.authority_dir, name, id),
            AuthorityStep::End => authority::end_rotation(self.authority_dir, name, id),
        }?)
    }

    /// Creates an authority in the place of a lost one, whose certificate the server in `dir` has.
    pub(super) async fn replace_authority(&self, dir: &str, digest: &str) -> Result<(), StepError> {
        let ((name, id), path) = (self.own_cluster()?, format!("{dir}/{}", paths::TLS_CA));
        if authority::view_if_present(self.authority_dir, name, id)?.is_some() {
            return Ok(());
        }
        let arguments = [path.as_str()];
        let anchors =
            self.host.must(Script::new("read file", r#"cat "$1""#, &arguments, STEP_LIMIT)).await?.text();
        if render::digest(&anchors) != digest {
            return Err(StepError::Refused(format!("{path} has changed since the plan was made")));
        }
        Ok(authority::replace_lost(self.authority_dir, name, id, &anchors)?)
    }

    pub(super) async fn trust_authorities(&self, dir: &str) -> Result<(), StepError> {
        let (name, id) = self.own_cluster()?;
        let authority = Authority::open(self.authority_dir, name, id)?;
        self.write_anchors(dir, authority.anchors_pem()).await
    }

    /// Writes the node's trust anchors. A slave with TLS clients also gets the copy for its applications. The
    /// copy comes first, because a repeated command compares only the node's own file.
    async fn write_anchors(&self, dir: &str, pem: &str) -> Result<(), StepError> {
        if let Some(NodeName::Slave(cluster, id)) = &self.step.node
            && let Some(slave) = self.inventory.slaves.get(id)
            && slave.pairs.iter().any(|pair| pair.password_sha256.is_some())
        {
            let root = self.action.root();
            let copy = NewFile {
                dir: root,
                path: &public_anchors_path(root, cluster),
                bytes: pem.as_bytes(),
                mode: PUBLIC_MODE,
                operation: &self.plan.operation,
                replaces: ExpectedContent::Anything,
            };
            self.host.write_file(copy).await?;
        }
        self.write_in(dir, paths::TLS_CA, pem, PUBLIC_MODE).await
    }

    pub(super) async fn issue(
        &self,
        dir: &str,
        node: NodeUuid,
        is_server: bool,
        namespaces: &[Namespace],
        addresses: &[HostAddress],
    ) -> Result<(), StepError> {
        let (name, cluster_id) = self.own_cluster()?;
        let authority = Authority::open(self.authority_dir, name, cluster_id)?;
        let (namespaces, addresses) = (namespaces.to_vec(), addresses.to_vec());
        let subject = Subject { cluster_id, is_server, node, namespaces, addresses };
        let files = match self.backup_node() {
            Some(_) => authority.issue_for_backup_node(&subject)?,
            None => authority.issue(&subject)?,
        };
        if self.write_anchors(dir, &files.anchors_pem).await.is_err() {
            // The directory may have been deleted together with the certificates.
            self.run_as_node_owner("make directory", r#"[ -d "$1/tls" ] || mkdir -m 750 "$1/tls""#, &[dir])
                .await?;
            self.write_anchors(dir, &files.anchors_pem).await?;
        }
        if let Some(issuer_pem) = &files.issuer_pem {
            self.write_in(dir, paths::TLS_ISSUER, issuer_pem, PRIVATE_MODE).await?;
            self.write_in(dir, paths::TLS_ISSUER_SHOWN, &shown(issuer_pem), PUBLIC_MODE).await?;
        }
        self.write_in(dir, paths::TLS_CERT, &files.node_pem, PRIVATE_MODE).await?;
        self.write_in(dir, paths::TLS_CERT_SHOWN, &shown(&files.node_pem), PUBLIC_MODE).await
    }

    /// Copies the files that `join` stored in the local directory `staged` into the node's directory.
    pub(super) async fn install_staged(&self, dir: &str, staged: &Path) -> Result<(), StepError> {
        let read = |name: &str| {
            let path = staged.join(name);
            std::fs::read_to_string(&path)
                .map_err(|source| HostError::Here { what: format!("read {}", path.display()), source })
        };
        let (node_pem, anchors_pem) = (read(STAGED_NODE)?, read(STAGED_ANCHORS)?);
        self.write_in(dir, paths::TLS_CA, &anchors_pem, PUBLIC_MODE).await?;
        self.write_in(dir, paths::TLS_CERT, &node_pem, PRIVATE_MODE).await?;
        self.write_in(dir, paths::TLS_CERT_SHOWN, &shown(&node_pem), PUBLIC_MODE).await
    }

    fn own_cluster(&self) -> Result<(&ClusterName, ClusterId), StepError> {
        let name = self.step.node.as_ref().ok_or(StepError::UnknownNode)?.cluster();
        Ok((name, self.cluster_id(name)?))
    }

    fn cluster_id(&self, name: &ClusterName) -> Result<ClusterId, StepError> {
        Ok(self.inventory.clusters.get(name).ok_or(StepError::UnknownNode)?.id)
    }

    pub(super) async fn write_in(
        &self,
        dir: &str,
        name: &str,
        text: &str,
        mode: u32,
    ) -> Result<(), StepError> {
        Ok(self.write(&format!("{dir}/{name}"), text, mode, ExpectedContent::Anything).await?)
    }
}
