//! Decides whether an empty plan may say "nothing to do".
//!
//! A planner adds no step for a node that it cannot see or cannot work on, so an empty plan proves nothing.
//!
//! *Invariant:* the claim covers only nodes whose hosts have answered with the evidence that the command
//! needs. Every other node is named in the plan's text, or the command is refused.

use super::ownership::{has_lost_data, ownership_refusal};
use super::steps::{ObservedNode, nodes_with_facts};
use super::{Plan, PlanRefusals, Refusal};
use crate::facts::observed::ObservedState;
use crate::wanted::model::{Inventory, NodeName};

/// The facts that a command needs about each of its nodes before it has nothing to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// The node's host has answered.
    Seen,
    /// The node's directory and data are also there, and are its own.
    Installed,
}

impl Plan {
    /// Checks an empty plan against the facts about `nodes`. A node that has lost its directory or its data
    /// is always refused. A silent host and a node that was never deployed are refused if `is_strict`, which
    /// is for `--exit-code`, and are otherwise named in the text.
    pub fn verify_if_empty(
        &mut self,
        (inventory, observed): (&Inventory, &ObservedState),
        nodes: &[NodeName],
        evidence: Evidence,
        is_strict: bool,
    ) -> Result<(), PlanRefusals> {
        if !self.is_empty() || !self.leaves.is_empty() {
            return Ok(());
        }
        let (mut refused, mut left_out) = (Vec::new(), Vec::new());
        for place in nodes_with_facts(inventory, observed, nodes, &mut left_out) {
            if evidence == Evidence::Seen {
                continue;
            }
            if let Some(refusal) = lost_data_refusal(inventory, &place) {
                refused.push(refusal);
            } else if place.view().identity.is_none() {
                left_out.push(Refusal::not_installed(&place.host, &place.node));
            }
        }
        if is_strict {
            refused.append(&mut left_out);
        }
        let notes = Vec::from_iter(left_out.iter().map(|refusal| format!("not verified: {refusal}")));
        self.impact.extend(notes.iter().cloned());
        self.unverified.extend(notes);
        PlanRefusals::unless_empty(refused)
    }

    /// Returns the impact lines that the text of an empty plan does not show.
    pub fn notes_if_empty(&self) -> Vec<String> {
        self.impact
            .iter()
            .filter(|line| self.is_empty() && !self.unverified.contains(line))
            .cloned()
            .collect()
    }

    /// Returns the text of a plan that changes nothing.
    pub(super) fn nothing_to_do_text(&self) -> String {
        let unverified: String = self.unverified.iter().map(|line| format!("  {line}\n")).collect();
        let limit = if unverified.is_empty() { "" } else { " on the nodes that were verified" };
        format!("{}: nothing to do{limit}\n{unverified}", self.command)
    }
}

fn lost_data_refusal(inventory: &Inventory, place: &ObservedNode<'_>) -> Option<Refusal> {
    let view = place.view();
    let is_lost = has_lost_data(inventory, &place.node, &view);
    ownership_refusal(&place.host, &place.dir(), &view, inventory.uuid_of(&place.node)?)
        .or_else(|| is_lost.then(|| Refusal::lost_data(inventory, place)))
}
