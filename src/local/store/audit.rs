//! Writes and verifies the audit log, which has one line of JSON per change or refusal.
//!
//! The lines form a hash chain, which exposes modified and removed lines. Each line holds the digest of the
//! previous line, and a separate head file holds the digest of the last line.
//!
//! *Invariant:* the log is append-only and contains no secrets. Failed commands are logged too.
//!
//! *Invariant:* verification tolerates only the two states that a crash or a full disk can leave: a partial
//! last line, and a head that is one line behind. The next append repairs both.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use dkc_inventory::render::digest;
use dkc_platform::durable_file::if_exists;
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use super::{Store, files, state};
use crate::errors::{CommandError, codes};
use dkc_inventory::generation::Generation;

pub(super) const AUDIT_FILE: &str = "audit.jsonl";
/// The file with the digest of the last line, which protects that line too. It is created before the first
/// line is written.
pub(super) const HEAD_FILE: &str = "audit.head";
/// The value of `before` in the first line.
const CHAIN_BEGIN: &str = "begin";
/// Number of bytes to read from the end of the log to find its last line. More is read if the line is longer.
const TAIL_BYTES: u64 = 64 * 1024;

/// The record of one command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    pub time: String,
    pub who: String,
    pub from: String,
    pub command: String,
    /// `done`, or the error's id.
    pub result: String,
    pub exit: u8,
    pub generation_before: Generation,
    pub generation_after: Generation,
    /// The digest of the previous line.
    pub before: String,
}

/// The content of the log, after verification.
#[derive(Debug)]
pub struct AuditLog {
    /// The entries, oldest first.
    pub entries: Vec<AuditEntry>,
    /// Whether the last line was only partly written. The next append removes it.
    pub is_torn: bool,
}

impl Store {
    /// Appends an entry. The command must already be redacted. Returns whether a partly written last line had
    /// to be removed first.
    pub fn record(
        &self,
        command: &str,
        result: &str,
        exit: u8,
        generations: (Generation, Generation),
    ) -> Result<bool, CommandError> {
        files::make_private_dir(&self.dir)?;
        let _only_one = lock_for_append(self)?;
        let file = self.audit_file();
        let cannot = |e: io::Error| files::cannot("write", &file, &e);
        let (last, is_repaired) = repair_tail(&file).map_err(cannot)?;
        let before = match (files::read(&self.head_file())?, last) {
            (Some(head), Some(last)) if follows_head(&last, &head) => digest(&last),
            // Use the stored head instead of hashing the last line, so that a modified last line breaks the
            // chain.
            (Some(head), _) => head,
            (None, _) => {
                self.write_head(CHAIN_BEGIN)?;
                CHAIN_BEGIN.to_owned()
            }
        };
        let entry = AuditEntry {
            time: state::now_text(),
            who: state::user_name(),
            from: std::env::var("SSH_CLIENT")
                .ok()
                .and_then(|client| client.split(' ').next().map(str::to_owned))
                .unwrap_or_else(state::machine_name),
            command: command.to_owned(),
            result: result.to_owned(),
            exit,
            generation_before: generations.0,
            generation_after: generations.1,
            before,
        };
        let line = serde_json::to_string(&entry).map_err(|e| CommandError::bug(e.to_string()))?;
        files::append_line(&file, &line)?;
        self.write_head(&digest(&line))?;
        Ok(is_repaired)
    }

    /// Replaces the head file. Overwrites it in place if no new file can be created, because the directory is
    /// read-only or the disk is full.
    fn write_head(&self, head: &str) -> Result<(), CommandError> {
        let path = self.head_file();
        files::replace(&path, head).or_else(|error| {
            let in_place = || -> io::Result<()> {
                let mut file = OpenOptions::new().write(true).open(&path)?;
                file.write_all(head.as_bytes())?;
                file.set_len(head.len() as u64)?;
                file.sync_data()
            };
            in_place().map_err(|_| error)
        })
    }

