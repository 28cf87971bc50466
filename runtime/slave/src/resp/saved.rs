//! Saves the state of a Redis connection and of its pair before a restart, and restores it in the next
//! program. A command that was blocked or paused returns to the input, and is parsed and checked again.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkc_resp::Version;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Resp;
use super::blocking::WaitProgress;
use super::connection::reply_suppression::ReplySuppression;
use super::inbox::PushItem;
use super::introspection::discovery::ExpectedRole;
use super::tracking::SavedTracking;
use super::transaction::saved::SavedTransaction;
use crate::admission::SavedLogin;
use crate::databases::namespace_of;
use crate::handover::SavedBytes;
use crate::protocol::Service;

#[derive(Serialize, Deserialize)]
pub(super) struct SavedClient {
    id: u64,
    login: SavedLogin,
    user: Option<String>,
    database: u32,
    is_resp3: bool,
    name: SavedBytes,
    library: [SavedBytes; 2],
    /// `None` while the client has not shown which role it expects.
    expects_sentinel: Option<bool>,
    has_answered_info: bool,
    unanswered: ReplySuppression,
    tracking: Option<SavedTracking>,
    /// Whether the client may cache values, and so must be told to drop them.
    gets_invalidations: bool,
    transaction: SavedTransaction,
    /// Present if the first command of the input has been blocked.
    wait: Option<WaitProgress>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SavedSharedState {
    last_client_id: u64,
    /// The digest and the source of each cached script.
    scripts: Vec<(SavedBytes, SavedBytes)>,
    /// The milliseconds that are left of a `CLIENT PAUSE`, and whether it also pauses reads.
    pause: Option<(u64, bool)>,
}

impl SavedSharedState {
    pub(crate) fn of(service: &Service<Resp>) -> SavedSharedState {
        let (clients, scripts) = (&service.common.clients, service.common.scripts.cached().into_iter());
        let left_ms = |until: Instant| until.saturating_duration_since(Instant::now()).as_millis() as u64;
        let pauses_reads = clients.paused_until(|| false).is_some();
        SavedSharedState {
            last_client_id: service.statistics.commands.clients_numbered.load(Ordering::Relaxed),
            scripts: scripts.map(|(digest, source)| (SavedBytes(digest), SavedBytes(source))).collect(),
            pause: clients.paused_until(|| true).map(|until| (left_ms(until), pauses_reads)),
        }
    }

    pub(crate) fn restore(self, service: &Service<Resp>) {
        service.statistics.commands.clients_numbered.fetch_max(self.last_client_id, Ordering::Relaxed);
        for (digest, source) in self.scripts {
            service.common.scripts.restore(digest.0, source.0);
        }
        if let Some((left_ms, pauses_reads)) = self.pause {
            let mode = if pauses_reads { "all" } else { "write" };
            // The pause was accepted with more time left.
            let _ = service.common.clients.pause(&[Bytes::from(left_ms.to_string()), Bytes::from(mode)]);
        }
    }
}

fn encode_command(words: &[Bytes]) -> Vec<u8> {
    dkc_resp::command(&Vec::from_iter(words.iter().map(Bytes::as_ref))).into()
}

impl Resp {
    /// Returns the bytes that go back to the start of the input, and the state. Returns `None` for a client
    /// that would miss messages or invalidations without knowing it.
    pub(super) fn save_client(&self) -> Option<(Vec<u8>, SavedClient)> {
        let is_monitor = self.service.common.clients.is_monitor(self.client.id);
        let transaction = self.save_transaction();
        let shown = self.client.shown.lock();
        // The receiver of redirected invalidations is usually a subscriber. A paused command has used up its
        // `CLIENT CACHING`.
        let loses_tracking = self.tracking.is_some() && (shown.redirect != Some(0) || self.held.is_some());
        if self.subscriber.is_some() || is_monitor || loses_tracking {
            return None;
        }
        let (mut unanswered, mut wait) = (self.unanswered, self.resumed_wait.as_deref().cloned());
        let mut input = self.held.as_ref().map(|held| encode_command(&held.0)).unwrap_or_default();
        if let Some((words, progress)) = self.blocked.as_deref() {
            (input, wait) = (encode_command(words), Some(progress.clone()));
            if self.is_reply_suppressed {
                unanswered.put_back();
            }
        }
        input.extend(self.parser.consumed_start());
        let saved = SavedClient {
            id: self.client.id,
            login: self.admission.save(),
            user: shown.user.clone(),
            database: self.database,
            is_resp3: self.version == Version::Three,
            name: SavedBytes(shown.name.clone()),
            library: shown.library.clone().map(SavedBytes),
            expects_sentinel: (self.purpose != ExpectedRole::Unknown)
                .then_some(self.purpose == ExpectedRole::Sentinel),
            has_answered_info: self.has_answered_info,
            unanswered,
            tracking: self.tracking.as_ref().map(|tracking| tracking.save()),
            gets_invalidations: self.client.inbox.get().is_some(),
            transaction,
            wait,
        };
        Some((input, saved))
    }

    /// Restores the state on a new connection. After an error, the connection must be closed.
    pub(super) async fn restore_client(&mut self, saved: SavedClient) -> Result<(), String> {
        self.service.twin_pairs.ask_about_all().await.map_err(|error| error.to_string())?;
        if !self.admission.restore(saved.login, saved.user.is_some()) {
            return Err("its login is no longer valid".into());
        }
        self.service.common.clients.remove(self.client.id);
        self.client = self.service.common.clients.add(saved.id, &self.meter);
        // This user has no rights, and is outdated. The next command reads the real one.
        self.set_user(saved.user.map(|name| (name, Arc::default())));
        let namespace = namespace_of(&self.service.namespace, saved.database)?;
        if saved.database != 0 && !self.admission.may_open(&namespace) {
            return Err("its database now needs another password".into());
        }
        self.use_database(saved.database, namespace);
        self.version = if saved.is_resp3 { Version::Three } else { Version::Two };
        self.purpose = match saved.expects_sentinel {
            None => ExpectedRole::Unknown,
            Some(true) => ExpectedRole::Sentinel,
            Some(false) => ExpectedRole::Data,
        };
        (self.has_answered_info, self.unanswered) = (saved.has_answered_info, saved.unanswered);
        self.meter.set_name(&saved.name.0);
        {
            let mut shown = self.client.shown.lock();
            shown.name = saved.name.0;
            shown.library = saved.library.map(|part| part.0);
            shown.is_resp3 = saved.is_resp3;
        }
        if let Some(tracking) = saved.tracking {
            self.restore_tracking(tracking).await?;
        }
        if saved.gets_invalidations {
            // This program does not know which keys the client has read.
            self.inbox_of(&self.client).put(PushItem::Invalid(None));
        }
        self.restore_transaction(saved.transaction).await;
        self.resumed_wait = saved.wait.map(Box::new);
        Ok(())
    }
}
