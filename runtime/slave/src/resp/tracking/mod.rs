//! Implements `CLIENT TRACKING`, which notifies a client when a key that it has read changes.
//! [`crate::tracked`] keeps the keys.

pub(super) mod broadcast;
mod own_writes;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_base::ordering::Order;
use dkc_kv::operation::Act;
use dkc_kv::{Command, KEY_MAX_BYTES, Key, Read, Value};
use dkc_resp::Request;
use dkc_router::{Call, RouteError};
use serde::{Deserialize, Serialize};

use super::answer::error_message;
use super::inbox::{Inbox, PushItem};
use super::{CommandResult, Resp, SYNTAX};
use crate::batch::BATCH_MAX;
use crate::handover::SavedBytes;
use crate::protocol::Service;
use crate::tracked::InvalidationSink;
use broadcast::Broadcast;
use own_writes::OwnWrites;

pub(crate) struct Tracking {
    sink: Arc<dyn InvalidationSink>,
    /// True for `OPTIN`, false for `OPTOUT`, and `None` if all reads are tracked.
    opts_in: Option<bool>,
    /// True if the client has sent `CLIENT CACHING`, which turns tracking on (`OPTIN`) or off (`OPTOUT`) for
    /// its next command or transaction.
    has_opted: bool,
    /// In `BCAST` mode, the key prefixes that the client tracks, and the polling tasks that report changed
    /// keys. The slave then does not track the keys that the client reads.
    broadcast: Option<(Vec<Bytes>, Sources)>,
    /// `None` if another connection receives the invalidations.
    own_writes: Option<Box<OwnWrites>>,
    /// The keys of the parsed reads, which are registered together before those reads run.
    unregistered: Vec<Key>,
    has_unanswered_write: bool,
}

/// Keeps the `BCAST` polling task alive for each database that the client has selected while it was tracking.
type Sources = BTreeMap<Namespace, Arc<Broadcast>>;

/// The most `BCAST` prefixes of one client, because each changed key is compared with all of them. A
/// `CLIENT TRACKING` that would exceed it is refused.
const PREFIXES_MAX: usize = 1024;

/// The tracking mode that a connection keeps over a restart.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedTracking {
    /// The arguments of a `CLIENT TRACKING` that selects the mode.
    words: Vec<SavedBytes>,
    has_opted: bool,
    /// The databases that `BCAST` covers.
    namespaces: Vec<Namespace>,
}

impl Tracking {
    pub(super) fn save(&self) -> SavedTracking {
        let (mut words, mut namespaces) = (vec![Bytes::from("on")], Vec::new());
        words.extend(self.opts_in.map(|opts_in| Bytes::from(if opts_in { "optin" } else { "optout" })));
        if let Some((prefixes, sources)) = &self.broadcast {
            words.push(Bytes::from("bcast"));
            words.extend(prefixes.iter().flat_map(|prefix| [Bytes::from("prefix"), prefix.clone()]));
            namespaces.extend(sources.keys().cloned());
        }
        SavedTracking { words: SavedBytes::list(&words), has_opted: self.has_opted, namespaces }
    }
}

struct Receiver(Arc<Inbox>);

impl InvalidationSink for Receiver {
    fn invalidate(&self, key: Option<Bytes>) {
        self.0.put(PushItem::Invalid(key));
    }
}

async fn add_source(
    service: &Service<Resp>,
    sources: &mut Sources,
    namespace: Namespace,
    prefixes: &[Bytes],
    sink: &Arc<dyn InvalidationSink>,
) -> Result<(), String> {
    if let Entry::Vacant(entry) = sources.entry(service.name_in_pair(&namespace)) {
        let joined = service.common.broadcasts.join(service, entry.key(), prefixes.to_vec(), sink);
        let broadcast = joined.await.map_err(|error| error_message(&error))?;
        entry.insert(broadcast);
    }
    Ok(())
}

