//! Stores samples on disk as lines of JSON. When the current file is full, it replaces the older of the two
//! files.
//!
//! *Invariant:* a node works without these files. They are not synced, and incomplete lines are skipped.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

use dkc_cluster::control::Sample;

/// The current file. The number in its name is the format version.
const NEWER: &str = "history-1.jsonl";
const OLDER: &str = "history-1.old.jsonl";
/// The size at which the current file is rotated. It holds one day of samples of up to 2 kB each.
const FILE_MAX_BYTES: u64 = 3 << 20;

pub(crate) fn append(directory: &Path, sample: &Sample) -> io::Result<()> {
    let path = directory.join(NEWER);
    if fs::metadata(&path).is_ok_and(|file| file.len() >= FILE_MAX_BYTES) {
        fs::rename(&path, directory.join(OLDER))?;
    }
    // Start with a newline, because a crash may have truncated the previous line.
    let line = format!("\n{}", serde_json::to_string(sample)?);
    OpenOptions::new().append(true).create(true).open(path)?.write_all(line.as_bytes())
}

pub(crate) fn read(directory: &Path) -> impl Iterator<Item = Sample> {
    let files = [OLDER, NEWER].into_iter().filter_map(|name| File::open(directory.join(name)).ok());
    let lines = files.flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok));
    lines.filter_map(|line| serde_json::from_slice(&line).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_week_of_history_takes_bounded_space_and_its_last_day_is_complete() {
        let directory = tempfile::tempdir().unwrap();
        for at_s in 0..7 * 1440 {
            append(directory.path(), &Sample { at_s, heat: vec![99_999_999; 64], ..Sample::default() })
                .unwrap();
        }
        let kept: Vec<u64> = read(directory.path()).map(|sample| sample.at_s).collect();
        assert!(kept[0] > 0 && kept.ends_with(&Vec::from_iter(6 * 1440..7 * 1440)));
        let files = fs::read_dir(&directory).unwrap();
        assert!(files.map(|file| file.unwrap().metadata().unwrap().len()).sum::<u64>() <= 2 * FILE_MAX_BYTES);
    }

    #[test]
    fn format_1_is_readable_despite_damage_from_a_power_cut() {
        let directory = tempfile::tempdir().unwrap();
        let line = include_str!("../../../tests/formats/history-1.jsonl").trim();
        fs::write(directory.path().join(NEWER), [line.as_bytes(), b"\n{\"at_s\":1\xff\0\0"].concat())
            .unwrap();
        append(directory.path(), &Sample::default()).unwrap();
        let found: Vec<Sample> = read(directory.path()).collect();
        assert_eq!(serde_json::to_string(&found[0]).unwrap(), line);
        assert_eq!(found[1..], [Sample::default()]);
    }
}
