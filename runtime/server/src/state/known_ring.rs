//! Holds the newest ring map that this server has received, for routing and for ring watches (long polls for
//! a newer map). An outdated copy can delay requests, but cannot make their results wrong.

use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::{NodeId, NodeUuid, RingVersion};
use dkc_cluster::ring::RingMap;
use dkc_cluster::wire::Kind;
use dkc_net::is_large;
use dkc_raft::RingVersionSource;
use dkc_router::ring_answers::RingAnswers;
use parking_lot::Mutex;
use tokio::sync::watch;

/// A ring map with more tablets than this counts as large. Work for every tablet on each new map would then
/// raise the write latency, so the server avoids or defers such work. The simulation uses a lower value,
/// because its rings are small.
const FEW_TABLETS: usize = if cfg!(feature = "simulation") { 32 } else { 256 };

/// Returns whether the map has more than `dkc_net::ALL_CONNECTED_MAX` servers or more than `FEW_TABLETS`
/// tablets.
pub(crate) fn is_large_map(ring: &RingMap) -> bool {
    is_large(ring.nodes.len()) || ring.tablets.len() > FEW_TABLETS
}

#[derive(Default)]
pub struct KnownRing {
    map: watch::Sender<Option<Arc<RingMap>>>,
    /// The version of `map`, shared with the groups so that they can include it in redirects.
    version: RingVersionSource,
    answers: Mutex<RingAnswers>,
}

impl KnownRing {
    pub fn map(&self) -> Option<Arc<RingMap>> {
        self.map.borrow().clone()
    }

    pub fn version(&self) -> RingVersion {
        self.version.get()
    }

    pub(crate) fn version_source(&self) -> RingVersionSource {
        self.version.clone()
    }

    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<RingMap>>> {
        self.map.subscribe()
    }

    /// Returns the node id of the member with this UUID.
    pub fn member(&self, uuid: NodeUuid) -> Option<NodeId> {
        self.map()?.nodes.iter().find(|node| node.uuid == uuid).map(|node| node.node_id)
    }

    pub(crate) fn is_older_than(&self, map: &RingMap) -> bool {
        self.map.borrow().as_ref().is_none_or(|known| known.version < map.version)
    }

    pub fn replace(&self, map: Arc<RingMap>) {
        self.version.set(map.version);
        self.answers.lock().add(map.clone());
        self.map.send_replace(Some(map));
    }

    /// Encodes the reply to a ring watch (a long poll for a newer map) from a peer that has map version
    /// `known`. See [`RingAnswers::answer`].
    pub fn answer(&self, known: RingVersion) -> Option<(Kind, Bytes)> {
        self.answers.lock().answer(known)
    }
}
