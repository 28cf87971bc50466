//! Implements `list config`, and the name check of `show config`.

use dkc_base::ids::ConfigName;

use crate::edit::{EditError, unknown_config};
use crate::wanted::model::Inventory;

/// Returns the names of all configuration groups, sorted.
pub fn list_configs(inventory: &Inventory) -> Vec<String> {
    inventory.configs.keys().map(|name| name.to_string()).collect()
}

/// Refuses a group that is not registered.
pub fn check_config(inventory: &Inventory, name: &ConfigName) -> Result<(), EditError> {
    if inventory.configs.contains_key(name) { Ok(()) } else { Err(unknown_config(inventory, name)) }
}
