//! Holds the request statistics of one connection. Only that connection updates them, so they need no lock.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dkc_base::ids::Namespace;

use super::command_times::is_same_name;
use super::{CommandTimes, shorten};

/// The source of connection numbers, which distinguish the clients of a Unix socket.
static CONNECTIONS: AtomicU64 = AtomicU64::new(0);

/// The identity of a client in reports.
#[derive(Debug, Clone)]
pub(crate) struct ClientLabel {
    pub(super) connection: u64,
    peer: Option<SocketAddr>,
    pub name: Bytes,
}

impl ClientLabel {
    /// Returns the client's address. A client of a Unix socket has none, and gets a number instead.
    pub(crate) fn address(&self) -> String {
        self.peer.map_or_else(|| format!("unix:{}", self.connection), |peer| peer.to_string())
    }
}

/// The totals of one connection. They are atomic, because other connections read them for `CLIENT LIST`.
#[derive(Default)]
pub(crate) struct ClientTotals {
    pub commands: AtomicU64,
    pub bytes_read: AtomicU64,
    pub bytes_written: AtomicU64,
}

/// The measurements of one connection.
pub(crate) struct Meter {
    pub client: ClientLabel,
    /// The namespace of the selected database.
    pub namespace: Namespace,
    pub totals: Arc<ClientTotals>,
    /// The number of calls of each Redis command since `flush_calls` last added them to the pair's totals.
    calls: Vec<(&'static str, u64)>,
}

impl Meter {
    pub(crate) fn new(peer: Option<SocketAddr>, namespace: Namespace) -> Meter {
        let connection = CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        let client = ClientLabel { connection, peer, name: Bytes::new() };
        Meter { client, namespace, totals: Arc::default(), calls: Vec::new() }
    }

    pub(crate) fn set_name(&mut self, name: &[u8]) {
        self.client.name = shorten(name);
    }

    pub(crate) fn count_call(&mut self, name: &'static str) {
        match self.calls.iter_mut().find(|(known, _)| is_same_name(known, name)) {
            Some((_, count)) => *count += 1,
            None => self.calls.push((name, 1)),
        }
    }

    pub(super) fn flush_calls(&mut self, times: &mut CommandTimes) {
        let mut total = self.totals.commands.load(Ordering::Relaxed);
        while let Some((name, count)) = self.calls.pop() {
            times.count_calls(name, count);
            total += count;
        }
        // A separate load and store are safe, because only this connection writes its total.
        self.totals.commands.store(total, Ordering::Relaxed);
    }
}
