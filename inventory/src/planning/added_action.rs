//! Continues the released enum `ClusterAction`, which cannot gain a variant.
//!
//! A step carries an added action in a `TakeOver` of the nil operation. No operation has that id, so a shell
//! of 0.3.0 can read the journal, and changes nothing if it resumes the step.

use serde::{Deserialize, Serialize};

use crate::twins::MovedNamespace;

/// An action on the cluster that release 0.3.0 lacks. Like every action, it is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddedAction {
    /// Orders the servers to move a namespace to its twin.
    StartMove(MovedNamespace),
    /// Waits until the twin serves, and the old copy is removed.
    WaitMove(MovedNamespace),
    /// Ends a move before its switch, and waits until the new copy is removed.
    AbortMove(MovedNamespace),
}

impl AddedAction {
    /// Returns the move that the action concerns.
    pub fn moved(&self) -> &MovedNamespace {
        let (AddedAction::StartMove(moved) | AddedAction::WaitMove(moved) | AddedAction::AbortMove(moved)) =
            self;
        moved
    }

    pub(super) fn describe(&self) -> String {
        let MovedNamespace { from, to } = self.moved();
        match self {
            AddedAction::StartMove(_) => format!("start to copy {from} to {to}"),
            AddedAction::WaitMove(_) => format!("wait until {to} serves"),
            AddedAction::AbortMove(_) => format!("stop copying {from}, and remove the copy in {to}"),
        }
    }
}
