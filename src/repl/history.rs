//! Maintains the prompt's history file. Secrets are redacted as in the audit log (see [`redact`]). The line
//! editor keeps this session's lines unredacted, but only in memory.
//!
//! *Invariant:* only its owner can read the file, and each command is appended as soon as it is entered.

use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use dkc_platform::durable_file::create_private_directory;
use rustyline::Config;
use rustyline::history::{FileHistory, History as _};

use crate::runner::redact;

pub struct History {
    file: PathBuf,
    lines: FileHistory,
}

impl History {
    /// Opens the history file, creating it with private permissions. Returns `None` if that is impossible.
    pub fn open(config: &Config) -> Option<History> {
        let file = crate::store::history_file()?;
        create_private_directory(file.parent()?).ok()?;
        std::fs::OpenOptions::new().append(true).create(true).mode(0o600).open(&file).ok()?;
        let mut lines = FileHistory::with_config(config);
        // An unreadable history starts empty.
        let _ = lines.load(&file);
        Some(History { file, lines })
    }

    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Appends a line. Errors are ignored, because they must not make the command fail.
    pub fn keep(&mut self, line: &str) {
        if self.lines.add(line).unwrap_or(false) {
            let _ = self.lines.append(&self.file);
        }
    }
}

/// Returns the text to store in the history file: `typed` itself, or its redacted commands if it contains
/// secrets. Each element of `commands` holds a command's full form and its redacted text.
pub fn text_to_store(typed: &str, commands: &[(Vec<String>, String)]) -> Option<String> {
    // As in bash, a leading space keeps a line out of the history.
    if typed.starts_with(char::is_whitespace) {
        return None;
    }
    let mut has_secrets = false;
    for (words, _) in commands {
        has_secrets |= redact::needs_redaction(words)?;
    }
    let shown: Vec<&str> = commands.iter().map(|(_, shown)| shown.as_str()).collect();
    Some(if has_secrets { shown.join("\n") } else { typed.to_owned() })
}
