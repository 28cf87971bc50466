//! Repeats a command whose write depends on a key in another slot or database. Each attempt reads that key
//! with its version, and commits a transaction that watches the version.

use std::time::Duration;

use dkc_kv::Value;
use dkc_platform::retry::Retry;
use dkc_router::RouteError;

use super::Resp;
use crate::memory::MemoryShare;

const RETRY_PAUSE: Duration = Duration::from_millis(1);
const KEEPS_CHANGING: &str = "TRYAGAIN the key kept changing, and the command has had no effect";

impl Resp {
    /// Returns the first reply other than [`Value::NilArray`], with which an attempt reports that a key has
    /// changed since it was read.
    pub(super) async fn retry_on_conflict<F: Future<Output = Result<Value, RouteError>>>(
        &self,
        share: &MemoryShare,
        attempt: impl Fn() -> F,
    ) -> Result<Value, RouteError> {
        let mut retry = Retry::within(self.service.router.deadline(), RETRY_PAUSE);
        let used_bytes = share.used_bytes();
        while retry.next_attempt().await.is_some() {
            match attempt().await? {
                Value::NilArray => share.settle(used_bytes),
                reply => return Ok(reply),
            }
        }
        Ok(Value::error(KEEPS_CHANGING))
    }
}
