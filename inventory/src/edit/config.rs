//! Registers, modifies and unregisters configuration groups, which are named sets of parameters that clusters
//! can share.
//!
//! A group must be valid both by itself and combined with each attached cluster's overrides. A change does
//! not reach the nodes until it is applied.

use dkc_base::ids::ConfigName;

use super::parameters::{apply_hint, change, check_cluster, check_new, check_parameters, prefer_group};
use super::unknown::unknown_config;
use super::value_limits::{follow_group, keep_initial_limits, keep_memcached_limit};
use super::{EditError, EditOutcome};
use crate::wanted::model::{Inventory, Overrides};

/// `register config -n NAME [KEY=VALUE]…`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterConfig {
    /// The group's name, which must differ from every cluster's name.
    pub name: ConfigName,
    /// The parameters that the group sets. All others keep their defaults.
    pub set: Overrides,
}

/// `modify config -n NAME [KEY=VALUE]… [--reset KEY]…`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModifyConfig {
    /// The group to modify. It must be registered.
    pub name: ConfigName,
    /// Values to add or replace.
    pub set: Overrides,
    /// The names of parameters to remove from the group.
    pub unset: Vec<String>,
}

/// Adds a group. Repeating the request changes nothing. A request for an existing group with different values
/// is refused.
pub fn register_config(inventory: &Inventory, request: &RegisterConfig) -> Result<EditOutcome, EditError> {
    let RegisterConfig { name, set } = request;
    if inventory.clusters.keys().any(|cluster| cluster.as_str() == name.as_str()) {
        let rule = format!("a cluster has this name; its own parameters: modify config -c {name} KEY=VALUE");
        return Err(EditError::BadValue { what: format!("configuration group '{name}'"), rule });
    }
    check_parameters(set)?;
    check_new(set)?;
    let mut lines = Vec::new();
    let mut after = inventory.clone();
    match inventory.configs.get(name) {
        Some(present) => {
            check_same(name, present, set)?;
            lines.push(format!("configuration group {name}: already registered"));
        }
        None => drop(after.configs.insert(name.clone(), set.clone())),
    }
    Ok(EditOutcome::from(inventory, after, lines))
}

fn check_same(name: &ConfigName, present: &Overrides, set: &Overrides) -> Result<(), EditError> {
    let differs = set.iter().filter(|(key, value)| present.get(*key) != Some(value));
    let differences: Vec<String> = differs.map(|(key, _)| format!("{key} differs")).collect();
    let advice = format!("modify config -n {name} KEY=VALUE");
    EditError::require_same(format!("configuration group {name}"), differences, advice)
}

/// Changes a group's parameters, and validates the result for every attached cluster.
pub fn modify_config(inventory: &Inventory, request: &ModifyConfig) -> Result<EditOutcome, EditError> {
    let mut after = inventory.clone();
    let config =
        after.configs.get_mut(&request.name).ok_or_else(|| unknown_config(inventory, &request.name))?;
    change(config, &request.set, &request.unset)?;
    check_parameters(config)?;
    let attached = inventory.attached_to(&request.name);
    let mut lines = Vec::new();
    for cluster in &attached {
        prefer_group(&mut after, cluster, &request.set);
        lines.extend(follow_group(&mut after, cluster, &request.set));
        lines.extend(keep_initial_limits(inventory, &mut after, cluster, &request.set));
        keep_memcached_limit(inventory, &mut after, cluster);
        check_cluster(inventory, &after, cluster)?;
        lines.extend(super::quotas::removal_note(inventory, &after, cluster, &request.set));
    }
    if *inventory != after {
        lines.extend(attached.into_iter().filter_map(|cluster| apply_hint(&after, cluster)));
    }
    Ok(EditOutcome::from(inventory, after, lines))
}

/// Removes a group. Refused while clusters are attached.
pub fn unregister_config(inventory: &Inventory, name: &ConfigName) -> Result<EditOutcome, EditError> {
    if !inventory.configs.contains_key(name) {
        return Err(unknown_config(inventory, name));
    }
    let attached = inventory.attached_to(name);
    if !attached.is_empty() {
        return Err(EditError::InUse {
            what: format!("configuration group {name}"),
            by: attached.iter().map(|cluster| format!("cluster {cluster}")).collect(),
            first: attached.iter().map(|c| format!("modify cluster -n {c} --reset config")).collect(),
        });
    }
    let mut after = inventory.clone();
    after.configs.remove(name);
    Ok(EditOutcome::from(inventory, after, Vec::new()))
}
