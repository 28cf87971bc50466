//! Sends the standby driver's writes to the tablets of its own cluster, even while tablets split or move.

use bytes::Bytes;
use dkc_base::ids::TabletId;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::change::{Change, Slots};
use dkc_kv::codec::unpack;
use dkc_kv::standby::{Settings, StandbyAction, StandbyState, StandbyWrite, staging};
use dkc_kv::{Command, Key, Read, Reply, Value, Write};
use dkc_router::Router;

use crate::each_tablet::{each_tablet, ring_of};

/// The number of tablets that are written to at once.
const CONCURRENCY: usize = 64;

/// One driver's handle for writing to the tablets of its own cluster. Each write carries the driver's
/// `epoch`, and a tablet refuses it after it has seen the higher epoch of a later driver.
pub(crate) struct Tablets {
    pub router: Router,
    pub epoch: u64,
}

/// Returns the slots that a change concerns.
pub(crate) fn slots_of(change: &Change) -> Slots {
    match change {
        Change::Key(key, _) => {
            let slot = slot_of(&key.namespace, &key.bytes).0;
            Slots { first: slot, last: slot }
        }
        Change::Flush(_, slots) => *slots,
    }
}

fn state_in(reply: Reply) -> Result<StandbyState, String> {
    let Reply::Value(Value::Text(state)) = reply else { return Err("unexpected reply of a tablet".into()) };
    unpack(&state, "state of the standby").map_err(|bad| bad.to_string())
}

impl Tablets {
    /// Makes the caller the current driver, by raising the epoch in the tablet with slot 0. Returns that
    /// tablet's standby state, as the previous driver left it.
    pub(crate) async fn claim(router: Router) -> Result<(Tablets, StandbyState), String> {
        let mut tablets = Tablets { router, epoch: 0 };
        let state = state_in(tablets.write_first(StandbyAction::Claim).await?)?;
        tablets.epoch = state.epoch;
        Ok((tablets, state))
    }

    /// Reads the standby state of the tablet with slot 0. The result includes every write that the tablet has
    /// acknowledged.
    pub(crate) async fn state(router: Router) -> Result<StandbyState, String> {
        let tablets = Tablets { router, epoch: 0 };
        let tablet = ring_of(&tablets.router).await?.tablet_of_slot(SlotId(0));
        let reply = tablets.router.execute_on(tablet, Command::Read(Read::Standby)).await;
        state_in(reply.map_err(|error| error.to_string())?)
    }

    /// Returns the number of keys that applications have in the staging namespace of a cluster that has never
    /// been paired. The first order would reserve that namespace, and so lock these keys out.
    pub(crate) async fn conflicting_keys(router: &Router) -> Result<u64, String> {
        if Tablets::state(router.clone()).await? != StandbyState::default() {
            return Ok(0);
        }
        let counted = router.count_on_all_tablets(Read::Count { namespace: staging().clone() }).await;
        counted.map(|(keys, _)| keys).map_err(|error| error.to_string())
    }

    /// Stores an order (a request to change the cluster's role) for the driver, replacing the previous one.
    pub(crate) async fn order(router: Router, order: Bytes) -> Result<(), String> {
        Tablets { router, epoch: 0 }.write_first(StandbyAction::Order(order)).await.map(drop)
    }

    /// Writes to the tablet with slot 0. This is always the same tablet, because a split leaves slot 0 with
    /// the parent.
    pub(crate) async fn write_first(&self, action: StandbyAction) -> Result<Reply, String> {
        let tablet = ring_of(&self.router).await?.tablet_of_slot(SlotId(0));
        self.write(tablet, None, action).await
    }

    async fn write(
        &self,
        tablet: TabletId,
        slots: Option<Slots>,
        action: StandbyAction,
    ) -> Result<Reply, String> {
        let write = Write::Standby(Box::new(StandbyWrite { epoch: self.epoch, slots, action }));
        match self.router.execute_on(tablet, Command::Write(write)).await {
            Ok(Reply::Exists) => Err("another server has taken over".into()),
            reply => reply.map_err(|error| error.to_string()),
        }
    }

    pub(crate) async fn stage(&self, key: Key, segment: Option<Bytes>) -> Result<(), String> {
        // `TabletId(0)` is a placeholder, because the router routes this write by its key.
        self.write(TabletId(0), None, StandbyAction::Stage(key, segment)).await.map(drop)
    }

    pub(crate) async fn staged_changes(&self, key: Key) -> Result<Vec<Change>, String> {
        let reply = self.router.execute(Command::Read(Read::Get { key })).await;
        match reply.map_err(|error| error.to_string())? {
            Reply::Record(record) => unpack(&record.value, "staged changes").map_err(|bad| bad.to_string()),
            _ => Err("staged changes are missing".into()),
        }
    }

    /// Stores `settings` in every tablet for whose slot range `is_wanted` returns true.
    pub(crate) async fn set(
        &self,
        settings: &Settings,
        is_wanted: &(dyn Fn(Slots) -> bool + Sync),
    ) -> Result<(), String> {
        self.write_each(&|slots| is_wanted(slots).then(|| StandbyAction::Set(settings.clone())))
            .await
            .map(drop)
    }

    /// Sends each tablet the changes of `segment` that affect its slots. Tablets use `number` to skip changes
    /// that they have already applied. Returns false if a change did not match the standby's data, such as an
    /// edit of a missing key.
    pub(crate) async fn apply(&self, number: u64, segment: &[Change]) -> Result<bool, String> {
        let affected: Vec<Slots> = segment.iter().map(slots_of).collect();
        let action = |slots: Slots| {
            let all = (0..).zip(segment).zip(&affected);
            let own = all.filter(|(_, affected)| affected.common(slots).is_some());
            let own: Vec<_> = own.map(|((place, change), _)| (place, change.clone())).collect();
            (!own.is_empty()).then_some(StandbyAction::Apply(number, own))
        };
        self.write_each(&action).await
    }

    /// Calls `action` with the slot range of every tablet, and writes the result to that tablet unless it is
    /// `None`. If a tablet splits before its write, both halves are written. If it splits afterwards, the new
    /// tablet inherits the effect. Returns false if a tablet reports a change that did not match its data.
    pub(crate) async fn write_each(
        &self,
        action: &(dyn Fn(Slots) -> Option<StandbyAction> + Sync),
    ) -> Result<bool, String> {
        let write = |tablet: TabletId, slots: Slots| async move {
            loop {
                let Some(action) = action(slots) else { return Ok::<_, String>(Some(true)) };
                match self.write(tablet, Some(slots), action).await? {
                    Reply::NotStored => {}
                    Reply::NotFound => return Ok(None),
                    reply => return Ok(Some(reply != Reply::WrongType)),
                }
            }
        };
        Ok(!each_tablet(&self.router, CONCURRENCY, write).await?.contains(&false))
    }
}
