//! Lists the holds that the files of any release may name.
//!
//! *Invariant:* a row never changes, because it describes a published release.

use super::FormatHold;

/// The holds, oldest first. Only the last one can be kept.
pub(super) const HOLDS: [FormatHold; 4] = [
    FormatHold { release: "0.2.0", state_newest: 9, meta_newest: 8 },
    FormatHold { release: "0.3.0", state_newest: 11, meta_newest: 10 },
    FormatHold { release: "0.4.0", state_newest: 12, meta_newest: 10 },
    FormatHold { release: "0.5.0", state_newest: 13, meta_newest: 10 },
];
