//! Remembers which twin of a namespace serves (see [`dkc_kv::layout`]), so that only a slave's first commands
//! after a switch are sent twice. A server's router remembers nothing.
//!
//! A learned name is only a hint while the twins are linked, because the hidden twin refuses every command.
//! In another cluster, the two names may be unrelated.
//!
//! *Invariant:* after a promotion, and in a cluster that was created again, both twins stand for the one that
//! the slave's configuration names, until a server says otherwise.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dkc_base::ids::{Namespace, TabletId};
use dkc_kv::layout::{Moved, Serving, Twins};
use dkc_kv::{Command, Key, Read, Refusal};
use parking_lot::RwLock;
use tokio::time::Instant;

use crate::batch::{ReplyBatch, all_done};
use crate::in_flight::InFlightCommand;
use crate::{Call, RouteError, Router, Shared, single_outcome};

#[derive(Default)]
pub(super) struct ServingNames {
    /// The number of changes so far. While it is 0, nothing takes the lock.
    generation: AtomicU64,
    table: RwLock<Table>,
}

#[derive(Default)]
struct Table {
    /// The namespaces of the slave's pairs.
    configured: Vec<Namespace>,
    /// The newest entry is the last.
    entries: Vec<Entry>,
}

#[derive(Clone, PartialEq)]
struct Entry {
    moved: Moved,
    /// Whether the cluster in use has reported the move.
    is_confirmed: bool,
}

/// Returns the twin that the pairs name, unless they name neither or both.
fn configured_twin(configured: &[Namespace], twins: &Twins) -> Option<Serving> {
    let mut sides = configured.iter().filter_map(|namespace| twins.side_of(namespace));
    let first = sides.next()?;
    sides.all(|side| side == first).then_some(first)
}

impl Table {
    /// Returns the serving name. It applies the newest entry for the namespace and then all later entries,
    /// because the resulting name may have a different twin in a later cluster.
    fn resolve(&self, namespace: &Namespace) -> Namespace {
        let first = self.entries.iter().rposition(|entry| entry.moved.twins.side_of(namespace).is_some());
        let entries = self.entries[first.unwrap_or(self.entries.len())..].iter();
        entries.fold(namespace.clone(), |name, entry| entry.moved.rename(&name).unwrap_or(name))
    }

    fn return_to_configured(&mut self) {
        self.entries.retain_mut(|entry| {
            let Some(twin) = configured_twin(&self.configured, &entry.moved.twins) else { return false };
            (entry.moved.serving, entry.is_confirmed) = (twin, false);
            true
        });
    }
}

impl Shared {
    fn names(&self) -> &ServingNames {
        self.borrowed_names.get().unwrap_or(&self.own_names)
    }

    pub(super) fn has_twins(&self) -> bool {
        self.names().generation.load(Ordering::Acquire) != 0
    }

    fn change_names(&self, change: impl FnOnce(&mut Table)) {
        let mut table = self.names().table.write();
        let before = table.entries.clone();
        change(&mut table);
        if table.entries != before {
            self.names().generation.fetch_add(1, Ordering::Release);
            drop(table);
            self.cache.iter().for_each(|cache| cache.note_renamed());
        }
    }

    pub(super) fn return_to_configured_names(&self) {
        self.change_names(Table::return_to_configured);
    }

    fn check_incarnation_of_names(&self) {
        let incarnation = self.peers.incarnation();
        if self.incarnation_of_names.load(Ordering::Acquire) != incarnation {
            self.return_to_configured_names();
            self.incarnation_of_names.store(incarnation, Ordering::Release);
        }
    }

    pub(super) fn learn(&self, moved: &Moved) {
        if !self.is_following || self.successor().is_some() {
            return;
        }
        self.check_incarnation_of_names();
        let entry = Entry { moved: moved.clone(), is_confirmed: true };
        self.change_names(|table| {
            if !table.entries.contains(&entry) {
                let Twins { one_slot, spread } = &moved.twins;
                tracing::info!(%one_slot, %spread, serving = ?moved.serving, "namespace has moved");
                table.entries.retain(|known| known.moved.twins != moved.twins);
                table.entries.push(entry);
            }
        });
    }

