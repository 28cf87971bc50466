//! Decides when a tablet switches to a new storage layout: trees for collections (state format 7), or pages
//! for large strings (state format 8).
//!
//! The switch cannot be undone, and a replica with an older release would stop at its log entry. The leader
//! therefore switches only after it has been connected to every other replica with a wire version that
//! supports the layout. A replica that is down can thus delay the switch.

use dkc_base::ids::NodeId;
use dkc_cluster::wire::first_version_with;
use dkc_tablet::{Batch, Layout};

use crate::machine::Machine;
use crate::replication::transport::Transport;

/// Returns the layout that the entry of this batch should start, if any.
pub fn layout_to_start(machine: &Machine, transport: &Transport, batch: &Batch) -> Option<Layout> {
    Layout::newest(|layout| {
        let version = first_version_with(layout.feature());
        let supports_layout = |node: NodeId| {
            node == machine.node()
                || transport.link(node).and_then(|link| link.wire_version()) >= Some(version)
        };
        machine.needs(layout, batch)
            && transport.all_speak(version)
            && machine.membership().nodes().all(|(node, _)| supports_layout(NodeId(*node)))
    })
}
