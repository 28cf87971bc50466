//! Decides which authenticated peers may use the node port. It admits the cluster's slaves, the servers that
//! the ring map or the configuration lists, and unknown servers that have a newer ring map than this one. It
//! refuses any of these whose access was withdrawn, for example by a removal.

use std::collections::BTreeSet;
use std::sync::Arc;

use dkc_base::ids::NodeUuid;
use dkc_base::mutant::Mutant;
use dkc_cluster::wire::{EnrolAnswer, EnrolRequest, Hello, Refusal};
use dkc_net::certificates::Certificates;
use dkc_net::{Admit, Alpn, Download, NodeRole, Peer, revocation};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::own_program::OwnProgram;
use crate::state::known_ring::KnownRing;
use crate::state::local_node::LocalNode;
use crate::state::meta_group::MetaGroup;

pub(crate) struct Admission {
    pub local: Arc<LocalNode>,
    pub ring: Arc<KnownRing>,
    pub meta: Arc<MetaGroup>,
    pub certificates: Arc<Certificates>,
    pub program: Arc<OwnProgram>,
    /// The identities and access ids that were revoked before the bootstrap.
    pub barred: Arc<Mutex<BTreeSet<NodeUuid>>>,
    pub incarnation: u64,
}

impl Admission {
    /// Returns a refusal if the peer's certificate is valid but its access was withdrawn, and otherwise
    /// `None`. Access is withdrawn if the peer was removed or revoked, if its certificate allows a namespace
    /// that it has lost, or if the server that signed its certificate was removed.
    pub(crate) fn taken_back(&self, peer: &Peer) -> Option<Refusal> {
        let meta = self.meta.state();
        if meta.removed(peer.identity.node).is_some() {
            return Some(Refusal::Removed);
        }
        if let Some(revoked) = meta.revoked(peer.identity.node) {
            return Some(revocation(revoked.id, &revoked.by));
        }
        if let Some(taken) = peer.access().and_then(|access| meta.revoked(access)) {
            if let Some(id) =
                peer.access.and_then(|access| meta.slave_of_revoked_token(access, peer.identity.node))
            {
                return Some(revocation(id, &taken.by));
            }
            // This refusal is temporary. The slave has a newer certificate, or will load it within seconds.
            let message = format!("its certificate was replaced by one for fewer namespaces ({})", taken.by);
            return Some(Refusal::Other(message));
        }
        let is_barred = |id: NodeUuid| self.barred.lock().contains(&id);
        if peer.identity.role == NodeRole::Slave
            && (is_barred(peer.identity.node) || peer.access().is_some_and(is_barred))
        {
            return Some(Refusal::Other(
                "its access was revoked before the cluster was created again".into(),
            ));
        }
        let issuer = meta.removed(peer.issuer?)?;
        let message = format!(
            "its certificate was signed by server No.{}, which was removed; deploy it",
            issuer.number
        );
        Some(Refusal::Other(message))
    }

    fn hello(&self) -> Hello {
        self.local.hello(self.ring.version())
    }
}

impl Admit for Admission {
    fn incarnation(&self) -> u64 {
        self.incarnation
    }

    fn enrol(&self, request: EnrolRequest) -> BoxFuture<'_, EnrolAnswer> {
        Box::pin(self.answer_enrolment(request))
    }

    fn download(&self, path: String) -> BoxFuture<'_, Option<Download>> {
        Box::pin(async move { self.program.at(&path).await })
    }

    fn admit(&self, peer: &Peer, _: Alpn, hello: &Hello) -> Result<Hello, Refusal> {
        if Mutant::RemovedNodeAdmitted.is_active() {
            return Ok(self.hello());
        }
        if let Some(refusal) = self.taken_back(peer) {
            return Err(refusal);
        }
        let peer = peer.identity;
        let is_known = match (peer.role, self.ring.map()) {
            (NodeRole::Slave, _) => true,
            (NodeRole::Server, Some(ring)) => ring.nodes.iter().any(|node| node.uuid == peer.node),
            (NodeRole::Server, None) => false,
        };
        let is_configured = self.local.config().servers.iter().any(|server| server.node_uuid == peer.node);
        // Admit an unknown server if it has a newer ring map. It may have joined while this server was down.
        // If it now leads the meta group, this server can learn that it is a member only by admitting it.
        let may_be_new = peer.role == NodeRole::Server && hello.ring_version > self.ring.version();
        if is_known || is_configured || may_be_new { Ok(self.hello()) } else { Err(Refusal::UnknownNode) }
    }
}
