//! Defines the state that a tablet keeps once its cluster has a standby or is one, and the writes that change
//! that state. Only servers send these writes (`standby/` in `dkc-server`).
//!
//! *Invariant:* a tablet obeys only the driver with the highest epoch that it has seen. A driver that has
//! been replaced can therefore change nothing in a tablet that its successor has written to.

use std::sync::LazyLock;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

use crate::change::{Change, Slots};
use crate::{Capability, Key};

/// The name of the namespace in which a standby stages changes before it applies them.
///
/// An old cluster may have an application's keys under this name, so it is reserved only once a cluster is
/// paired with another. The first pairing is refused while the namespace has keys.
pub const STAGING: &str = "dkc-standby";

/// The refusal of a write to a standby.
pub const READ_ONLY: &str = "READONLY this cluster is a standby and accepts no writes; write to its primary";
/// The refusal of a read from a standby that has no complete copy yet.
pub const LOADING: &str = "LOADING this cluster is a standby that is still copying its primary";
/// The refusal of any request to a former primary.
pub const FENCED: &str = "this cluster is fenced, because its standby was promoted; see dkc standby status";

/// Returns the namespace [`STAGING`].
pub fn staging() -> &'static Namespace {
    static NAMESPACE: LazyLock<Namespace> = LazyLock::new(|| STAGING.parse().expect("a valid name"));
    &NAMESPACE
}

/// The requests of applications that a tablet serves. In every mode except `Primary` its clock stands still,
/// so that a key is removed only when the primary says so. Reads hide the keys that have expired meanwhile.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// It serves reads and writes.
    #[default]
    Primary,
    /// A standby without a complete copy refuses everything.
    Loading,
    /// A standby serves reads and refuses writes.
    Following,
    /// A standby is between two consistent states, so reads wait or use a snapshot of the earlier one.
    Applying,
    /// The cluster is about to become the primary, so writes wait.
    Promoting,
    /// A former primary refuses everything.
    Fenced,
}

/// The settings that a driver gives to every tablet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The requests that the tablet serves.
    pub mode: Mode,
    /// The number of promotions so far. Of two primaries, the one with the higher generation is valid.
    pub generation: u64,
    /// The description of the other cluster. The tablet does not interpret it.
    pub pairing: Bytes,
}

/// The point up to which a tablet has applied the changes from the primary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of the latest segment, which is a list of changes.
    pub segment: u64,
    /// The changes of that segment with a lower number are applied.
    pub next: u32,
    /// The data row at which change `next` continues, if it is a flush of a part of the tablet.
    pub flush_from: Option<Bytes>,
    /// The last segment with a change that did not fit. A driver that repeats it learns of that again.
    pub misfit: Option<u64>,
}

/// The content of a tablet's standby row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyState {
    /// The highest epoch of a driver that has written to the tablet.
    pub epoch: u64,
    /// The latest settings.
    pub settings: Settings,
    /// The changes that are applied.
    pub progress: Progress,
    /// The latest order for the driver. Only the tablet with slot 0 has one, and does not interpret it.
    pub order: Bytes,
    /// The driver's own durable state, which is kept like `order`.
    pub note: Bytes,
}

/// A write of a driver, or an order for it.
///
/// The reply is [`Exists`](crate::Reply::Exists) if the epoch is outdated, and
/// [`NotFound`](crate::Reply::NotFound) if the tablet does not have exactly the expected slots. Otherwise it
/// is [`Done`](crate::Reply::Done), unless the action says more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyWrite {
    /// The sender's epoch. `Order` and `Claim` ignore it.
    pub epoch: u64,
    /// The slots that the sender expects the tablet to have, if that matters.
    pub slots: Option<Slots>,
    /// The change to make.
    pub action: StandbyAction,
}

/// The changes that a [`StandbyWrite`] can make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyAction {
    /// Replaces the order.
    Order(Bytes),
    /// Raises the epoch by one. The reply is the packed [`StandbyState`].
    Claim,
    /// Replaces the note.
    Note(Bytes),
    /// Replaces the settings.
    Set(Settings),
    /// Stores or removes a staged segment under a key of the namespace [`STAGING`].
    Stage(Key, Option<Bytes>),
    /// Removes all staged segments.
    ClearStaging,
    /// Applies the changes of a segment that concern the tablet, each with its number in the segment, unless
    /// they are applied already. The reply is [`NotStored`](crate::Reply::NotStored) if the write must be
    /// repeated to finish a flush, and [`WrongType`](crate::Reply::WrongType) if a change did not fit.
    ///
    /// Without any change, it makes the replicas answer reads from a snapshot of the present state until the
    /// next `Set`.
    Apply(u64, Vec<(u32, Change)>),
}

impl StandbyWrite {
    /// Returns the key by which the write is routed, if it has one.
    pub fn key(&self) -> Option<&Key> {
        if let StandbyAction::Stage(key, _) = &self.action { Some(key) } else { None }
    }

    pub(crate) fn capability(&self) -> Capability {
        match &self.action {
            StandbyAction::Apply(_, all) if all.iter().any(|(_, change)| change.is_swap()) => {
                Capability::Swaps
            }
            _ => Capability::Standby,
        }
    }

    /// Returns whether the write may need much space. The others are accepted on a full disk, so that a
    /// cluster can always be fenced or promoted.
    pub fn may_grow(&self) -> bool {
        matches!(self.action, StandbyAction::Stage(_, Some(_)) | StandbyAction::Apply(..))
    }
}
