//! Applies the writes of the driver that changes a namespace's layout ([`dkc_kv::layout`]).
//!
//! Copied keys are ordinary rows, so the feed carries them to backups and standbys. They have no memory
//! budget and publish no key events.
//!
//! *Invariant:* no write of a driver changes a namespace that serves.

use std::collections::BTreeSet;
use std::sync::Arc;

use dkc_base::ids::Namespace;
use dkc_base::mutant::Mutant;
use dkc_cluster::feed::feed_slots;
use dkc_cluster::ring::slot_of;
use dkc_kv::change::Change;
use dkc_kv::events::KeyEvents;
use dkc_kv::layout::{LayoutAction, LayoutReply, LayoutWrite, Link, NamespaceSettings, Serving, Twins};
use dkc_kv::standby::Mode;
use dkc_kv::{Capability, Key, VALUE_MAX_BYTES_LIMIT};

use super::from_unbudgeted;
use crate::Rows;
use crate::apply::ApplyContext;
use crate::budget::Meter;
use crate::links::{Links, StoredLink};
use crate::rows::LINKS_ROW;
use crate::stop::ActResult;

impl<R: Rows> ApplyContext<'_, R> {
    pub(crate) fn change_layout(&mut self, write: &LayoutWrite) -> Result<LayoutReply, R::Error> {
        let links = self.tablet.links.clone().unwrap_or_default();
        let mut stored = links.find(&write.twins).cloned().unwrap_or_else(|| StoredLink {
            link: Link { twins: write.twins.clone(), serving: None, epoch: 0 },
            opened: None,
            number: 0,
            misfits: Vec::new(),
        });
        if write.epoch > stored.link.epoch {
            (stored.link.epoch, stored.number) = (write.epoch, 0);
        }
        if write.epoch < stored.link.epoch || (1..stored.number).contains(&write.number) {
            return Ok(LayoutReply::Superseded);
        }
        if write.slots != feed_slots(&self.tablet.slots) {
            return Ok(LayoutReply::OtherSlots);
        }
        if write.number != 0 && write.number == stored.number {
            return Ok(self.layout_reply(write, stored.misfits));
        }
        if let Some(reason) = objection(write, stored.link.serving, &links, self.tablet.mode()) {
            return Ok(LayoutReply::Refused(reason.into()));
        }
        self.use_capability(Capability::LargeElements);
        self.tablet.raise_versions(write.versions_above);
        let misfits = self.apply_layout_action(write, &mut stored)?;
        if write.number != 0 {
            (stored.number, stored.misfits) = (write.number, misfits.clone());
        }
        if links.find(&write.twins) != Some(&stored) {
            self.store_links(&links, links.with(stored));
        }
        Ok(self.layout_reply(write, misfits))
    }

    fn layout_reply(&self, write: &LayoutWrite, misfits: Vec<Key>) -> LayoutReply {
        let is_hidden =
            |name: &Namespace| write.twins.side_of(name).is_some() && self.tablet.moved(name).is_some();
        let is_draining = matches!(write.action, LayoutAction::Set(_))
            && !Mutant::FenceIgnoresPreparedParts.is_active()
            && self.tablet.transactions.parts().any(|(_, part)| is_hidden(&part.key.namespace));
        if is_draining { LayoutReply::Draining } else { LayoutReply::Done(misfits) }
    }

    /// Applies the action, and returns the keys that the driver must copy whole.
    fn apply_layout_action(
        &mut self,
        write: &LayoutWrite,
        stored: &mut StoredLink,
    ) -> Result<Vec<Key>, R::Error> {
        match &write.action {
            LayoutAction::Apply(changes) => {
                let limit = std::mem::replace(&mut self.tablet.value_max_bytes, VALUE_MAX_BYTES_LIMIT);
                self.meter = Meter::unenforced();
                let misfits = from_unbudgeted(self.replay_in_twin(changes));
                self.tablet.value_max_bytes = limit;
                return misfits;
            }
            LayoutAction::Set(serving) => {
                stored.link.serving = Some(*serving);
                if *serving != Serving::Neither && stored.opened.is_none_or(|(side, _)| side != *serving) {
                    stored.opened = Some((*serving, self.tablet.position()));
                }
            }
            LayoutAction::Unlink => (stored.link.serving, stored.opened) = (None, None),
            LayoutAction::Flush(side) => {
                write.twins.family(*side).iter().for_each(|namespace| self.flush(namespace, 0));
                self.configure_twin(&write.twins, *side, &[]);
            }
            LayoutAction::Configure(side, settings) => self.configure_twin(&write.twins, *side, settings),
        }
        Ok(Vec::new())
    }

    fn replay_in_twin(&mut self, changes: &[Change]) -> ActResult<Vec<Key>, R> {
        let mut misfits = BTreeSet::new();
        for change in changes {
            match change {
                Change::Key(key, edit) => {
                    let is_here = self.tablet.slots.contains(&slot_of(&key.namespace, &key.bytes));
                    if !is_here || !self.replay(key, edit)? {
                        misfits.insert(key.clone());
                    }
                }
                Change::Flush(namespace, _) => self.flush(namespace, 0),
            }
        }
        Ok(misfits.into_iter().collect())
    }

    fn configure_twin(&mut self, twins: &Twins, side: Serving, settings: &[NamespaceSettings]) {
        for (namespace, state) in &mut self.tablet.namespaces {
            if twins.side_of(namespace) == Some(side) {
                (state.events, state.flush_at_ms, state.is_changed) = (KeyEvents::default(), 0, true);
            }
        }
        for NamespaceSettings { namespace, events, flush_at_ms } in settings {
            if let Some(namespace) = twins.rename(namespace, side) {
                let state = self.tablet.namespaces.entry(namespace).or_default();
                (state.events, state.flush_at_ms, state.is_changed) = (*events, *flush_at_ms, true);
            }
        }
    }

    fn store_links(&mut self, before: &Links, links: Links) {
        let is_switched = !links.hides_like(before);
        self.changes.insert(LINKS_ROW.to_vec(), Some(links.encode()));
        self.tablet.links = Some(Arc::new(links));
        if is_switched {
            // Expiry times and a delayed flush may have passed while a namespace was hidden.
            self.tablet.removal.recall_hidden();
            self.tablet.expiry_not_before_ms = Some(0);
            self.begin_due_flushes();
        }
    }
}

/// Returns why the write is not allowed while this twin serves.
fn objection(
    write: &LayoutWrite,
    serving: Option<Serving>,
    links: &Links,
    mode: Mode,
) -> Option<&'static str> {
    let twins = &write.twins;
    let is_hidden = |side: Serving| serving.is_some_and(|serving| serving != side);
    let changes_only_hidden = match &write.action {
        LayoutAction::Set(_) => {
            let clashes = |other: &StoredLink| other.link.twins != *twins && other.link.twins.overlaps(twins);
            return links.linked().any(clashes).then_some("one of the namespaces has another twin");
        }
        LayoutAction::Unlink => return None,
        _ if mode != Mode::Primary => return Some("the cluster is not a primary"),
        LayoutAction::Apply(all) => all.iter().all(|it| twins.side_of(it.namespace()).is_some_and(is_hidden)),
        LayoutAction::Flush(side) | LayoutAction::Configure(side, _) => is_hidden(*side),
    };
    (!changes_only_hidden).then_some("the namespace is not a hidden twin")
}
