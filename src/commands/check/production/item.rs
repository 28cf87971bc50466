//! Defines an item of the checklist, which becomes a finding once it has a topic and a host.
//!
//! *Invariant:* an item that has not passed has advice, in the form `TASK: COMMAND, then COMMAND`. The task
//! is optional. Advice that begins with `on ` is for a host's own shell, and all other commands are dkc's.

use dkc_base::ids::ClusterName;
use dkc_inventory::check::Grade;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Item {
    pub grade: Grade,
    pub what: String,
    pub advice: Option<String>,
}

impl Item {
    pub(crate) fn ok(what: impl Into<String>) -> Item {
        Item { grade: Grade::Ok, what: what.into(), advice: None }
    }

    pub(crate) fn warn(what: impl Into<String>, advice: impl Into<String>) -> Item {
        Item { grade: Grade::Warn, what: what.into(), advice: Some(advice.into()) }
    }

    pub(crate) fn fail(what: impl Into<String>, advice: impl Into<String>) -> Item {
        Item { grade: Grade::Fail, ..Item::warn(what, advice) }
    }

    /// Reports a question that only the operator can answer. As a failure, it could never be fixed.
    pub(crate) fn unknown(question: impl AsRef<str>, advice: impl Into<String>) -> Item {
        Item::warn(format!("dkc cannot know {}", question.as_ref()), advice)
    }

    /// Reports that a node or host has not given the evidence for a topic.
    pub(crate) fn unanswered(cluster: &ClusterName) -> Item {
        Item::fail("not checked, because there was no answer", format!("status -n {cluster}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Item {
        /// Asserts the grade and a part of the text or advice, and that dkc accepts each advised command.
        #[track_caller]
        pub(crate) fn assert(&self, grade: Grade, text: &str) {
            let advice = self.advice.as_deref().unwrap_or_default();
            assert!(self.grade == grade && (self.what.contains(text) || advice.contains(text)), "{self:?}");
            assert_eq!(advice.is_empty(), grade == Grade::Ok, "{self:?}");
            if !advice.is_empty() && !advice.starts_with("on ") {
                for command in advice.rsplit(": ").next().unwrap().split(", then ") {
                    let parsed = crate::line::cli::parse_line(&shlex::split(command).unwrap());
                    assert_eq!(parsed.err().map(|error| error.to_string()), None, "{command}");
                }
            }
        }
    }

    #[test]
    fn missing_evidence_fails() {
        Item::unanswered(&"c0".parse().unwrap()).assert(Grade::Fail, "not checked");
    }
}
