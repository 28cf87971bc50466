//! Counts the keys that an error of a live restore reports.

use dkc_base::ids::Namespace;
use dkc_base::text::{count, quoted};
use dkc_cluster::control::Blob;

/// The number of keys that an error names.
const NAMED_MAX: usize = 10;

/// A number of keys, with the names of the first ones.
#[derive(Default)]
pub(super) struct NamedKeys {
    pub keys: usize,
    first_names: Vec<String>,
}

impl NamedKeys {
    pub(crate) fn add(&mut self, namespace: &Namespace, key: &Blob) {
        self.keys += 1;
        if self.first_names.len() < NAMED_MAX {
            self.first_names.push(format!("{} in {namespace}", quoted(&key.to_bytes().unwrap_or_default())));
        }
    }

    pub(crate) fn list(&self) -> String {
        let more = if self.keys > self.first_names.len() { ", …" } else { "" };
        format!("{}: {}{more}", count(self.keys, "key"), self.first_names.join(", "))
    }

    /// Extends the reason for which an undo has failed after it deleted these keys. An earlier attempt may
    /// have deleted keys too.
    pub(crate) fn explain(&self, reason: &str, backup: &str) -> String {
        let deleted = if self.keys == 0 {
            String::new()
        } else {
            format!(", and this attempt deleted {}", self.list())
        };
        format!(
            "{reason}. Keys that had grown may be missing, because the undo deletes them to make room{deleted}. \
             The backup {backup} still has their earlier values. Raise the quota or delete other keys, and \
             then run resume"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_undo_names_the_deleted_keys_and_the_backup_that_has_them() {
        let mut deleted = NamedKeys::default();
        (0..12).for_each(|number| deleted.add(&Namespace::default(), &Blob::Text(format!("k{number}"))));
        let text = deleted.explain("OOM", "undo-1");
        assert!(text.contains("deleted 12 keys: \"k0\" in default,") && !text.contains("k10"), "{text}");
        assert!(text.contains("The backup undo-1 still has") && text.ends_with("run resume"), "{text}");
    }
}
