//! The text commands with which a slave restarts in place, keeping its ports and connections. Slaves of 0.3.0
//! and earlier refuse them.

use derive_more::Display;

/// The reply to [`RestartProgress::BEGIN`] and [`RestartProgress::QUERY`].
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub enum RestartProgress {
    /// No restart is under way, and the last one, if any, has succeeded.
    #[display("serving")]
    Serving,
    /// The slave is testing the new program or handing over to it.
    #[display("restarting")]
    Restarting,
    /// For this reason, the restart needs a stop and a start.
    #[display("declined: {_0}")]
    Declined(String),
    /// For this reason, the new program did not start. The old one serves with its old configuration.
    #[display("failed: {_0}")]
    Failed(String),
}

impl RestartProgress {
    /// The command that begins a restart. It does not wait for the result.
    pub const BEGIN: &str = "RESTART";
    /// The command that asks for the progress. Nothing answers at the moment when the program is replaced.
    pub const QUERY: &str = "RESTARTSTATUS";

    /// Parses a reply. Returns `None` for any other text.
    pub fn parse(text: &str) -> Option<RestartProgress> {
        match text.trim().split_once(": ").unwrap_or((text.trim(), "")) {
            ("serving", _) => Some(RestartProgress::Serving),
            ("restarting", _) => Some(RestartProgress::Restarting),
            ("declined", reason) => Some(RestartProgress::Declined(reason.to_owned())),
            ("failed", reason) => Some(RestartProgress::Failed(reason.to_owned())),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RestartProgress::{self, Declined, Failed, Restarting, Serving};

    #[test]
    fn every_reply_is_read_back_and_the_refusal_of_an_old_slave_is_not() {
        for progress in [Serving, Restarting, Declined("a: b".into()), Failed("c".into())] {
            assert_eq!(RestartProgress::parse(&format!("{progress}\n")), Some(progress));
        }
        assert_eq!(RestartProgress::parse("ERROR: a slave does not know RESTART"), None);
    }
}
