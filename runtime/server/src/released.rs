//! Keeps the earlier names of renamed methods.

use crate::drivers::bootstrap::Bootstrapper;
use crate::lock_holders::LockHeartbeats;
use crate::server::Server;
use crate::state::gossip::GossipSummary;
use crate::state::liveness::Liveness;

#[doc(hidden)]
impl Server {
    #[deprecated = "use `lock_heartbeats`"]
    pub fn holders(&self) -> &LockHeartbeats {
        self.lock_heartbeats()
    }

    #[deprecated = "use `bootstrapper`"]
    pub fn founding(&self) -> &Bootstrapper {
        self.bootstrapper()
    }
}

#[doc(hidden)]
impl Liveness {
    #[deprecated = "use `with_gossip`"]
    pub fn by_hearsay<T>(&self, read: impl FnOnce(&GossipSummary) -> T) -> Option<T> {
        self.with_gossip(read)
    }
}
