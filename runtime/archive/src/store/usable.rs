//! Finds out from a listing which files of a store can be used.
//!
//! A listing cannot show that a file's contents are damaged. A reader that finds such a file therefore leaves
//! a *mark* beside it, so that no command offers what depends on that file.

use std::collections::BTreeMap;

use dkc_base::ordering::Gather;

use super::{Entry, Store};
use crate::ArchiveError;

const MARK_SUFFIX: &str = ".damaged";
const MARK_TEXT: &str =
    "dkc has found the file of this name damaged. After you have repaired it, delete this mark.\n";

/// The reason why a file cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(crate) enum Fault {
    Missing,
    Damaged,
    Archived,
}

/// The files of a store, each with its size if that is known, or with its fault.
pub(crate) type Files = BTreeMap<String, Result<Option<u64>, Fault>>;

/// Returns the name of the file that a mark concerns, or `None` for any other name.
pub(crate) fn marked_file(name: &str) -> Option<&str> {
    name.strip_suffix(MARK_SUFFIX)
}

pub(crate) fn mark_damaged(store: &dyn Store, file: &str) -> Result<(), ArchiveError> {
    store.replace(&format!("{file}{MARK_SUFFIX}"), MARK_TEXT.as_bytes())
}

pub(crate) fn remove_mark(store: &dyn Store, file: &str) -> Result<(), ArchiveError> {
    store.remove(&format!("{file}{MARK_SUFFIX}"))
}

/// Looks first, because every removal leaves an entry in a bucket with versions.
pub(crate) fn remove_mark_if_any(store: &dyn Store, file: &str) -> Result<(), ArchiveError> {
    store.read(&format!("{file}{MARK_SUFFIX}"))?.map_or(Ok(()), |_| remove_mark(store, file))
}

/// Removes the marks of files that no longer exist.
pub fn remove_stale_marks(store: &dyn Store) -> Result<(), ArchiveError> {
    let names = store.names()?;
    let marked = names.iter().filter_map(|name| marked_file(name));
    marked.filter(|file| !names.iter().any(|name| name == file)).try_for_each(|file| remove_mark(store, file))
}

/// Lists the files. Objects that were brought back from an archive keep their class, so one of them is
/// opened, and decides for all.
pub(crate) fn files(store: &dyn Store, wants_sizes: bool) -> Result<Files, ArchiveError> {
    let entries = store.entries(wants_sizes)?;
    let is_frozen = match entries.iter().rfind(|entry| entry.is_archived).map(|entry| store.read(&entry.name))
    {
        Some(Err(error)) if error.is_archived() => true,
        Some(Err(error)) => return Err(error),
        Some(Ok(_)) | None => false,
    };
    let state =
        |entry: &Entry| if entry.is_archived && is_frozen { Err(Fault::Archived) } else { Ok(entry.bytes) };
    let mut files: Files = entries.iter().map(|entry| (entry.name.clone(), state(entry))).gather();
    for file in entries.iter().filter_map(|entry| marked_file(&entry.name)) {
        if let Some(state @ Ok(_)) = files.get_mut(file) {
            *state = Err(Fault::Damaged);
        }
    }
    Ok(files)
}