impl Resp {
    pub(super) async fn set_tracking(&mut self, args: &[Bytes]) -> CommandResult {
        let (mut options, mut opts_in, mut redirect) = (args[1..].iter(), None, None);
        let (mut is_broadcast, mut prefixes) = (false, Vec::new());
        while let Some(option) = options.next() {
            match &option.to_ascii_lowercase()[..] {
                b"optin" | b"optout" if opts_in.is_some() => {
                    return Err("ERR You can't specify both OPTIN mode and OPTOUT mode".into());
                }
                mode @ (b"optin" | b"optout") => opts_in = Some(mode == b"optin"),
                // `NOLOOP` is ignored, because an invalidation for the client's own write is harmless.
                b"noloop" => {}
                b"redirect" => {
                    redirect = Some(
                        self.service
                            .common
                            .clients
                            .get(options.next().ok_or(SYNTAX)?)?
                            .ok_or("ERR The client ID you want redirect to does not exist")?,
                    )
                }
                b"bcast" => is_broadcast = true,
                b"prefix" => prefixes.push(Bytes::copy_from_slice(options.next().ok_or(SYNTAX)?)),
                _ => return Err(SYNTAX.into()),
            }
        }
        self.tracking = match &args[0].to_ascii_lowercase()[..] {
            b"off" => None,
            b"on" if self.service.read_cache.may_be_stale() => {
                return Err("ERR tracking needs a pair that reads from the leaders, without a cache".into());
            }
            b"on" if !is_broadcast && !prefixes.is_empty() => {
                return Err("ERR PREFIX option requires BCAST mode to be enabled".into());
            }
            b"on" if is_broadcast && opts_in.is_some() => {
                return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into());
            }
            b"on" => {
                let sink: Arc<dyn InvalidationSink> =
                    Arc::new(Receiver(self.inbox_of(redirect.as_ref().unwrap_or(&self.client))));
                let broadcast =
                    if is_broadcast { Some(self.join_broadcast(prefixes, &sink).await?) } else { None };
                // Replacing the tracking state stops the invalidations for keys that were read earlier, so
                // tell the client now to drop its whole cache. That is not needed from `BCAST` to `BCAST`,
                // which keeps the earlier prefixes.
                if self.tracking.as_ref().is_some_and(|before| before.broadcast.is_none() || !is_broadcast) {
                    sink.invalidate(None);
                }
                let own_writes =
                    redirect.as_ref().is_none_or(|other| other.id == self.client.id).then(Box::default);
                Some(Tracking {
                    sink,
                    opts_in,
                    has_opted: false,
                    broadcast,
                    own_writes,
                    unregistered: Vec::new(),
                    has_unanswered_write: false,
                })
            }
            _ => return Err(SYNTAX.into()),
        };
        self.client.shown.lock().redirect =
            self.tracking.as_ref().map(|_| redirect.map_or(0, |other| other.id));
        Ok(Value::OKAY)
    }

    pub(super) async fn restore_tracking(&mut self, saved: SavedTracking) -> Result<(), String> {
        self.set_tracking(&SavedBytes::words(saved.words)).await?;
        for namespace in &saved.namespaces {
            // The previous program may have opened the pair under the name of its twin.
            let has_other_layout =
                |name: &Namespace| name.tag().is_some() != self.service.namespace.tag().is_some();
            if has_other_layout(&self.service.name_in_pair(namespace)) {
                self.service
                    .twin_pairs
                    .ask(vec![namespace.clone()])
                    .await
                    .map_err(|error| error.to_string())?;
            }
            let namespace = &self.service.name_in_pair(namespace);
            if has_other_layout(namespace) || !self.admission.may_open(namespace) {
                return Err(format!("the tracked namespace {namespace} now needs another password"));
            }
            self.track_database(namespace).await?;
        }
        if let Some(tracking) = &mut self.tracking {
            tracking.has_opted = saved.has_opted;
        }
        Ok(())
    }

    fn prefixes(&self) -> &[Bytes] {
        self.tracking
            .as_ref()
            .and_then(|tracking| tracking.broadcast.as_ref())
            .map_or(&[], |(prefixes, _)| prefixes)
    }

    /// Starts `BCAST` invalidations for these prefixes. Prefixes from an earlier `CLIENT TRACKING` are kept.
    async fn join_broadcast(
        &self,
        mut prefixes: Vec<Bytes>,
        sink: &Arc<dyn InvalidationSink>,
    ) -> Result<(Vec<Bytes>, Sources), String> {
        if prefixes.is_empty() {
            prefixes.push(Bytes::new());
        }
        prefixes.extend_from_slice(self.prefixes());
        prefixes.order();
        prefixes.dedup();
        if prefixes.len() > PREFIXES_MAX || prefixes.iter().map(Bytes::len).sum::<usize>() > KEY_MAX_BYTES {
            return Err(format!(
                "ERR a client tracks at most {PREFIXES_MAX} prefixes, with {KEY_MAX_BYTES} bytes in all"
            ));
        }
        let earlier = self.tracking.as_ref().and_then(|tracking| tracking.broadcast.as_ref());
        let mut namespaces: Vec<Namespace> =
            earlier.iter().flat_map(|(_, all)| all.keys().cloned()).collect();
        namespaces.push(self.namespace.clone());
        let mut sources = Sources::new();
        for namespace in namespaces {
            add_source(&self.service, &mut sources, namespace, &prefixes, sink).await?;
        }
        Ok((prefixes, sources))
    }

    /// Extends `BCAST` to a database that the client is about to select.
    pub(super) async fn track_database(&mut self, namespace: &Namespace) -> Result<(), String> {
        let Some(Tracking { sink, broadcast: Some((prefixes, sources)), .. }) = &mut self.tracking else {
            return Ok(());
        };
        add_source(&self.service, sources, namespace.clone(), prefixes, sink).await
    }

    pub(super) fn client_caching(&mut self, word: &[u8]) -> CommandResult {
        match (&mut self.tracking, &word.to_ascii_lowercase()[..]) {
            (Some(Tracking { opts_in: Some(true), has_opted, .. }), b"yes")
            | (Some(Tracking { opts_in: Some(false), has_opted, .. }), b"no") => *has_opted = true,
            _ => {
                return Err(
                    "ERR CLIENT CACHING takes YES after TRACKING ON OPTIN, and NO after OPTOUT".into()
                );
            }
        }
        Ok(Value::OKAY)
    }

    pub(super) fn redirect(&self) -> Value {
        Value::Integer(self.client.shown.lock().redirect.map_or(-1, |id| id as i64))
    }

    pub(super) fn tracking_info(&self) -> Value {
        let flags = match self.tracking.as_ref().map(|tracking| (tracking.opts_in, tracking.has_opted)) {
            None => "off",
            Some((None, _)) if !self.prefixes().is_empty() => "on bcast",
            Some((None, _)) => "on",
            Some((Some(true), has_opted)) => {
                if has_opted {
                    "on optin caching-yes"
                } else {
                    "on optin"
                }
            }
            Some((Some(false), has_opted)) => {
                if has_opted {
                    "on optout caching-no"
                } else {
                    "on optout"
                }
            }
        };
        let flags = Value::Set(flags.split(' ').map(|flag| Value::Text(flag.into())).collect());
        Value::fields([
            ("flags", flags),
            ("redirect", self.redirect()),
            ("prefixes", Value::texts(self.prefixes().iter().cloned())),
        ])
    }

    /// Returns the keys that the slave must track for this command, because the client may cache their
    /// values. Call it exactly once per command, because it uses up a preceding `CLIENT CACHING`.
    pub(super) fn keys_to_track(&mut self, request: &Request) -> Vec<Bytes> {
        let Some(tracking @ Tracking { broadcast: None, .. }) = &mut self.tracking else { return Vec::new() };
        let operations = match request {
            Request::Exec => self.transaction.operations().collect(),
            Request::Multi | Request::Connection(_) => return Vec::new(),
            _ if self.transaction.is_open() => return Vec::new(),
            other => Vec::from_iter(other.operation()),
        };
        let has_opted = std::mem::take(&mut tracking.has_opted);
        match request {
            _ if tracking.opts_in.is_some_and(|opts_in| opts_in != has_opted) => Vec::new(),
            Request::Script { script, .. } => script.keys.clone(),
            _ => operations
                .iter()
                .filter(|operation| !operation.act.is_write() || matches!(operation.act, Act::Script(_)))
                .flat_map(|read| read.keys())
                .cloned()
                .collect(),
        }
    }

    /// Returns whether a read that is parsed now may be registered before the earlier commands have run. A
    /// write among them would end the registration before the read.
    pub(super) fn may_track_now(&self) -> bool {
        self.tracking.as_ref().is_none_or(|tracking| !tracking.has_unanswered_write)
    }

    /// Adds keys to the next [`Self::register_tracked`].
    pub(super) fn track(&mut self, keys: Vec<Bytes>) {
        if let Some(tracking) = &mut self.tracking {
            let key = |bytes| Key { namespace: self.namespace.clone(), bytes };
            tracking.unregistered.extend(keys.into_iter().map(key));
        }
    }

    pub(super) fn take_unregistered(&mut self) -> Option<Vec<Key>> {
        Some(std::mem::take(&mut self.tracking.as_mut()?.unregistered)).filter(|keys| !keys.is_empty())
    }

    /// Registers the keys for invalidations, locally and with the servers. It sends a plain get with
    /// `is_tracked` for each key, which makes the server track a key of any type. If a registration fails,
    /// the slave tells the client to drop its whole cache.
    pub(super) async fn register_tracked(&self, keys: Vec<Key>) {
        let (Some(Tracking { sink, .. }), tracked) = (&self.tracking, &self.service.read_cache.own.tracked)
        else {
            return;
        };
        for keys in keys.chunks(BATCH_MAX) {
            let get = |key: &Key| {
                tracked.note(key, sink);
                Call {
                    is_tracked: true,
                    reply_is_bounded: true,
                    ..Call::from(Command::Read(Read::Get { key: key.clone() }))
                }
            };
            let outcomes = self.service.router.execute_all(keys.iter().map(get).collect()).await;
            if !outcomes.iter().all(|outcome| matches!(outcome, Ok(_) | Err(RouteError::NoRoom { .. }))) {
                sink.invalidate(None);
            }
        }
    }
}
