//! Implements `flush_all`, which removes the namespace's records from every tablet.

use dkc_kv::{Command, Expiry, Write};
use dkc_platform::clock;
use dkc_router::RouteError;

use super::Memcache;
use crate::protocol::Service;
use crate::statistics::add;

pub(super) async fn flush_all(service: &Service<Memcache>, when: Expiry) -> Result<(), RouteError> {
    add(&service.statistics.commands.cmd_flush, 1);
    // Convert an absolute time to a delay once for all tablets. Each tablet counts the delay from the
    // command's arrival.
    let after_ms = match when {
        Expiry::After(ms) => ms,
        Expiry::At(ms) => ms.saturating_sub(clock::now_ms()),
        Expiry::Never => return Ok(()),
    };
    if let Some(upstream) = &service.upstream {
        if after_ms > 0 {
            let why = "flush_all with a delay is not possible while the pair has an upstream";
            return Err(RouteError::Refused(why.into()));
        }
        upstream.flush(&service.namespace).await?;
    }
    let flush = Command::Write(Write::Flush { namespace: service.namespace.clone(), after_ms });
    let outcomes = service.router.execute_everywhere(flush.clone()).await.map_err(partly_done);
    service.note_write(&flush);
    outcomes?.into_iter().try_for_each(|outcome| outcome.map(drop)).map_err(partly_done)
}

/// Turns one tablet's definite error into an unknown outcome for the whole flush, because other tablets may
/// already be flushed.
fn partly_done(error: RouteError) -> RouteError {
    match error {
        RouteError::Unreachable { after_ms, why } => RouteError::Unknown { after_ms, why },
        // A standby's read-only error stays definite, because all its tablets refuse and none is flushed.
        RouteError::Refused(why) if why != dkc_kv::standby::READ_ONLY => {
            RouteError::Unknown { after_ms: 0, why }
        }
        other => other,
    }
}
