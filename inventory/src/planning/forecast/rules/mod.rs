//! Judges the predicted course of a cluster. Each rule compares one subject with the present, and says
//! nothing about what does not get worse.
//!
//! A loss that the command exists to cause gets an impact line, and the confirmation word if data or replicas
//! are gone for good. A side effect that would stop the cluster is refused.

mod availability;
mod data;
mod disks;
mod followers;
mod identity;
mod planned_absence;
mod programs;
mod quotas;
mod redundancy;

pub(super) use availability::availability_lines;
pub(super) use planned_absence::is_maintenance;

use super::AcceptedRisks;
use super::timeline::Timeline;
use crate::facts::observed::ObservedState;
use crate::planning::{Plan, Refusal};
use crate::wanted::model::Inventory;

/// A rule that every plan must pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// No step touches a node of another cluster that has the same name.
    Identity,
    /// Servers stop only as far as the quorum allows.
    Availability,
    /// Replicas move only while the cluster can bear it, and fewer replicas need the confirmation word.
    Redundancy,
    /// A host or zone that the cluster can no longer lose is named.
    Domains,
    /// Every disk has room for the program, the data and the reserve.
    Disks,
    /// Every program can read its disk and communicate with the others.
    Programs,
    /// Mixed releases are named.
    Releases,
    /// A namespace that exceeds its quota is named, and growth past it needs the confirmation word.
    Quotas,
    /// Deleting data needs the confirmation word.
    Data,
    /// A continuous backup or standby that stops following is named.
    Followers,
}

impl Rule {
    /// All rules, in the order of their impact lines.
    pub const ALL: [Rule; 10] = [
        Rule::Identity,
        Rule::Data,
        Rule::Availability,
        Rule::Redundancy,
        Rule::Domains,
        Rule::Disks,
        Rule::Programs,
        Rule::Releases,
        Rule::Quotas,
        Rule::Followers,
    ];
}

/// The inputs of a rule.
pub(super) struct RuleInputs<'a> {
    pub plan: &'a Plan,
    pub timeline: &'a Timeline,
    pub accepted: AcceptedRisks,
    pub inventory: &'a Inventory,
    pub observed: &'a ObservedState,
}

/// The outcome of all rules for one cluster.
#[derive(Default)]
pub(super) struct Verdict {
    /// The impact lines that come before the planner's own.
    pub headline: Vec<String>,
    /// The impact lines that come after them.
    pub impact: Vec<String>,
    pub needs_word: bool,
    pub refusals: Vec<Refusal>,
}

impl Verdict {
    /// Adds an impact line that the operator must confirm with the word.
    fn confirm(&mut self, line: String) {
        self.needs_word = true;
        self.impact.push(line);
    }
}

pub(super) fn check_all(rules: &[Rule], case: &RuleInputs<'_>) -> Verdict {
    let mut verdict = Verdict::default();
    for &rule in rules {
        #[cfg(feature = "testing")]
        if DISABLED.get() == Some(rule) {
            continue;
        }
        let check_rule = match rule {
            Rule::Identity => identity::check,
            Rule::Availability => availability::check,
            Rule::Redundancy => redundancy::check,
            Rule::Domains => redundancy::check_domains,
            Rule::Disks => disks::check,
            Rule::Programs => programs::check,
            Rule::Releases => programs::check_releases,
            Rule::Quotas => quotas::check,
            Rule::Data => data::check,
            Rule::Followers => followers::check,
        };
        check_rule(case, &mut verdict);
    }
    planned_absence::note_starts(case, &mut verdict);
    verdict
}

#[cfg(feature = "testing")]
thread_local! {
    static DISABLED: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

/// Runs `work` with one rule switched off on this thread, so that a test can show that it notices.
#[cfg(feature = "testing")]
pub fn without_rule<T>(rule: Rule, work: impl FnOnce() -> T) -> T {
    DISABLED.set(Some(rule));
    let result = work();
    DISABLED.set(None);
    result
}
