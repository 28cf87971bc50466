//! Reads and writes the text of the catalog. This small file names each group's incarnation and a lower bound
//! on its durable commits. It is always replaced as a whole.
//!
//! *Invariant:* rows of an incarnation that the catalog does not name are unfinished or abandoned, and are
//! never read.
//!
//! *Invariant (D3):* a group with fewer commits than the catalog counts has lost data, even if the engine
//! reports no error.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dkc_base::ids::GroupId;
use dkc_cluster::ring::SlotId;
use dkc_cluster::versions::{STATE_FORMAT_NEWEST, STATE_FORMAT_SWAPS};
use dkc_kv::Capability;

use crate::StorageError;
use crate::incarnation::{PREFIX_BYTES, number_of};
use crate::row_prefix::SharedRows;

/// The base format, with one keyspace and an incarnation in front of every row. Format 1 had a keyspace for
/// each group, and `migrate.rs` converts it.
pub const FORMAT_VERSION: u32 = Capability::Basic.state_format();
/// The format while tablets share rows after a split. The engine's layout is the same as in format 2.
pub(crate) const FORMAT_WITH_SHARED_ROWS: u32 = 3;
/// The most characters of an unknown format version that an error message shows.
const FORMAT_SHOWN_MAX: usize = 20;
const HEADER_PREFIX: &str = "dkcd state";

/// The count of commits that marks a group whose rows were lost. Formats before 10 lack this mark, so the
/// directory has at least format 10 until the group is rebuilt.
pub(crate) const ROWS_LOST: u64 = u64::MAX;

/// The catalog's record of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogEntry {
    pub incarnation: u64,
    /// The number of commits that were durable when the catalog was written.
    pub commits: u64,
    /// The location of the rows of the group's slots, if a split left them in a shared incarnation.
    pub rows: Option<SharedRows>,
}

/// The content of the catalog file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CatalogFile {
    pub groups: BTreeMap<GroupId, CatalogEntry>,
    /// The vote floors of the groups that this server has left. This crate does not interpret them.
    pub vote_floors: BTreeMap<GroupId, Bytes>,
    /// The last incarnation number that was allocated.
    pub incarnations: u64,
    /// The newest capability that a write has used. It determines the format version, so that releases
    /// without the capability refuse the directory.
    pub capability: Capability,
}

impl CatalogFile {
    /// Returns the groups that read the row with this engine key, each with its own incarnation.
    pub(crate) fn owners_of<'c>(&'c self, key: &'c [u8]) -> impl Iterator<Item = (GroupId, u64)> + 'c {
        let (number, slot) = (number_of(key), key.get(PREFIX_BYTES..).and_then(dkc_tablet::slot_in));
        let owns = move |entry: &CatalogEntry| match (&entry.rows, slot) {
            (Some(rows), Some(slot)) => number == Some(rows.incarnation) && rows.slots.contains(&slot),
            _ => number == Some(entry.incarnation),
        };
        self.groups
            .iter()
            .filter(move |(_, entry)| owns(entry))
            .map(|(group, entry)| (*group, entry.incarnation))
    }

    /// Returns the lowest format that can represent this state, so that a rollback to an older release stays
    /// possible for as long as it can.
    pub(crate) fn format_version(&self) -> u32 {
        let format_of = |entry: &CatalogEntry| match entry {
            CatalogEntry { commits: ROWS_LOST, .. } => STATE_FORMAT_SWAPS,
            CatalogEntry { rows: Some(_), .. } => FORMAT_WITH_SHARED_ROWS,
            _ => FORMAT_VERSION,
        };
        self.groups.values().map(format_of).fold(self.capability.state_format(), u32::max)
    }

