//! Defines the reply to [`crate::Read::Expiring`], from which `INFO` reports expiring and expired keys.

use serde::{Deserialize, Serialize};

use crate::reader::{pack, unpack};
use crate::{Reply, Value};

/// The expiring and expired keys of one namespace, in one tablet or in several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiryCounts {
    /// The number of keys that have an expiry time. A hash also counts if one of its fields has one.
    pub expiring: u64,
    /// The sum of those expiry times, in milliseconds since the Unix epoch.
    pub sum_ms: u128,
    /// The number of keys that have expired since the replica was opened.
    pub expired: u64,
    /// The tablet has not finished counting, so `expiring` is too low. Each read continues the count.
    pub is_partial: bool,
}

impl ExpiryCounts {
    /// Encodes the counts as a tablet's reply.
    pub fn to_reply(&self) -> Reply {
        Reply::Value(Value::Text(pack(self)))
    }

    /// Decodes a tablet's reply.
    pub fn from_reply(reply: &Reply) -> Option<ExpiryCounts> {
        let Reply::Value(Value::Text(packed)) = reply else { return None };
        unpack(packed, "expiry counts").ok()
    }

    /// Adds the counts of another tablet.
    pub fn plus(self, other: ExpiryCounts) -> ExpiryCounts {
        ExpiryCounts {
            expiring: self.expiring.saturating_add(other.expiring),
            sum_ms: self.sum_ms.saturating_add(other.sum_ms),
            expired: self.expired.saturating_add(other.expired),
            is_partial: self.is_partial || other.is_partial,
        }
    }

    /// Returns the average time to live of the expiring keys, or 0 if there are none.
    pub fn average_ttl_ms(&self, now_ms: u64) -> u64 {
        let mean_ms = self.sum_ms.checked_div(self.expiring.into()).unwrap_or(0);
        u64::try_from(mean_ms).unwrap_or(u64::MAX).saturating_sub(now_ms)
    }
}
