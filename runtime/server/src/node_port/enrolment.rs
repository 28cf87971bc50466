//! Enrols a slave that presents a join token, by signing its first certificate. The server first checks the
//! token against its own copy of the meta state, so that a peer without a valid token cannot cause log
//! entries. It then proposes to redeem the token, and the meta group makes the final decision.
//!
//! *Invariant:* a server checks that it can sign the certificate before it spends one of the token's uses.

use std::convert::identity;
use std::time::Duration;

use dkc_base::ids::NodeUuid;
use dkc_cluster::meta::{MetaCommand, MetaReply, MetaState};
use dkc_cluster::ring::Node;
use dkc_cluster::token::SecretHash;
use dkc_cluster::wire::{EnrolAnswer, EnrolRequest, Enrolment};
use dkc_net::certificates::FirstCertificateRequest;
use dkc_raft::ProposeError;
use sha2::{Digest, Sha256};

use super::admission::Admission;

/// The timeout for the meta group to redeem a token. After it, the slave gets a temporary failure. It must be
/// shorter than the handshake timeout, which covers the whole enrolment.
const REDEEM_TIMEOUT: Duration = Duration::from_secs(4);

impl Admission {
    pub(super) async fn answer_enrolment(&self, request: EnrolRequest) -> EnrolAnswer {
        let token = request.token;
        let answer = self.try_enrol(request).await.map(Box::new).map_or_else(identity, EnrolAnswer::Enrolled);
        match &answer {
            EnrolAnswer::Enrolled(enrolment) => {
                tracing::info!(%token, slave = %enrolment.slave, node = %enrolment.node, "slave enrolled")
            }
            EnrolAnswer::Refused(reason) => tracing::info!(%token, why = reason, "enrolment refused"),
            EnrolAnswer::NotNow(reason) => tracing::info!(%token, why = reason, "enrolment not possible now"),
        }
        answer
    }

    /// The error is a final refusal, which other servers would repeat, or a temporary failure.
    async fn try_enrol(&self, request: EnrolRequest) -> Result<Enrolment, EnrolAnswer> {
        let state = self.meta.state();
        if state.cluster() != Some(request.cluster) {
            return Err(EnrolAnswer::Refused("the token is for another cluster".into()));
        }
        if !state.node(self.meta.node()).is_some_and(Node::stays) {
            return Err(EnrolAnswer::NotNow("this server is not in service".into()));
        }
        let hash = SecretHash(Sha256::digest(request.secret.0).into());
        if !state.has_token(request.token, &hash) {
            return Err(EnrolAnswer::Refused(dkc_cluster::meta::MetaRefusal::NoSuchToken.to_string()));
        }
        let first_request = self.certificates.newcomer(&request.request);
        let first_request = first_request.map_err(|error| EnrolAnswer::NotNow(error.to_string()))?;
        let no_time = || EnrolAnswer::NotNow("this server has not compared clocks with another yet".into());
        let (id, slave, now_ms) =
            (request.token, first_request.node, self.meta.agreed_now_ms().ok_or_else(no_time)?);
        let command = if state.wants_pages() {
            MetaCommand::RedeemTokenToPage { id, hash, slave, now_ms }
        } else {
            MetaCommand::RedeemToken { id, hash, slave, now_ms }
        };
        // Try the command on a copy of the local state first, so that an expired or spent token never causes
        // a log entry.
        if let MetaReply::Refused(reason) = MetaState::clone(&state).apply(&command) {
            return Err(EnrolAnswer::Refused(reason.to_string()));
        }
        match self.meta.propose(&command, REDEEM_TIMEOUT).await {
            Ok(MetaReply::Enrolled { slave, namespaces }) => {
                let access = state.unrecorded_slave(id, first_request.node, now_ms).map(|_| NodeUuid(id.0));
                self.sign(&first_request, slave, namespaces, access)
            }
            Ok(MetaReply::Refused(reason)) => Err(EnrolAnswer::Refused(reason.to_string())),
            Ok(other) => Err(EnrolAnswer::NotNow(format!("unexpected answer of the meta group: {other:?}"))),
            Err(ProposeError::NotLeader(_) | ProposeError::Unknown) => {
                Err(EnrolAnswer::NotNow("the meta group has no leader; try again with the same key".into()))
            }
        }
    }

    fn sign(
        &self,
        first_request: &FirstCertificateRequest,
        slave: dkc_base::ids::SlaveId,
        namespaces: Vec<dkc_base::ids::Namespace>,
        access: Option<NodeUuid>,
    ) -> Result<Enrolment, EnrolAnswer> {
        let chain = self.certificates.enrol(first_request, &namespaces, access);
        let chain = chain.map_err(|error| EnrolAnswer::NotNow(error.to_string()))?;
        let state = self.meta.state();
        let nodes = state.ring().map(|ring| ring.nodes.as_slice()).unwrap_or_default();
        let servers = nodes.iter().filter(|node| node.stays()).cloned().collect();
        let cluster = self.local.config().cluster.clone();
        let parameters = self.local.parameters().for_joining_slave();
        Ok(Enrolment { cluster, node: first_request.node, slave, namespaces, chain, servers, parameters })
    }
}
