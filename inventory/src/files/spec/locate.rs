//! Finds the line of a description that made an edit fail.
//!
//! The edits share their rules with the commands, and know nothing of files. So this applies the first
//! entries of the description, and searches for the entry with which the error appears. That works for every
//! rule.

use dkc_cluster::config::PasswordHash;
use uuid::Uuid;

use super::{ClusterSpec, match_spec};
use crate::edit::EditError;
use crate::files::yaml::Source;
use crate::wanted::model::Inventory;

/// Returns the line and column of the entry that causes `error` when `spec` is applied to `inventory`. `text`
/// is the file that `spec` was parsed from.
pub fn locate(
    text: &str,
    spec: &ClusterSpec,
    inventory: &Inventory,
    error: &EditError,
) -> Option<(usize, usize)> {
    let has_same_error = |count: usize| {
        let mut last = 0;
        let mut fresh = || {
            last += 1;
            Uuid::from_u128(last)
        };
        let part = first_entries(spec, count).0;
        let result = match_spec(inventory, &part, &mut fresh, &mut |_, _| PasswordHash::of(b""));
        result.is_err_and(|found| found.to_string() == error.to_string())
    };
    let paths = first_entries(spec, usize::MAX).1;
    let counts: Vec<usize> = (1..=paths.len()).collect();
    let path = paths.get(counts.partition_point(|count| !has_same_error(*count)))?;
    let source = Source::new(text, "");
    let found = source.tree(source.value().ok()?).ok()?.error(path, String::new());
    Some((found.line, found.column))
}

/// Returns a description with only the first `count` entries, and the paths of these entries in the file.
fn first_entries(spec: &ClusterSpec, count: usize) -> (ClusterSpec, Vec<Vec<String>>) {
    let (mut part, mut paths) = (spec.clone(), Vec::new());
    let mut takes = |path: &[&str]| {
        let has_room = paths.len() < count;
        paths.extend(has_room.then(|| path.iter().map(|step| (*step).to_owned()).collect::<Vec<_>>()));
        has_room
    };
    let servers = (0..spec.servers.len()).filter(|index| takes(&["servers", &index.to_string()])).count();
    part.servers.truncate(servers);
    part.hosts.retain(|address, _| takes(&["hosts", address.as_str()]));
    part.replicas = part.replicas.filter(|_| takes(&["replicas"]));
    part.tablets = part.tablets.filter(|_| takes(&["tablets"]));
    part.parameters.retain(|name, _| takes(&["parameters", name]));
    for (index, slave) in part.slaves.iter_mut().enumerate() {
        let is_taken = |pair: &usize| takes(&["slaves", &index.to_string(), "pairs", &pair.to_string()]);
        let pairs = (0..slave.pairs.len()).filter(is_taken).count();
        slave.pairs.truncate(pairs);
    }
    part.slaves.retain(|slave| !slave.pairs.is_empty());
    part.apps.retain(|name, _| takes(&["apps", name]));
    if !takes(&["backup"]) {
        part.backup = Default::default();
    }
    (part, paths)
}
