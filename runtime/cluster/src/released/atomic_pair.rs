//! Keeps the option `atomic` of a [`Pair`] in memory. Files have a field for it.

use crate::config::Pair;
use crate::config::pair::staleness_problem;

/// The value of [`Pair::staleness_max_ms`] that marks an atomic pair. It never appears in files. `Pair`
/// cannot gain a field, because programs for earlier releases build it with a literal.
const ATOMIC: Option<u32> = Some(0);

impl Pair {
    /// Returns whether commands such as `MSET` run as a transaction if their keys are in different slots.
    pub fn is_atomic(&self) -> bool {
        self.staleness_max_ms == ATOMIC
    }

    /// Returns how far out of date a follower's answer may be, or `None` if only leaders answer reads.
    pub fn follower_staleness_ms(&self) -> Option<u32> {
        self.staleness_max_ms.filter(|_| !self.is_atomic())
    }

    /// Chooses follower reads, atomic commands or neither. An error has the form of [`Pair::fault`].
    pub fn set_consistency(
        &mut self,
        staleness_ms: Option<u32>,
        is_atomic: bool,
    ) -> Result<(), (String, String)> {
        self.staleness_max_ms = match (staleness_ms, is_atomic) {
            (Some(_), true) => return Err(("atomic pair".into(), "it needs --read leader".into())),
            (ATOMIC, false) => return Err(staleness_problem(0)),
            (None, true) => ATOMIC,
            (_, false) => staleness_ms,
        };
        Ok(())
    }
}