    /// Returns the text of the file, which ends with a checksum.
    pub(crate) fn render(&self) -> String {
        let version = self.format_version();
        let mut text = format!("{HEADER_PREFIX} {version}\nincarnations {}\n", self.incarnations);
        for (group, entry) in &self.groups {
            // Writing into a string cannot fail.
            let _ = write!(text, "group {group} incarnation {} commits {}", entry.incarnation, entry.commits);
            if let Some(SharedRows { incarnation, slots }) = &entry.rows {
                let _ = write!(text, " rows {incarnation} slots {} {}", slots.start().0, slots.end().0);
            }
            text.push('\n');
        }
        for (group, vote_floor) in &self.vote_floors {
            let _ = writeln!(text, "left {group} {vote_floor:x}");
        }
        if let Some(line) = self.capability.catalog_line() {
            let _ = writeln!(text, "{line}");
        }
        let checksum = crc32fast::hash(text.as_bytes());
        format!("{text}checksum {checksum:08x}\n")
    }

    /// Parses a catalog of format 2 or later. `path` is only used in errors.
    pub(crate) fn parse(text: &str, path: &Path) -> Result<CatalogFile, StorageError> {
        match version_of(text, path)? {
            version
                if version
                    .parse()
                    .is_ok_and(|version| (FORMAT_VERSION..=STATE_FORMAT_NEWEST).contains(&version)) =>
            {
                CatalogFile::parse_any(text, path)
            }
            version => Err(unknown_version(version, path)),
        }
    }

    /// Parses a catalog without checking its version. This also accepts format 1, which differs only in its
    /// keywords.
    pub(super) fn parse_any(text: &str, path: &Path) -> Result<CatalogFile, StorageError> {
        let damaged =
            |reason: &str| StorageError::Damaged { path: PathBuf::from(path), why: reason.to_owned() };
        let (body, checksum) =
            text.rsplit_once("checksum ").ok_or_else(|| damaged("the catalog has no end"))?;
        if format!("{:08x}", crc32fast::hash(body.as_bytes())) != checksum.trim_end() {
            return Err(damaged("the checksum of the catalog does not match"));
        }
        parse_lines(body)
            .ok_or_else(|| damaged("the catalog has a line that this program does not understand"))
    }
}

pub(super) fn unknown_version(found: &str, path: &Path) -> StorageError {
    let found = found.chars().take(FORMAT_SHOWN_MAX).collect();
    StorageError::Version { path: path.into(), found, known: STATE_FORMAT_NEWEST }
}

/// Returns the format version from the catalog's first line.
pub(super) fn version_of<'t>(text: &'t str, path: &Path) -> Result<&'t str, StorageError> {
    let first_line = text.lines().next().unwrap_or_default();
    first_line.strip_prefix(HEADER_PREFIX).map(str::trim).ok_or_else(|| StorageError::Damaged {
        path: path.into(),
        why: "the catalog has an invalid header".into(),
    })
}

fn parse_lines(body: &str) -> Option<CatalogFile> {
    let mut catalog = CatalogFile::default();
    for line in body.lines().skip(1) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["incarnations" | "lives", incarnations] => catalog.incarnations = incarnations.parse().ok()?,
            ["group", group, "incarnation" | "life", incarnation, "commits", commits, ref rest @ ..] => {
                let (incarnation, commits) = (incarnation.parse().ok()?, commits.parse().ok()?);
                let entry = CatalogEntry { incarnation, commits, rows: shared_rows(rest)? };
                catalog.groups.insert(group.parse().ok()?, entry);
            }
            ["left", group, vote_floor] => {
                catalog.vote_floors.insert(group.parse().ok()?, from_hex(vote_floor)?);
            }
            _ => catalog.capability = *Capability::ALL.iter().find(|it| it.catalog_line() == Some(line))?,
        }
    }
    Some(catalog)
}

/// Parses the optional end of a `group` line. The outer `None` means that the words are invalid.
fn shared_rows(fields: &[&str]) -> Option<Option<SharedRows>> {
    match *fields {
        [] => Some(None),
        ["rows", incarnation, "slots", first, last] => {
            let slots = SlotId(first.parse().ok()?)..=SlotId(last.parse().ok()?);
            Some(Some(SharedRows { incarnation: incarnation.parse().ok()?, slots }))
        }
        _ => None,
    }
}

