//! A server whose address the operator has changed puts the new one into the ring map. Until then the leader
//! of the meta group may not reach it, so that it does not know who leads: it asks every server.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeAddress;
use dkc_cluster::meta::{MetaCommand, MetaReply};
use dkc_cluster::wire::WIRE_VERSION_MOVED;
use dkc_raft::Transport;
use futures::future::join_all;

use crate::state::meta_group::MetaGroup;

const RETRY_INTERVAL: Duration = Duration::from_millis(300);
const PROPOSE_MAX: Duration = Duration::from_secs(2);

/// Ends once the meta group has agreed. At every start, because this server's own copy of the map may be
/// behind.
pub async fn announce_address(address: NodeAddress, meta: Arc<MetaGroup>, transport: Arc<Transport>) {
    let command = MetaCommand::Moved { node: meta.node(), address };
    loop {
        let others = transport.others();
        // What a server speaks is known once it was connected.
        let links: Vec<_> = others.iter().filter_map(|node| transport.link(*node)).collect();
        join_all(links.iter().map(|link| link.client())).await;
        if links.iter().filter_map(|link| link.wire_version()).all(|spoken| spoken >= WIRE_VERSION_MOVED) {
            let there = join_all(others.iter().map(|node| meta.propose_at(*node, &command, PROPOSE_MAX)));
            let (here, there) = tokio::join!(meta.propose_here(&command, PROPOSE_MAX), there);
            if there.into_iter().chain([here]).any(|reply| matches!(reply, Ok(MetaReply::Done))) {
                return;
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
