//! Why a replica, of a tablet or of the meta group, cannot be opened or dropped.

use dkc_raft::GroupError;
use dkc_raft::election::vote_floor::VoteFloorError;
use dkc_raft::machine::MachineError;
use dkc_storage::StorageError;

#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error(transparent)]
    VoteFloor(#[from] VoteFloorError),
}

impl ReplicaError {
    /// As `StorageError::is_damage`.
    pub fn is_damage(&self) -> bool {
        match self {
            ReplicaError::Machine(MachineError::Storage(error)) | ReplicaError::Storage(error) => {
                error.is_damage()
            }
            ReplicaError::Machine(MachineError::Codec { .. } | MachineError::Meta { .. }) => true,
            ReplicaError::VoteFloor(error) => !matches!(error, VoteFloorError::Read(_)),
            ReplicaError::Machine(MachineError::Voters { .. } | MachineError::Entry(_))
            | ReplicaError::Group(_) => false,
        }
    }
}
