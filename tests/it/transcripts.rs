//! Runs transcripts, which are files of `(dkc) command` lines, each followed by its expected output. Each
//! command runs through the real program. All commands of a file share one inventory that starts empty. The
//! transcripts in `running` are instead played by a test against a cluster that it has created. Comments and
//! empty lines belong to the command below them. `UPDATE=1 cargo test` writes the actual output into the
//! files, which you must then review.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const PROMPT: &str = "(dkc) ";
/// The placeholder for the inventory's directory, in both output and commands.
const INVENTORY: &str = "<inventory>";
/// The length of an age public key.
const RECIPIENT_BYTES: usize = 62;

/// The environment in which the commands of a transcript run.
pub struct Stage {
    /// The directory is removed when the stage is dropped.
    dir: tempfile::TempDir,
    inventory: PathBuf,
    /// Placeholders for values that are known only at run time, such as a host's address.
    pub names: Vec<(String, String)>,
}

impl Stage {
    pub fn empty() -> Stage {
        let dir = tempfile::tempdir().expect("a directory for the inventory");
        let inventory = dir.path().join("inventory");
        Stage { dir, inventory, names: Vec::new() }
    }

    pub fn inventory(&self) -> &Path {
        &self.inventory
    }

    /// Where the program keeps its state, such as the history of the prompt.
    pub fn state(&self) -> PathBuf {
        self.dir.path().join("state")
    }

    /// Returns the command for the program, set up to run without a terminal.
    pub fn program(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
        command
            .env("DKC_INVENTORY", &self.inventory)
            .env("LC_ALL", "C.UTF-8")
            .envs(crate::support::shared::node_environment())
            .env_remove("SSH_CLIENT")
            .stdin(Stdio::null());
        command
    }

    /// Runs one command, and returns its standard output and standard error in the order in which they were
    /// written.
    fn run(&self, line: &str) -> String {
        let line = line.replace(INVENTORY, &self.inventory.display().to_string());
        let line = self.names.iter().fold(line, |line, (name, value)| line.replace(name, value));
        let seen = tempfile::NamedTempFile::new().expect("a file for the output");
        let both = |file: &tempfile::NamedTempFile| file.reopen().expect("the same file");
        let append = || std::fs::OpenOptions::new().append(true).open(seen.path()).expect("the same file");
        let mut command = self.program();
        if line.contains(';') {
            command.arg("-c").arg(&line);
        } else {
            command.args(shlex::split(&line).unwrap_or_else(|| panic!("an open quote: {line}")));
        }
        let status = command.stdout(append()).stderr(append()).status().expect("the program runs");
        let mut text = String::new();
        std::io::Read::read_to_string(&mut both(&seen), &mut text).expect("text");
        crate::support::advice::every_error_has_a_line_that_works(&line, &text);
        if !status.success() {
            text.push_str(&format!("[exit {}]\n", status.code().unwrap_or(-1)));
        }
        self.plain(&text)
    }

    /// Replaces the values that differ between runs with placeholders.
    fn plain(&self, text: &str) -> String {
        let text = text.replace(&self.inventory.display().to_string(), INVENTORY);
        let program = std::fs::canonicalize(env!("CARGO_BIN_EXE_dkc")).expect("the program");
        let text = text.replace(&program.display().to_string(), "<dkc>");
        // Units for the system's systemd, which only root gets, have this additional line.
        let text = text.replace("User=root\n", "");
        let text = self.names.iter().fold(text, |text, (name, value)| text.replace(value, name));
        let mut lines = text.lines().map(plain_line).collect::<Vec<_>>().join("\n");
        if !lines.is_empty() {
            lines.push('\n');
        }
        lines
    }
}

