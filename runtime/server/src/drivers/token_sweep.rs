//! Makes the leader of the meta group propose a log entry that marks join tokens as expired. The meta state
//! learns the time only from such entries. Without this one, an unused token would stay unmarked until the
//! next entry about tokens, and a server with a slow clock could still redeem it.
//!
//! *Invariant:* a token expires only by the agreed time, never by a single server's clock, because the mark
//! cannot be undone.

use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::meta::MetaCommand;
use dkc_platform::worker;

use crate::state::meta_group::MetaGroup;

/// The interval between checks for expired tokens. A check is cheap, because it only scans the token table,
/// which is in memory and has a size limit.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of a proposal. The next round retries.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Marks expired tokens periodically. It proposes an entry only if an expired token is still unmarked.
pub(crate) async fn keep_tokens_swept(meta: Arc<MetaGroup>) {
    loop {
        worker::sleep(POLL_INTERVAL).await;
        let Some(now_ms) = meta.agreed_now_ms() else { continue };
        if !meta.group().is_leader() || !meta.state().has_overdue_token(now_ms) {
            continue;
        }
        if let Err(error) = meta.propose_here(&MetaCommand::ExpireTokens { now_ms }, PROPOSE_TIMEOUT).await {
            worker::failed!(debug, ?error, "expired tokens not marked; will retry");
        }
    }
}
