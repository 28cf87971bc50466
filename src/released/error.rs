//! The released form of a command's error.

use std::fmt;

use dkc_archive::ArchiveError;
use dkc_inventory::edit::EditError;
use dkc_inventory::problem::Problem;
use dkc_inventory::yaml::YamlError;

pub use crate::errors::{Code, Exit, Language, codes};
use crate::errors::{CommandError as LiveError, State};
use crate::ui::{Format, Ui};

/// A command's failure. It says what failed (`what`), why (`cause`), which state things are in (`now`), and
/// what to do (`next`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandError {
    pub code: &'static Code,
    pub what: String,
    pub cause: Vec<String>,
    pub now: Option<String>,
    pub next: Option<String>,
    pub exit: Exit,
    /// Whether to print nothing.
    pub is_silent: bool,
}

impl CommandError {
    pub(super) fn of(error: LiveError) -> CommandError {
        let LiveError { code, what, cause, now, next, exit, is_silent } = error;
        let now = now.as_ref().map(State::to_string);
        CommandError { code, what, cause, now, next: next.text(), exit, is_silent }
    }

    pub(super) fn live(&self) -> LiveError {
        let CommandError { code, what, cause, now, next, exit, is_silent } = self.clone();
        let now = now.map(State::Described);
        LiveError { code, what, cause, now, next: next.into_iter().collect(), exit, is_silent }
    }

    pub fn new(code: &'static Code, message: impl Into<String>) -> CommandError {
        CommandError::of(LiveError::new(code, message))
    }

    pub fn silent(exit: Exit) -> CommandError {
        CommandError::of(LiveError::silent(exit))
    }

    pub fn bug(message: impl Into<String>) -> CommandError {
        CommandError::of(LiveError::bug(message))
    }

    pub fn cause(mut self, cause: impl Into<String>) -> CommandError {
        self.cause.push(cause.into());
        self
    }

    pub fn now(self, now: impl Into<String>) -> CommandError {
        CommandError { now: Some(now.into()), ..self }
    }

    pub fn next(self, next: impl Into<String>) -> CommandError {
        CommandError { next: Some(next.into()), ..self }
    }

    pub fn exit(self, exit: Exit) -> CommandError {
        CommandError { exit, ..self }
    }

    pub fn json(&self) -> String {
        self.live().json()
    }
}

pub(super) fn live_result(result: &Result<(), CommandError>) -> Result<(), LiveError> {
    result.as_ref().copied().map_err(CommandError::live)
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.live().fmt(f)
    }
}

impl std::error::Error for CommandError {}

macro_rules! from {
    ($($source:ty),*) => {$(
        impl From<$source> for CommandError {
            fn from(error: $source) -> CommandError {
                CommandError::of(error.into())
            }
        }
    )*};
}

from!(ArchiveError, EditError, Problem, YamlError);

impl Ui {
    #[doc(hidden)]
    pub fn error(&self, error: &CommandError, format: Option<Format>) {
        self.print_error(&error.live(), format);
    }
}
