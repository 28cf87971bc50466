//! Carries watched keys and an open `MULTI` over a restart. The next program queues the original commands
//! again, so the saved state does not depend on how a program represents them.
//!
//! *Invariant:* if anything is lost, `EXEC` executes nothing.

use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

use super::Transaction;
use crate::handover::SavedBytes;
use crate::resp::Resp;
use crate::resp::connection::permission_probe;

/// No further commands of a transaction are recorded beyond this size, and a restart then aborts it. Some
/// queued commands, such as `SCRIPT LOAD`, do not count towards the transaction's own size limit.
const RECORDED_MAX_BYTES: usize = 128 * 1024 * 1024;
/// A watch ends if the next program needs longer to reach a server. The cluster might have been created again
/// meanwhile (see `watch.rs`).
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The words of the commands in the open transaction. They share their bytes with the queued operations.
#[derive(Default)]
pub(crate) struct QueuedWords {
    commands: Vec<Vec<Bytes>>,
    bytes: usize,
}

impl QueuedWords {
    /// Records a command if it was queued. `length` is the transaction's length after the command.
    pub(crate) fn record(&mut self, length: Option<usize>, words: Vec<Bytes>) {
        match length {
            Some(length) if length == self.commands.len() + 1 && self.bytes <= RECORDED_MAX_BYTES => {
                self.bytes += words.iter().map(Bytes::len).sum::<usize>();
                self.commands.push(words);
            }
            None if !self.commands.is_empty() => *self = QueuedWords::default(),
            _ => {}
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedTransaction {
    /// The watched keys of each database, with their versions.
    watched: Vec<(Namespace, Vec<(SavedBytes, u64)>)>,
    is_watch_lost: bool,
    /// `None` outside `MULTI`.
    queued: Option<Vec<Vec<SavedBytes>>>,
    is_spoiled: bool,
}

fn saved_versions(watched: &[(Bytes, u64)]) -> Vec<(SavedBytes, u64)> {
    watched.iter().map(|(key, version)| (SavedBytes(key.clone()), *version)).collect()
}

impl Resp {
    pub(crate) fn save_transaction(&self) -> SavedTransaction {
        let (transaction, commands) = (&self.transaction, &self.queued_words.commands);
        let mut watched = vec![(self.namespace.clone(), saved_versions(&transaction.watched))];
        for check in &transaction.watched_elsewhere {
            let versions = saved_versions(check.watched.as_deref().unwrap_or_default());
            watched.push((check.key.namespace.clone(), versions));
        }
        let connected_now = self.service.router.connected_since();
        SavedTransaction {
            watched,
            is_watch_lost: transaction.is_watch_lost
                || transaction.connected_since.is_some_and(|since| connected_now != Some(since)),
            queued: transaction
                .is_open
                .then(|| commands.iter().map(|words| SavedBytes::list(words)).collect()),
            is_spoiled: transaction.is_spoiled
                || transaction.length().is_some_and(|all| all != commands.len()),
        }
    }

    /// Call this after the user and the database are restored.
    pub(crate) async fn restore_transaction(&mut self, saved: SavedTransaction) {
        let mut transaction = Transaction { is_watch_lost: saved.is_watch_lost, ..Transaction::default() };
        let is_renamed = saved.watched.first().is_some_and(|(selected, _)| *selected != self.namespace);
        // The selected database is the first, and must be restored last.
        for (namespace, versions) in saved.watched.into_iter().rev() {
            transaction.watched = versions.into_iter().map(|(key, version)| (key.0, version)).collect();
            transaction.switch_database(&namespace, &self.namespace);
        }
        transaction.is_watch_lost |= is_renamed && transaction.is_watching();
        if transaction.is_watching() && !transaction.is_watch_lost {
            // Only the connection matters, not the answer.
            let probe = self.service.router.execute(permission_probe(&self.namespace));
            let _ = tokio::time::timeout(RECONNECT_TIMEOUT, probe).await;
            transaction.connected_since = self.service.router.connected_since();
            transaction.is_watch_lost = transaction.connected_since.is_none();
        }
        self.transaction = transaction;
        let Some(queued) = saved.queued else { return };
        // The commands must be checked against the user's real rights.
        let mut is_complete = self.renew_user().await && !saved.is_spoiled;
        self.transaction.open();
        let count = queued.len();
        for words in queued.into_iter().map(SavedBytes::words) {
            self.seed = dkc_resp::next_seed(self.seed);
            let parsed =
                dkc_resp::request(&words, self.seed).and_then(|request| self.check_transfer(request));
            let Ok(request) = parsed else { continue };
            if self.lacks_library(&request) {
                is_complete &= self.service.common.libraries.latest(&self.service).await.is_ok();
            }
            // The client already has the reply.
            self.begin(dkc_resp::whole_name(&words), words, request);
        }
        if !is_complete || self.transaction.length() != Some(count) {
            self.transaction.mark_aborted();
        }
    }
}
