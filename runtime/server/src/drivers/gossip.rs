//! A server that is not connected to all others asks a voter of the meta group about them (`state::hearsay`),
//! and answers such questions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, NodeId};
use dkc_cluster::wire::Kind;
use dkc_raft::Transport;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state::gossip::Hearsay;
use crate::state::liveness::Liveness;
use crate::state::load::ServerLoads;

/// Body of a `PeerControl`, and of its answer before a `Hearsay`, or before nothing if that server does not
/// watch everybody. A release that does not know it answers differently.
const SEEN: &[u8] = b"\x01seen";

const ASK_INTERVAL: Duration = Duration::from_secs(2);
/// While nobody answers.
const ASK_AGAIN: Duration = Duration::from_millis(250);
const ASK_MAX: Duration = Duration::from_secs(1);
/// All who ask within this time get the same answer.
const ANSWER_KEPT: Duration = Duration::from_millis(250);

pub struct Gossip {
    node: NodeId,
    liveness: Arc<Liveness>,
    loads: Arc<ServerLoads>,
    transport: Arc<Transport>,
    answer: Mutex<Option<(Instant, Bytes)>>,
}

impl Gossip {
    pub fn new(
        node: NodeId,
        liveness: Arc<Liveness>,
        loads: Arc<ServerLoads>,
        transport: Arc<Transport>,
    ) -> Gossip {
        Gossip { node, liveness, loads, transport, answer: Mutex::default() }
    }

    /// Keeps asking, for as long as it is polled.
    pub async fn run(self: Arc<Self>) {
        // Servers begin with different voters, and stay with one that answers.
        let mut turn = self.node.0 as usize;
        loop {
            let circle = self.transport.circle();
            let is_needed = !circle.is_whole || self.liveness.is_told_nothing();
            let voter = circle.voters.iter().nth(turn % circle.voters.len().max(1));
            let is_settled = match voter.filter(|_| is_needed) {
                Some(voter) => self.ask(*voter).await,
                None => true,
            };
            turn = turn.wrapping_add(usize::from(!is_settled));
            let mut changes = self.transport.circle_changes();
            let pause = tokio::time::sleep(if is_settled { ASK_INTERVAL } else { ASK_AGAIN });
            tokio::select! {
                biased;
                _ = changes.changed(), if !is_needed => {}
                () = pause => {}
            }
        }
    }

    /// False if another voter should be asked.
    async fn ask(&self, voter: NodeId) -> bool {
        let asking = self.transport.ask(voter, Kind::PeerControl, GroupId::META, SEEN.into(), ASK_MAX);
        let Ok(Ok(answer)) = tokio::time::timeout(ASK_MAX, asking).await else { return false };
        let Some(seen) = answer.strip_prefix(SEEN) else {
            self.liveness.hear(None);
            return true;
        };
        let Some(hearsay) = Hearsay::decode(seen) else { return false };
        self.transport.hear_oldest_wire(hearsay.oldest_wire);
        self.liveness.hear(Some(hearsay));
        true
    }

    /// Answers another server; `None` for other messages.
    pub fn answer(&self, body: &[u8]) -> Option<Bytes> {
        if body != SEEN {
            return None;
        }
        if !self.transport.circle().is_whole {
            return Some(SEEN.into());
        }
        let mut kept = self.answer.lock();
        kept.take_if(|(made, _)| made.elapsed() >= ANSWER_KEPT);
        Some(kept.get_or_insert_with(|| (Instant::now(), self.seen())).1.clone())
    }

    fn seen(&self) -> Bytes {
        let hearsay = Hearsay {
            oldest_wire: self.transport.oldest_wire(),
            load_per_s: self.loads.total_per_s(),
            hindered: self.liveness.hindered(),
        };
        let mut out = SEEN.to_vec();
        hearsay.encode(&mut out);
        out.into()
    }
}