    /// Reads all entries and verifies the hash chain.
    pub fn audit(&self) -> Result<AuditLog, CommandError> {
        let file = self.audit_file();
        let bytes =
            if_exists(std::fs::read(&file)).map_err(|e| files::unreadable(&file, &e))?.unwrap_or_default();
        let complete = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let is_torn = complete < bytes.len() && entry_of(&bytes[complete..]).is_none();
        // Lossy decoding is safe here: a line with invalid UTF-8 gets a different digest and fails the check.
        let text = String::from_utf8_lossy(if is_torn { &bytes[..complete] } else { &bytes });
        let mut before = CHAIN_BEGIN.to_owned();
        let mut entries: Vec<AuditEntry> = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let entry: AuditEntry = serde_json::from_str(line)
                .map_err(|e| self.chain_error(index, format!("not an entry: {e}")))?;
            if entry.before != before {
                return Err(self.chain_error(index, "does not match the hash of the line before it".into()));
            }
            before = digest(line);
            entries.push(entry);
        }
        let is_ok = match (files::read(&self.head_file())?, entries.last()) {
            // The head is one line behind if the shell ended between appending the line and writing the head.
            (Some(head), Some(last)) => head == before || head == last.before,
            (Some(head), None) => head == CHAIN_BEGIN,
            (None, last) => last.is_none(),
        };
        if is_ok {
            Ok(AuditLog { entries, is_torn })
        } else {
            Err(self.chain_error(entries.len(), "is missing, or the line before it was modified".into()))
        }
    }

    fn chain_error(&self, index: usize, cause: String) -> CommandError {
        let place = format!("{}:{}", self.audit_file().display(), index + 1);
        CommandError::new(&codes::AUDIT_BROKEN, format!("broken hash chain in the audit log at {place}"))
            .cause(format!("line {} {cause}", index + 1))
            .next(format!(
                "keep the file for investigation; to start a new log, move it and {HEAD_FILE} away"
            ))
    }

    pub(crate) fn audit_file(&self) -> PathBuf {
        self.dir.join(AUDIT_FILE)
    }

    fn head_file(&self) -> PathBuf {
        self.dir.join(HEAD_FILE)
    }
}

/// Serialises commands that end at the same time, so that their lines have different predecessors.
fn lock_for_append(store: &Store) -> Result<Flock<File>, CommandError> {
    let path = store.dir.join("audit.lock");
    let file = files::open_private(&path).map_err(|e| files::cannot("open", &path, &e))?;
    // Held only while one line is written, so waiting for it is short.
    Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, e)| files::cannot("lock", &path, &e.into()))
}

/// Returns whether the line follows `head` in the chain, which means that its shell ended before updating the
/// head.
fn follows_head(line: &str, head: &str) -> bool {
    digest(line) != head && entry_of(line.as_bytes()).is_some_and(|entry| entry.before == head)
}

fn entry_of(line: &[u8]) -> Option<AuditEntry> {
    serde_json::from_slice(line).ok()
}

/// Repairs the end of the log. A partial entry is removed, and a complete entry gets its missing newline.
/// Returns the last complete line, and whether a partial entry was removed.
fn repair_tail(path: &Path) -> io::Result<(Option<String>, bool)> {
    let opened = if_exists(OpenOptions::new().read(true).write(true).open(path))?;
    let Some(mut file) = opened else { return Ok((None, false)) };
    let (complete, last, rest) = read_tail(&mut file)?;
    if rest.is_empty() {
        return Ok((last, false));
    }
    if entry_of(&rest).is_some() {
        file.seek(SeekFrom::End(0))?;
        file.write_all(b"\n")?;
        return Ok((String::from_utf8(rest).ok(), false));
    }
    file.set_len(complete)?;
    file.sync_data()?;
    Ok((last, true))
}

