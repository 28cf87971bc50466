//! Implements `flush_all`, which removes the namespace's records from every tablet.

use dkc_kv::Expiry;
use dkc_platform::clock::of_servers;
use dkc_router::RouteError;

use super::Memcache;
use crate::protocol::Service;
use crate::statistics::add;

pub(super) async fn flush_all(service: &Service<Memcache>, flush_time: Expiry) -> Result<(), RouteError> {
    add(&service.statistics.commands.cmd_flush, 1);
    // Convert an absolute time to a delay once for all tablets. Each tablet counts the delay from the
    // command's arrival.
    let after_ms = match flush_time {
        Expiry::After(ms) => ms,
        Expiry::At(ms) => ms.saturating_sub(of_servers::now_ms()),
        Expiry::Never => return Ok(()),
    };
    if service.upstream.is_some() && after_ms > 0 {
        let reason = "flush_all with a delay is not possible while the pair has an upstream";
        return Err(RouteError::Refused(reason.into()));
    }
    service.flush(&service.namespace, after_ms).await
}
