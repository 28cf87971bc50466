//! Tells a slave which keys share a tablet, so that it can plan the runs of a pipeline.

use std::sync::Arc;

use dkc_base::ids::TabletId;
use dkc_cluster::ring::RingMap;
use dkc_kv::Key;

use crate::leader_read::leader_of;
use crate::routes::View;

/// The ring map at one moment. It is only a hint: a run keeps its order even if its keys have moved.
#[derive(Clone)]
pub struct Placement(pub(super) Arc<View>);

impl Placement {
    /// Returns the map by which commands are routed. [`Router::ring`](crate::Router::ring) publishes it a
    /// moment later, so only this one is sure to show a split that a reply has already shown.
    pub fn ring(&self) -> Arc<RingMap> {
        self.0.ring.clone()
    }

    pub fn tablet_of(&self, key: &Key) -> TabletId {
        self.0.of_key(key).place.tablet
    }

    /// Returns true if the presumed leader of the key's tablet is connected. It may start a connection to
    /// that server.
    pub fn takes_runs(&self, key: &Key) -> bool {
        leader_of(&self.0, &self.0.of_key(key)).is_some()
    }

    /// Like [`Placement::takes_runs`], and the server must support this wire version.
    pub fn leader_supports_wire_version(&self, key: &Key, wire_version: u8) -> bool {
        let leader = leader_of(&self.0, &self.0.of_key(key));
        leader.is_some_and(|(_, client)| client.wire_version() >= wire_version)
    }
}
