//! Passes a slave's question to the other slaves of a namespace, and collects their answers. Slaves have no
//! connections to each other, but commands such as `CLIENT LIST` concern all of them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, Namespace};
use dkc_cluster::feed::is_link;
use dkc_cluster::wire::{Frame, Kind, SlaveSurvey, SurveyAnswer, WIRE_VERSION_SURVEYS};
use dkc_kv::standby::staging;
use dkc_net::{Alpn, Connection, NodeRole, Peer, Sender};
use dkc_platform::concurrent::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// How long a slave may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The connected slaves, by the number of their connection.
#[derive(Default)]
pub(crate) struct Surveys {
    slaves: Mutex<BTreeMap<u64, Arc<Slave>>>,
    last_id: AtomicU64,
}

struct Slave {
    peer: Peer,
    address: SocketAddr,
    sender: Sender,
    /// The receivers of its answers, by the id of the question.
    awaited: Mutex<BTreeMap<u64, oneshot::Sender<Bytes>>>,
}

impl Surveys {
    /// Registers a new connection if it is the main one of a slave that can have clients.
    pub(crate) fn add(&self, connection: &Connection) {
        let Connection { peer, alpn, address, sender, .. } = connection;
        let is_of_partner = peer.access.is_some_and(is_link) && peer.may_use(staging());
        let is_slave = *alpn == Alpn::Slave && peer.identity.role == NodeRole::Slave && !is_of_partner;
        if is_slave && !connection.is_lane() {
            let slave = Slave {
                peer: peer.clone(),
                address: *address,
                sender: sender.clone(),
                awaited: Mutex::default(),
            };
            self.slaves.lock().insert(sender.number(), Arc::new(slave));
        }
    }

    pub(crate) fn remove(&self, sender: &Sender) {
        self.slaves
            .lock()
            .remove(&sender.number())
            .into_iter()
            .for_each(|slave| slave.awaited.lock().clear());
    }

    /// Handles a [`Kind::SurveyAnswer`].
    pub(crate) fn take_answer(&self, sender: &Sender, frame: Frame) {
        let slave = self.slaves.lock().get(&sender.number()).cloned();
        if let Some(receiver) = slave.and_then(|slave| slave.awaited.lock().remove(&frame.id)) {
            // The survey may have been cancelled.
            let _ = receiver.send(frame.body);
        }
    }

    /// Asks each slave for which `may_use` holds, on its newest connection.
    pub(crate) async fn run(
        &self,
        survey: SlaveSurvey,
        may_use: impl Fn(&Peer, &Namespace) -> bool,
    ) -> Vec<SurveyAnswer> {
        let mut asked = BTreeMap::new();
        for slave in self.slaves.lock().values().filter(|slave| may_use(&slave.peer, &survey.namespace)) {
            asked.insert(slave.peer.identity.node, slave.clone());
        }
        survey.except.iter().for_each(|node| drop(asked.remove(node)));
        let (id, question) = (self.last_id.fetch_add(1, Ordering::Relaxed), &survey.question);
        join_all(asked.into_iter().map(|(node, slave)| async move { (node, slave.ask(id, question).await) }))
            .await
    }
}

impl Slave {
    async fn ask(&self, id: u64, question: &[u8]) -> Result<Bytes, String> {
        let failure = |reason: &str| format!("the slave on {} {reason}", self.address.ip());
        if self.sender.wire_version() < WIRE_VERSION_SURVEYS {
            return Err(failure("runs an older release; upgrade it"));
        }
        let (receiver, answer) = oneshot::channel();
        self.awaited.lock().insert(id, receiver);
        let is_sent = self.sender.send(Kind::SurveyQuestion, id, GroupId::META, question).is_ok();
        let answer = if is_sent { tokio::time::timeout(ANSWER_TIMEOUT, answer).await.ok() } else { None };
        self.awaited.lock().remove(&id);
        answer.and_then(Result::ok).ok_or_else(|| failure("does not answer"))
    }
}
