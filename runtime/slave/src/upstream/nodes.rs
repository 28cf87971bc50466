//! Routes keys to the servers of an upstream: its only server, the primary that the Sentinels name, or the
//! primary of the key's slot in a Redis Cluster.
//!
//! *Invariant:* after a failover in the upstream, asking the former primary gives an error, never a false "no
//! such key". A cluster node refuses keys that it no longer owns. A former primary under Sentinel does not:
//! it can restart empty and call itself a primary for many seconds. So the slave accepts its answers only if
//! the Sentinels have named it after the connection was opened, and `ROLE` does not report a replica, as
//! Redis's Sentinel client specification requires.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::BytesMut;
use dkc_base::ids::NodeAddress;
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Pair, UpstreamAccess};
use dkc_platform::worker::{self, Workers};
use dkc_resp::topology::cluster_slot;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::dialect::{Dialect, Topology, UpstreamKey};
use super::discovery::Discovery;
use super::link::Link;
use super::saved_nodes::SavedNodes;

/// Before a request, the slave asks the Sentinels or cluster nodes for the primaries again if its last
/// attempt ended at least this long ago.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which even an idle pair refreshes the primaries, so that it knows the other Sentinels or
/// cluster nodes before the configured one fails.
const IDLE_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Each primary with the last slot of its range, sorted by slot.
type Primaries = Arc<Vec<(u16, Arc<Link>)>>;

pub(super) struct Nodes {
    access: UpstreamAccess,
    dialect: &'static dyn Dialect,
    /// `None` for a single server. The lock is held while the slave asks for the current primaries, so that
    /// concurrent requests wait for that one refresh instead of starting their own.
    discovery: Option<tokio::sync::Mutex<Discovery>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last known primaries. They stay in use while no Sentinel or cluster node answers.
    primaries: Primaries,
    /// When the refresh that named these primaries began.
    confirmed_at: Option<Instant>,
    /// When the last refresh began and ended, whether or not it succeeded.
    last_refresh: Option<(Instant, Instant)>,
    /// Why the last refresh found no usable primary.
    error: Option<String>,
}

/// Refreshes the primaries and saves the known Sentinels or cluster nodes, until the pair is removed.
async fn refresh_while_idle(nodes: Weak<Nodes>, mut saved: SavedNodes) {
    while let Some(nodes) = nodes.upgrade() {
        nodes.refresh_unless_recent(|_, ended| ended.elapsed() < REFRESH_INTERVAL).await;
        if let Some(error) = &nodes.state.lock().error {
            worker::record_error(error);
        }
        if let Some(discovery) = &nodes.discovery {
            let addresses = discovery.lock().await.addresses();
            saved.update(addresses).await;
        }
        drop(nodes);
        worker::sleep(IDLE_REFRESH_INTERVAL).await;
    }
}

impl Nodes {
    /// Creates the routing state for an upstream. If the upstream has Sentinels or is a cluster, this also
    /// starts a worker that refreshes the list of primaries periodically.
    pub(crate) fn start(
        pair: &Pair,
        address: NodeAddress,
        dialect: &'static dyn Dialect,
        workers: &Workers,
        data_directory: &Path,
    ) -> Arc<Nodes> {
        let access = *pair.upstream_access.clone().unwrap_or_default();
        if !access.cluster && access.sentinel.is_none() {
            let primaries = Arc::new(vec![(u16::MAX, Arc::new(Link::new(address, access.clone())))]);
            let state = Mutex::new(State { primaries, ..State::default() });
            return Arc::new(Nodes { access, dialect, discovery: None, state });
        }
        let saved = SavedNodes::load(data_directory, pair);
        let discovery = Some(Discovery::new(address, &access, dialect, saved.addresses.clone()).into());
        let nodes = Arc::new(Nodes { access, dialect, discovery, state: Mutex::default() });
        let name = format!("upstream {}", pair.listen);
        dkc_platform::task::spawn(workers.register(&name, refresh_while_idle(Arc::downgrade(&nodes), saved)));
        nodes
    }

    /// Returns the upstream database that corresponds to the pair's database 0.
    pub(crate) fn first_database(&self) -> u32 {
        self.access.database.unwrap_or(0).into()
    }

    /// Returns the error of the last refresh, or of the last exchange with a primary, if it failed.
    pub(crate) fn problem(&self) -> Option<String> {
        let state = self.state.lock();
        state.error.clone().or_else(|| {
            let (link, reason) =
                state.primaries.iter().find_map(|(_, link)| Some((link, link.problem()?)))?;
            Some(if self.discovery.is_some() { format!("{}: {reason}", link.address) } else { reason })
        })
    }

    /// Returns the primaries, after a refresh if they are outdated. The list is never empty.
    async fn primaries(&self) -> Result<Primaries, String> {
        self.refresh_unless_recent(|_, ended| ended.elapsed() < REFRESH_INTERVAL).await;
        let state = self.state.lock();
        if state.primaries.is_empty() {
            return Err(state.error.clone().unwrap_or_default());
        }
        Ok(state.primaries.clone())
    }

