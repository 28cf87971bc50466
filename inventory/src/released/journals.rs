//! Handles two forms in the journals of 0.4.0: a namespace's move inside a `TakeOver`, and an accepted loss
//! of the quorum that appears only in the command line.

use dkc_cluster::meta::OperationId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::planning::ClusterAction;

/// The operation of a `TakeOver` that carries another action, as JSON in its `holder`. No operation has this
/// id, so a shell that does not know the action changes nothing if it resumes the step.
const CARRIER: OperationId = OperationId(uuid::Uuid::nil());

pub(super) fn carrier_of(action: &impl Serialize) -> ClusterAction {
    let holder = serde_json::to_string(action).expect("an action is plain data");
    ClusterAction::TakeOver { id: CARRIER, holder }
}

pub(super) fn carried_by<T: DeserializeOwned>(action: &ClusterAction) -> Option<T> {
    match action {
        ClusterAction::TakeOver { id, holder } if *id == CARRIER => serde_json::from_str(holder).ok(),
        _ => None,
    }
}

/// Writes the moves of a namespace as 0.4.0 does, because its shell and scripts read them. Later actions
/// have their own names.
pub(crate) fn write_action<S: Serializer>(action: &ClusterAction, serializer: S) -> Result<S::Ok, S::Error> {
    match action {
        ClusterAction::StartMove(_) | ClusterAction::WaitMove(_) | ClusterAction::AbortMove(_) => {
            carrier_of(action).serialize(serializer)
        }
        _ => action.serialize(serializer),
    }
}

pub(crate) fn read_action<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ClusterAction, D::Error> {
    ClusterAction::deserialize(deserializer).map(|action| carried_by(&action).unwrap_or(action))
}

/// Returns whether the operator accepted the loss of a quorum, for a plan that has only its command line.
pub(crate) fn allows_no_quorum(command: &str) -> bool {
    command.split(' ').any(|word| word == "--allow-no-quorum")
}
