//! A server that has been silent for `serviceout_after_ms` is taken out of service by the leader of the meta
//! group, so that the others get its replicas. Off by default: a crash is not a service-out. Which one, and
//! when not, is pure (`dkc_cluster::meta`).

use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::meta::{MemberChange, MetaCommand};
use dkc_platform::clock::grid;

use crate::state::liveness::Liveness;
use crate::state::local_node::LocalNode;
use crate::state::meta_group::MetaGroup;

/// Interval of looks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a proposal, which is repeated.
const PROPOSE_MAX: Duration = Duration::from_secs(3);

/// Looks for as long as it is polled. A leader counts silence from its own start, so that a new one waits the
/// whole time again.
pub async fn take_out_the_overdue(local: Arc<LocalNode>, meta: Arc<MetaGroup>, liveness: Arc<Liveness>) {
    loop {
        grid::pause(POLL_INTERVAL).await;
        let after_ms = local.parameters().serviceout_after_ms;
        if after_ms == 0 || !meta.group().is_leader() {
            continue;
        }
        let after = Duration::from_millis(after_ms);
        let Some(node) = meta.state().overdue_member(after, |node| liveness.silent_for(node)) else {
            continue;
        };
        let change = MetaCommand::Change { operation: None, change: MemberChange::ServiceOut { node } };
        match meta.propose_here(&change, PROPOSE_MAX).await {
            Ok(reply) => tracing::warn!(%node, after_ms, ?reply, "silent server taken out of service"),
            Err(error) => tracing::debug!(%node, ?error, "silent server not taken out; will retry"),
        }
    }
}
