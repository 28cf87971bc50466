//! Sends the writes for one pair of twins to the tablets.
//!
//! The router's session applies each write at most once. After an error, the outcome is unknown, so the
//! driver must continue from its checkpoint with a higher epoch.

use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_cluster::ring::slot_of;
use dkc_kv::change::{Change, Slots};
use dkc_kv::layout::{LayoutAction, LayoutReply, LayoutWrite, Serving, Twins};
use dkc_kv::{Command, Key, Write};
use dkc_platform::retry::Retry;
use dkc_router::Router;

use super::record;
use crate::each_tablet::each_tablet;

const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone)]
pub(crate) struct Tablets {
    pub router: Router,
    pub twins: Twins,
    pub epoch: u64,
}

impl Tablets {
    /// Returns the keys that must be copied whole, or `None` if the tablet has split.
    async fn write(&self, tablet: TabletId, write: LayoutWrite) -> Result<Option<Vec<Key>>, String> {
        let mut retry = Retry::within(DRAIN_TIMEOUT, DRAIN_POLL_INTERVAL);
        loop {
            let reply =
                self.router.execute_on(tablet, Command::Write(Write::Layout(Box::new(write.clone())))).await;
            let reply = reply.map_err(|error| format!("tablet {tablet}: {error}"))?;
            match LayoutReply::of_reply(&reply).ok_or("unexpected reply of a tablet")? {
                LayoutReply::Done(misfits) => return Ok(Some(misfits)),
                LayoutReply::OtherSlots => return Ok(None),
                LayoutReply::Draining if retry.pause().await => {}
                LayoutReply::Draining => {
                    return Err(format!("tablet {tablet} has an unfinished transaction"));
                }
                LayoutReply::Superseded => return Err("another server has taken over".into()),
                LayoutReply::Refused(reason) => return Err(reason),
            }
        }
    }

    /// Writes to all tablets at once, and reports a failure only at the end. An unavailable tablet thus
    /// prolongs no pause in the others.
    async fn write_each(
        &self,
        versions_above: u64,
        action: &(dyn Fn(Slots) -> Option<LayoutAction> + Sync),
    ) -> Result<Vec<Key>, String> {
        let write = |tablet: TabletId, slots: Slots| async move {
            let Some(action) = action(slots) else { return Ok(Some(Ok(Vec::new()))) };
            let (twins, epoch) = (self.twins.clone(), self.epoch);
            let write = LayoutWrite { action, twins, epoch, number: 0, slots, versions_above };
            Ok::<_, String>(self.write(tablet, write).await.transpose())
        };
        let mut misfits = Vec::new();
        for result in each_tablet(&self.router, usize::MAX, write).await? {
            misfits.extend(result?);
        }
        Ok(misfits)
    }

    pub(crate) async fn write_all(&self, action: LayoutAction, versions_above: u64) -> Result<(), String> {
        self.write_each(versions_above, &|_| Some(action.clone())).await.map(drop)
    }

    /// Chooses the serving twin in all tablets, which must be linked already.
    pub(crate) async fn set(&self, serving: Serving) -> Result<(), String> {
        self.write_all(LayoutAction::Set(serving), 0).await
    }

    /// Like `set`, but begins with the record's tablet, which therefore has every link that any tablet has.
    pub(crate) async fn link(&self, serving: Serving) -> Result<(), String> {
        let slot = record::slot().0;
        self.write_each(0, &|slots| slots.contains(slot).then_some(LayoutAction::Set(serving))).await?;
        self.set(serving).await
    }

    /// Applies changes that have the target's names, and returns the keys that must be copied whole.
    pub(crate) async fn apply(&self, changes: &[Change], versions_above: u64) -> Result<Vec<Key>, String> {
        let slot_of_change = |change: &Change| match change {
            Change::Key(key, _) => Some(slot_of(&key.namespace, &key.bytes).0),
            Change::Flush(..) => None,
        };
        let places: Vec<Option<u16>> = changes.iter().map(slot_of_change).collect();
        let action = |slots: Slots| {
            let own =
                changes.iter().zip(&places).filter(|(_, slot)| slot.is_none_or(|at| slots.contains(at)));
            let own: Vec<Change> = own.map(|(change, _)| change.clone()).collect();
            (!own.is_empty()).then_some(LayoutAction::Apply(own))
        };
        self.write_each(versions_above, &action).await
    }
}
