//! Puts this server's new address into the ring map after the operator has changed it. Until the map has that
//! address, the leader of the meta group may be unable to reach this server, which then does not learn who
//! leads. This server therefore sends the proposal to every server.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeAddress;
use dkc_cluster::meta::{MetaCommand, MetaReply};
use dkc_platform::concurrent::join_all;
use dkc_platform::worker;
use dkc_raft::Transport;

use crate::state::meta_group::MetaGroup;

const RETRY_INTERVAL: Duration = Duration::from_millis(300);
const PROPOSE_WAIT: Duration = Duration::from_secs(2);

/// Proposes the address until the meta group accepts it. A server whose address was changed does this at
/// every start, even if its own copy of the ring map already has the address, because that copy may be stale.
pub(crate) async fn announce_address(address: NodeAddress, meta: Arc<MetaGroup>, transport: Arc<Transport>) {
    let command = MetaCommand::Moved { node: meta.node(), address };
    loop {
        let others = transport.others();
        let links: Vec<_> = others.iter().filter_map(|node| transport.link(*node)).collect();
        join_all(links.iter().map(|link| link.client())).await;
        let remote = join_all(others.iter().map(|node| meta.propose_at(*node, &command, PROPOSE_WAIT)));
        let (local, remote) = tokio::join!(meta.propose_here(&command, PROPOSE_WAIT), remote);
        if remote.into_iter().chain([local]).any(|reply| matches!(reply, Ok(MetaReply::Done))) {
            return;
        }
        worker::record_error("the meta group has not accepted the new address");
        worker::sleep(RETRY_INTERVAL).await;
    }
}
