//! Defines the errors of opening or dropping a replica.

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
    /// Returns whether the data on disk is corrupt, so that retrying cannot help.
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
