//! Records the result of a plan in the inventory. This is the fourth stage of an operation.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_inventory::edit::{self, EditOutcome};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::planning::{self, Plan, RecordedFact};

use crate::errors::{CommandError, codes};
use crate::local::store::InventoryGuard;

/// The changes to write into the inventory after a plan has been carried out.
#[derive(Debug, Clone, Default)]
pub(crate) struct InventoryChanges {
    pub deployed: Vec<NodeName>,
    pub forgotten: Vec<NodeName>,
    pub founded: Vec<ClusterName>,
    /// Members that have left the ring, and slaves that were removed for good.
    pub left: Vec<NodeName>,
    /// An edit to save before the first step. The inventory must know a new member before the ring does, or a
    /// retry would create the member twice.
    pub first: Option<EditOutcome>,
    /// The new data directories of hosts whose nodes have moved.
    pub data_dirs: BTreeMap<HostAddress, String>,
}

impl InventoryChanges {
    /// Derives the changes from the plan's steps, for example for a resumed operation.
    pub(crate) fn of_plan(plan: &Plan) -> InventoryChanges {
        // The renaming that follows a move writes the same files again, and records them.
        if planning::layout::move_of(plan).is_some() {
            return InventoryChanges::default();
        }
        InventoryChanges {
            left: plan.leaves.clone(),
            data_dirs: BTreeMap::from_iter(plan.steps.iter().filter_map(
                |step| match step.action.on_host()? {
                    action @ planning::HostAction::MoveNode { .. } => {
                        Some((step.host.clone(), action.root().into()))
                    }
                    _ => None,
                },
            )),
            deployed: plan.recorded(RecordedFact::Deployed),
            forgotten: plan.recorded(RecordedFact::Removed),
            founded: plan.recorded(RecordedFact::Founded).iter().map(|node| node.cluster().clone()).collect(),
            ..InventoryChanges::default()
        }
    }

    /// Saves the edit in `first`, if there is one, and returns the inventory that the steps use. Refuses if
    /// `now` is not the inventory from which the plan was made.
    pub(crate) fn begin(
        &self,
        locked: &InventoryGuard,
        plan: &Plan,
        now: Inventory,
    ) -> Result<Inventory, CommandError> {
        let refused = super::refused(&plan.command);
        let Some(first) = self.first.as_ref().filter(|first| first.is_changed) else {
            plan.check_content(&now).map_err(refused)?;
            return Ok(now);
        };
        planning::check_unchanged(&first.before, &now).map_err(refused)?;
        locked.save(&first.inventory)?;
        Ok(first.inventory.clone())
    }

    /// Saves the changes after the last step. `planned` is the inventory that the steps used.
    ///
    /// Other operations, an editor or `git pull` may have changed the inventory in the meantime. Their
    /// changes are preserved.
    ///
    /// The confirmed facts about hosts are added with the same generation.
    pub(super) fn end(
        &self,
        locked: &InventoryGuard,
        planned: &Inventory,
        confirmed: &edit::ConfirmedHosts,
    ) -> Result<(), CommandError> {
        let (recorded, now) = (self.apply(planned), locked.load()?);
        if recorded.generation == planned.generation {
            return Ok(());
        }
        let after = if now == *planned {
            recorded
        } else {
            let generation = now.generation.max(recorded.generation).next();
            Inventory { generation, ..self.with_moves(merge_records(now, planned, recorded)) }
        };
        match locked.save(&confirmed.added_to(after.clone())) {
            // Another operation is working on a cluster that shares a host.
            Err(error) if error.code == &codes::LOCK_HELD => locked.save(&after),
            saved => saved,
        }
    }

    fn with_moves(&self, mut inventory: Inventory) -> Inventory {
        for (address, dir) in &self.data_dirs {
            inventory.hosts.entry(address.clone()).and_modify(|host| host.data_dir = Some(dir.clone()));
        }
        inventory
    }

    /// Returns the inventory with the changes applied. Its generation advances only if something changed.
    pub(crate) fn apply(&self, inventory: &Inventory) -> Inventory {
        let bootstrapped =
            |inventory: Inventory, name: &ClusterName| edit::record_founded(&inventory, name).inventory;
        let left = |inventory: Inventory, node: &NodeName| match node {
            NodeName::Server(cluster, number) => {
                edit::remove_members(&inventory, cluster, &[*number]).inventory
            }
            NodeName::Slave(_, id) => {
                let request = edit::UnregisterSlave { id: *id, forget: true };
                edit::unregister_slave(&inventory, &request).map_or(inventory, |edited| edited.inventory)
            }
        };
        let remaining = self.left.iter().fold(inventory.clone(), left);
        let deployed = edit::record_deployed(&remaining, &self.deployed).inventory;
        let forgotten = edit::forget_deployed(&deployed, &self.forgotten).inventory;
        let after = self.with_moves(self.founded.iter().fold(forgotten, bootstrapped));
        // All edits together advance the generation only once.
        let is_changed = after.generation != inventory.generation || after.hosts != inventory.hosts;
        Inventory { generation: inventory.generation.next_if(is_changed), ..after }
    }
}

/// Returns `now` with the differences between `planned` and `recorded`. The records of all other clusters and
/// slaves stay as they are in `now`, because other operations may have written them.
fn merge_records(mut now: Inventory, planned: &Inventory, mut recorded: Inventory) -> Inventory {
    now.slaves.retain(|id, slave| {
        let is_planned = planned.slaves.get(id).is_some_and(|planned| planned.node_uuid == slave.node_uuid);
        !is_planned || recorded.slaves.contains_key(id)
    });
    recorded.clusters.retain(|name, cluster| planned.clusters.get(name) != Some(&*cluster));
    recorded.slaves.retain(|id, slave| planned.slaves.get(id) != Some(&*slave));
    edit::keep_recorded(now, &recorded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::store::Store;

    #[test]
    fn overlapping_operations_keep_each_others_records() {
        let mut planned = Inventory::empty();
        for (name, server) in [("c0", "h:8020"), ("c1", "h:8021")] {
            let request = edit::RegisterCluster {
                name: name.parse().unwrap(),
                servers: vec![server.parse().unwrap()],
                replicas: None,
                tablets: None,
                config: None,
                parameters: Default::default(),
            };
            planned = edit::register_cluster(&planned, &request, &mut uuid::Uuid::new_v4).unwrap().inventory;
        }
        let dir = tempfile::tempdir().unwrap();
        let locked = Store::at(dir.path().into()).lock("test").unwrap();
        locked.save(&planned).unwrap();
        for name in planned.clusters.keys() {
            let (deployed, founded) = (planned.servers_of(name), vec![name.clone()]);
            InventoryChanges { deployed, founded, ..Default::default() }
                .end(&locked, &planned, &Default::default())
                .unwrap();
        }
        let clusters = locked.load().unwrap().clusters;
        assert!(clusters.values().all(|it| it.founded && it.servers[0].deployed.is_some()), "{clusters:?}");
    }
}
