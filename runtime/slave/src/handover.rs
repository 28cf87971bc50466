//! Defines the state that a slave passes to its next program, and holds it while pairs close and open.
//! `restart.rs` has the procedure.
//!
//! *Invariant:* a connection continues with all state that can change a reply, or it is closed.
//!
//! The state is JSON. If a saved type of any module changes, raise `HANDOVER_FORMAT` in `restart.rs`.

use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::config::{Pair, Protocol};
use dkc_cluster::control::RestartProgress;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::sync::Notify;

/// Bytes that are saved as base64.
pub(crate) struct SavedBytes(pub Bytes);

impl SavedBytes {
    pub(crate) fn list(words: &[Bytes]) -> Vec<SavedBytes> {
        words.iter().cloned().map(SavedBytes).collect()
    }

    pub(crate) fn words(list: Vec<SavedBytes>) -> Vec<Bytes> {
        list.into_iter().map(|saved| saved.0).collect()
    }
}

impl Serialize for SavedBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for SavedBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SavedBytes, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(deserializer)?);
        bytes.map(|bytes| SavedBytes(bytes.into())).map_err(serde::de::Error::custom)
    }
}

/// A connection between two requests.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedConnection {
    #[serde(skip)]
    pub socket: Option<OwnedFd>,
    /// The requests that were received but not executed. The last one may be incomplete.
    pub input: SavedBytes,
    /// The replies that were not sent yet.
    pub output: SavedBytes,
    /// The result of `Protocol::save`.
    pub protocol: serde_json::Value,
    /// The next program only writes `output` to the socket, and closes it.
    pub is_closing: bool,
}

/// The connections of one pair, and the state that they share.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedPair {
    pub listen: String,
    pub protocol: Protocol,
    pub namespace: Namespace,
    /// The namespace's other name, if it has changed its layout.
    #[serde(default)]
    pub twin: Option<Namespace>,
    /// The result of `Protocol::save_shared`.
    pub shared: serde_json::Value,
    pub connections: Vec<SavedConnection>,
}

impl SavedPair {
    /// Returns whether the connections may continue on this pair. Each of them also checks its passwords.
    pub(crate) fn continues_as(&self, pair: &Pair) -> bool {
        self.listen == pair.listen
            && self.protocol == pair.protocol
            && (self.namespace == pair.namespace || self.twin.as_ref() == Some(&pair.namespace))
    }
}

/// The part of a restart that the control socket, the pairs and the connections see.
#[derive(Default)]
pub(crate) struct Handover {
    /// `None` if the slave shares its process, and so cannot replace the program.
    progress: Mutex<Option<RestartProgress>>,
    pub requested: Notify,
    is_under_way: AtomicBool,
    /// The pairs that wait for their listener after a restart, or that have closed before one.
    pub pairs: Mutex<Vec<SavedPair>>,
}

impl Handover {
    pub(crate) fn progress(&self) -> RestartProgress {
        let declined = || RestartProgress::Declined("this slave runs inside another program".into());
        self.progress.lock().clone().unwrap_or_else(declined)
    }

    pub(crate) fn set_progress(&self, progress: RestartProgress) {
        *self.progress.lock() = Some(progress);
    }

    /// Asks for a restart, unless one is impossible or under way.
    pub(crate) fn request(&self) {
        if let Some(progress) = &mut *self.progress.lock()
            && *progress != RestartProgress::Restarting
        {
            *progress = RestartProgress::Restarting;
            self.requested.notify_one();
        }
    }

    /// From now on, a pair that stops saves its connections instead of closing them.
    pub(crate) fn begin(&self) {
        self.is_under_way.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.is_under_way.load(Ordering::SeqCst)
    }

    /// Removes and returns what was saved for the pair with this address.
    pub(crate) fn take_pairs(&self, listen: &str) -> Vec<SavedPair> {
        self.pairs.lock().extract_if(.., |pair| pair.listen == listen).collect()
    }
}
