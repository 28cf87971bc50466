//! Sends the steps that finish an attempt. Both its coordinator and the recovery use them, and all of them
//! are safe to repeat.

use dkc_kv::Key;
use dkc_kv::operation::transaction::{ABORTED, AttemptId, COMMITTED, TransactionStep};
use dkc_router::{RouteError, Router};

/// Resolves the parts with these keys. The requests are sent at once, and are retried even if the caller
/// drops the future.
pub(crate) fn resolve(
    router: &Router,
    id: AttemptId,
    is_committed: bool,
    parts: Vec<Key>,
) -> impl Future<Output = Result<(), RouteError>> + use<> {
    let call = |key| TransactionStep::Resolve { id, is_committed }.at(key).into_command().into();
    let outcomes = router.execute_all(parts.into_iter().map(call).collect());
    async { outcomes.await.into_iter().try_for_each(|outcome| outcome.map(drop)) }
}

/// Returns whether the attempt has committed, or `None` while its coordinator is still working on it.
///
/// An attempt whose commit record is gone counts as aborted. That is harmless, because all its parts that
/// write are resolved by then.
pub(crate) async fn inquire(
    router: &Router,
    id: AttemptId,
    decider: Key,
) -> Result<Option<bool>, RouteError> {
    Ok(match router.execute(TransactionStep::Inquire(id).at(decider).into_command()).await? {
        COMMITTED => Some(true),
        ABORTED => Some(false),
        _ => None,
    })
}
