//! Relays requests for slaves that cannot reach a tablet's leader, and returns the leader's reply.
//!
//! *Invariant:* a request is forwarded unchanged, with its session and sequence number, so the leader still
//! recognises a retry. It is forwarded as an ordinary request, so the receiver never relays it further.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use dkc_base::ids::GroupId;
use dkc_cluster::wire::{Answer, Frame, Kind, Relay};
use dkc_net::{Connection, NetError};
use dkc_raft::{ReplySender, Transport};
use tokio::sync::Semaphore;

use super::access::Access;
use super::requests::TIMEOUT_MAX;
use crate::state::known_ring::KnownRing;
use crate::state::replicas::Replicas;

/// The limit on concurrent relays. Further requests get `Busy`.
const RELAYS_MAX: usize = 4096;
/// The timeout for opening the separate connection for relays to a leader. It can be short, because the
/// leader has just been seen to respond on the ordinary connection. After it, the slave gets `NotLeader`.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

pub(crate) struct Relays {
    ring: Arc<KnownRing>,
    replicas: Arc<Replicas>,
    transport: Arc<Transport>,
    permits: Semaphore,
    passed_on: AtomicU64,
}

impl Relays {
    pub(crate) fn new(ring: Arc<KnownRing>, replicas: Arc<Replicas>, transport: Arc<Transport>) -> Relays {
        let permits = Semaphore::new(RELAYS_MAX);
        Relays { ring, replicas, transport, permits, passed_on: AtomicU64::new(0) }
    }

    /// Returns the number of relayed requests that a leader has answered since this process started.
    pub(crate) fn passed_on(&self) -> u64 {
        self.passed_on.load(Ordering::Relaxed)
    }

    /// Accepts one relay request. The returned future forwards it and sends the reply.
    pub(crate) fn take(
        self: Arc<Self>,
        frame: Frame,
        connection: &Connection,
    ) -> impl Future<Output = ()> + Send + use<> {
        let respond = ReplySender::connection(connection.sender.clone(), frame.id, frame.group);
        let access = Access {
            peer: &connection.peer,
            tablet: frame.group,
            replicas: &self.replicas,
            ring: &self.ring,
        };
        let checked = access.admit_relay(Relay::decode(frame.body));
        async move {
            respond.send(match checked {
                Ok(relay) => self.forward_to_leader(frame.group, relay).await,
                Err(answer) => answer,
            })
        }
    }

    /// Forwards the request to the leader that the slave named, and returns that leader's answer. If it
    /// cannot, it returns `NotLeader`, which means that the request was not executed. That answer names a
    /// leader if this server knows of a different one. It names none if this server knows no leader or cannot
    /// reach it either.
    async fn forward_to_leader(&self, group: GroupId, relay: Relay) -> Answer {
        let ring_version = self.ring.version();
        let no_leader = Answer::NotLeader { leader: None, ring_version };
        let Ok(_place) = self.permits.try_acquire() else { return Answer::Busy };
        if let Some(replica) = self.replicas.get(group) {
            match replica.leader() {
                None => return no_leader,
                Some(leader) if leader != relay.leader => {
                    return Answer::NotLeader { leader: Some(leader), ring_version };
                }
                Some(_) => {}
            }
        }
        // Raft traffic keeps the ordinary connection to the leader open, so its state shows at once whether
        // the leader responds. A server outside the leader's peer set normally has no such connection, and
        // then does not relay. The slave then tries the tablet's other replicas.
        if self.transport.link(relay.leader).and_then(|link| link.answering()).is_none() {
            return no_leader;
        }
        let Some(link) = self.transport.relay_link(relay.leader) else { return no_leader };
        let client = match tokio::time::timeout(CONNECT_TIMEOUT, link.client()).await {
            Ok(Ok(client)) if !client.is_silent() => client,
            _ => return no_leader,
        };
        let mut body = BytesMut::new();
        relay.request.encode(&mut body);
        let timeout = Duration::from_millis(u64::from(relay.request.timeout_ms)).min(TIMEOUT_MAX);
        match client.request(Kind::Request, group, &body, timeout).await {
            Ok(answer) => {
                self.passed_on.fetch_add(1, Ordering::Relaxed);
                Answer::decode(answer.body).unwrap_or(Answer::Unknown)
            }
            Err(error) if NetError::is_never_sent(&error) => no_leader,
            Err(_) => Answer::Unknown,
        }
    }
}
