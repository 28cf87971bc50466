//! Defines the requests with which a driver reads and changes the links of a tablet, and fills a hidden twin.
//!
//! *Invariant:* rows and logs store these types with postcard, so they only gain variants at the end.

use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

use super::twins::{Serving, Twins};
use crate::Key;
use crate::change::{Change, Slots};
use crate::events::KeyEvents;

/// A write of a driver to one tablet. Only servers may send it. The reply is a [`LayoutReply`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutWrite {
    /// The change to make.
    pub action: LayoutAction,
    /// The namespaces concerned.
    pub twins: Twins,
    /// The sender's epoch. A tablet obeys only the highest epoch that it has seen for these twins.
    pub epoch: u64,
    /// The number of this write, which increases from 1 within an epoch. A tablet answers a repeat of the
    /// latest write without applying it, and refuses lower numbers. With 0, only the session prevents
    /// repeats.
    pub number: u64,
    /// The slots that the sender expects the tablet to have.
    pub slots: Slots,
    /// The tablet first raises its version counter to this value, so that a `cas` token or a watched version
    /// of the source matches no key of the target.
    pub versions_above: u64,
}

/// The changes that a [`LayoutWrite`] can make. A standby accepts only `Set` and `Unlink`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutAction {
    /// Applies changes that have the names of a hidden twin. A flush empties its namespace in the whole
    /// tablet, whatever its slots are.
    Apply(Vec<Change>),
    /// Links the twins if necessary, and chooses the serving one.
    Set(Serving),
    /// Makes the twins independent namespaces again.
    Unlink,
    /// Removes all keys and [`NamespaceSettings`] of a hidden twin.
    Flush(Serving),
    /// Replaces all [`NamespaceSettings`] of a hidden twin. They may have the names of either twin.
    Configure(Serving, Vec<NamespaceSettings>),
}

/// The settings that each tablet stores for a namespace. They have no effect while it is hidden.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceSettings {
    /// The namespace that has these settings.
    pub namespace: Namespace,
    /// The value of `notify-keyspace-events`.
    pub events: KeyEvents,
    /// The time of a delayed flush in milliseconds since the Unix epoch, or 0.
    pub flush_at_ms: u64,
}

/// The reply to a [`LayoutWrite`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutReply {
    /// The write was applied, except for changes that did not match the stored values of these keys. The
    /// driver must copy these keys whole.
    Done(Vec<Key>),
    /// `Set` was applied, but a prepared part of a transaction may still change a hidden twin. Repeat the
    /// write.
    Draining,
    /// The tablet has seen a later epoch or number.
    Superseded,
    /// The tablet has other slots, because it was split.
    OtherSlots,
    /// The write is not allowed, for this reason.
    Refused(String),
}

/// A tablet's state for one pair of twins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The two names.
    pub twins: Twins,
    /// The serving twin, or `None` after `Unlink`.
    pub serving: Option<Serving>,
    /// The highest epoch of a driver.
    pub epoch: u64,
}

/// The part of a tablet's state that concerns layouts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// All twins that a driver has written to.
    pub links: Vec<Link>,
    /// The settings of their namespaces, unless they are the defaults.
    pub settings: Vec<NamespaceSettings>,
    /// The tablet's version counter.
    pub position: u64,
}