/// Returns the total length of the complete lines, the last complete line, and the bytes after it.
fn read_tail(file: &mut File) -> io::Result<(u64, Option<String>, Vec<u8>)> {
    let length = file.metadata()?.len();
    let mut wanted = TAIL_BYTES;
    loop {
        let from = length.saturating_sub(wanted);
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(from))?;
        file.read_to_end(&mut bytes)?;
        let line_end = |bytes: &[u8]| bytes.iter().rposition(|byte| *byte == b'\n');
        let end = line_end(&bytes);
        let begin = end.and_then(|end| line_end(&bytes[..end])).map(|before| before + 1);
        if begin.is_some() || from == 0 {
            let Some(end) = end else { return Ok((0, None, bytes)) };
            let last = String::from_utf8_lossy(&bytes[begin.unwrap_or(0)..end]).into_owned();
            return Ok((from + end as u64 + 1, Some(last), bytes.split_off(end + 1)));
        }
        wanted *= 8;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store_with_three() -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::at(dir.path().to_owned());
        for (command, result) in [("register host a", "done"), ("deploy", "DKC-E0151"), ("undo", "done")] {
            store.record(command, result, 0, (Generation::new(1), Generation::new(2))).unwrap();
        }
        (dir, store)
    }

    fn record(store: &Store, command: &str) -> bool {
        store.record(command, "done", 0, (Generation::new(1), Generation::new(2))).unwrap()
    }

    fn commands(store: &Store) -> Vec<String> {
        store.audit().unwrap().entries.into_iter().map(|e| e.command).collect()
    }

    #[track_caller]
    fn is_broken(store: &Store) {
        assert_eq!(store.audit().unwrap_err().code.number, codes::AUDIT_BROKEN.number);
    }

    #[test]
    fn an_untouched_log_verifies() {
        let (_dir, store) = store_with_three();
        assert_eq!(commands(&store), ["register host a", "deploy", "undo"]);
        assert!(!store.audit().unwrap().is_torn);
    }

    #[test]
    fn a_changed_or_removed_line_is_detected_even_after_later_appends() {
        let first = |text: &str, count: usize| text.split_inclusive('\n').take(count).collect::<String>();
        let damages: [&dyn Fn(&str) -> String; 6] = [
            &|t| t.replace("DKC-E0151", "done"),
            &|t| t.split_inclusive('\n').skip(1).collect(),
            &|t| first(t, 2),
            &|t| first(t, 1),
            &|_| String::new(),
            // Truncate the last line of the log.
            &|t| t[..t.len() - 20].to_owned(),
        ];
        for (damage, has_head) in damages.iter().flat_map(|damage| [(damage, true), (damage, false)]) {
            let (_dir, store) = store_with_three();
            let text = std::fs::read_to_string(store.audit_file()).unwrap();
            std::fs::write(store.audit_file(), damage(&text)).unwrap();
            if !has_head {
                std::fs::remove_file(store.head_file()).unwrap();
                // Removing both the log and its head file starts a new log.
                if damage(&text).is_empty() {
                    continue;
                }
            }
            is_broken(&store);
            record(&store, "another");
            is_broken(&store);
        }
    }

    #[test]
    fn a_partly_written_line_is_repaired_by_the_next_append() {
        let (_dir, store) = store_with_three();
        let complete = std::fs::read(store.audit_file()).unwrap();
        // The line ends in the middle of a UTF-8 character.
        let torn =
            [&complete[..], b"{\"time\":\"2026-12-23T23:00:00Z\",\"command\":\"data set k \xe2\x80"].concat();
        std::fs::write(store.audit_file(), torn).unwrap();
        assert!(store.audit().unwrap().is_torn);
        assert!(record(&store, "after it"));
        assert_eq!(commands(&store), ["register host a", "deploy", "undo", "after it"]);
        assert!(!record(&store, "and on"));

        // Only the final newline is missing, as some editors leave a file.
        let text = std::fs::read_to_string(store.audit_file()).unwrap();
        std::fs::write(store.audit_file(), text.trim_end()).unwrap();
        assert!(!record(&store, "last"));
        assert_eq!(commands(&store).len(), 6);
    }

    #[test]
    fn a_line_missing_from_the_head_file_stays_in_the_chain() {
        let (_dir, store) = store_with_three();
        let head = std::fs::read(store.head_file()).unwrap();
        let long = "x".repeat(3 * TAIL_BYTES as usize);
        record(&store, &long);
        std::fs::write(store.head_file(), head).unwrap();
        assert_eq!(commands(&store).len(), 4);
        record(&store, "after it");
        assert_eq!(commands(&store)[3..], [long, "after it".into()]);
    }

    #[test]
    fn a_directory_that_refuses_new_files_does_not_break_the_chain() {
        let (dir, store) = store_with_three();
        // Block the name of the temporary file that would replace the head.
        std::fs::create_dir_all(dir.path().join("audit.head.part/inside")).unwrap();
        record(&store, "one");
        record(&store, "two");
        assert_eq!(commands(&store).len(), 5);
    }
}
