//! Gives new clusters the largest values, and keeps memcached's limit when the cluster's limit rises.
//!
//! *Invariant:* a new cluster gets its limits as ordinary overrides of parameters that every release has,
//! unless the operator chooses 64 MiB. Earlier shells and nodes therefore apply the same limit, and existing
//! clusters keep theirs.

use dkc_base::ids::ClusterName;
use dkc_cluster::config::{Parameter, Parameters, Setting};
use dkc_kv::{VALUE_MAX_BYTES_DEFAULT, VALUE_MAX_BYTES_LIMIT};

use super::EditOutcome;
use crate::wanted::model::{Inventory, Overrides};

pub(super) const VALUE_MAX: &str = "value_max_bytes";
const SEGMENT: &str = "log_segment_bytes";
const MIB: u64 = 1024 * 1024;

/// Adds the limits of a new cluster to each cluster that the edit has created.
pub fn with_initial_limits(edited: EditOutcome) -> EditOutcome {
    let (mut after, mut lines) = (edited.inventory.clone(), Vec::new());
    for (name, cluster) in &edited.inventory.clusters {
        if !cluster.founded && edited.before.clusters.get(name).is_none_or(|was| was.id != cluster.id) {
            // `recover` copies the parameters of the old cluster with the same name. A limit of 64 MiB among
            // them is not a new choice of the operator, so it must not raise the limit of memcached pairs.
            if !edited.before.clusters.contains_key(name) {
                extend_limit_to_memcached(&mut after, name);
            }
            lines.extend(add_initial_limits(&mut after, name));
        }
    }
    if after == edited.inventory && lines.is_empty() {
        return edited;
    }
    EditOutcome::from(&edited.before, after, [edited.lines, lines].concat())
}

/// Adds the limits to a cluster. Returns a note if the cluster's log segments prevent that.
pub(super) fn add_initial_limits(inventory: &mut Inventory, name: &ClusterName) -> Option<String> {
    let chosen = inventory.overrides_of(inventory.clusters.get(name)?);
    let limits = Parameters::initial_limits(&chosen);
    let is_prevented = limits.is_empty() && !chosen.contains_key(VALUE_MAX);
    inventory.clusters.get_mut(name)?.parameters.extend(limits);
    is_prevented.then(|| {
        format!("cluster {name}: values can have only 1MiB, because log_segment_bytes is below 65MiB")
    })
}

/// Removes the limits of a new cluster, which leaves the parameters that the operator has chosen. Returns
/// whether `overrides` had them.
pub(crate) fn remove_initial_limits(overrides: &mut Overrides) -> bool {
    let limits = Parameters::initial_limits(&Overrides::new());
    let has_all = limits.iter().all(|(name, value)| overrides.get(name) == Some(value));
    if has_all {
        overrides.retain(|name, _| !limits.contains_key(name));
    }
    has_all
}

/// Lets the `set` parameters of a group replace the limits of a cluster that has not started yet.
pub(super) fn follow_group(inventory: &mut Inventory, name: &ClusterName, set: &Overrides) -> Option<String> {
    let cluster = inventory.clusters.get_mut(name).filter(|cluster| !cluster.founded)?;
    let sets_limit = set.contains_key(VALUE_MAX) || set.contains_key(SEGMENT);
    if !(sets_limit && remove_initial_limits(&mut cluster.parameters)) {
        return None;
    }
    extend_limit_to_memcached(inventory, name);
    add_initial_limits(inventory, name)
}

