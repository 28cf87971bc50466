//! Marks the lines of a plan's impact that name a node about which the plan says nothing.

use super::{Plan, Refusal};

const UNVERIFIED: &str = "not verified: ";

impl Plan {
    /// Notes that the plan says nothing about a node, for this reason.
    pub(crate) fn add_unverified(&mut self, reason: &Refusal) {
        self.impact.push(format!("{UNVERIFIED}{reason}"));
    }

    /// Returns either those notes, or the other lines of the impact.
    pub(crate) fn impact_lines(&self, are_unverified: bool) -> impl Iterator<Item = &String> {
        self.impact.iter().filter(move |line| line.starts_with(UNVERIFIED) == are_unverified)
    }
}
