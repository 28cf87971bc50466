//! The history file: what was typed, without secrets. They are left out where the audit log leaves them out
//! ([`redact`]); the lines of this session stay as they were typed, in memory only.
//!
//! *Invariant:* it is readable by its owner only and grows by each command as it is typed.

use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustyline::Config;
use rustyline::history::{FileHistory, History as _};

use crate::runner::redact;

pub struct History {
    file: PathBuf,
    lines: FileHistory,
}

impl History {
    /// The file is made private before anything is in it. `None` where there can be none.
    pub fn open(config: &Config) -> Option<History> {
        let file = crate::store::history_file()?;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(file.parent()?).ok()?;
        std::fs::OpenOptions::new().append(true).create(true).mode(0o600).open(&file).ok()?;
        let mut lines = FileHistory::with_config(config);
        // An unreadable history starts empty.
        let _ = lines.load(&file);
        Some(History { file, lines })
    }

    pub fn file(&self) -> &Path {
        &self.file
    }

    /// A command must not fail because its history entry does.
    pub fn keep(&mut self, line: &str) {
        if self.lines.add(line).unwrap_or(false) {
            let _ = self.lines.append(&self.file);
        }
    }
}

/// What of a typed text is kept: all of it, or its commands without their secrets. Each command comes as its
/// whole line, and as it is shown. Nothing is kept of one that does not parse: what is secret in it, nobody
/// knows.
pub fn kept(typed: &str, commands: &[(Vec<String>, String)]) -> Option<String> {
    // What begins with a blank is not to be remembered.
    if typed.starts_with(char::is_whitespace) {
        return None;
    }
    let mut has_secrets = false;
    for (words, _) in commands {
        has_secrets |= redact::leaves_out(words)?;
    }
    let shown: Vec<&str> = commands.iter().map(|(_, shown)| shown.as_str()).collect();
    Some(if has_secrets { shown.join("\n") } else { typed.to_owned() })
}
