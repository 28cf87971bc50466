//! A reason to refuse a plan. Each is built beside its rule. Those of all hosts are collected and reported
//! together, so one round of repairs is enough.

use dkc_core::ids::HostAddress;

use super::Operation;
use crate::observed::Silence;
use crate::problem::{Problem, ProblemKind};

/// A reason not to make a plan, or not to carry it out. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct Refusal {
    code: &'static str,
    kind: ProblemKind,
    what: Box<str>,
    reason: Option<&'static str>,
    advice: Vec<String>,
    /// The host, if it did not answer, and what ssh said.
    pub(super) silence: Option<Box<(HostAddress, String)>>,
}

impl Refusal {
    pub(crate) fn new(code: &'static str, what: String) -> Refusal {
        Refusal {
            code,
            kind: ProblemKind::Refused,
            what: what.into(),
            reason: None,
            advice: Vec::new(),
            silence: None,
        }
    }

    pub(super) fn of_kind(self, kind: ProblemKind) -> Refusal {
        Refusal { kind, ..self }
    }

    /// The rationale, if the message itself does not state it.
    pub(super) fn because(self, reason: &'static str) -> Refusal {
        Refusal { reason: Some(reason), ..self }
    }

    pub(super) fn advise(self, advice: impl IntoIterator<Item = String>) -> Refusal {
        Refusal { advice: advice.into_iter().collect(), ..self }
    }

    pub(crate) fn silent(host: &HostAddress, kind: Silence, message: &str) -> Refusal {
        let code = match kind {
            Silence::Unreachable => "DKC-E0701",
            Silence::Timeout | Silence::Hangs => "DKC-E0702",
            Silence::Login => "DKC-E0703",
            Silence::HostKeyUnknown => "DKC-E0704",
            Silence::HostKeyChanged => "DKC-E0705",
            Silence::Other => "DKC-E0706",
        };
        let refusal = Refusal::new(code, format!("{host}: {message}")).advise(silent_advice(host, kind));
        Refusal {
            kind: ProblemKind::Unreachable,
            silence: Some(Box::new((host.clone(), message.into()))),
            ..refusal
        }
    }

    /// Decides the exit status.
    pub fn kind(&self) -> ProblemKind {
        self.kind
    }

    /// Stable: `explain CODE` finds it, and it is never reused.
    pub fn code(&self) -> &'static str {
        self.code
    }

    /// Commands or tasks, one line each.
    pub fn advice(&self) -> Vec<String> {
        self.advice.clone()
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

/// At least one reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .reasons.iter().map(|r| r.to_string()).collect::<Vec<_>>().join("; "))]
pub struct Refused {
    /// Of all hosts, without duplicates; never empty.
    pub reasons: Vec<Refusal>,
    /// Commands that would do part of the request.
    pub instead: Vec<String>,
}

impl From<Refusal> for Refused {
    fn from(reason: Refusal) -> Self {
        Refused { reasons: vec![reason], instead: Vec::new() }
    }
}

impl Refused {
    pub(super) fn unless_empty(reasons: Vec<Refusal>) -> Result<(), Refused> {
        if reasons.is_empty() { Ok(()) } else { Err(Refused::of(reasons, Vec::new())) }
    }

    /// For commands with `--allow-silent`: offers it where silent hosts are the only reason.
    pub(super) fn or_without_silent(mut self, operation: &Operation) -> Refused {
        if self.kind() == ProblemKind::Unreachable {
            self.instead.push(format!("or without these hosts: {} --allow-silent", operation.command));
        }
        self
    }

    /// A silent host is one reason, however many nodes it has.
    pub(super) fn of(reasons: Vec<Refusal>, instead: Vec<String>) -> Refused {
        let mut once: Vec<Refusal> = Vec::new();
        for reason in reasons {
            if !once.contains(&reason) {
                once.push(reason);
            }
        }
        Refused { reasons: once, instead }
    }

    /// The first reason other than a silent host, else the first: a rule's refusal tells the operator more.
    fn leading(&self) -> &Refusal {
        let loud = self.reasons.iter().find(|r| r.kind() != ProblemKind::Unreachable);
        loud.unwrap_or(&self.reasons[0])
    }

    /// Of the reason that tells the operator most.
    pub fn kind(&self) -> ProblemKind {
        self.leading().kind()
    }

    /// Combines all reasons into one problem; `command` is the verb and its target.
    pub fn problem(&self, command: &str) -> Problem {
        let what = match self.reasons.as_slice() {
            [one] => format!("{command}: {one}"),
            several => format!("{command}: refused for {} reasons", several.len()),
        };
        let mut cause: Vec<String> = match self.reasons.as_slice() {
            [_] => Vec::new(),
            several => several.iter().map(|r| r.to_string()).collect(),
        };
        let mut advice: Vec<String> = Vec::new();
        for reason in &self.reasons {
            cause.extend(reason.reason.map(String::from));
            advice.extend(reason.advice());
        }
        advice.extend(self.instead.iter().cloned());
        Problem {
            code: self.leading().code(),
            kind: self.kind(),
            what,
            cause: once(cause),
            advice: once(advice),
        }
    }
}

/// Removes repeated lines, keeping the order: problems that many hosts share are printed once.
fn once(lines: Vec<String>) -> Vec<String> {
    let mut seen = std::collections::BTreeSet::new();
    lines.into_iter().filter(|line| seen.insert(line.clone())).collect()
}
