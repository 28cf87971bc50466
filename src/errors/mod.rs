//! Defines the error that a failed command returns, and the table of exit statuses. The `ui` module prints
//! the errors.
//!
//! *Invariant:* every error has a stable id from [`codes`], which `explain` describes in two languages.

mod advice;
mod archive;
pub(crate) mod changes;
pub(crate) mod codes;
mod language;
pub(crate) mod remedy;

use std::fmt;

use dkc_inventory::edit::EditError;
use dkc_inventory::planning::PlanRefusals;
use dkc_inventory::problem::{Problem, ProblemKind};
use dkc_inventory::yaml::YamlError;

pub(crate) use advice::Advice;
pub(crate) use changes::State;
pub(crate) use codes::Code;
pub(crate) use language::Language;

/// The exit statuses of `dkc`. They are part of the contract with scripts and never change their meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Exit {
    Done = 0,
    Failed = 1,
    Usage = 2,
    Unknown = 3,
    Refused = 4,
    NotConfirmed = 5,
    Busy = 6,
    Unreachable = 7,
    PartlyApplied = 8,
    OutcomeUnknown = 9,
    Pending = 10,
    Degraded = 20,
    NotServing = 21,
    StatusUnknown = 22,
    Bug = 70,
    Interrupted = 130,
}

impl Exit {
    /// Every exit status, in order of its number.
    pub const ALL: [Exit; 16] = [
        Exit::Done,
        Exit::Failed,
        Exit::Usage,
        Exit::Unknown,
        Exit::Refused,
        Exit::NotConfirmed,
        Exit::Busy,
        Exit::Unreachable,
        Exit::PartlyApplied,
        Exit::OutcomeUnknown,
        Exit::Pending,
        Exit::Degraded,
        Exit::NotServing,
        Exit::StatusUnknown,
        Exit::Bug,
        Exit::Interrupted,
    ];

    pub fn number(self) -> u8 {
        self as u8
    }

    /// Describes the status in English, for help and man pages.
    pub fn meaning(self) -> &'static str {
        match self {
            Exit::Done => "done, or nothing to do",
            Exit::Failed => "failed; the cause is printed",
            Exit::Usage => "invalid command line",
            Exit::Unknown => "unknown name or invalid inventory",
            Exit::Refused => "refused by a safety rule; nothing changed",
            Exit::NotConfirmed => "confirmation required or declined; nothing changed",
            Exit::Busy => "lock held or plan stale; nothing changed",
            Exit::Unreachable => "host unreachable, login refused, or host key not trusted",
            Exit::PartlyApplied => "partly applied; continue with resume",
            Exit::OutcomeUnknown => "outcome unknown",
            Exit::Pending => "changes pending (--dry-run --exit-code)",
            Exit::Degraded => "status: degraded",
            Exit::NotServing => "status: not serving",
            Exit::StatusUnknown => "status: unknown",
            Exit::Bug => "a bug in dkc",
            Exit::Interrupted => "interrupted",
        }
    }

    fn japanese(self) -> &'static str {
        match self {
            Exit::Done => "完了、または実行すべきことがない",
            Exit::Failed => "失敗。原因が表示されます",
            Exit::Usage => "コマンドラインが不正",
            Exit::Unknown => "未登録の名前、または不正なインベントリ",
            Exit::Refused => "安全規則による拒否。何も変更されていません",
            Exit::NotConfirmed => "確認が必要、または確認で中止。何も変更されていません",
            Exit::Busy => "ロック中、または計画が古い。何も変更されていません",
            Exit::Unreachable => "ホストに到達できない、ログイン拒否、またはホスト鍵が未承認",
            Exit::PartlyApplied => "一部のみ適用済み。resume で続行できます",
            Exit::OutcomeUnknown => "結果が不明",
            Exit::Pending => "未適用の変更あり (--dry-run --exit-code)",
            Exit::Degraded => "status: degraded",
            Exit::NotServing => "status: 応答できない状態",
            Exit::StatusUnknown => "status: unknown",
            Exit::Bug => "dkc の不具合",
            Exit::Interrupted => "中断された",
        }
    }

    /// Describes the status in the given language, for `explain` and the book.
    pub(crate) fn meaning_in(self, language: Language) -> &'static str {
        match language {
            Language::English => self.meaning(),
            Language::Japanese => self.japanese(),
        }
    }
}

/// A command's failure. It says what failed (`what`), why (`cause`), which state things are in (`now`), and
/// what to do (`next`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandError {
    pub code: &'static Code,
    pub what: String,
    pub cause: Vec<String>,
    pub now: Option<State>,
    pub next: Advice,
    pub exit: Exit,
    /// Whether to print nothing, because the exit status suffices (`status --quiet`) or the output was
    /// already printed.
    pub is_silent: bool,
}

impl CommandError {
    pub fn new(code: &'static Code, message: impl Into<String>) -> CommandError {
        CommandError {
            code,
            what: message.into(),
            cause: Vec::new(),
            now: None,
            next: Advice::default(),
            exit: code.exit,
            is_silent: false,
        }
    }

    /// Creates an error that only sets the exit status, for a command that has already printed its output.
    pub fn silent(exit: Exit) -> CommandError {
        CommandError {
            exit,
            is_silent: true,
            ..CommandError::new(&codes::SEE_OUTPUT, "see the output above")
        }
    }

    /// Creates an error for a failure that has changed nothing.
    pub(crate) fn unchanged(code: &'static Code, message: impl Into<String>) -> CommandError {
        CommandError::new(code, message).now_unchanged()
    }