fn from_hex(text: &str) -> Option<Bytes> {
    let digits = text.as_bytes();
    let pair = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    digits
        .len()
        .is_multiple_of(2)
        .then(|| digits.chunks(2).map(pair).collect::<Option<Vec<u8>>>())?
        .map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog() -> CatalogFile {
        let entry = |incarnation, commits| CatalogEntry { incarnation, commits, rows: None };
        let vote_floors = [(GroupId(9), Bytes::from_static(b"\x01\xfe"))].into();
        let groups = [(GroupId(0), entry(1, 9)), (GroupId(7), entry(3, 0))].into();
        CatalogFile { groups, vote_floors, incarnations: 3, capability: Capability::Basic }
    }

    #[test]
    fn the_text_of_each_format_never_changes() {
        let check = |text: &str| {
            assert_eq!(CatalogFile::parse_any(text, Path::new("catalog")).unwrap(), catalog());
        };
        check(
            "dkcd state 1\nlives 3\ngroup 0 life 1 commits 9\ngroup 7 life 3 commits 0\nleft 9 01fe\n\
             checksum 00e90e70\n",
        );
        let text = "dkcd state 2\nincarnations 3\ngroup 0 incarnation 1 commits 9\n\
                    group 7 incarnation 3 commits 0\nleft 9 01fe\nchecksum 7beb6e52\n";
        check(text);
        assert_eq!(catalog().render(), text);
    }

    #[test]
    fn the_catalog_records_the_location_of_shared_rows() {
        let mut catalog = catalog();
        let entry = catalog.groups.get_mut(&GroupId(7)).unwrap();
        entry.rows = Some(SharedRows { incarnation: 2, slots: SlotId(8192)..=SlotId(16383) });
        let text = catalog.render();
        assert!(text.starts_with("dkcd state 3\n"), "an earlier release must not misread it: {text}");
        assert!(text.contains("\ngroup 7 incarnation 3 commits 0 rows 2 slots 8192 16383\n"), "{text}");
        assert_eq!(CatalogFile::parse(&text, Path::new("catalog")).unwrap(), catalog);
    }

    #[test]
    fn newer_kinds_of_write_raise_the_format_and_lock_out_earlier_releases() {
        let catalog = CatalogFile { capability: Capability::Recache, ..catalog() };
        let text = catalog.render();
        assert!(text.starts_with("dkcd state 4\n") && text.contains("\nrecache\n"), "{text}");
        assert_eq!(CatalogFile::parse(&text, Path::new("catalog")).unwrap(), catalog);
    }

    #[test]
    fn lost_rows_prevent_a_rollback_until_the_group_is_replaced() {
        let mut catalog = catalog();
        for (commits, format) in [(ROWS_LOST, 10), (4, 2)] {
            catalog.groups.get_mut(&GroupId(7)).unwrap().commits = commits;
            assert_eq!(catalog.format_version(), format);
            assert_eq!(CatalogFile::parse(&catalog.render(), Path::new("catalog")).unwrap(), catalog);
        }
    }

    #[test]
    fn every_capability_is_read_back_with_its_format() {
        for &capability in Capability::ALL {
            let catalog = CatalogFile { capability, ..catalog() };
            assert_eq!(catalog.format_version(), capability.state_format());
            assert_eq!(CatalogFile::parse(&catalog.render(), Path::new("catalog")).unwrap(), catalog);
        }
        assert_eq!(
            CatalogFile { capability: Capability::NEWEST, ..catalog() }.format_version(),
            STATE_FORMAT_NEWEST
        );
    }

    #[test]
    fn an_incomplete_catalog_is_refused() {
        let check = |text: &str, want: &str| {
            let message = CatalogFile::parse(text, Path::new("catalog")).unwrap_err().to_string();
            assert!(message.contains(want), "{message}");
        };
        let valid = catalog().render();
        check("", "has an invalid header");
        check("garbage\n", "has an invalid header");
        for format in [STATE_FORMAT_NEWEST + 1, 1] {
            let want = format!("has state format {format}, this program knows {STATE_FORMAT_NEWEST}");
            check(&valid.replace("state 2", &format!("state {format}")), &want);
        }
        check(&valid.replace("commits 9", "commits 8"), "checksum of the catalog does not match");
        check(&valid[..valid.len() - 3], "checksum of the catalog does not match");
        check(&valid[..valid.len() - 20], "has no end");
        check("dkcd state 2\nincarnations 3\n", "has no end");
    }
}
