//! Recognises the errors about limits by their texts.
//!
//! Servers use `ERR` in their texts. Replicas store some of them (R1), and the control protocol
//! identifies a [`dkc_kv::Fault`] by its text. The code is therefore replaced when the reply is written.

use std::borrow::Cow;

use crate::refusal::{NO_ROOM, Reason, TOO_LARGE};

/// Precedes the error with which a server has rolled back a transaction.
const ABORTED: &str = "EXECABORT Transaction discarded because of: ";

/// How the messages about limits begin, after their code.
const LIMITS: &[(&str, Reason)] = &[
    ("string exceeds maximum allowed size (value_max_bytes)", Reason::Value),
    ("the value is too large;", Reason::Value),
    ("the value has ", Reason::Value),
    ("the key has ", Reason::Name),
    ("a key has at most ", Reason::Name),
    ("element is too long", Reason::Name),
    ("the write is too long", Reason::Request),
    ("a script has at most ", Reason::Request),
    ("a client tracks at most ", Reason::Request),
    ("the subscriptions of a pair have at most ", Reason::Request),
    ("the answer is too large", Reason::Reply),
    ("the result is too large", Reason::Reply),
    ("the value is too large for a command across slots", Reason::CrossSlot),
    ("the value is too large for ", Reason::Reply),
    ("the script has too large an answer", Reason::Reply),
    ("the script failed: its answer is too large", Reason::Reply),
    ("the operation concerns more elements ", Reason::Work),
    ("the command would load or change more than ", Reason::Work),
    ("a command, script or transaction across slots can ", Reason::Work),
    ("the script writes more than ", Reason::Work),
    ("the script adds more than ", Reason::Work),
    ("the script needs more than ", Reason::Work),
];

impl Reason {
    /// Returns the reason of an error, or `None` if it is no such refusal.
    pub fn of(error: &str) -> Option<Reason> {
        let error = error.strip_prefix(ABORTED).unwrap_or(error);
        if let Some(message) = error.strip_prefix(TOO_LARGE) {
            return Some(limit_of(message).unwrap_or(Reason::Request));
        }
        match error.split_once(' ')? {
            ("ERR", message) => limit_of(message),
            ("OOM", _) if error == NO_ROOM => Some(Reason::Memory),
            ("CROSSSLOT", _) => Some(Reason::CrossSlot),
            _ => None,
        }
    }
}

fn limit_of(message: &str) -> Option<Reason> {
    LIMITS.iter().find(|(start, _)| message.starts_with(start)).map(|(_, reason)| *reason)
}

/// Replaces the code `ERR` if the error is about a limit. An aborted transaction keeps the code `EXECABORT`,
/// on which clients rely, and has the new code in its cause.
pub(crate) fn with_visible_code(error: &str) -> Cow<'_, str> {
    let (before, cause) = error.strip_prefix(ABORTED).map_or(("", error), |cause| (ABORTED, cause));
    match cause.strip_prefix("ERR ").filter(|message| limit_of(message).is_some()) {
        Some(message) => Cow::Owned(format!("{before}{TOO_LARGE}{message}")),
        None => Cow::Borrowed(error),
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::value::FAULTS;
    use dkc_kv::{Fault, OverLimit};

    use super::*;

    #[test]
    fn only_the_faults_of_limits_get_the_new_code() {
        use Fault::{AnswerTooLarge, ElementTooLong, TooLarge, TooManyElements};
        for fault in FAULTS {
            let is_limit = [TooLarge, ElementTooLong, TooManyElements, AnswerTooLarge].contains(&fault);
            let text = fault.to_string();
            let want = if is_limit { text.replacen("ERR ", TOO_LARGE, 1) } else { text.clone() };
            assert_eq!(with_visible_code(&text), want);
            assert_eq!(with_visible_code(&format!("{ABORTED}{text}")), format!("{ABORTED}{want}"));
            assert_eq!(Reason::of(&text).is_some(), is_limit || fault == Fault::CrossSlot, "{text}");
            assert_eq!(Reason::of(&text), Reason::of(&format!("{ABORTED}{want}")));
        }
    }

    #[test]
    fn the_size_checks_of_a_server_are_recognised() {
        let value = OverLimit::Value { bytes: 2, limit_bytes: 1 };
        for (over, reason) in [(OverLimit::Key { bytes: 1 }, Reason::Name), (value, Reason::Value)] {
            assert_eq!(Reason::of(&format!("ERR {over}")), Some(reason));
        }
    }

    #[test]
    fn a_reason_is_its_index_in_the_list_of_all() {
        assert!(Reason::ALL.into_iter().enumerate().all(|(index, reason)| reason as usize == index));
    }
}