    /// Refreshes the primaries unless `is_recent` accepts the start and end times of the last refresh.
    async fn refresh_unless_recent(&self, is_recent: impl Fn(Instant, Instant) -> bool) {
        let Some(discovery) = &self.discovery else { return };
        let is_done =
            || self.state.lock().last_refresh.is_some_and(|(started, ended)| is_recent(started, ended));
        if is_done() {
            return;
        }
        let mut discovery = discovery.lock().await;
        if is_done() {
            return;
        }
        let started = Instant::now();
        let found = discovery.newest_topology().await;
        let mut state = self.state.lock();
        state.last_refresh = Some((started, Instant::now()));
        match found {
            Ok(Topology { is_failing_over: true, .. }) => {
                state.primaries = Primaries::default();
                state.error = Some("the Sentinels are replacing its primary".into());
            }
            Ok(topology) => {
                state.primaries = self.links_to(topology.primaries, &state.primaries);
                (state.confirmed_at, state.error) = (Some(started), None);
            }
            Err(reason) => state.error = Some(reason),
        }
    }

    /// Returns links to the new primaries. It reuses the connections to servers that are still primaries.
    fn links_to(&self, mut found: Vec<(u16, NodeAddress)>, before: &Primaries) -> Primaries {
        found.sort();
        let mut links: BTreeMap<_, _> =
            before.iter().map(|(_, link)| (link.address.clone(), link.clone())).gather();
        let new = |address: &NodeAddress| {
            let link = Link::new(address.clone(), UpstreamAccess { sentinel: None, ..self.access.clone() });
            Arc::new(if self.access.cluster { link } else { link.requiring_primary(self.dialect) })
        };
        Arc::new(
            found
                .into_iter()
                .map(|(last, address)| (last, links.entry(address).or_insert_with_key(new).clone()))
                .collect(),
        )
    }

    /// Sends pipelined requests to one server, and returns `count` replies. Under Sentinel, it fails unless
    /// the Sentinels have named this server as the primary since its newest connection was opened, because
    /// the server may have restarted empty.
    async fn exchange_with<T>(
        &self,
        link: &Link,
        sent: &[u8],
        count: usize,
        read: impl Fn(&mut BytesMut) -> Result<Option<T>, String>,
    ) -> Result<Vec<T>, String> {
        let answers = link.exchange(sent, count, read).await?;
        let Some(connected) = link.last_connected().filter(|_| self.access.sentinel.is_some()) else {
            return Ok(answers);
        };
        self.refresh_unless_recent(|started, _| started >= connected).await;
        let state = self.state.lock();
        let is_named = state.primaries.iter().any(|(_, primary)| primary.address == link.address);
        if is_named && state.confirmed_at >= Some(connected) {
            Ok(answers)
        } else {
            Err(state.error.clone().unwrap_or_else(|| "its primary has just changed; try again".into()))
        }
    }

    /// Sends each key's request to its primary, and returns the replies in key order. `put` appends the
    /// request for the key at an index.
    pub(crate) async fn exchange<T>(
        &self,
        keys: &[UpstreamKey],
        put: impl Fn(usize, &mut BytesMut),
        read: impl Fn(&mut BytesMut) -> Result<Option<T>, String>,
    ) -> Result<Vec<T>, String> {
        let primaries = self.primaries().await?;
        let mut parts = BTreeMap::new();
        for (place, key) in keys.iter().enumerate() {
            let slot = cluster_slot(&key.bytes);
            let (_, link) =
                &primaries[primaries.partition_point(|(last, _)| *last < slot).min(primaries.len() - 1)];
            let (_, positions, sent) =
                parts.entry(&link.address).or_insert((link, Vec::new(), BytesMut::new()));
            positions.push(place);
            put(place, sent);
        }
        let exchanges: Vec<_> = parts
            .values()
            .map(|(link, positions, sent)| self.exchange_with(link, sent, positions.len(), &read))
            .collect();
        let answers = try_join_all(exchanges).await?.into_iter().flatten();
        let mut all: Vec<(&usize, T)> =
            parts.values().flat_map(|(_, positions, _)| positions).zip(answers).collect();
        all.sort_by_key(|(place, _)| **place);
        Ok(all.into_iter().map(|(_, answer)| answer).collect())
    }

    /// Sends one request to every primary, and returns their replies.
    pub(crate) async fn exchange_with_all<T>(
        &self,
        sent: &[u8],
        read: impl Fn(&mut BytesMut) -> Result<Option<T>, String>,
    ) -> Result<Vec<T>, String> {
        let primaries = self.primaries().await?;
        let links: BTreeMap<_, _> = primaries.iter().map(|(_, link)| (&link.address, link)).gather();
        let exchanges: Vec<_> = links.values().map(|link| self.exchange_with(link, sent, 1, &read)).collect();
        Ok(try_join_all(exchanges).await?.into_iter().flatten().collect())
    }
}
