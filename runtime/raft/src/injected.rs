//! Injects faults into a server for whole-program tests. Only builds with debug assertions have this module.
//!
//! A test creates the file `injected-faults` in the server's directory before the server starts, and may
//! rewrite it at any time. Each line names a fault and its argument, called the word. For example,
//! `panic-apply poison` panics when a batch that contains "poison" is applied.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use dkc_tablet::{Batch, Changes};

static FILE: OnceLock<PathBuf> = OnceLock::new();

/// Turns injection on if the server's directory has the file.
pub fn look_in(directory: &Path) {
    let file = directory.join("injected-faults");
    if !cfg!(feature = "simulation") && file.exists() {
        let _ = FILE.set(file);
    }
}

/// Returns the word that follows this fault's name in the file.
pub fn word(fault: &str) -> Option<String> {
    let text = std::fs::read_to_string(FILE.get()?).ok()?;
    text.lines().find_map(|line| Some(line.strip_prefix(fault)?.strip_prefix(' ')?.to_owned()))
}

/// Panics if the file names this fault and the request's debug text contains the fault's word.
pub(crate) fn panic_at(fault: &str, request: &dyn std::fmt::Debug) {
    if word(fault).is_some_and(|word| format!("{request:?}").contains(&word)) {
        panic!("injected {fault}");
    }
}

/// Injects faults into a batch that was just applied. `panic-apply` panics if the batch contains its word.
/// `flip-value` flips the last bit of every changed value that ends with its word, so that this replica
/// differs from the others.
pub(crate) fn after_apply(batch: &Batch, mut changes: Changes) -> Changes {
    panic_at("panic-apply", batch);
    let Some(word) = word("flip-value") else { return changes };
    for value in changes.values_mut().flatten().filter(|value| value.ends_with(word.as_bytes())) {
        let mut flipped = value.to_vec();
        flipped[value.len() - 1] ^= 1;
        *value = flipped.into();
    }
    changes
}
