//! Collects what the running command has changed, and decides whether its error may say "nothing changed".
//!
//! The code that builds an error knows only its own part of the command. The evidence therefore comes from
//! the places where changes leave the shell: the inventory's file, the steps of a plan, a control socket and
//! the load generator. It is kept per task, so each job of the web page has its own.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::CommandError;

/// The state after a failure, which is printed after `now:`.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum State {
    /// The code that failed has changed nothing. [`with_changes`] corrects that for the whole command.
    #[display("nothing changed")]
    Unchanged,
    /// The same, with a further fact.
    #[display("{}; {_0}", State::Unchanged)]
    UnchangedAnd(String),
    Described(String),
}

impl<T: Into<String>> From<T> for State {
    fn from(text: T) -> State {
        State::Described(text.into())
    }
}

/// A kind of change that a command has made or begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    /// The steps of a plan have begun.
    Steps,
    /// A request that can change a cluster was sent.
    Write,
    /// The inventory was saved with more than new host keys.
    Inventory,
    HostKeys,
    BackupDeleted,
}

impl Change {
    fn describe(self) -> &'static str {
        match self {
            Change::Steps => "earlier steps of this command have run",
            Change::Write => "writes were sent, and may have been applied",
            Change::Inventory => "the inventory was changed",
            Change::HostKeys => "host keys were pinned",
            Change::BackupDeleted => "backups were deleted",
        }
    }
}

tokio::task_local! {
    /// How often the running command has made each kind of change.
    static CHANGES: RefCell<BTreeMap<Change, u64>>;
}

/// Runs a command, which starts without changes.
pub(crate) fn track_changes<T>(command: impl Future<Output = T>) -> impl Future<Output = T> {
    // A command's future is large, and the box keeps its copies off the stack.
    CHANGES.scope(RefCell::default(), Box::pin(command))
}

/// Records a change. Call it before the change begins, because Ctrl-C can end a command at any `await`.
pub(crate) fn note(change: Change) {
    let _ = CHANGES.try_with(|changes| *changes.borrow_mut().entry(change).or_default() += 1);
}

/// Takes back one call of [`note`], because a reply has proved that it had no effect.
pub(crate) fn retract(change: Change) {
    let _ = CHANGES.try_with(|changes| {
        changes.borrow_mut().entry(change).and_modify(|count| *count = count.saturating_sub(1));
    });
}

/// Returns the changes of the running command.
pub(crate) fn recorded() -> Vec<Change> {
    let recorded_changes = CHANGES.try_with(|changes| {
        changes.borrow().iter().filter(|(_, count)| **count > 0).map(|(change, _)| *change).collect()
    });
    recorded_changes.unwrap_or_default()
}

/// Replaces an error's "nothing changed" with the changes that the running command has made.
pub(crate) fn with_changes(error: &CommandError) -> CommandError {
    let rest = match &error.now {
        Some(State::Unchanged) => String::new(),
        Some(State::UnchangedAnd(fact)) => format!("; {fact}"),
        Some(State::Described(_)) | None => return error.clone(),
    };
    let state = match recorded().as_slice() {
        [] => return error.clone(),
        [Change::HostKeys] => format!("{}, except that {}", State::Unchanged, Change::HostKeys.describe()),
        recorded_changes => {
            recorded_changes.iter().map(|change| change.describe()).collect::<Vec<_>>().join("; ")
        }
    };
    error.clone().now(state + &rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::codes;

    fn state(claimed: impl Into<State>) -> String {
        with_changes(&CommandError::new(&codes::INTERRUPTED, "interrupted").now(claimed))
            .now
            .unwrap()
            .to_string()
    }

    #[tokio::test]
    async fn an_error_says_nothing_changed_only_without_evidence_of_a_change() {
        track_changes(async {
            note(Change::Write);
            retract(Change::Write);
            assert_eq!(state(State::Unchanged), "nothing changed");
            note(Change::HostKeys);
            assert_eq!(state(State::Unchanged), "nothing changed, except that host keys were pinned");
            (0..2).for_each(|_| note(Change::Write));
            retract(Change::Write);
            assert_eq!(
                state(State::UnchangedAnd("generation 3 is intact".into())),
                "writes were sent, and may have been applied; host keys were pinned; generation 3 is intact"
            );
            assert_eq!(state("no steps completed"), "no steps completed");
        })
        .await;
        assert_eq!(
            track_changes(async { state(State::Unchanged) }).await,
            "nothing changed",
            "the next command"
        );
    }
}
