//! Separates another operator's changes of a node's configuration from this inventory's own.
//!
//! Both sides started from the *base*, which is the file that this inventory last deployed or adopted. A
//! setting in which the inventory still equals the base belongs to the other operator. One that the inventory
//! has changed is its own, and deploying it undoes nothing.

use dkc_cluster::config::{NodeConfig, paths};
use serde_yaml::Value;

/// The field that identifies a pair.
const LISTEN: &str = "listen";

/// Returns `written` with the changes from `base` to `wanted`, or `None` if that is no valid configuration.
pub(super) fn with_own_changes(
    base: &NodeConfig,
    written: &NodeConfig,
    wanted: &NodeConfig,
) -> Option<NodeConfig> {
    let [base, written, wanted] = [base, written, wanted].map(|file| Some(file.to_value()));
    let text =
        serde_yaml::to_string(&merge_values(base.as_ref(), written.as_ref(), wanted.as_ref())?).ok()?;
    NodeConfig::parse(&text, paths::CONFIG).ok()
}

/// Merges maps by key and pairs by their listen address. `None` stands for an absent value.
fn merge_values(base: Option<&Value>, theirs: Option<&Value>, ours: Option<&Value>) -> Option<Value> {
    if ours == base {
        return theirs.cloned();
    }
    match (theirs, ours) {
        (Some(Value::Mapping(theirs)), Some(Value::Mapping(ours))) => {
            let keys = ours.keys().chain(theirs.keys().filter(|key| !ours.contains_key(*key)));
            let field = |key: &Value| {
                let base = base.and_then(|base| base.get(key));
                // The record holds many settings, so a change of one would undo their change of another.
                if key.as_str() == Some(crate::wanted::backup_node::RECORD) && theirs.get(key) != base {
                    return Some((key.clone(), theirs.get(key)?.clone()));
                }
                Some((key.clone(), merge_values(base, theirs.get(key), ours.get(key))?))
            };
            Some(Value::Mapping(keys.filter_map(field).collect()))
        }
        (Some(Value::Sequence(their_pairs)), Some(Value::Sequence(our_pairs)))
            if our_pairs.iter().chain(their_pairs).all(|item| item.get(LISTEN).is_some()) =>
        {
            let added = their_pairs.iter().filter(|pair| same_pair(ours, pair).is_none());
            let merge =
                |pair| merge_values(same_pair(base, pair), same_pair(theirs, pair), same_pair(ours, pair));
            Some(Value::Sequence(our_pairs.iter().chain(added).filter_map(merge).collect()))
        }
        _ => ours.cloned(),
    }
}

fn same_pair<'a>(list: Option<&'a Value>, pair: &Value) -> Option<&'a Value> {
    list?.as_sequence()?.iter().find(|other| other.get(LISTEN) == pair.get(LISTEN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_merged_by_address_and_field() {
        let [base, theirs, ours, both] = [
            "[{listen: a, x: 0, y: 0}, {listen: b}, {listen: c}]",
            "[{listen: a, x: 1, y: 0}, {listen: c}, {listen: d}]",
            "[{listen: a, x: 0, y: 2}, {listen: b}, {listen: e}]",
            "[{listen: a, x: 1, y: 2}, {listen: e}, {listen: d}]",
        ]
        .map(|text| serde_yaml::from_str::<Value>(text).ok());
        assert_eq!(merge_values(base.as_ref(), theirs.as_ref(), ours.as_ref()), both);
    }
}
