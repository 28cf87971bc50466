//! Reads the forms that only the journals of earlier releases have.

use dkc_cluster::meta::OperationId;
use serde::de::DeserializeOwned;

/// Releases 0.4.0 and 0.5.0 store the steps of a namespace's move as JSON in the `holder` of a `TakeOver`
/// with the nil id. Returns such a step's action.
pub(super) fn action_in_take_over<T: DeserializeOwned>(id: OperationId, holder: &str) -> Option<T> {
    id.0.is_nil().then(|| serde_json::from_str(holder).ok()).flatten()
}

/// Returns whether the operator accepted the loss of a quorum. Before 0.5.0, only the command line says so.
pub(super) fn allows_no_quorum(command: &str) -> bool {
    command.split(' ').any(|word| word == "--allow-no-quorum")
}
