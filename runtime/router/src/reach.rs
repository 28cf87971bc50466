//! Tells whether a slave can still reach its cluster.

use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_kv::{Command, Read};
use dkc_net::is_large;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::{Call, RouteError, Router};

/// The most tablets that a probe asks.
const PROBED_MAX: usize = 16;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl Router {
    /// Returns whether a majority of the servers answers, or else whether some tablet has a leader that
    /// answers a read of the namespace. A server that is itself cut off does not count.
    pub async fn reaches_cluster(&self, namespace: Option<&Namespace>) -> bool {
        let shared = self.current();
        let targets = shared.targets();
        let answering =
            targets.iter().filter(|(_, target)| shared.peers.link(target).answering().is_some()).count();
        let (Some(namespace), Some(view)) = (namespace, shared.view()) else { return answering > 0 };
        if answering == 0 || 2 * answering > targets.len() || is_large(targets.len()) {
            return answering > 0;
        }
        let count = Command::Read(Read::Count { namespace: self.resolve(namespace) });
        let probe =
            |tablet| self.execute_within(PROBE_TIMEOUT, vec![Call::for_tablet(tablet, count.clone())]);
        let probes: FuturesUnordered<_> =
            view.ring.tablets.iter().take(PROBED_MAX).map(|place| probe(place.tablet)).collect();
        probes
            .any(|outcomes| async move { !matches!(outcomes[..], [Err(RouteError::Unreachable { .. })]) })
            .await
    }
}
