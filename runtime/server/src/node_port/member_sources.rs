//! Resolves the host names of the servers in the peer set, and passes their IP addresses to the listener. The
//! listener reserves part of its connection limit for these addresses, so other clients cannot lock out a
//! server. This also protects a server's first connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeAddress;
use dkc_cluster::ring::RingMap;
use dkc_net::MemberSources;
use dkc_platform::concurrent::join_all;
use dkc_platform::worker;
use dkc_raft::Transport;
use tokio::sync::watch;
use tokio::time::Instant;

/// The interval at which names are resolved again, because a host may return with another address.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn learn_member_sources(
    transport: Arc<Transport>,
    mut ring: watch::Receiver<Option<Arc<RingMap>>>,
    sources: MemberSources,
) {
    let (mut learnt, mut since) = (BTreeSet::new(), Instant::now());
    let mut peer_set = transport.peer_set_changes();
    loop {
        if since.elapsed() >= RESOLVE_INTERVAL {
            (learnt, since) = (BTreeSet::new(), Instant::now());
        }
        ring.borrow_and_update();
        let watched = peer_set.borrow_and_update().watched.clone();
        let addresses = watched.into_iter().filter_map(|node| Some(transport.target(node)?.address));
        let new: Vec<NodeAddress> = addresses.filter(|address| learnt.insert(address.clone())).collect();
        join_all(new.iter().map(|address| sources.learn_name(address))).await;
        tokio::select! {
            biased;
            Ok(()) = ring.changed() => {}
            Ok(()) = peer_set.changed() => {}
            () = worker::idle(tokio::time::sleep_until(since + RESOLVE_INTERVAL)) => {}
        }
    }
}
