//! Reads and writes the lineage file in a node's directory.

use std::io;
use std::path::Path;

use dkc_cluster::config::paths;
use dkc_platform::durable_file;

/// The file is not secret. The parent directories control access to it.
const MODE: u32 = 0o644;

/// Returns the contents of the file, or `None` if it does not exist.
pub(crate) fn read(directory: &Path) -> io::Result<Option<String>> {
    let bytes = durable_file::if_exists(std::fs::read(directory.join(paths::LINEAGE)))?;
    // Invalid UTF-8 is not an error here, because the checksum detects corruption.
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

/// Replaces the file atomically. It is durable when this function returns.
pub(crate) fn write(directory: &Path, text: &str) -> io::Result<()> {
    durable_file::replace(&directory.join(paths::LINEAGE), text.as_bytes(), MODE)
}
