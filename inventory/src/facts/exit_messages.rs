//! Reads the messages with which systemd and the supervisor report the end of a daemon.

use crate::facts::observed::{Failure, NodeView};
use crate::wanted::model::NodeName;

/// The prefix of the error message that a daemon prints when it exits.
const DAEMON_ERROR_PREFIX: &str = "dkcd: ";
/// A program that is too old for its data is of an earlier release, and reports that only by these phrases.
const UNKNOWN_FORMAT: [&str; 2] = [", this program knows ", ", which this program cannot read"];

impl Failure {
    pub(crate) fn of(message: &str, node: &NodeName) -> Failure {
        Failure {
            cause: exit_cause(message, node),
            needs_newer_program: UNKNOWN_FORMAT.iter().any(|phrase| message.contains(phrase)),
        }
    }
}

/// Extracts the daemon's own exit message from the supervisor's `message`, and shortens paths in the node's
/// directory. If the daemon printed no exit message, it returns the supervisor's text.
fn exit_cause(message: &str, node: &NodeName) -> String {
    let daemon_error = message.split_once(DAEMON_ERROR_PREFIX).map(|(_, daemon_error)| daemon_error);
    let daemon_error =
        daemon_error.or_else(|| message.split_once("exit-code: ").map(|(_, daemon_error)| daemon_error));
    let Some(daemon_error) = daemon_error else { return without_log_line(message).to_owned() };
    // These two messages have the daemon's text in parentheses.
    let daemon_error = if message.starts_with("systemd") {
        daemon_error.strip_suffix(')').unwrap_or(daemon_error)
    } else {
        daemon_error.rsplit_once("), restarted ").map_or(daemon_error, |(text, _)| text)
    };
    let directory = format!("/{node}/");
    let text = daemon_error.split(' ').map(|word| word.split_once(&directory).map_or(word, |(_, file)| file));
    text.collect::<Vec<_>>().join(" ")
}

/// Removes a trailing log line from a message such as `signal: 9 (SIGKILL): 2026-12-24T03:59:41Z INFO
/// connected …`. The last log line is not the cause of the exit.
fn without_log_line(reason: &str) -> &str {
    let is_logged = |rest: &str| {
        let year = rest.split('-').next().unwrap_or_default();
        rest.starts_with("{\"") || (year.len() == 4 && year.parse::<u16>().is_ok())
    };
    let mut ends = reason.match_indices(": ").map(|(at, _)| at);
    ends.find(|at| is_logged(&reason[at + 2..])).map_or(reason, |at| &reason[..at])
}

impl NodeView {
    /// Returns why the node's previous process has ended.
    pub(crate) fn last_end_reason(&self) -> Option<&str> {
        self.last_end.as_deref().map(without_log_line)
    }

    /// Returns whether that process has ended with an error of its own.
    pub(crate) fn has_exited_with_error(&self) -> bool {
        self.last_end.as_ref().is_some_and(|reason| reason.contains(DAEMON_ERROR_PREFIX))
    }
}