/// Keeps the limits with which a new cluster has started if `set` has lower ones, and returns a note.
/// Scripts for releases whose clusters started with 1 MiB set such values to raise the limit, so memcached
/// pairs get that limit.
pub(super) fn keep_initial_limits(
    before: &Inventory,
    after: &mut Inventory,
    name: &ClusterName,
    set: &Overrides,
) -> Option<String> {
    let mut were = before.clusters.get(name).filter(|cluster| cluster.founded)?.parameters.clone();
    let number = |overrides: &Overrides, name: &str| match overrides.get(name) {
        Some(Setting::Number(number)) => Some(*number),
        _ => None,
    };
    let limits = Parameters::initial_limits(&Overrides::new());
    let is_lower = |name: &str| number(set, name).is_some_and(|wanted| Some(wanted) < number(&limits, name));
    let wanted = number(set, VALUE_MAX).filter(|_| is_lower(VALUE_MAX));
    if !(is_lower(VALUE_MAX) || is_lower(SEGMENT))
        || wanted.is_some_and(|bytes| bytes < VALUE_MAX_BYTES_DEFAULT as u64)
        || !remove_initial_limits(&mut were)
    {
        return None;
    }
    let parameters = &mut after.clusters.get_mut(name)?.parameters;
    let kept = limits.iter().filter(|(name, _)| is_lower(name) || !set.contains_key(*name));
    parameters.extend(kept.map(|(name, value)| (name.clone(), value.clone())));
    let mut note = format!(
        "cluster {name}: value_max_bytes stays 64MiB and log_segment_bytes at least 65MiB, because values of \
         that size may already be stored"
    );
    if let Some(bytes) = wanted.filter(|_| !set.contains_key(Parameters::MEMCACHED_VALUE_MAX)) {
        parameters.insert(Parameters::MEMCACHED_VALUE_MAX.to_owned(), Setting::Number(bytes));
        note.push_str("; your limit is set as memcached_value_max_bytes");
    }
    Some(note)
}

/// Applies a `value_max_bytes` that the operator has chosen for a new cluster to memcached pairs too, even if
/// it equals the limit of a new cluster.
pub(super) fn extend_limit_to_memcached(inventory: &mut Inventory, name: &ClusterName) {
    keep_memcached_at(inventory, name, VALUE_MAX_BYTES_LIMIT as u64);
}

/// Enlarges a cluster's log segments if `set` has a `value_max_bytes` that they cannot hold, and no size for
/// them. Returns a note.
pub(super) fn fit_segments(after: &mut Inventory, name: &ClusterName, set: &Overrides) -> Option<String> {
    let mut chosen = after.overrides_of(after.clusters.get(name)?);
    let Setting::Number(value_bytes) = Parameter::named(VALUE_MAX)?.normalized(set.get(VALUE_MAX)?.clone())
    else {
        return None;
    };
    if set.contains_key(SEGMENT) || Parameters::with_overrides(&chosen).is_ok() {
        return None;
    }
    let segment = Setting::Number(value_bytes.checked_next_multiple_of(MIB)?.checked_add(MIB)?);
    chosen.insert(SEGMENT.to_owned(), segment.clone());
    Parameters::with_overrides(&chosen).ok()?;
    let size = Parameter::named(SEGMENT)?.spell(&segment);
    after.clusters.get_mut(name)?.parameters.insert(SEGMENT.to_owned(), segment);
    Some(format!("cluster {name}: {SEGMENT} is now {size}, so that a segment holds the largest value"))
}

/// Keeps the limit of a cluster's memcached pairs if its `value_max_bytes` has risen to the highest value,
/// where those pairs would return to their default. Both values may come from a group.
pub(super) fn keep_memcached_limit(before: &Inventory, after: &mut Inventory, name: &ClusterName) {
    let was = before.clusters.get(name).and_then(|cluster| before.parameters_of(cluster).ok());
    if let Some(value_max_bytes) = was.map(|was| was.value_max_bytes)
        && ![VALUE_MAX_BYTES_DEFAULT, VALUE_MAX_BYTES_LIMIT].contains(&(value_max_bytes as usize))
    {
        keep_memcached_at(after, name, value_max_bytes);
    }
}

/// Sets the limit of memcached pairs if the cluster has the highest `value_max_bytes` and no such limit.
fn keep_memcached_at(inventory: &mut Inventory, name: &ClusterName, bytes: u64) {
    let Some(cluster) = inventory.clusters.get(name) else { return };
    let is_needed = !inventory.overrides_of(cluster).contains_key(Parameters::MEMCACHED_VALUE_MAX)
        && inventory
            .parameters_of(cluster)
            .is_ok_and(|all| all.value_max_bytes == VALUE_MAX_BYTES_LIMIT as u64);
    if is_needed && let Some(cluster) = inventory.clusters.get_mut(name) {
        cluster.parameters.insert(Parameters::MEMCACHED_VALUE_MAX.to_owned(), Setting::Number(bytes));
    }
}
