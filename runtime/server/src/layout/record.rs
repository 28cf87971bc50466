//! Reads and writes the layout record, and derives epochs from it.
//!
//! *Invariant:* every write compares the record's version, and a driver's epoch follows from the version that
//! it wrote. A driver with a higher epoch has therefore seen every commit, and no earlier driver can commit.

use dkc_base::ids::Namespace;
use dkc_cluster::layout::LayoutRecord;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::layout::{Serving, Twins};
use dkc_kv::{Command, Expiry, Read, Reply, StoreMode, Write};
use dkc_router::{RouteError, Router};
use serde::{Deserialize, Serialize};

/// The record as it is stored.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Stored {
    #[serde(flatten)]
    pub record: LayoutRecord,
    /// The point from which another driver can continue the copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The version of the key, or 0 if it is missing.
    #[serde(skip)]
    pub version: u64,
}

/// The steps that each get their own epoch within one version of the record, in order. After a write of one
/// step, a tablet refuses delayed writes of the earlier steps.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    Work,
    Pause,
    Resume,
    Standby,
}

impl Step {
    pub(crate) fn epoch(self, version: u64) -> u64 {
        version * (Step::Standby as u64 + 1) + self as u64
    }
}

pub(crate) fn slot() -> SlotId {
    let key = LayoutRecord::key();
    slot_of(&key.namespace, &key.bytes)
}

/// Returns the twins with these names, in either order.
pub(crate) fn twins_of(one: &Namespace, other: &Namespace) -> Twins {
    let (one_slot, spread) = if Serving::of(one) == Serving::OneSlot { (one, other) } else { (other, one) };
    Twins { one_slot: one_slot.clone(), spread: spread.clone() }
}

impl Stored {
    pub(crate) fn of_reply(reply: Reply) -> Result<Stored, String> {
        match reply {
            Reply::NotFound => Ok(Stored::default()),
            Reply::Record(found) => serde_json::from_slice::<Stored>(&found.value)
                .map(|stored| Stored { version: found.version, ..stored })
                .map_err(|error| format!("the layout record is unreadable: {error}")),
            _ => Err("the layout record is not a string".into()),
        }
    }

    pub(crate) async fn read(router: &Router) -> Result<Stored, RouteError> {
        let reply = router.execute(Command::Read(Read::Get { key: LayoutRecord::key() })).await?;
        Stored::of_reply(reply).map_err(RouteError::Refused)
    }

    /// Stores the record, and returns it with its new version. Returns `None` if another write came first.
    pub(crate) async fn write(mut self, router: &Router) -> Result<Option<Stored>, RouteError> {
        loop {
            let write = Write::Store {
                key: LayoutRecord::key(),
                mode: if self.version == 0 { StoreMode::Add } else { StoreMode::Cas(self.version) },
                flags: 0,
                expiry: Expiry::Never,
                value: serde_json::to_vec(&self).expect("the record has no map").into(),
            };
            match router.execute(Command::Write(write)).await? {
                Reply::Stored { version } => return Ok(Some(Stored { version, ..self })),
                // Without the checkpoint, another driver starts the copy again.
                Reply::TooLarge if self.checkpoint.is_some() => self.checkpoint = None,
                Reply::TooLarge => {
                    return Err(RouteError::Refused("the layout record exceeds value_max_bytes".into()));
                }
                _ => return Ok(None),
            }
        }
    }
}
