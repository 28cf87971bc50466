//! Defines the *layout record* of a cluster, and the requests that read it and order changes.
//!
//! The *layout* of a namespace is either one slot or spread, and follows from its name. A change of the
//! layout therefore moves the data between two names, the *twins*, such as `{app}` and `app`. Each name here
//! stands for a whole family, with its databases and settings.

use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_kv::Key;
use serde::{Deserialize, Serialize};

const PAUSE_ROUND_TRIPS: u32 = 24;
const EXTRA_PAUSE_MAX: Duration = Duration::from_secs(4);

/// Returns how much longer than a second a switch may pause requests, if the servers are this far apart.
pub fn extra_pause(round_trip: Duration) -> Duration {
    (round_trip * PAUSE_ROUND_TRIPS).min(EXTRA_PAUSE_MAX)
}

/// The twins of a cluster, and the latest change. It is stored in JSON, under [`LayoutRecord::key`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LayoutRecord {
    /// All linked twins. The twins of a running change are among them.
    pub links: Vec<Link>,
    /// The running change, or else the last one. A cluster runs one change at a time.
    pub change: Option<LayoutChange>,
}

/// Two twins, of which one has the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The twin that has the data.
    pub serving: Namespace,
    /// The twin that forwards requests to `serving`. Its rows are an unfinished copy or a leftover.
    pub other: Namespace,
}

/// One move of the data from a twin to the other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutChange {
    /// The source.
    pub from: Namespace,
    /// The target.
    pub to: Namespace,
    /// The step that the change has reached.
    pub phase: Phase,
    /// Whether this change has linked the twins, so that an abort unlinks them.
    pub is_first: bool,
    /// The number of keys copied so far.
    pub copied_keys: u64,
    /// The bytes that all attempts have copied. It shows progress within one large key.
    #[serde(default)]
    pub copied_bytes: u64,
    /// The approximate number of keys in the source.
    pub total_keys: u64,
    /// The reason why the change does not advance, or why it has ended without a switch.
    pub obstacle: Option<String>,
    /// The longest pause of requests so far. A pause that outlasted its driver is not measured.
    pub pause_ms: Option<u64>,
}

/// The steps of a [`LayoutChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The tablets store the link between the twins. Nothing is copied yet.
    Linking,
    /// The keys are being copied.
    Copying,
    /// All keys are copied. The driver follows their changes until the rest fits in a pause.
    CatchingUp,
    /// The switch to the target is committed, and the source is being flushed.
    CleaningUp,
    /// The target serves, and the change has ended.
    Done,
    /// The copy is being removed.
    Aborting,
    /// The tablets unlink the twins, unless an earlier change has linked them.
    Unlinking,
    /// The source still serves, and the change has ended.
    Aborted,
}

impl Phase {
    /// Returns whether the change has ended.
    pub fn is_final(self) -> bool {
        matches!(self, Phase::Done | Phase::Aborted)
    }
}

impl std::fmt::Display for Phase {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Phase::Linking => "preparing",
            Phase::Copying => "copying",
            Phase::CatchingUp => "catching up",
            Phase::CleaningUp => "cleaning up",
            Phase::Done => "done",
            Phase::Aborting | Phase::Unlinking => "aborting",
            Phase::Aborted => "aborted",
        })
    }
}

impl LayoutRecord {
    /// Returns the key whose string is the record. A cluster that has never changed a layout lacks it.
    pub fn key() -> Key {
        Key { namespace: "dkc-layouts.settings".parse().expect("a valid name"), bytes: "record".into() }
    }

    /// Parses the stored string.
    pub fn decode(stored: &[u8]) -> Result<LayoutRecord, String> {
        serde_json::from_slice(stored).map_err(|error| format!("the layout record is unreadable: {error}"))
    }

    /// Returns the change that has not ended yet.
    pub fn running(&self) -> Option<&LayoutChange> {
        self.change.as_ref().filter(|change| !change.phase.is_final())
    }

    /// Returns the link of which this name is a twin.
    pub fn link_of(&self, twin: &Namespace) -> Option<&Link> {
        self.links.iter().find(|link| link.serving == *twin || link.other == *twin)
    }
}

/// A request that any server answers. An *order* (a request that changes the record) is answered once it is
/// stored, and is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LayoutRequest {
    /// Returns the current record.
    Status,
    /// Returns the record in this server's replica, and wakes no tablet. It is unavailable unless the server
    /// leads the record's tablet.
    LocalStatus,
    /// Gives the refusal that `Start` would give, and changes nothing. The fields are the same.
    Check(Namespace, Namespace),
    /// Starts to move the data from the first twin to the second, unless the second serves already.
    Start(Namespace, Namespace),
    /// Ends the running change of this twin, if there is one. It is refused once the target serves.
    Abort(Namespace),
    /// Links two twins without a copy, for a restore. The other twin must be empty. The reply comes when all
    /// tablets know the link. Twins that are linked already stay as they are.
    Adopt(Link),
}

/// The reason why a [`LayoutRequest`] has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum LayoutError {
    /// Nothing has changed, and a retry would not help.
    #[error("{0}")]
    Refused(String),
    /// The request may succeed later or at another server. An order may have been stored.
    #[error("{0}")]
    Unavailable(String),
}

/// The record after a request.
pub type LayoutReply = Result<LayoutRecord, LayoutError>;
