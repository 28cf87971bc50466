//! Sets up the router (the client that sends each request to its tablet's leader) for a server's own
//! requests. These come from the control socket, transactions, eviction, keyspace events and the standby's
//! driver.

use std::sync::Arc;
use std::time::Duration;

use dkc_net::{Alpn, Tls};
use dkc_platform::worker;
use dkc_router::{Router, RouterOptions};
use tokio::task::JoinSet;

use crate::server::Server;
use crate::state::known_ring::is_large_map;

/// Creates the router, and starts the task that keeps its ring map current.
pub(crate) fn start(server: &Arc<Server>, tls: Arc<Tls>, tasks: &mut JoinSet<()>) -> Router {
    let options = RouterOptions {
        tls,
        alpn: Alpn::Peer,
        node_id: server.local().id(),
        servers: server.local().config().servers.clone(),
        ring: server.ring().map().filter(|ring| !is_large_map(ring)).map(Arc::unwrap_or_clone),
        deadline: Duration::from_millis(server.local().parameters().request_deadline_ms),
        is_following: false,
        cache: None,
    };
    let router = Router::with_workers(options, server.workers(), "");
    router.set_moved(&server.local().config().moved);
    server.workers().spawn(tasks, "router-ring", follow_ring(server.clone(), router.clone()));
    router
}

/// Passes every new ring map to the router. While the map is large (`is_large_map`) and the router has had no
/// request, it passes none. This saves work, because the router keeps state for every server and tablet, and
/// most servers never use their router.
async fn follow_ring(server: Arc<Server>, router: Router) {
    let mut ring = server.ring().subscribe();
    tokio::select! {
        biased;
        _ = ring.wait_for(|ring| ring.as_ref().is_some_and(|ring| !is_large_map(ring))) => {}
        () = worker::idle(router.wants_ring()) => {}
    }
    loop {
        if let Some(ring) = ring.borrow_and_update().clone() {
            router.set_ring(ring);
        }
        if worker::idle(ring.changed()).await.is_err() {
            return;
        }
    }
}
