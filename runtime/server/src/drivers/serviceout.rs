//! Takes a server out of service when it has been unreachable for `serviceout_after_ms`, so that its replicas
//! move to other servers.
//!
//! The feature is off by default, because a crashed server usually returns. The leader of the meta group
//! proposes the change. `MetaState::overdue_member` chooses the server, and chooses none if, for example,
//! several are unreachable or another change is running.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::meta::{MemberChange, MetaCommand, MetaReply};
use dkc_platform::worker;
use dkc_raft::ProposeError;

use crate::state::liveness::Liveness;
use crate::state::local_node::LocalNode;
use crate::state::meta_group::MetaGroup;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a proposal. The next round retries.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Periodically takes a server out of service if it has been unreachable for too long. The meta group's
/// leader counts that time from the start of its own process at the earliest, so a restarted leader waits the
/// full time again.
pub(crate) async fn take_out_the_overdue(
    local: Arc<LocalNode>,
    meta: Arc<MetaGroup>,
    liveness: Arc<Liveness>,
) {
    loop {
        worker::tick(POLL_INTERVAL).await;
        let after_ms = local.parameters().serviceout_after_ms;
        if after_ms == 0 || !meta.group().is_leader() {
            continue;
        }
        let after = Duration::from_millis(after_ms);
        let Some(node) = meta.state().overdue_member(after, |node| liveness.silent_for(node)) else {
            continue;
        };
        let change = MetaCommand::Change { operation: None, change: MemberChange::ServiceOut { node } };
        log_outcome(node, after_ms, meta.propose_here(&change, PROPOSE_TIMEOUT).await);
    }
}

/// Logs the outcome of a proposal. The meta group refuses it if another change has begun in the meantime.
fn log_outcome(node: NodeId, after_ms: u64, outcome: Result<MetaReply, ProposeError>) {
    match outcome {
        Ok(MetaReply::Refused(reason)) => {
            tracing::info!(%node, why = %reason, "silent server not taken out; will retry")
        }
        Ok(reply) => tracing::warn!(%node, after_ms, ?reply, "silent server taken out of service"),
        Err(error) => worker::failed!(debug, ?error, "silent server not taken out; will retry", %node),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use dkc_cluster::meta::MetaRefusal;

    use super::*;

    fn log_of(reply: MetaReply) -> String {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(std::sync::Mutex::new(writer)).finish();
        tracing::subscriber::with_default(subscriber, || log_outcome(NodeId(2), 1_000, Ok(reply)));
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        text
    }

    #[test]
    fn a_refusal_is_not_logged_as_a_success() {
        let refused = log_of(MetaReply::Refused(MetaRefusal::NotFounded));
        assert!(refused.contains("not taken out") && !refused.contains("taken out of service"), "{refused}");
        let done = log_of(MetaReply::Done);
        assert!(done.contains("taken out of service"), "{done}");
    }
}
