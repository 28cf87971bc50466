//! Keeps a slave's ring map up to date and its connections to the servers open.
//!
//! The router long-polls one server at a time. The server replies once it has a newer map, usually with the
//! difference only. Any server can be watched. If it fails, the router moves on to the next one.
//!
//! At its start and after losing all connections, the router compares whole maps instead of versions, because
//! the cluster may have been created again (`continuity.rs`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::ids::{GroupId, NodeId, RingVersion};
use dkc_cluster::ring::{RingMap, voters_of_meta};
use dkc_cluster::wire::{Kind, decode_ring, decode_ring_difference, encode_ring_watch};
use dkc_net::{Client, Link, NetError, Target};
use dkc_platform::concurrent::join_all;
use dkc_platform::worker;
use tokio::time::Instant;

use crate::Shared;

/// The timeout of one long poll for a newer ring map. The connection detects a dead server much earlier.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a server has failed, or has replied immediately without a newer map.
const PAUSE: Duration = Duration::from_millis(200);
/// How long the watched server has to deliver a newer map after another server has reported one.
const NEWER_RING_WAIT: Duration = Duration::from_millis(300);
/// How long to wait for a connection before skipping the server. The attempt continues in the background.
/// Connecting to a dead host takes seconds to fail, so two dead hosts would otherwise leave requests with an
/// old ring map beyond their deadline.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a server has to confirm a map that is not newer than the router's, including the time to connect.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// How many servers that were skipped for connecting too slowly are remembered. This many can be skipped
/// before the first one's connection attempt times out.
const SKIPPED_SERVERS_MAX: usize = 10;
/// The interval at which lost connections are reopened. It is short, so that a restarted server is connected
/// before it leads again.
const CONNECT_INTERVAL: Duration = Duration::from_millis(250);
/// The number of those intervals between two checks that a configured namespace is still forwarded.
const NAME_CHECK_INTERVALS: u32 = 4;
const NAME_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of `CONNECT_INTERVAL`s between two checks for unused connections in a large ring. An unused
/// connection closes after one or two checks, which is within a minute.
const UNUSED_INTERVALS: u32 = if cfg!(any(test, feature = "simulation")) { 4 } else { 120 };

/// Reopens lost connections periodically, and closes unused connections in a large ring.
pub(super) async fn keep_connected(shared: Arc<Shared>) {
    let mut operations = 0;
    for count in (1..=UNUSED_INTERVALS).cycle() {
        // An idle slave asks nothing, so that the tablets can hibernate.
        if count % NAME_CHECK_INTERVALS == 0 && shared.has_twins() {
            let before = std::mem::replace(&mut operations, shared.operations.load(Ordering::Relaxed));
            if before != operations {
                let _ = tokio::time::timeout(NAME_CHECK_TIMEOUT, shared.check_names()).await;
            }
        }
        if let Some(view) = shared.view() {
            if count == UNUSED_INTERVALS {
                view.disconnect_unused();
            }
            view.connect();
        }
        // No single connection outlasts a rolling restart, so the period must be extended in short steps.
        shared.update_connected_period();
        worker::sleep(CONNECT_INTERVAL).await;
    }
}

/// Watches the servers for newer ring maps, one server at a time.
pub(super) async fn follow(shared: Arc<Shared>) {
    // In a large ring, start at a random server, so that the slaves do not all poll the same one.
    let is_large = dkc_net::is_large(shared.ring_sources().len());
    let first = if is_large { dkc_platform::random::unique_u64() as u16 } else { 0 };
    let mut passed_over: VecDeque<Target> = VecDeque::new();
    let mut checked_period = None;
    for attempt in usize::from(first)..usize::MAX {
        let targets = shared.ring_sources();
        if targets.is_empty() {
            set_ring_error(&shared, "no server is configured");
            worker::sleep(PAUSE).await;
            continue;
        }
        // Prefer a skipped server that has connected in the meantime. For a distant slave, every connection
        // attempt exceeds `CONNECT_TIMEOUT`, so it would otherwise skip all servers of a large ring before it
        // uses one.
        let is_connected =
            |target: &Target| targets.contains(target) && shared.peers.link(target).answering().is_some();
        let connected = passed_over.iter().position(is_connected).and_then(|at| passed_over.remove(at));
        let target = connected.unwrap_or_else(|| targets[attempt % targets.len()].clone());
        let link = shared.peers.link(&target);
        link.note_use();
        let Ok(client) = tokio::time::timeout(CONNECT_TIMEOUT, link.client()).await else {
            let last = link.state().error;
            set_ring_error(&shared, &last.unwrap_or_else(|| format!("connecting to {}", target.address)));
            passed_over.truncate(SKIPPED_SERVERS_MAX - 1);
            passed_over.push_front(target);
            continue;
        };
        if let Err(error) = async { watch_server(&shared, &link, client?, &mut checked_period).await }.await {
            set_ring_error(&shared, &error.to_string());
            worker::sleep(PAUSE).await;
        }
    }
}

