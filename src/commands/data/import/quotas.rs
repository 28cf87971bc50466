//! Warns of the quotas that limit an import, and reports the keys that they have evicted.

use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_base::units::format_size;
use dkc_kv::quota::{Limit, Policy, Quotas};
use dkc_platform::retry::Retry;

use crate::commands::data::server::evicted_count;
use crate::commands::data::{Server, namespaces};
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::ui::numbers;

/// Eviction runs in the background. After an import, it is observed at this interval until it pauses, and at
/// most this often.
const EVICTION_INTERVAL: Duration = Duration::from_millis(500);
const EVICTION_POLLS_MAX: u32 = 10;

/// Prints a warning for each quota that limits one of the target's databases. Returns the namespaces whose
/// quota evicts keys.
pub(super) fn warn_of_quotas(
    session: &Session,
    server: &Server,
    databases: &[Namespace],
) -> Result<Vec<Namespace>, CommandError> {
    let quotas = namespaces::quotas(&session.inventory()?, &server.cluster);
    let limits = databases.iter().filter_map(|database| Limit::of(database, &quotas));
    let mut own: Quotas = limits.map(|limit| (limit.name().clone(), limit.quota)).gather();
    for (name, quota) in &own {
        let effect = match quota.policy {
            Policy::Lru => "keys are evicted, including those that it has now",
            Policy::Ttl => "expiring keys are evicted, or writes are refused",
            Policy::Refuse => "writes are refused",
        };
        let size = format_size(quota.bytes_max);
        session
            .ui
            .warn(&format!("namespace {name} has a quota of {size}; if the import exceeds it, {effect}"));
    }
    own.retain(|_, quota| quota.policy != Policy::Refuse);
    Ok(own.into_keys().collect())
}

/// Describes the keys that were evicted since their total was `before`, if any.
pub(super) async fn count_evictions(
    session: &Session,
    server: &Server,
    evicting: &[Namespace],
    before: Option<u64>,
) -> Option<String> {
    let (cluster, namespace) = (&server.cluster, join(evicting, " or "));
    let mut after = None;
    // The poll that returned `before` counts as the first attempt.
    let mut retry = Retry::times(1 + EVICTION_POLLS_MAX, EVICTION_INTERVAL);
    while retry.pause().await {
        let earlier = std::mem::replace(&mut after, evicted_count(session, server, evicting).await);
        if after == earlier || session.interrupt.is_requested() {
            break;
        }
    }
    match before.zip(after).and_then(|(before, after)| after.checked_sub(before)) {
        Some(0) => None,
        Some(keys) => Some(format!(
            "the quota of namespace {namespace} has evicted {} during the import",
            numbers::count(keys, "key")
        )),
        None => Some(format!(
            "the servers did not all report how many keys were evicted; see status cluster -n {cluster}"
        )),
    }
}
