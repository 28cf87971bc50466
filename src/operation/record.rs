//! The fourth step of an operation: records its result in the inventory.

use dkc_core::ids::ClusterName;
use dkc_inventory::edit::{self, Edited};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::plan::{self, Plan, Record};

use crate::error::CommandError;
use crate::store::Locked;

/// The changes to write into the inventory after a plan has been carried out.
#[derive(Debug, Clone, Default)]
pub struct InventoryChanges {
    pub deployed: Vec<NodeName>,
    pub forgotten: Vec<NodeName>,
    pub founded: Vec<ClusterName>,
    /// Members that have left the ring.
    pub left: Vec<NodeName>,
    /// Written before the first step: the inventory must know a member before the ring does, or a retry would
    /// create it twice.
    pub first: Option<Edited>,
}

impl InventoryChanges {
    /// Derived from the plan's steps, for a resumed operation.
    pub fn of_plan(plan: &Plan) -> InventoryChanges {
        InventoryChanges {
            left: plan.leaves.clone(),
            deployed: plan.recorded(Record::Deployed),
            forgotten: plan.recorded(Record::Removed),
            founded: plan.recorded(Record::Founded).iter().map(|node| node.cluster().clone()).collect(),
            ..InventoryChanges::default()
        }
    }

    /// The inventory that the steps go by, on disk before the first of them. Refused if it is not the one
    /// that the plan was made from.
    pub fn begin(&self, locked: &Locked, plan: &Plan, now: Inventory) -> Result<Inventory, CommandError> {
        let refused = super::refused(&plan.command);
        let Some(first) = self.first.as_ref().filter(|first| first.is_changed) else {
            plan.check_content(&now).map_err(refused)?;
            return Ok(now);
        };
        plan::check_unchanged(&first.before, &now).map_err(refused)?;
        locked.save(&first.inventory)?;
        Ok(first.inventory.clone())
    }

    /// Writes the record after the steps, which went by `planned`. The lock keeps out other shells, but no
    /// editor and no `git pull`: what those have written meanwhile stays.
    pub fn end(&self, locked: &Locked, planned: &Inventory) -> Result<(), CommandError> {
        let (recorded, now) = (self.apply(planned), locked.load()?);
        if recorded.generation == planned.generation {
            return Ok(());
        }
        if now == *planned {
            return locked.save(&recorded);
        }
        let generation = now.generation.max(recorded.generation).next();
        locked.save(&Inventory { generation, ..edit::keep_recorded(now, &recorded) })
    }

    /// Applies the record: the next generation, or the same one if nothing differs.
    pub fn apply(&self, inventory: &Inventory) -> Inventory {
        let founded =
            |inventory: Inventory, name: &ClusterName| edit::record_founded(&inventory, name).inventory;
        let left = |inventory: Inventory, node: &NodeName| match node {
            NodeName::Server(cluster, number) => {
                edit::remove_members(&inventory, cluster, &[*number]).inventory
            }
            NodeName::Slave(..) => inventory,
        };
        let remaining = self.left.iter().fold(inventory.clone(), left);
        let deployed = edit::record_deployed(&remaining, &self.deployed).inventory;
        let forgotten = edit::forget_deployed(&deployed, &self.forgotten).inventory;
        let after = self.founded.iter().fold(forgotten, founded);
        // All edits together make one generation.
        let is_changed = after.generation != inventory.generation;
        Inventory { generation: inventory.generation.next_if(is_changed), ..after }
    }
}

/// Writes the inventory unless it is unchanged.
pub fn save(locked: &Locked, inventory: &Inventory) -> Result<(), CommandError> {
    if locked.load()?.generation == inventory.generation {
        return Ok(());
    }
    locked.save(inventory)
}
