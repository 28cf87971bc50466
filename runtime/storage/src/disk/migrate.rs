//! Converts a directory from state format 1, which had a keyspace for each group. The rows are ingested under
//! the incarnation of their group, and then the new catalog is written. `disk::open` removes the old
//! keyspaces whenever it still finds any.
//!
//! *Invariant:* until the new catalog is written, the old state is untouched and the next start repeats the
//! conversion. Afterwards a release that knows only format 1 refuses the directory.

use std::path::Path;

use dkc_base::ordering::Order;
use fjall::Database;

use super::database::{ROWS_KEYSPACE, open_database, rows_keyspace, write_catalog};
use crate::catalog::{CatalogFile, FORMAT_VERSION, version_of};
use crate::{StorageError, StorageOptions, incarnation};

const VERSION_BEFORE: &str = "1";

/// Converts the directory if the catalog `text` has format 1, and returns the new catalog's text. Returns any
/// other `text` unchanged, and leaves it to the caller to reject an unknown format.
pub(crate) fn take_over(
    directory: &Path,
    text: String,
    options: &StorageOptions,
) -> Result<String, StorageError> {
    if version_of(&text, directory)? != VERSION_BEFORE {
        return Ok(text);
    }
    let catalog = CatalogFile::parse_any(&text, directory)?;
    tracing::info!(groups = catalog.groups.len(), "migrating the state of the previous release");
    let database = open_database(directory, options, None)?;
    // Remove the rows that an interrupted conversion left.
    remove_keyspaces(&database, |name| name == ROWS_KEYSPACE)?;
    copy_rows(&database, &catalog, directory)?;
    let text = catalog.render();
    write_catalog(directory, &text)?;
    tracing::info!("the state has format {FORMAT_VERSION} now");
    Ok(text)
}

fn copy_rows(database: &Database, catalog: &CatalogFile, directory: &Path) -> Result<(), StorageError> {
    let rows = rows_keyspace(database)?;
    let error = || StorageError::engine("take over rows");
    let mut groups: Vec<_> = catalog.groups.iter().collect();
    groups.order_by_key(|(_, entry)| entry.incarnation);
    let mut ingestion = rows.start_ingestion().map_err(error())?;
    for (group, entry) in groups {
        let name = format!("g{group}-{}", entry.incarnation);
        if !database.keyspace_exists(&name) {
            if entry.commits == 0 {
                continue;
            }
            let why = format!("the rows of group {group} are missing");
            return Err(StorageError::Damaged { path: directory.into(), why });
        }
        let old = database.keyspace(&name, Default::default).map_err(error())?;
        for pair in old.iter() {
            let (row, value) = pair.into_inner().map_err(error())?;
            let key = [&incarnation::prefix(entry.incarnation)[..], &row].concat();
            ingestion.write(key, value).map_err(error())?;
        }
    }
    ingestion.finish().map_err(error())
}

pub(crate) fn remove_keyspaces(
    database: &Database,
    is_removed: impl Fn(&str) -> bool,
) -> Result<(), StorageError> {
    for name in database.list_keyspace_names().iter().filter(|name| is_removed(name)) {
        let error = || StorageError::engine("remove a keyspace");
        let keyspace = database.keyspace(name, Default::default).map_err(error())?;
        database.delete_keyspace(keyspace).map_err(error())?;
    }
    Ok(())
}
