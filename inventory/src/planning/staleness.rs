//! Detects stale plans, whose inventory or ring has changed since planning, and inventories that lack
//! another operator's changes.
//!
//! Comparing generations is not enough. An inventory that was edited by hand or came from another clone can
//! have the same generation, so a digest of the content is compared too.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, RingVersion};
use dkc_base::ordering::Gather;
use serde::{Deserialize, Serialize};

use super::value_limit::value_limit_refusal;
use super::{Plan, PlanRefusals, Refusal};
use crate::deployment::divergence::{
    Divergence, divergences, {self},
};
use crate::deployment::render;
use crate::facts::observed::ObservedState;
use crate::files::yaml::{File, FileVersion};
use crate::wanted::generation::Generation;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;
use crate::wording::problem::ProblemKind;
use crate::wording::remedy::Remedy;

/// A digest of an inventory's content. It excludes host keys, because pinning a key does not affect a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct InventoryDigest(String);

impl InventoryDigest {
    /// Computes a digest of the inventory without its generation and host keys. It covers only the fields of
    /// file version 1, so that the digests in the journals of 0.5.0 still match.
    pub fn of(inventory: &Inventory) -> InventoryDigest {
        let file = File::new(without_facts(inventory).without_side_fields(), FileVersion::One);
        InventoryDigest(render::digest(&serde_json::to_string(&file).expect("an inventory is plain data")))
    }
}

/// Returns the inventory without its generation, and without what dkc learns from the hosts.
fn without_facts(inventory: &Inventory) -> Inventory {
    let mut plain = Inventory { generation: Generation::NONE, ..inventory.clone() };
    plain.jump_hosts.clear();
    plain.hosts.values_mut().for_each(|host| (host.host_key, host.machine_id) = (Vec::new(), None));
    plain
}

/// Refuses if the inventory has changed since it was read. Saving it would overwrite that change.
pub fn check_unchanged(read: &Inventory, now: &Inventory) -> Result<(), PlanRefusals> {
    if without_facts(read) == without_facts(now) {
        Ok(())
    } else {
        Err(stale_inventory_refusal(read.generation, now.generation))
    }
}

fn stale_inventory_refusal(planned: Generation, now: Generation) -> PlanRefusals {
    if planned == now {
        refuse_stale_content(now).into()
    } else {
        Refusal::stale_generation(planned, now).into()
    }
}

impl Plan {
    /// Checks that the inventory's generation and the ring version are unchanged since the plan was made.
    pub fn check_fresh(
        &self,
        now: Generation,
        ring_version: Option<RingVersion>,
    ) -> Result<(), PlanRefusals> {
        if now != self.base {
            return Err(stale_inventory_refusal(self.base, now));
        }
        match (self.ring_version, ring_version) {
            (Some(RingVersion(planned)), Some(RingVersion(now))) if planned != now => {
                Err(refuse_stale_ring(planned, now).into())
            }
            _ => Ok(()),
        }
    }

    /// Checks that `now` has the content from which the steps were made. Plans of earlier releases have no
    /// digest and always pass.
    pub fn check_content(&self, now: &Inventory) -> Result<(), PlanRefusals> {
        if self.content.as_ref().is_none_or(|content| *content == InventoryDigest::of(now)) {
            Ok(())
        } else {
            Err(stale_inventory_refusal(self.running, now.generation))
        }
    }
}

/// Refuses to write configuration files from an inventory that lacks another operator's changes, or whose
/// `value_max_bytes` the servers cannot adopt.
pub(super) fn divergence_refusals(
    inventory: &Inventory,
    observed: &ObservedState,
    nodes: &[NodeName],
) -> Vec<Refusal> {
    let clusters: BTreeSet<&ClusterName> = nodes.iter().map(NodeName::cluster).gather();
    let refusal = |name| {
        let out_of_date = Refusal::out_of_date(name, &divergences(inventory, observed, name));
        out_of_date.or_else(|| value_limit_refusal(inventory, observed, name))
    };
    clusters.into_iter().filter_map(refusal).collect()
}

impl Refusal {
    /// Returns `None` if there are no differences.
    pub(super) fn out_of_date(cluster: &ClusterName, found: &[Divergence<'_>]) -> Option<Refusal> {
        let message = format!("{cluster} differs from this inventory: {}", divergence::summary(found));
        let advice = format!("{}     (adopts the changes)", divergence::fetch_command(cluster));
        (!found.is_empty()).then(|| Refusal::new(error_ids::OUT_OF_DATE, message).advise([advice]))
    }

    pub(crate) fn stale_generation(planned: Generation, now: Generation) -> Refusal {
        let message = format!("the inventory is at generation {now}, the plan was made at {planned}");
        refuse_stale(error_ids::STALE_GENERATION, message)
    }
}

fn refuse_stale(code: &'static str, message: String) -> Refusal {
    Refusal::new(code, message)
        .of_kind(ProblemKind::Stale)
        .offer([Remedy::Repeat.described("run the command again to make a new plan")])
}

fn refuse_stale_content(now: Generation) -> Refusal {
    let message = format!(
        "the inventory is still at generation {now}, but its content has changed since the plan was made"
    );
    refuse_stale(error_ids::STALE_GENERATION, message)
}

fn refuse_stale_ring(planned: u64, now: u64) -> Refusal {
    refuse_stale(
        error_ids::STALE_RING,
        format!("the ring is at version {now}, the plan was made at {planned}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edit::{
        RegisterHosts, {self},
    };

    fn with_host(inventory: &Inventory, host: &str) -> Inventory {
        let request = RegisterHosts { hosts: vec![host.parse().unwrap()], ..RegisterHosts::default() };
        edit::register_hosts(inventory, &request).unwrap().inventory
    }

    #[test]
    fn a_plan_is_bound_to_the_inventory_content_and_not_to_its_generation() {
        let before = with_host(&Inventory::empty(), "h1");
        let plan = super::super::forecast::Draft::new(
            &before,
            &super::super::Operation::default(),
            super::super::Danger::Reversible,
        );
        plan.check_content(&before).unwrap();
        // Simulate a manual edit that keeps the generation.
        let edited_by_hand = Inventory { generation: before.generation, ..with_host(&before, "h2") };
        plan.check_fresh(edited_by_hand.generation, None).unwrap();
        let refused = plan.check_content(&edited_by_hand).unwrap_err();
        assert_eq!(refused.reasons, [refuse_stale_content(before.generation)]);
        assert!(check_unchanged(&before, &edited_by_hand).is_err());
        assert!(check_unchanged(&before, &with_host(&before, "h2")).is_err());

        let host = "h1".parse().unwrap();
        let pinned =
            edit::set_pins(&before, &host, &[format!("SHA256:{}", "a".repeat(43))]).unwrap().inventory;
        assert_ne!(pinned.generation, before.generation);
        check_unchanged(&before, &pinned).unwrap();
    }
}
