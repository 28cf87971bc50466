//! Decides when a tablet starts a new layout: trees for collections (state format 7), or pages for large
//! strings (state format 8).
//!
//! The step cannot be undone, and an older release stops at its log entry. The leader therefore takes it only
//! after every replica has used a wire version that supports the layout. A replica that is down delays the
//! step.

use dkc_base::ids::NodeId;
use dkc_cluster::wire::first_version_with;
use dkc_tablet::{Batch, Layout};

use crate::machine::Machine;
use crate::replication::transport::Transport;

/// Returns the layout that the entry of this batch should start, if any.
pub fn layout_to_start(machine: &Machine, transport: &Transport, batch: &Batch) -> Option<Layout> {
    Layout::newest(|layout| {
        let version = first_version_with(layout.feature());
        let knows_it = |node: NodeId| {
            node == machine.node()
                || transport.link(node).and_then(|link| link.wire_version()) >= Some(version)
        };
        machine.needs(layout, batch)
            && transport.all_speak(version)
            && machine.membership().nodes().all(|(node, _)| knows_it(NodeId(*node)))
    })
}