/// Replaces the times, UUIDs and public keys in a line with placeholders, and removes the column padding that
/// depends on them.
fn plain_line(line: &str) -> String {
    let name = |word: &str| {
        let is_time = word.len() == 20 && word.ends_with('Z') && word.as_bytes()[10] == b'T';
        let is_uuid = word.len() == 36 && word.bytes().filter(|b| *b == b'-').count() == 4;
        let is_recipient = word.len() == RECIPIENT_BYTES && word.starts_with("age1");
        if is_time {
            "<time>".to_owned()
        } else if is_uuid {
            "<uuid>".to_owned()
        } else if is_recipient {
            "<recipient>".to_owned()
        } else {
            word.to_owned()
        }
    };
    line.split(' ').map(name).collect::<Vec<_>>().join(" ")
}

/// Keeps the comments and empty lines above a command, unless they are already the end of the previous
/// command's output.
fn keep_above(seen: &mut String, above: &mut String) {
    if !seen.ends_with(&format!("\n{above}")) {
        seen.push_str(above);
    }
    above.clear();
}

/// Plays a transcript and compares the output. With `UPDATE` set, it writes the actual output instead.
pub fn play(path: &Path, stage: &Stage) {
    let wanted = std::fs::read_to_string(path).expect("a transcript");
    let (mut seen, mut above) = (String::new(), String::new());
    for line in wanted.lines() {
        if let Some(command) = line.strip_prefix(PROMPT) {
            keep_above(&mut seen, &mut above);
            seen.push_str(&format!("{line}\n{}", stage.run(command)));
        } else if line.starts_with('#') || line.is_empty() {
            above.push_str(&format!("{line}\n"));
        } else {
            above.clear();
        }
    }
    keep_above(&mut seen, &mut above);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, &seen).expect("written");
        return;
    }
    let place = wanted.lines().zip(seen.lines()).position(|(a, b)| a != b).map_or(0, |at| at + 1);
    assert!(seen == wanted, "{}:{place}: what was seen differs:\n{seen}", path.display());
}

#[test]
fn commands_print_the_output_recorded_in_the_transcripts() {
    let mut paths: Vec<PathBuf> = std::fs::read_dir("tests/transcripts")
        .expect("transcripts")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|e| e == "dkc"))
        .collect();
    paths.sort();
    assert!(!paths.is_empty());
    for path in paths {
        play(&path, &Stage::empty());
    }
}

/// Every verb that has its own plan also has its own files for its command, its transcript and its manual
/// page.
#[test]
fn a_verb_with_a_plan_has_its_command_its_transcript_and_its_manual_page() {
    // These modules are shared parts of plans, and not verbs.
    const SHARED: &[&str] = &[
        "action",
        "layout",
        "authority",
        "membership_resume",
        "program",
        "tidy",
        "summary",
        "change_members",
        "converge",
        "slaves",
        "diff",
        "membership_lock",
        "staleness",
        "forecast",
        "gate",
        "grants",
        "header",
        "host_rules",
        "in_place",
        "overview",
        "ring_rules",
        "mod",
        "nothing_to_do",
        "ownership",
        "refusal",
        "reclaim",
        "relocate",
        "replica_count",
        "restoration",
        "revive",
        "ring_changes",
        "scope",
        "splitting",
        "standby_limits",
        "cluster_state",
        "steps",
        "survivors",
        "revoke_access",
        "take_over",
        "text",
        "timeouts",
        "trial",
        "membership_abort",
        "migrate",
        "unverified",
        "upgrade_order",
        "value_limit",
        "waves",
    ];
    let mut verbs: Vec<String> = std::fs::read_dir("inventory/src/planning")
        .expect("the folder of plans")
        .filter_map(|entry| entry.expect("an entry").path().file_stem()?.to_str().map(str::to_owned))
        .filter(|stem| !SHARED.contains(&stem.as_str()))
        .collect();
    verbs.sort();
    assert!(verbs.len() > 5, "{verbs:?}");
    for verb in verbs {
        let command = [format!("src/commands/{verb}.rs"), format!("src/commands/{verb}/mod.rs")];
        assert!(command.iter().any(|path| Path::new(path).exists()), "{verb} has no command");
        for path in [format!("tests/transcripts/{verb}.dkc"), format!("man/dkc-{verb}.1")] {
            assert!(Path::new(&path).exists(), "{path} is missing");
        }
    }
}
