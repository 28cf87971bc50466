//! Reads the refusals in the protocol between nodes. That protocol has no codes, so a fixed text identifies
//! each refusal.
//!
//! *Invariant:* these texts never change, because nodes of earlier releases send and compare them.

use super::read_move;
use crate::quota::{DISKS_FULL, NO_SPACE};
use crate::standby::{FENCED, LOADING, READ_ONLY};
use crate::{NOT_EVERYWHERE, Refusal};

const UNDECODABLE: &str = "bad bytes in command ";
/// The end of the error for a packed structure that a server cannot decode.
const UNKNOWN_STRUCTURE: &str = "not of this release";

impl Refusal {
    /// Identifies the reason in a server's answer.
    pub fn of(reason: &str) -> Refusal {
        match reason {
            READ_ONLY => Refusal::ReadOnly,
            LOADING => Refusal::Loading,
            FENCED => Refusal::Fenced,
            NOT_EVERYWHERE => Refusal::NotEverywhere,
            _ if reason.starts_with(DISKS_FULL) => Refusal::DisksFull,
            _ if reason.starts_with(NO_SPACE) => Refusal::QuotaUsed,
            _ if reason.starts_with(UNDECODABLE) => Refusal::Undecodable,
            _ if reason.ends_with(UNKNOWN_STRUCTURE) => Refusal::UnknownRequest,
            _ => read_move(reason).map_or(Refusal::Other, Refusal::Moved),
        }
    }
}
