//! Exchanges gossip. A server that is not connected to all others asks a voter of the meta group about them.
//! The message is defined in [`crate::state::gossip`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_cluster::wire::PeerMessage;
use dkc_platform::worker;
use dkc_raft::Transport;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state::gossip::GossipSummary;
use crate::state::liveness::Liveness;
use crate::state::load::ServerLoads;

const ASK_INTERVAL: Duration = Duration::from_secs(2);
/// The retry interval while no voter answers.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which this server caches its reply to requests for gossip, so that it need not inspect all
/// servers for each request.
const REPLY_CACHE_TTL: Duration = Duration::from_millis(250);

pub(crate) struct Gossip {
    node: NodeId,
    liveness: Arc<Liveness>,
    loads: Arc<ServerLoads>,
    transport: Arc<Transport>,
    answer: Mutex<Option<(Instant, Bytes)>>,
}

impl Gossip {
    pub(crate) fn new(
        node: NodeId,
        liveness: Arc<Liveness>,
        loads: Arc<ServerLoads>,
        transport: Arc<Transport>,
    ) -> Gossip {
        Gossip { node, liveness, loads, transport, answer: Mutex::default() }
    }

    /// Keeps asking a voter of the meta group for gossip while this server's peer set lacks some servers.
    /// Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        // Each server asks a different voter first, depending on its id, to spread the load. It moves to the
        // next voter only when it gets no usable answer.
        let mut next_voter = self.node.0 as usize;
        loop {
            let peer_set = self.transport.peer_set();
            let is_needed = !peer_set.is_whole;
            let voter = peer_set.voters.iter().nth(next_voter % peer_set.voters.len().max(1));
            let is_settled = match voter.filter(|_| is_needed) {
                Some(voter) => self.query(*voter).await,
                None => true,
            };
            if !is_settled {
                worker::record_error("a voter of the meta group gave no usable answer");
                next_voter = next_voter.wrapping_add(1);
            }
            let mut changes = self.transport.peer_set_changes();
            let pause = worker::sleep(if is_settled { ASK_INTERVAL } else { RETRY_INTERVAL });
            tokio::select! {
                biased;
                _ = changes.changed(), if !is_needed => {}
                () = pause => {}
            }
        }
    }

    /// Asks one voter for gossip. Returns false if another voter should be tried.
    async fn query(&self, voter: NodeId) -> bool {
        let pending = self.transport.ask_control(voter, PeerMessage::Gossip.with(&[]), ASK_TIMEOUT);
        let Ok(Ok(answer)) = tokio::time::timeout(ASK_TIMEOUT, pending).await else { return false };
        let Some(gossip) = answer.strip_prefix(PeerMessage::Gossip.tag()).and_then(GossipSummary::decode)
        else {
            return false;
        };
        self.transport.hear_oldest_wire(gossip.oldest_wire);
        self.liveness.hear(gossip);
        true
    }

    /// Answers a request for gossip.
    pub(crate) fn answer(&self) -> Bytes {
        if !self.transport.peer_set().is_whole {
            return PeerMessage::Gossip.with(&[]);
        }
        let mut kept = self.answer.lock();
        kept.take_if(|(created_at, _)| created_at.elapsed() >= REPLY_CACHE_TTL);
        kept.get_or_insert_with(|| (Instant::now(), self.build_reply())).1.clone()
    }

    fn build_reply(&self) -> Bytes {
        let gossip = GossipSummary {
            oldest_wire: self.transport.oldest_wire(),
            load_per_s: self.loads.total_per_s(),
            hindered: self.liveness.hindered(),
        };
        let mut out = PeerMessage::Gossip.tag().to_vec();
        gossip.encode(&mut out);
        out.into()
    }
}
