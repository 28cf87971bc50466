//! Decides whether a peer may send a command, by its role and the namespaces in its certificate.

use dkc_base::ids::{GroupId, Namespace};
use dkc_cluster::feed::is_link;
use dkc_cluster::wire::{Answer, BadBody, Relay, Request};
use dkc_kv::layout::RECORDS;
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::standby::STAGING;
use dkc_kv::{Command, Operations, Read};
use dkc_net::{NodeRole, Peer};
use dkc_raft::Group;

use crate::state::known_ring::KnownRing;
use crate::state::replicas::Replicas;

/// A peer that sends commands to one tablet.
pub(crate) struct Access<'a> {
    pub peer: &'a Peer,
    pub tablet: GroupId,
    pub replicas: &'a Replicas,
    pub ring: &'a KnownRing,
}

/// Returns whether the peer's certificate is for this namespace or for its linked twin.
pub(crate) fn is_certified(peer: &Peer, group: &Group, namespace: &Namespace) -> bool {
    peer.may_use(namespace) || group.machine.twin_of(namespace).is_some_and(|twin| peer.may_use(&twin))
}

fn not_certified(namespace: &Namespace) -> Answer {
    Answer::Refused(format!("this slave's certificate is not for namespace {namespace}; deploy the slave"))
}

/// Returns whether the peer may send this command for the namespace [`STAGING`]. It is an ordinary namespace
/// until the cluster is paired with another. From then on only servers read it, and only the driver of a
/// standby writes to it.
fn may_use_staging(peer: &Peer, replicas: &Replicas, command: &Command) -> bool {
    let is_server = peer.identity.role == NodeRole::Server;
    // A server without a replica cannot tell whether its cluster is paired.
    let is_unpaired = || {
        let tablets = replicas.tablets();
        !tablets.is_empty() && tablets.iter().all(|group| group.machine.standby().borrow().is_none())
    };
    match command {
        Command::Read(Read::Standby) => is_server,
        Command::Write(write) if write.is_from_driver() => is_server,
        Command::Read(_) if is_server => true,
        // The certificate of a partner names this namespace only to identify the partner.
        _ if peer.access.is_some_and(is_link) => false,
        Command::Read(_) | Command::Write(_) => is_unpaired(),
    }
}

impl Access<'_> {
    /// Returns the decoded message if the peer may send it. `request` extracts the request from the message.
    pub(crate) fn admit<T>(
        &self,
        decoded: Result<T, BadBody>,
        request: impl Fn(&T) -> &Request,
    ) -> Result<T, Answer> {
        let decoded = decoded.map_err(|error| Answer::Refused(error.to_string()))?;
        self.check(&request(&decoded).command)?;
        Ok(decoded)
    }

    /// Like `admit`, for a request that this server should relay. Its sender cannot reach the leader, so any
    /// server that has a tablet, and therefore the links, refuses in the leader's place.
    pub(crate) fn admit_relay(&self, decoded: Result<Relay, BadBody>) -> Result<Relay, Answer> {
        let relay = decoded.map_err(|error| Answer::Refused(error.to_string()))?;
        match self.check(&relay.request.command) {
            Ok(()) => Ok(relay),
            Err(Answer::NotLeader { .. }) if !self.replicas.tablets().is_empty() => {
                Err(not_certified(relay.request.command.namespace()))
            }
            Err(answer) => Err(answer),
        }
    }

    pub(crate) fn check(&self, command: &Command) -> Result<(), Answer> {
        match command.operations().and_then(Operations::step) {
            Some(TransactionStep::InNamespace { namespace, .. }) => {
                self.check_namespace(command, namespace)?
            }
            Some(_) if self.peer.identity.role != NodeRole::Server => {
                return Err(Answer::Refused("only servers may send the steps of a transaction".into()));
            }
            _ => {}
        }
        self.check_namespace(command, command.namespace())
    }

    fn check_namespace(&self, command: &Command, namespace: &Namespace) -> Result<(), Answer> {
        let reason = match namespace.as_str() {
            STAGING if !may_use_staging(self.peer, self.replicas, command) => {
                "this cluster is or was paired with another"
            }
            RECORDS
                if matches!(command, Command::Write(_)) && self.peer.identity.role != NodeRole::Server =>
            {
                "it records the layouts of namespaces"
            }
            _ if self.peer.may_use(namespace) => return Ok(()),
            _ => return self.check_twin(namespace),
        };
        Err(Answer::Refused(format!("the namespace {namespace} is reserved, because {reason}")))
    }

    /// Only the tablet's leader refuses, because another server may not know of a link yet.
    fn check_twin(&self, namespace: &Namespace) -> Result<(), Answer> {
        let admits = |group: &Group| is_certified(self.peer, group, namespace);
        let Some(group) = self.replicas.get(self.tablet) else {
            // A server can relay requests for a tablet that it does not have.
            let is_linked = self.replicas.tablets().iter().any(|group| admits(group));
            return is_linked
                .then_some(())
                .ok_or(Answer::NotLeader { leader: None, ring_version: self.ring.version() });
        };
        if admits(&group) {
            Ok(())
        } else if !group.is_leader() {
            Err(group.not_leader(group.leader()))
        } else if !group.is_established_leader() {
            Err(Answer::Busy)
        } else {
            Err(not_certified(namespace))
        }
    }
}
