//! Decides when a tablet starts to store its collections as trees (state format 7).
//!
//! The step cannot be undone, and an earlier release stops at its log entry. The leader therefore takes it
//! only after it has seen every replica speak a wire version that knows trees. A replica that is down delays
//! it.

use dkc_core::ids::NodeId;
use dkc_core::tablet::Batch;
use dkc_core::wire::WIRE_VERSION_TREES;

use super::machine::Machine;
use super::transport::Transport;

/// Whether the entry of this batch should start trees.
pub fn should_start(machine: &Machine, transport: &Transport, batch: &Batch) -> bool {
    let knows_trees = |node: NodeId| {
        node == machine.node()
            || transport.link(node).and_then(|link| link.wire_version()) >= Some(WIRE_VERSION_TREES)
    };
    machine.needs_trees(batch)
        && transport.all_speak(WIRE_VERSION_TREES)
        && machine.membership().nodes().all(|(node, _)| knows_trees(NodeId(*node)))
}