    pub(super) fn resolve(&self, namespace: &Namespace) -> Namespace {
        self.check_incarnation_of_names();
        self.names().table.read().resolve(namespace)
    }

    async fn ask_serving_name(self: &Arc<Self>, namespace: &Namespace) -> Result<Namespace, RouteError> {
        let read = Read::Get { key: Key { namespace: namespace.clone(), bytes: Default::default() } };
        // The read is routed by its key. Naming a tablet only keeps the router from renaming the read.
        let call = Call { reply_is_bounded: true, ..Call::for_tablet(TabletId(0), Command::Read(read)) };
        let batch = ReplyBatch::new(1, None);
        InFlightCommand::begin(self, call, Instant::now(), batch.clone(), 0);
        match single_outcome(all_done(batch).await) {
            Ok(_) | Err(RouteError::NoRoom { .. }) => Ok(namespace.clone()),
            Err(error) => error.moved().and_then(|moved| moved.rename(namespace)).ok_or(error),
        }
    }

    /// Returns to the configured names if one of them serves again. The router must ask, because it gets no
    /// refusal once an aborted change has unlinked the twins.
    pub(super) async fn check_names(self: &Arc<Self>) {
        let current = self.successor().unwrap_or_else(|| self.clone());
        let configured = self.own_names.table.read().configured.clone();
        for name in configured {
            if current.resolve(&name) != name && current.ask_serving_name(&name).await.as_ref() == Ok(&name) {
                return self.return_to_configured_names();
            }
        }
    }
}

impl RouteError {
    /// Returns the move if the command was refused because its namespace has changed its layout.
    pub fn moved(&self) -> Option<Moved> {
        if let Some(Refusal::Moved(moved)) = self.refusal() { Some(moved) } else { None }
    }

    /// Returns the reason if a server has refused the command.
    pub fn refusal(&self) -> Option<Refusal> {
        if let RouteError::Refused(reason) = self { Some(Refusal::of(reason)) } else { None }
    }
}

impl Router {
    /// Sets the namespaces of the slave's pairs.
    pub fn set_configured_names(&self, configured: Vec<Namespace>) {
        self.shared.change_names(|table| {
            table.entries.retain(|Entry { moved, is_confirmed }| {
                *is_confirmed || configured_twin(&configured, &moved.twins) == Some(moved.serving)
            });
            table.configured = configured;
        });
    }

    /// Makes this new router for a partner cluster use the names of the slave's own router.
    pub fn share_names_of(&self, own: &Router) {
        self.shared.borrowed_names.get_or_init(|| own.shared.own_names.clone());
    }

    /// Returns a number that changes whenever [`Router::resolve`] may have another result. It starts at 0.
    pub fn names_generation(&self) -> u64 {
        if self.shared.has_twins() {
            self.current().check_incarnation_of_names();
        }
        self.shared.names().generation.load(Ordering::Acquire)
    }

    /// Returns the name under which the namespace serves, as far as the router knows.
    pub fn resolve(&self, namespace: &Namespace) -> Namespace {
        if self.shared.has_twins() { self.current().resolve(namespace) } else { namespace.clone() }
    }

    /// Asks the servers for the name under which the namespace serves.
    pub async fn serving_name(&self, namespace: &Namespace) -> Result<Namespace, RouteError> {
        self.current().ask_serving_name(namespace).await
    }

    /// Returns the other name of a namespace whose move the router has seen.
    pub fn twin_of(&self, namespace: &Namespace) -> Option<Namespace> {
        let (table, other) = (self.shared.names().table.read(), Serving::of(namespace).other());
        table.entries.iter().rev().find_map(|entry| entry.moved.twins.rename(namespace, other))
    }

    /// Renames the twin of `first`, or a database of that twin, so that its name starts with `first`.
    pub fn in_family_of(&self, first: &Namespace, namespace: &Namespace) -> Namespace {
        if !self.shared.has_twins() {
            return namespace.clone();
        }
        let table = self.shared.names().table.read();
        let (base, name) = (table.resolve(first), table.resolve(namespace));
        let suffix = name.as_str().strip_prefix(base.as_str());
        suffix.and_then(|suffix| format!("{first}{suffix}").parse().ok()).unwrap_or_else(|| namespace.clone())
    }
}
