//! Types the `try:` lines of every error that a test provokes.
//!
//! A line must not run, because it would change the test's cluster. It is typed as the start of a batch that
//! ends with an unknown command. dkc then checks the line, stops at that command, and runs nothing.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

use parking_lot::Mutex;

/// The indentation of an error's later lines.
const INDENT: &str = "         ";
const LAST_COMMAND: &str = "no-such-command";
/// The errors for a declined question and for Ctrl-C, which have no advice.
const OWN_DECISIONS: [&str; 2] = ["not confirmed", "interrupted"];

/// Whether dkc accepted each line. A line is checked with an empty inventory, so the result never changes.
static CHECKED_LINES: Mutex<BTreeMap<String, bool>> = Mutex::new(BTreeMap::new());

/// Asserts that each error in the output has advice with a line that dkc accepts.
#[track_caller]
pub fn every_error_has_a_line_that_works(command: &str, output: &str) {
    let starts = output.match_indices("error[DKC-E").map(|(at, _)| at);
    for error in starts.filter(|at| *at == 0 || output[..*at].ends_with('\n')).map(|at| &output[at..]) {
        let head = error.lines().next().unwrap_or_default();
        let body: Vec<&str> = error.lines().skip(1).take_while(|line| line.starts_with("  ")).collect();
        let advice = body.iter().skip_while(|line| !line.starts_with("  try:"));
        let mut lines = advice.filter_map(|line| line.get(INDENT.len()..)?.split("   ").next());
        assert!(
            OWN_DECISIONS.iter().any(|words| head.ends_with(words)) || lines.any(is_accepted),
            "no line of the advice can be typed after {command}:\n{output}"
        );
    }
}

fn is_accepted(line: &str) -> bool {
    let is_placeholder = |word: &str| ["HOST", "NAME", "FILE", "DIR", "…"].iter().any(|it| word.contains(it));
    if line.split(' ').any(|word| is_placeholder(word) || ["or", "then", "the"].contains(&word)) {
        return false;
    }
    *CHECKED_LINES
        .lock()
        .entry(line.to_owned())
        .or_insert_with(|| passes_batch_check(tempfile::tempdir().expect("a directory").path(), line))
}

/// Returns whether dkc accepts a line with this inventory. The line does not run.
pub fn passes_batch_check(inventory: &Path, line: &str) -> bool {
    let mut dkc = Command::new(env!("CARGO_BIN_EXE_dkc"));
    dkc.env("DKC_INVENTORY", inventory).arg("-c").arg(format!("{line}\n{LAST_COMMAND}"));
    let output = dkc.stdin(Stdio::null()).output().expect("the program runs");
    String::from_utf8_lossy(&output.stderr).contains("-c:2: stopped here (exit 2); no command was run")
}
