//! Defines the gossip message, in which a voter of the meta group reports on all servers to a server that is
//! not connected to all of them. It lists only the servers that are down or decline leadership, so its size
//! does not grow with the ring. No Raft election, lease or vote depends on it.
//!
//! ```text
//! u8 oldest wire version | u64 operations a second | (u64 node, u8 0 = down, 1 = declining, u64 silent_ms)…
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, BufMut};
use dkc_base::ids::NodeId;

/// The reason why gossip lists a server as unavailable. It has been unreachable for the time `silent`, or it
/// is up but declines leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnavailableReason {
    Down { silent: Duration },
    Declining,
}

/// A summary of the state of all servers, as one voter of the meta group sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipSummary {
    /// The lowest wire version among the servers.
    pub oldest_wire: u8,
    /// The operations per second of all servers together.
    pub load_per_s: u64,
    pub hindered: BTreeMap<NodeId, UnavailableReason>,
}

impl GossipSummary {
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.oldest_wire);
        out.put_u64(self.load_per_s);
        for (node, hindrance) in &self.hindered {
            let (kind, silent) = match hindrance {
                UnavailableReason::Down { silent } => (0, *silent),
                UnavailableReason::Declining => (1, Duration::ZERO),
            };
            out.put_u64(node.0);
            out.put_u8(kind);
            out.put_u64(silent.as_millis() as u64);
        }
    }

    pub fn decode(mut bytes: &[u8]) -> Option<GossipSummary> {
        let (oldest_wire, load_per_s) = (bytes.try_get_u8().ok()?, bytes.try_get_u64().ok()?);
        let mut hindered = BTreeMap::new();
        while bytes.has_remaining() {
            let (node, kind) = (NodeId(bytes.try_get_u64().ok()?), bytes.try_get_u8().ok()?);
            let silent = Duration::from_millis(bytes.try_get_u64().ok()?);
            // Treat an unknown kind from a later release as `Declining`.
            hindered.insert(
                node,
                if kind == 0 { UnavailableReason::Down { silent } } else { UnavailableReason::Declining },
            );
        }
        Some(GossipSummary { oldest_wire, load_per_s, hindered })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossip_has_its_golden_bytes_and_only_complete_entries_are_read() {
        let down = UnavailableReason::Down { silent: Duration::from_millis(258) };
        let hindered = [(NodeId(4), down), (NodeId(9), UnavailableReason::Declining)].into();
        let gossip = GossipSummary { oldest_wire: 7, load_per_s: 5, hindered };
        let mut bytes = Vec::new();
        gossip.encode(&mut bytes);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let want =
            "07 0000000000000005 0000000000000004 00 0000000000000102 0000000000000009 01 0000000000000000";
        assert_eq!(hex, want.replace(' ', ""));
        assert_eq!(GossipSummary::decode(&bytes), Some(gossip));
        for length in 0..bytes.len() {
            assert_eq!(
                GossipSummary::decode(&bytes[..length]).is_some(),
                [9, 26].contains(&length),
                "cut at {length}"
            );
        }
    }
}
