//! Tracks since when a slave has been connected to at least one server without a gap.
//!
//! A cluster that is destroyed and created again keeps its id, and repeats the versions of its ring maps and
//! keys. All its old servers stop before a new one starts, so connections that overlap in time belong to the
//! same cluster.
//!
//! *Invariant:* a slave relies on the version of a ring map, of a watched key or of its cached users and
//! libraries only in the period in which it has read that version.

use std::time::Duration;

use tokio::time::Instant;

use crate::{Router, Shared};

/// A period in which some connection was open at every moment.
#[derive(Clone, Copy)]
pub(super) struct ConnectedPeriod {
    since: Instant,
    until: Instant,
}

impl Shared {
    /// Extends the period if a connection has stayed open since the last call, and otherwise starts a new
    /// one. Returns its start, or `None` without a connection.
    pub(super) fn update_connected_period(&self) -> Option<Instant> {
        let view = self.view()?;
        let mut period = self.connected_period.lock();
        let since = match *period {
            Some(last) if view.has_connection_open_for(last.until.elapsed()) => Some(last.since),
            _ => view.has_connection_open_for(Duration::ZERO).then(Instant::now),
        };
        *period = since.map(|since| ConnectedPeriod { since, until: Instant::now() });
        since
    }
}

impl Router {
    /// Returns a number that changes when the router finds that its cluster was created again. Unlike
    /// [`Router::connected_since`], it outlasts a restart of all servers.
    pub fn incarnation(&self) -> u32 {
        self.current().peers.incarnation()
    }

    /// Returns since when the router has been connected to the cluster that takes its commands, or `None` if
    /// it has no connection. If two calls return the same time, the cluster was not replaced between them.
    ///
    /// The time also changes if all connections are replaced at once, as by [`Router::reconnect`].
    pub fn connected_since(&self) -> Option<Instant> {
        self.current().update_connected_period()
    }
}
