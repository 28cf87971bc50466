//! Revokes the identities of slaves.
//!
//! A revocation raises the ring version although the map is unchanged. Servers recheck their open connections
//! whenever that version changes, and so disconnect the revoked slave.

use dkc_base::ids::{NodeUuid, SlaveId};

use super::apply::{Outcome, refuse_in_state};
use super::{MetaReply, MetaState, RevokedSlave};

/// The maximum number of revoked identities. It is far above the expected number of lost slaves, and small
/// enough to include in every Raft snapshot of the meta group.
pub const REVOKED_MAX: usize = 16_384;

impl MetaState {
    /// Revokes an identity permanently, so the slave needs a new one to connect again. Idempotent.
    pub(super) fn revoke_slave(&mut self, uuid: NodeUuid, id: SlaveId, revoked_by: &str) -> Outcome {
        let ring = self.bootstrapped_ring()?;
        if let Some(node) = ring.nodes.iter().find(|node| node.uuid == uuid) {
            return refuse_in_state(
                "revoking",
                format!("{uuid} is No.{}, a server", node.number),
                "shrink or replace takes a server out",
            );
        }
        if self.revoked.contains_key(&uuid) {
            return Ok(MetaReply::Done);
        }
        if self.revoked.len() >= REVOKED_MAX {
            return refuse_in_state(
                "revoking",
                format!("{REVOKED_MAX} identities are revoked, which is the limit"),
                "tls rotate --ca, which invalidates all certificates",
            );
        }
        self.revoked.insert(uuid, RevokedSlave { id, by: revoked_by.to_owned() });
        self.bootstrapped_ring_mut()?.version.0 += 1;
        Ok(MetaReply::Done)
    }
}
