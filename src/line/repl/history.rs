//! Maintains the prompt's history file. Secrets are redacted as in the audit log (see [`redact`]). The line
//! editor keeps this session's lines unredacted, but only in memory.
//!
//! *Invariant:* only its owner can read the file, and each command is appended as soon as it is entered.

use std::collections::HashSet;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use dkc_platform::durable_file::create_private_directory;
use rustyline::Config;
use rustyline::history::{FileHistory, History as _};

use crate::line::grammar::Words;
use crate::line::runner::redact;

pub(crate) struct History {
    file: PathBuf,
    lines: FileHistory,
}

impl History {
    /// Opens the history file, creating it with private permissions. Returns `None` if that is impossible.
    pub(crate) fn open(config: &Config) -> Option<History> {
        let file = crate::local::store::history_file()?;
        create_private_directory(file.parent()?).ok()?;
        std::fs::OpenOptions::new().append(true).create(true).mode(0o600).open(&file).ok()?;
        let mut lines = FileHistory::with_config(config);
        // An unreadable history starts empty.
        let _ = lines.load(&file);
        Some(History { file, lines })
    }

    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    /// Appends a line. Errors are ignored, because they must not make the command fail.
    pub(crate) fn keep(&mut self, line: &str) {
        if self.lines.add(line).unwrap_or(false) {
            let _ = self.lines.append(&self.file);
        }
    }
}

/// Returns the text to store in the history file: `typed` itself, or its redacted commands if it contains
/// secrets. Each element of `commands` holds the lines of a command's full form, and its redacted text.
pub(crate) fn text_to_store(typed: &str, commands: &[(Vec<Words>, String)]) -> Option<String> {
    // As in bash, a leading space keeps a line out of the history.
    if typed.starts_with(char::is_whitespace) {
        return None;
    }
    let lines = || commands.iter().flat_map(|(lines, _)| lines);
    let suspects: HashSet<String> =
        redact::suspects(typed, lines().next().map_or(&[], Vec::as_slice)).into_iter().collect();
    let mut has_secrets = !suspects.is_empty();
    for words in lines() {
        has_secrets |= redact::needs_redaction(words)?;
    }
    if !has_secrets {
        return Some(typed.to_owned());
    }
    let shown = dkc_base::text::join(commands.iter().map(|(_, shown)| shown), "\n");
    let has_suspect = shown.split_whitespace().any(|word| suspects.contains(word.trim_matches(['\'', '"'])));
    (!has_suspect).then_some(shown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::line::grammar::{self, Context};

    const SECRET: &str = "hunter2x";
    /// Lines with a password at `%`.
    const LINES: [&str; 15] = [
        "config set requirepass %",
        "config set masterauth %",
        "CONFIG SET requirepass %",
        "modify config -c c0 requirepass=%",
        "register config -n prod tls-key-file-pass %",
        "modify cluster -n c0 --config requirepass=%",
        "data user set bob on --password %",
        "data user set bob on allkeys >%",
        "acl setuser bob on >%",
        "data run acl setuser bob on >%",
        "data run config set requirepass %",
        "auth bob %",
        "hello 3 auth bob %",
        "data migrate --from redis://bob:%@old",
        "register pair --id 0 --protocol redis --password %",
    ];

    /// Returns what the audit log and the history file keep of a line.
    fn kept(typed: &str) -> Option<(String, Option<String>)> {
        let lines = grammar::read(&shlex::split(typed)?, &Context::default()).ok()?;
        let audited = dkc_base::text::join(lines.iter().map(|line| redact::line(line)), "\n");
        Some((audited.clone(), text_to_store(typed, &[(lines, audited)])))
    }

    #[test]
    fn a_password_is_not_kept_from_a_mistyped_line() {
        let (mut leaks, mut read) = (std::collections::BTreeSet::new(), 0);
        for seed in 0..600 {
            let random = &mut fastrand::Rng::with_seed(seed as u64);
            let line = LINES[seed % LINES.len()].replace('%', SECRET);
            let mut words: Words = line.split(' ').map(str::to_owned).collect();
            let at = random.usize(..words.len() - 1);
            let letter = random.usize(..words[at].len());
            match random.u8(..8) {
                0 => _ = words.remove(at),
                1 => words.insert(at, words[at].clone()),
                2 => words.swap(at, at + 1),
                3 => _ = words[at].remove(letter),
                4 => words[at].make_ascii_uppercase(),
                5 => words.insert(at, "--yes".into()),
                6 => words.iter_mut().for_each(|word| *word = word.replace(['=', '>'], " ")),
                _ => {}
            }
            let typed = words.join(" ");
            let Some(kept) = kept(&typed) else { continue };
            read += 1;
            if format!("{kept:?}").contains(SECRET) {
                leaks.insert(format!("{typed}: {kept:?}"));
            }
        }
        assert!(read > 200 && leaks.is_empty(), "{read} lines were read: {leaks:#?}");
    }

    #[test]
    fn a_password_in_a_comment_is_not_kept() {
        assert_eq!(kept("list host # password hunter2").unwrap().1.as_deref(), Some("list host"));
        let public = "data user set --password shop on # for the shop";
        assert_eq!(kept(public).unwrap().1.as_deref(), Some(public));
    }
}
