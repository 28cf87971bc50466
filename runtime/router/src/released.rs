//! Reads the facts that the released [`RouteError`] holds only as text.

use crate::{RouteError, TOO_SLOW};

impl RouteError {
    /// Returns true if the command was not executed because its leader was slow or busy, not because a server
    /// failed.
    pub fn is_too_slow(&self) -> bool {
        matches!(self, RouteError::Unreachable { why, .. } if why.starts_with(TOO_SLOW))
    }
}