fn set_ring_error(shared: &Shared, reason: &str) {
    worker::record_error(reason);
    *shared.ring_error.lock() = reason.to_owned();
}

/// Watches one server for as long as it replies. Returns if the server has left the ring, or if it does not
/// deliver a version that another server has reported.
///
/// `checked_period` is the start of the connected period in which the router last compared whole maps.
async fn watch_server(
    shared: &Shared,
    link: &Link,
    client: Client,
    checked_period: &mut Option<Instant>,
) -> Result<(), NetError> {
    let target = link.target();
    let period = shared.update_connected_period();
    let mut is_checked = period.is_some() && period == *checked_period;
    let mut wants_full_map = false;
    while shared.ring_sources().contains(target) {
        link.note_use();
        let accepts_difference = !std::mem::take(&mut wants_full_map) && is_checked;
        let known = shared.view().map(|view| view.ring.clone()).filter(|_| accepts_difference);
        let body = encode_ring_watch(known.as_ref().map_or(RingVersion(0), |known| known.version));
        let sent_at = Instant::now();
        let pending = worker::idle(client.request(Kind::RingWatch, GroupId::META, &body, WATCH_TIMEOUT));
        tokio::pin!(pending);
        let answer = tokio::select! {
            answer = &mut pending => answer,
            () = shared.ring_wanted.notified() => match tokio::time::timeout(NEWER_RING_WAIT, pending).await {
                Ok(answer) => answer,
                Err(_) => return Ok(()),
            },
        };
        let is_newer = match answer {
            Ok(frame) if frame.kind == Kind::RingIs => {
                let ring = decode_ring(&frame.body).map_err(|error| NetError::not_sent(error.to_string()))?;
                if !is_checked {
                    adopt_after_gap(shared, Arc::new(ring), target).await?;
                    // There is no period before the first map.
                    *checked_period = period.or_else(|| shared.update_connected_period());
                    is_checked = true;
                    continue;
                }
                shared.set_ring(ring)
            }
            Ok(frame) if frame.kind == Kind::RingDiffers => {
                let difference = decode_ring_difference(&frame.body)
                    .map_err(|error| NetError::not_sent(error.to_string()))?;
                match known.filter(|known| known.version < difference.version()) {
                    Some(known) => {
                        let ring = difference.applied_to(&known);
                        wants_full_map = ring.is_none();
                        ring.is_some_and(|ring| shared.set_ring(ring))
                    }
                    None => false,
                }
            }
            Ok(_) => return Err(NetError::not_sent(format_args!("{} has no ring map yet", target.address))),
            Err(NetError::NoAnswer { .. }) => false,
            Err(error) => return Err(error),
        };
        if !is_newer && sent_at.elapsed() < PAUSE {
            worker::sleep(PAUSE).await;
        }
    }
    Ok(())
}

/// Adopts the first map of a connected period. A different map that is not newer needs confirmation. A single
/// server may lag or may have been removed, and its map could lead the router away from all present members.
async fn adopt_after_gap(shared: &Shared, ring: Arc<RingMap>, source: &Target) -> Result<(), NetError> {
    if shared.set_ring(ring.clone()) || shared.view().is_some_and(|view| view.ring == ring) {
        return Ok(());
    }
    let version = ring.version.0;
    if is_confirmed(shared, &ring).await && shared.set_ring_if(ring, |_, _| true) {
        tracing::warn!(version, "ring map replaced; the cluster may have been created again");
        return Ok(());
    }
    Err(NetError::not_sent(format!(
        "{} has ring map {version}, which too few servers confirm",
        source.address
    )))
}

/// Asks up to three of the map's servers, and returns whether most of them have exactly this map.
async fn is_confirmed(shared: &Shared, ring: &RingMap) -> bool {
    let servers = voters_of_meta(&ring.nodes);
    let queries: Vec<_> = servers
        .iter()
        .map(|node| tokio::time::timeout(CONFIRM_TIMEOUT, fetch_ring(shared, ring, *node)))
        .collect();
    let answers = join_all(queries).await;
    answers.iter().filter(|answer| matches!(answer, Ok(Some(map)) if map == ring)).count() > servers.len() / 2
}

/// Returns the current map of a server that `ring` lists.
async fn fetch_ring(shared: &Shared, ring: &RingMap, node: NodeId) -> Option<RingMap> {
    let link = shared.peers.link(&Target::from(ring.node(node)?));
    let client = link.client().await.ok()?;
    let body = encode_ring_watch(RingVersion(0));
    let frame = client.request(Kind::RingWatch, GroupId::META, &body, CONFIRM_TIMEOUT).await.ok()?;
    if frame.kind == Kind::RingIs { decode_ring(&frame.body).ok() } else { None }
}
