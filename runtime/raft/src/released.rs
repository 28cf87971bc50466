//! Keeps the earlier names of renamed methods.

use std::sync::Arc;

use dkc_base::ids::NodeId;
use tokio::sync::watch;

use crate::hibernate::{Hibernation, LeaderProcess};
use crate::read::consistent_snapshot::FrozenTablet;
use crate::types::LogId;
use crate::{Group, PeerSet, Transport};

#[doc(hidden)]
impl Group {
    #[deprecated = "use `agree_to_hibernate`"]
    pub fn rest_under(&self, process: LeaderProcess, term: u64, last: LogId) -> bool {
        self.agree_to_hibernate(process, term, last)
    }

    #[deprecated = "use `campaign_after_disconnect`"]
    pub async fn succeed(&self, leader: NodeId) {
        self.campaign_after_disconnect(leader).await;
    }

    #[deprecated = "use `confirm_and_resume`"]
    pub async fn is_still(&self, snapshot: &FrozenTablet) -> bool {
        self.confirm_and_resume(snapshot).await
    }
}

#[doc(hidden)]
impl Hibernation {
    #[deprecated = "use `hibernate`"]
    pub fn rest(&self, under: LeaderProcess) -> bool {
        self.hibernate(under)
    }

    #[deprecated = "use `hibernating_under`"]
    pub fn keeper(&self) -> Option<LeaderProcess> {
        self.hibernating_under()
    }
}

#[doc(hidden)]
impl Transport {
    #[deprecated = "use `peer_set`"]
    pub fn circle(&self) -> Arc<PeerSet> {
        self.peer_set()
    }

    #[deprecated = "use `peer_set_changes`"]
    pub fn circle_changes(&self) -> watch::Receiver<Arc<PeerSet>> {
        self.peer_set_changes()
    }

    #[deprecated = "use `set_peer_set`"]
    pub fn set_circle(&self, peer_set: PeerSet) {
        self.set_peer_set(peer_set);
    }
}
