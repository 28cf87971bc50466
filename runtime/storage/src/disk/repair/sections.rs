//! Reads the sections of a table or blob file. The libraries sfa 1.0.1 and lsm-tree 3.1.14 allocate memory
//! for counts that no checksum has covered yet, so one flipped bit could abort the process. This file checks
//! those counts first.

use std::fs::File;
use std::io::ErrorKind::{InvalidData, InvalidInput};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// A file ends with the position and the length of its table of contents.
const TRAILER_END_BYTES: u64 = 16;
/// The table of contents starts with four magic bytes and the number of sections.
const CONTENTS_HEAD_BYTES: u64 = 8;
const SECTIONS_MAX: u32 = 1024;

/// Fails if the file's number of sections is absurd. Call it before a library opens the file.
pub(crate) fn check_count(path: &Path) -> io::Result<()> {
    let (file, mut position, mut count) = (File::open(path)?, [0; 8], [0; 4]);
    let end = file.metadata()?.len().checked_sub(TRAILER_END_BYTES).ok_or(InvalidData)?;
    file.read_exact_at(&mut position, end)?;
    let head_end = u64::from_le_bytes(position).checked_add(CONTENTS_HEAD_BYTES).filter(|at| *at <= end);
    file.read_exact_at(&mut count, head_end.ok_or(InvalidData)? - 4)?;
    if u32::from_le_bytes(count) > SECTIONS_MAX { Err(InvalidData.into()) } else { Ok(()) }
}

/// Returns the section with this name, if the file has one.
pub(crate) fn read(path: &Path, name: &[u8]) -> io::Result<Option<Vec<u8>>> {
    check_count(path)?;
    let archive = match sfa::Reader::new(path) {
        Ok(archive) => archive,
        // The reader seeks back from the end, which is an invalid argument if the file is too short.
        Err(sfa::Error::Io(error)) if error.kind() != InvalidInput => return Err(error),
        Err(_) => return Err(InvalidData.into()),
    };
    let Some(entry) = archive.toc().section(name) else { return Ok(None) };
    let mut section = Vec::new();
    entry.reader(path)?.read_to_end(&mut section)?;
    Ok(Some(section))
}

/// Fails if a table's number of links to blob files does not fit the size of their section.
pub(crate) fn check_links(table: &Path) -> io::Result<()> {
    const LINK_BYTES: usize = 32;
    let Some(section) = read(table, b"linked_blob_files")? else { return Ok(()) };
    let (count, links) = section.split_first_chunk().ok_or(InvalidData)?;
    if u32::from_le_bytes(*count) as usize * LINK_BYTES == links.len() {
        Ok(())
    } else {
        Err(InvalidData.into())
    }
}
