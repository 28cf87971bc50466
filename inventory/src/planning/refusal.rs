//! Defines the error types with which planners refuse a command.
//!
//! Each refusal is constructed next to the rule that raises it. Planners collect the refusals of all hosts
//! and report them together, so that the operator can fix everything in one round.

use dkc_base::ids::HostAddress;
use dkc_base::text::join;

use super::Operation;
use crate::facts::observed::Silence;
use crate::wording::error_ids;
use crate::wording::problem::{Problem, ProblemKind};
use crate::wording::remedy::Advice;

/// One reason not to make or carry out a plan. A refusal means that nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    code: &'static str,
    kind: ProblemKind,
    message: Box<str>,
    reason: Option<&'static str>,
    pub(super) advice: Vec<Advice>,
    /// For an unreachable host, its address and the error message of ssh.
    pub(super) silence: Option<Box<(HostAddress, String)>>,
}

impl Refusal {
    pub(crate) fn new(code: &'static str, message: String) -> Refusal {
        Refusal {
            code,
            kind: ProblemKind::Refused,
            message: message.into(),
            reason: None,
            advice: Vec::new(),
            silence: None,
        }
    }

    pub(super) fn of_kind(self, kind: ProblemKind) -> Refusal {
        Refusal { kind, ..self }
    }

    /// Adds the rationale, for a refusal whose message does not state it.
    pub(super) fn because(self, reason: &'static str) -> Refusal {
        Refusal { reason: Some(reason), ..self }
    }

    pub(super) fn advise(self, advice: impl IntoIterator<Item = String>) -> Refusal {
        self.offer(advice.into_iter().map(Advice::from))
    }

    /// Sets advice whose lines may have remedies.
    pub(super) fn offer(self, advice: impl IntoIterator<Item = Advice>) -> Refusal {
        Refusal { advice: advice.into_iter().collect(), ..self }
    }

    pub(crate) fn silent(host: &HostAddress, kind: Silence, message: &str) -> Refusal {
        let code = match kind {
            Silence::Unreachable => error_ids::UNREACHABLE,
            Silence::Timeout | Silence::Hangs => error_ids::HOST_TIMEOUT,
            Silence::Login => error_ids::LOGIN,
            Silence::HostKeyUnknown => error_ids::HOST_KEY_UNKNOWN,
            Silence::HostKeyChanged => error_ids::HOST_KEY_CHANGED,
            Silence::Other => error_ids::HOST_TROUBLE,
        };
        let refusal = Refusal::new(code, format!("{host}: {message}")).advise(silent_advice(host, kind));
        Refusal {
            kind: ProblemKind::Unreachable,
            silence: Some(Box::new((host.clone(), message.into()))),
            ..refusal
        }
    }

    /// Returns the kind of problem, which decides the exit status.
    pub fn kind(&self) -> ProblemKind {
        self.kind
    }

    /// Returns the error code, which `explain CODE` documents. Codes are stable and never reused.
    pub fn code(&self) -> &'static str {
        self.code
    }

    /// Returns the suggested commands or tasks, one per line.
    pub fn advice(&self) -> Vec<String> {
        self.advice.iter().map(|line| line.text.clone()).collect()
    }
}

fn silent_advice(host: &HostAddress, kind: Silence) -> Vec<String> {
    match kind {
        Silence::Unreachable | Silence::Timeout | Silence::Hangs => vec![format!("check host {host}")],
        Silence::Login => vec![format!("modify host --user USER {host}, or install your key: ssh-copy-id")],
        Silence::HostKeyUnknown => {
            vec![format!("modify host --host-key SHA256:… {host}"), format!("or: trust update {host}")]
        }
        Silence::HostKeyChanged => {
            vec![format!("find out why it changed; if the new key is right: trust update {host}")]
        }
        Silence::Other => vec![format!("check host {host}")],
    }
}

/// The error of a planner: one or more reasons to refuse a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", join(.reasons, "; "))]
pub struct PlanRefusals {
    /// The refusals of all hosts, without duplicates. Never empty.
    pub reasons: Vec<Refusal>,
    /// Alternative commands that would carry out part of the request.
    pub instead: Vec<String>,
}

impl From<Refusal> for PlanRefusals {
    fn from(reason: Refusal) -> Self {
        PlanRefusals { reasons: vec![reason], instead: Vec::new() }
    }
}

impl PlanRefusals {
    pub(super) fn unless_empty(reasons: Vec<Refusal>) -> Result<(), PlanRefusals> {
        if reasons.is_empty() {
            Ok(())
        } else {
            Err(PlanRefusals { reasons: without_duplicates(reasons), instead: Vec::new() })
        }
    }

    /// Suggests `--allow-silent` if unreachable hosts are the only reason. Only commands with that flag call
    /// this.
    pub(super) fn with_silent_hint(mut self, operation: &Operation) -> PlanRefusals {
        if self.kind() == ProblemKind::Unreachable {
            self.instead.push(format!("or without these hosts: {} --allow-silent", operation.command));
        }
        self
    }

    /// Returns the most informative reason: the first that is not an unreachable host, or else the first of
    /// all.
    fn main_reason(&self) -> &Refusal {
        let loud = self.reasons.iter().find(|r| r.kind() != ProblemKind::Unreachable);
        loud.unwrap_or(&self.reasons[0])
    }

    /// Returns the kind of the most informative reason.
    pub fn kind(&self) -> ProblemKind {
        self.main_reason().kind()
    }

    /// Combines all reasons into one problem. `command` is the verb and its target.
    pub fn problem(&self, command: &str) -> Problem {
        let (what, mut cause) = match self.reasons.as_slice() {
            [one] => (format!("{command}: {one}"), Vec::new()),
            several => {
                let what = format!("{command}: refused for {} reasons", several.len());
                (what, several.iter().map(Refusal::to_string).collect())
            }
        };
        cause.extend(self.reasons.iter().filter_map(|reason| reason.reason.map(String::from)));
        Problem {
            code: self.main_reason().code(),
            kind: self.kind(),
            what,
            cause: without_duplicates(cause),
            advice: self.advice_with_remedies().into_iter().map(|line| line.text).collect(),
        }
    }

    /// Returns the advice of all reasons and then the alternatives, each line once.
    pub fn advice_with_remedies(&self) -> Vec<Advice> {
        let mut kept: Vec<Advice> = Vec::new();
        let of_reasons = self.reasons.iter().flat_map(|reason| reason.advice.clone());
        for line in of_reasons.chain(self.instead.iter().map(Advice::from)) {
            match kept.iter_mut().find(|earlier| earlier.text == line.text) {
                Some(earlier) => earlier.remedy = line.remedy.or(earlier.remedy.take()),
                None => kept.push(line),
            }
        }
        kept
    }
}

/// Removes repeated items and keeps the order. An unreachable host is thus reported once even if it has
/// several nodes, and so is a problem that many hosts share.
fn without_duplicates<T: PartialEq>(items: Vec<T>) -> Vec<T> {
    let mut kept = Vec::new();
    for item in items {
        if !kept.contains(&item) {
            kept.push(item);
        }
    }
    kept
}
