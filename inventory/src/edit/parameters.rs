//! Validates and applies parameter changes, for both configuration groups and clusters.

use dkc_base::ids::ClusterName;
use dkc_cluster::config::PARAMETERS;
use dkc_cluster::config::{Parameter, Parameters};

use super::EditError;
use super::next_command::NextCommand;
use crate::wanted::model::{Inventory, Overrides};
use crate::wanted::{backup_node, fitted, twins};

/// Validates the parameters' names, their values and their combination.
pub(crate) fn check_parameters(parameters: &Overrides) -> Result<(), EditError> {
    Parameters::with_overrides(parameters).map(|_| ()).map_err(parameter_error)
}

/// Validates values that are being set now. The rules are stricter than for stored values, which an earlier
/// release may have accepted.
pub(super) fn check_new(set: &Overrides) -> Result<(), EditError> {
    Parameters::check_new(set).and(fitted::check(set)).map_err(parameter_error)
}

fn parameter_error(rule: String) -> EditError {
    EditError::BadValue { what: "parameter".into(), rule }
}

/// Applies `unset` and then `set` to `overrides`. Unknown names in `unset` are refused. An assigned value
/// no longer counts as fitted, unless `set` has its own record.
pub(super) fn change(overrides: &mut Overrides, set: &Overrides, unset: &[String]) -> Result<(), EditError> {
    for name in unset {
        if Parameter::named(name).is_none() {
            let known: Vec<&str> = PARAMETERS.iter().map(|parameter| parameter.name).collect();
            let rule = format!("known parameters: {}", known.join(", "));
            return Err(EditError::BadValue { what: format!("parameter '{name}'"), rule });
        }
        overrides.remove(name);
    }
    check_new(set)?;
    fitted::unmark(overrides, set);
    overrides.extend(set.clone());
    Ok(())
}

/// Removes the values that dkc has fitted to a cluster's hosts and that its group now sets.
pub(super) fn prefer_group(inventory: &mut Inventory, name: &ClusterName, of_group: &Overrides) {
    if let Some(cluster) = inventory.clusters.get_mut(name) {
        let values = fitted::values(&cluster.parameters);
        cluster.parameters.retain(|name, _| !(of_group.contains_key(name) && values.contains_key(name)));
        fitted::unmark(&mut cluster.parameters, of_group);
    }
}

/// Checks that a cluster's effective parameters are valid after a change, and that the largest value has
/// not become smaller.
pub(super) fn check_cluster(
    before: &Inventory,
    after: &Inventory,
    name: &ClusterName,
) -> Result<(), EditError> {
    let Some(cluster) = after.clusters.get(name) else { return Ok(()) };
    let bad = |rule| EditError::BadValue { what: format!("parameter of cluster {name}"), rule };
    let record = |inventory: &Inventory| {
        inventory.overrides_of(inventory.clusters.get(name)?).remove(backup_node::RECORD)
    };
    // The record that a standby has copied from its primary may be removed.
    let is_in_use = before.recorded_backup_node(name).is_some() || record(after).is_some();
    if before.clusters.contains_key(name) && is_in_use && record(before) != record(after) {
        return Err(bad(format!("only backup enable and backup disable change {}", backup_node::RECORD)));
    }
    let moves = before.moved_namespaces(name);
    if before.clusters.contains_key(name) && after.moved_namespaces(name).iter().any(|it| !moves.contains(it))
    {
        return Err(bad(format!("only modify namespace adds to {}", twins::RECORD)));
    }
    let wanted = after.parameters_of(cluster).map_err(bad)?;
    let was = before.clusters.get(name).and_then(|was| before.parameters_of(was).ok());
    if cluster.founded && was.is_some_and(|was| was.value_max_bytes > wanted.value_max_bytes) {
        let why = "larger values may already be stored";
        return Err(EditError::Fixed { what: "value_max_bytes", cluster: name.clone(), why });
    }
    Ok(())
}

/// Returns a message that names the command that applies a parameter change to a cluster's nodes. Returns
/// `None` if no server is installed.
pub(super) fn apply_hint(inventory: &Inventory, name: &ClusterName) -> Option<String> {
    NextCommand::of_cluster(inventory, name).map(|next| next.note())
}
