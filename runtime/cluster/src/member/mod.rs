//! Implements the text interface of the control socket: the commands, the status output and the notation of
//! member states.
//!
//! The interface imitates CHMPX, the cluster layer of k2hdkc, which dkc succeeds.
//!
//! *Invariant:* the rendered states are only for display. No decision in the cluster depends on them.

use std::fmt;

use crate::ring::{ActionProgress, MemberAction, Node, ServiceState};

mod command;
#[cfg(test)]
mod tests;
mod text;

pub use command::{BadControlWord, ControlWord};
pub use text::{dump, self_status, status_text, version};

/// A member's state in CHMPX's terms. It combines the ring map with the member's liveness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberState {
    /// Whether the member is in service, according to the ring map.
    pub in_ring: ServiceState,
    /// Whether the reporting node has heard from the member recently. The ring map does not store this.
    pub is_up: bool,
    /// Whether the member is joining or leaving.
    pub action: MemberAction,
    /// The progress of `action`.
    pub operate: ActionProgress,
    /// Whether the process runs but cannot serve, for example because its disk is full. It is displayed as
    /// `[Suspend]`, which in CHMPX means that no server program has attached. It is unrelated to
    /// SUSPENDMERGE.
    pub is_suspended: bool,
}

impl MemberState {
    /// Returns the state of a member. `is_suspended` is false, because the ring map does not record it.
    pub fn of(node: &Node, is_up: bool) -> MemberState {
        let Node { in_ring, action, operate, .. } = *node;
        MemberState { in_ring, is_up, action, operate, is_suspended: false }
    }

    /// Returns CHMPX's status code. Its masks are 0x1 (live), 0x30 (ring), 0x300 (action), 0x3000 (operate)
    /// and 0x10000 (suspend).
    pub fn code(&self) -> u32 {
        let ring = match self.in_ring {
            ServiceState::ServiceOut => 0x10,
            ServiceState::ServiceIn => 0x20,
        };
        let action = match self.action {
            MemberAction::None => 0,
            MemberAction::Add => 0x100,
            MemberAction::Delete => 0x200,
        };
        let operate = match self.operate {
            ActionProgress::Nothing => 0,
            ActionProgress::Pending => 0x1000,
            ActionProgress::Doing => 0x2000,
            ActionProgress::Done => 0x3000,
        };
        u32::from(self.is_up) | ring | action | operate | if self.is_suspended { 0x1_0000 } else { 0 }
    }

    /// Returns whether CHMPX's table of valid states contains this combination.
    ///
    /// The table has no entry for a member that is down while it is added or while its data is copied away,
    /// because CHMPX evicts such a member. dkc keeps it, and the label NOT SAFE shows that a merge is waiting
    /// for it.
    pub(crate) fn is_safe(&self) -> bool {
        use ActionProgress as O;
        use MemberAction as A;
        match (self.in_ring, self.is_up, self.action, self.operate) {
            (ServiceState::ServiceOut, _, action, operate) => (action, operate) == (A::None, O::Nothing),
            (ServiceState::ServiceIn, true, A::None, _) => true,
            (ServiceState::ServiceIn, true, A::Add | A::Delete, operate) => operate != O::Nothing,
            (ServiceState::ServiceIn, false, A::None, operate) => operate == O::Nothing,
            (ServiceState::ServiceIn, false, A::Delete, operate) => matches!(operate, O::Pending | O::Done),
            (ServiceState::ServiceIn, false, A::Add, _) => false,
        }
    }

    /// Formats the state with its code, such as `0x21(SAFE -> [SERVICE IN][UP][n/a][Nothing][NoSuspend])`.
    pub fn with_code(&self) -> String {
        let safe = if self.is_safe() { "SAFE" } else { "NOT SAFE" };
        format!("{:#x}({safe} -> {})", self.code(), self.labels().concat())
    }

    fn labels(&self) -> [String; 5] {
        let live = if self.is_up { "[UP]" } else { "[DOWN]" };
        let suspend = if self.is_suspended { "[Suspend]" } else { "[NoSuspend]" };
        [
            self.in_ring.to_string(),
            live.into(),
            self.action.to_string(),
            self.operate.to_string(),
            suspend.into(),
        ]
    }
}

/// Formats the state as, for example, `[SERVICE IN] [UP] [n/a] [Nothing] [NoSuspend]`.
impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.labels().join(" "))
    }
}
