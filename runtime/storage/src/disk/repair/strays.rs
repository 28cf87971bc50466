//! Moves foreign files and directories out of the engine's directories. The engine expects only numbered
//! names there, and panics or refuses to open if it finds another one, such as the copy of a file.

use std::fs;
use std::path::Path;

use dkc_platform::durable_file::if_exists;

use super::{KEYSPACES_DIRECTORY, TABLES_DIRECTORY, VALUES_DIRECTORY, numbered_files};
use crate::StorageError;

/// The directory that receives the foreign entries. They are not dkc's to delete.
pub(crate) const STRAYS_DIRECTORY: &str = "stray";

/// Moves the foreign entries of the closed `engine` to [`STRAYS_DIRECTORY`] in the store's `directory`.
pub(crate) fn set_aside(directory: &Path, engine: &Path) -> Result<(), StorageError> {
    let keyspaces = engine.join(KEYSPACES_DIRECTORY);
    let mut parents = vec![keyspaces.clone()];
    for number in numbered_files(&keyspaces)? {
        let tree = keyspaces.join(number.to_string());
        parents.extend([TABLES_DIRECTORY, VALUES_DIRECTORY].map(|name| tree.join(name)));
    }
    for parent in &parents {
        let failed = || StorageError::io("look at", parent);
        for entry in if_exists(fs::read_dir(parent)).map_err(failed())?.into_iter().flatten() {
            let entry = entry.map_err(failed())?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.parse::<u64>().is_err() {
                move_into(&directory.join(STRAYS_DIRECTORY), &entry.path(), &name)?;
            }
        }
    }
    Ok(())
}

fn move_into(strays: &Path, path: &Path, name: &str) -> Result<(), StorageError> {
    let mut target = strays.join(name);
    while target.symlink_metadata().is_ok() {
        target.as_mut_os_string().push("~");
    }
    let moved = fs::create_dir_all(strays).and_then(|()| fs::rename(path, &target));
    moved.map_err(StorageError::io("move the foreign entry", path))?;
    tracing::warn!(from = %path.display(), to = %target.display(), "moved a foreign entry out of the store");
    Ok(())
}
