//! Records which of a cluster's own parameters dkc has fitted to its hosts.
//!
//! The record is an added parameter that lists their names. So it reaches the nodes' files, where `fetch`
//! finds it, and a rollback to 0.3.0 removes it and keeps the values.
//!
//! *Invariant:* an empty record is not stored, because 0.3.0 cannot read an inventory that has a record.

use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_cluster::config::sizing::FITTABLE;
use dkc_cluster::config::{Parameter, Setting};

use crate::model::Overrides;

pub(crate) const RECORD: &str = "fitted_parameters";

/// Returns the fitted values among a cluster's own parameters.
pub(crate) fn values(own: &Overrides) -> Overrides {
    let Some(Setting::Text(names)) = own.get(RECORD) else { return Overrides::new() };
    names.split(',').filter_map(|name| Some((name.to_owned(), own.get(name)?.clone()))).gather()
}

/// Returns the parameters without the fitted values and dkc's own records.
pub fn chosen(own: &Overrides) -> Overrides {
    let (fitted, mut chosen) = (values(own), own.clone());
    let records = [RECORD, crate::backup_node::RECORD, crate::twins::RECORD];
    chosen.retain(|name, _| !records.contains(&name.as_str()) && !fitted.contains_key(name));
    chosen
}

/// Sets the `fitted` values, and records exactly their names.
pub(crate) fn record(own: &mut Overrides, fitted: Overrides) {
    own.remove(RECORD);
    if !fitted.is_empty() {
        own.insert(RECORD.to_owned(), Setting::Text(join(fitted.keys(), ",")));
    }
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
    let default = Parameter::named(RECORD).map(Parameter::default_value);
    match set.get(RECORD).filter(|names| Some(*names) != default.as_ref()) {
        Some(Setting::Text(names)) if !names.split(',').all(|name| FITTABLE.contains(&name)) => {
            Err(format!("{RECORD} is none or a list from {}, not {names}", FITTABLE.join(",")))
        }
        _ => Ok(()),
    }
}
