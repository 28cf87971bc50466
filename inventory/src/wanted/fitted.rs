//! Records which of a cluster's own parameters dkc has fitted to its hosts.

use dkc_base::ordering::Gather;
use dkc_cluster::config::sizing::FITTABLE;

use crate::wanted::model::Overrides;
use crate::wanted::record::Record;

pub(crate) const RECORD: &str = FittedNames::NAME;

/// The names of the fitted parameters.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct FittedNames(pub Vec<String>);

/// Returns the fitted values among a cluster's own parameters.
pub(crate) fn values(own: &Overrides) -> Overrides {
    let fitted = |name: String| own.get(&name).map(|value| (name, value.clone()));
    FittedNames::read(own).0.into_iter().filter_map(fitted).gather()
}

/// Returns the parameters without the fitted values and dkc's own records.
pub fn chosen(own: &Overrides) -> Overrides {
    let (fitted, mut chosen) = (values(own), own.clone());
    let records =
        [RECORD, crate::wanted::backup_node::RECORD, crate::wanted::twins::RECORD, super::plain_apps::RECORD];
    chosen.retain(|name, _| !records.contains(&name.as_str()) && !fitted.contains_key(name));
    chosen
}

/// Sets the `fitted` values, and records exactly their names.
pub(crate) fn record(own: &mut Overrides, fitted: Overrides) {
    FittedNames(fitted.keys().cloned().collect()).store(own);
    own.extend(fitted);
}

/// Removes from the record the parameters that the operator has `assigned`, and any that are no longer set.
pub(crate) fn unmark(own: &mut Overrides, assigned: &Overrides) {
    let mut fitted = values(own);
    fitted.retain(|name, _| !assigned.contains_key(name));
    record(own, fitted);
}

/// Refuses a record with a parameter that dkc never fits.
pub(crate) fn check(set: &Overrides) -> Result<(), String> {
    let FittedNames(names) = FittedNames::read(set);
    if names.iter().all(|name| FITTABLE.contains(&name.as_str())) {
        return Ok(());
    }
    Err(format!("{RECORD} is none or a list from {}, not {}", FITTABLE.join(","), names.join(",")))
}