    /// Creates an error for an invalid command line.
    pub(crate) fn usage(message: impl Into<String>) -> CommandError {
        CommandError::new(&codes::USAGE, message)
    }

    /// Creates an error for a planner's refusal. `command` is the verb and its target.
    pub(crate) fn refused(command: &str, refusals: &PlanRefusals) -> CommandError {
        CommandError::from(refusals.problem(command)).next(Advice::from_iter(refusals.advice_with_remedies()))
    }

    /// Creates an error for a bug in dkc, such as a broken invariant.
    pub fn bug(message: impl Into<String>) -> CommandError {
        CommandError::new(&codes::BUG, message)
    }

    /// Adds a cause. An error can have several, such as one per host.
    pub fn cause(mut self, cause: impl Into<String>) -> CommandError {
        self.cause.push(cause.into());
        self
    }

    /// Adds several causes.
    pub(crate) fn causes(mut self, causes: impl IntoIterator<Item = String>) -> CommandError {
        self.cause.extend(causes);
        self
    }

    /// Declares that the caller has changed nothing. The session corrects that if the command has changed
    /// something before.
    pub(crate) fn now_unchanged(self) -> CommandError {
        self.now(State::Unchanged)
    }

    /// Sets the description of the state after the failure.
    pub fn now(mut self, now: impl Into<State>) -> CommandError {
        self.now = Some(now.into());
        self
    }

    /// Sets the advice for the operator, which is printed after `try:`. A line that tells how to change or
    /// repeat the command should come from the module `remedy`.
    pub fn next(mut self, next: impl Into<Advice>) -> CommandError {
        self.next = next.into();
        self
    }

    /// Adds advice below the present advice.
    pub fn also(mut self, next: impl Into<Advice>) -> CommandError {
        self.next = self.next.and(next);
        self
    }

    /// Turns an interruption into success, for a command that runs until Ctrl-C. Other errors stay errors.
    pub(crate) fn ignore_interruption(self) -> Result<(), CommandError> {
        if self.code == &codes::INTERRUPTED { Ok(()) } else { Err(self) }
    }

    /// Returns whether the operator has declined or interrupted the command, which needs no advice.
    pub(crate) fn is_operator_abort(&self) -> bool {
        [&codes::DECLINED, &codes::INTERRUPTED].contains(&self.code)
    }

    /// Renders the error as one line of JSON, for scripts.
    pub fn json(&self) -> String {
        let document = serde_json::json!({
            "id": self.code.to_string(),
            "what": self.what,
            "cause": self.cause,
            "now": self.now.as_ref().map(State::to_string),
            "try": self.next.text(),
            "exit": self.exit.number(),
        });
        document.to_string()
    }

    pub fn exit(mut self, exit: Exit) -> CommandError {
        self.exit = exit;
        self
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error[{}]: {}", self.code, indent(&self.what))?;
        for cause in &self.cause {
            write!(f, "\n  cause: {}", indent(cause))?;
        }
        if let Some(now) = &self.now {
            write!(f, "\n  now:   {}", indent(&now.to_string()))?;
        }
        if let Some(next) = self.next.text() {
            write!(f, "\n  try:   {}", indent(&next))?;
        }
        Ok(())
    }
}

impl std::error::Error for CommandError {}

/// Converts a refusal by the pure crates. They have no side effects, so nothing has changed.
impl From<Problem> for CommandError {
    fn from(problem: Problem) -> CommandError {
        let Some(code) = codes::find(problem.code) else {
            return CommandError::bug(format!("{} is not in the registry: {}", problem.code, problem.what));
        };
        let exit = match problem.kind {
            ProblemKind::Usage => Exit::Usage,
            ProblemKind::UnknownName => Exit::Unknown,
            ProblemKind::Refused => Exit::Refused,
            ProblemKind::Stale => Exit::Busy,
            ProblemKind::Unreachable => Exit::Unreachable,
        };
        let error = CommandError { cause: problem.cause, exit, ..CommandError::new(code, problem.what) };
        error.now_unchanged().next(Advice::from_iter(problem.advice))
    }
}

impl From<EditError> for CommandError {
    fn from(error: EditError) -> CommandError {
        CommandError::from(error.problem()).next(Advice::from_iter(error.advice()))
    }
}

impl From<YamlError> for CommandError {
    fn from(error: YamlError) -> CommandError {
        error.problem().into()
    }
}

/// Indents later lines to align with the first one's text.
fn indent(text: &str) -> String {
    text.trim_end().replace('\n', "\n         ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_shows_the_problem_cause_current_state_and_next_step() {
        let error = CommandError::new(&codes::LOCK_HELD, "the inventory is being changed")
            .cause("deploy by dkc@admin")
            .now_unchanged()
            .next("wait, then type the command again");
        assert_eq!(
            error.to_string(),
            "error[DKC-E0810]: the inventory is being changed\n  cause: deploy by dkc@admin\n  \
             now:   nothing changed\n  try:   wait, then type the command again"
        );
    }

    #[test]
    fn every_exit_status_has_its_own_number_and_meaning() {
        let numbers: std::collections::BTreeSet<u8> = Exit::ALL.iter().map(|e| e.number()).collect();
        assert_eq!(numbers.len(), Exit::ALL.len());
        for language in [Language::English, Language::Japanese] {
            let meanings: std::collections::BTreeSet<&str> =
                Exit::ALL.iter().map(|e| e.meaning_in(language)).collect();
            assert_eq!(meanings.len(), Exit::ALL.len(), "{language:?}");
        }
    }
}
