//! Collects the files of a report within size limits, and writes them as a compressed tar archive.
//!
//! *Invariant:* secrets are masked in every file that is added.
//!
//! *Invariant:* the archive gets its final name only when it is complete and synced.

use std::io::{self, Write};
use std::path::Path;

use dkc_inventory::secrets;
use dkc_platform::durable_file;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::{FILE_MAX_BYTES, REPORT_MAX_BYTES};

/// The directory that the archive unpacks to.
const FOLDER: &str = "dkc-report";
/// Only the owner may read the archive and its files.
const MODE: u32 = 0o600;

#[derive(Default)]
pub(crate) struct Archive {
    files: Vec<(String, String)>,
    bytes: usize,
    left_out: Vec<String>,
}

impl Archive {
    pub(crate) fn add(&mut self, name: &str, text: &str) {
        let masked = secrets::mask(text);
        let kept = last_lines_within(&masked, FILE_MAX_BYTES);
        if self.bytes + kept.len() > REPORT_MAX_BYTES {
            return self.left_out.push(name.to_owned());
        }
        self.bytes += kept.len();
        self.files.push((name.to_owned(), kept.to_owned()));
    }

    pub(crate) fn count(&self) -> usize {
        self.files.len()
    }

    pub(crate) fn left_out(&self) -> &[String] {
        &self.left_out
    }

    /// Writes the archive to `path`, and returns its size in bytes.
    pub(crate) fn write(self, path: &Path) -> io::Result<u64> {
        let mut unfinished = path.as_os_str().to_owned();
        unfinished.push(".part");
        let unfinished = Path::new(&unfinished);
        let written = self.write_new(unfinished).and_then(|bytes| {
            // Unlike a rename, a hard link fails if another process has created the file meanwhile.
            std::fs::hard_link(unfinished, path).map(|()| bytes)
        });
        let _ = std::fs::remove_file(unfinished);
        written
    }

    fn write_new(self, path: &Path) -> io::Result<u64> {
        let file = durable_file::create_new(path, MODE)?;
        let mut tar = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        for (name, text) in &self.files {
            let mut header = tar::Header::new_ustar();
            header.set_size(text.len() as u64);
            header.set_mode(MODE);
            tar.append_data(&mut header, format!("{FOLDER}/{name}"), text.as_bytes())?;
        }
        let mut file = tar.into_inner()?.finish()?;
        file.flush()?;
        file.sync_all()?;
        Ok(file.metadata()?.len())
    }
}

/// Returns at most the last `bytes` bytes of the text, starting at the beginning of a line.
fn last_lines_within(text: &str, bytes: usize) -> &str {
    if text.len() <= bytes {
        return text;
    }
    let from = text.ceil_char_boundary(text.len() - bytes);
    text[from..].split_once('\n').map_or("", |(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::Read;

    use super::*;

    fn read(path: &Path) -> BTreeMap<String, String> {
        let file = std::fs::File::open(path).unwrap();
        let mut tar = tar::Archive::new(flate2::read::GzDecoder::new(file));
        let entries = tar.entries().unwrap().map(|entry| {
            let mut entry = entry.unwrap();
            let name = entry.path().unwrap().display().to_string();
            let mut text = String::new();
            entry.read_to_string(&mut text).unwrap();
            (name, text)
        });
        entries.collect()
    }

    #[test]
    fn files_are_masked_and_bounded_and_never_replace_another() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("r.tar.gz");
        let mut archive = Archive::default();
        archive.add("a/b.txt", "password: hunter2\n");
        let line = "a line of a log that is quite long, as such lines are, and longer\n";
        archive.add("log.txt", &line.repeat(2 * FILE_MAX_BYTES / line.len()));
        let long = format!("{}\n", "x".repeat(64 * 1024 - 1));
        for file in 0..REPORT_MAX_BYTES / FILE_MAX_BYTES {
            archive.add(&format!("{file}"), &long.repeat(FILE_MAX_BYTES / long.len()));
        }
        // The first two files use some of the budget, so the last two do not fit.
        let last = REPORT_MAX_BYTES / FILE_MAX_BYTES - 1;
        assert_eq!(archive.left_out(), [(last - 1).to_string(), last.to_string()]);
        let bytes = archive.write(&path).unwrap();
        assert_eq!(bytes, std::fs::metadata(&path).unwrap().len());
        let files = read(&path);
        assert_eq!(files["dkc-report/a/b.txt"], "password: ********\n");
        let log = &files["dkc-report/log.txt"];
        assert!(log.len() <= FILE_MAX_BYTES && log.len() > FILE_MAX_BYTES / 2 && log.starts_with("a line"));
        let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&path).unwrap().permissions());
        assert_eq!(mode & 0o777, MODE);
        assert!(Archive::default().write(&path).is_err(), "it is there");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
    #[test]
    fn a_file_or_link_planted_at_the_archive_path_is_neither_written_to_nor_kept() {
        use std::os::unix::fs::{PermissionsExt, symlink};

        let dir = tempfile::tempdir().unwrap();
        let (precious, unfinished) = (dir.path().join("precious"), dir.path().join("r.tgz.part"));
        std::fs::write(&precious, "years of work").unwrap();
        symlink(&precious, &unfinished).unwrap();
        Archive::default().write(&dir.path().join("r.tgz")).unwrap();
        assert_eq!(std::fs::read_to_string(&precious).unwrap(), "years of work");
        std::fs::remove_file(dir.path().join("r.tgz")).unwrap();

        std::fs::write(&unfinished, "").unwrap();
        std::fs::set_permissions(&unfinished, std::fs::Permissions::from_mode(0o666)).unwrap();
        Archive::default().write(&dir.path().join("r.tgz")).unwrap();
        let mode = std::fs::metadata(dir.path().join("r.tgz")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, MODE);
    }
}
