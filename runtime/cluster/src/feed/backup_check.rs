//! Describes which moments a continuous backup can restore. Only `backup follow` may be able to read the
//! files, so it checks them and reports the result to the servers, where every shell finds it.
//!
//! These types are packed with postcard in requests, so they cannot gain fields.

use serde::{Deserialize, Serialize};

/// The limit on the holes in a report.
const HOLES_MAX: usize = 16;
const PROBLEM_MAX_CHARS: usize = 400;

/// The result of a continuous backup's last check of its files. The times are in milliseconds since the Unix
/// epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCheck {
    /// When the files were last listed.
    pub checked_ms: u64,
    /// The moments that can be restored. It is `None` if there are none, or if the check has failed.
    pub window: Option<RestoreWindow>,
    /// The reason why the newest changes cannot be restored at present.
    pub problem: Option<String>,
    /// When a check last found that needed files had disappeared or were damaged.
    pub lost_ms: Option<u64>,
}

impl BackupCheck {
    /// Keeps only the newest holes, and makes the problem short and safe for a terminal.
    pub fn truncated(mut self) -> BackupCheck {
        if let Some(window) = &mut self.window {
            let omitted = window.holes.len().saturating_sub(HOLES_MAX);
            window.holes.drain(..omitted);
            window.omitted_holes = window.omitted_holes.saturating_add(omitted as u64);
        }
        let printable = |character: char| if character.is_control() { ' ' } else { character };
        self.problem = self.problem.map(|text| text.chars().take(PROBLEM_MAX_CHARS).map(printable).collect());
        self
    }
}

/// The first and the last moment that can be restored, and the periods between them that cannot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreWindow {
    /// The first moment.
    pub from_ms: u64,
    /// The last moment.
    pub to_ms: u64,
    /// The holes, oldest first.
    pub holes: Vec<Hole>,
    /// The number of earlier holes that `holes` leaves out.
    pub omitted_holes: u64,
}

/// A period that cannot be restored. The moments at both of its ends can.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hole {
    /// The last moment before the hole.
    pub from_ms: u64,
    /// The first moment after the hole.
    pub to_ms: u64,
    /// The reason for the hole.
    pub cause: HoleCause,
}

/// The reason for a [`Hole`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
pub enum HoleCause {
    /// The changes are stored, but the follower took no markers between them.
    #[display("backup follow was away")]
    NoMarkers,
    /// The servers no longer had the changes when the follower asked for them.
    #[display("backup follow missed changes")]
    Gap,
    /// The cluster started a new history, for example after `destroy` and `deploy`.
    #[display("the cluster was created again")]
    Recreated,
    /// Segments were deleted or damaged.
    #[display("files are missing or damaged")]
    MissingFiles,
    /// A cause that only a later release knows.
    #[serde(other)]
    #[display("unknown cause")]
    Unknown,
}
