//! Kills a shell after each step of an operation, and resumes the operation until it has ended. Nodes keep
//! running, and so does a script that the shell has started, as it would over SSH.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::loopback::Loopback;

/// Short, because several steps may follow each other at once.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// An operation counts as stuck if it is resumed this many times in a row without completing a step.
const NO_PROGRESS_MAX: usize = 2;

/// Returns the path and the length of the newest operation's journal.
fn newest_journal(loopback: &Loopback) -> Option<(PathBuf, u64)> {
    let dir = std::fs::read_dir(loopback.stage.inventory().join("journal")).ok()?;
    let newest = dir.flatten().max_by_key(|entry| entry.metadata().and_then(|m| m.modified()).ok())?;
    Some((newest.path(), newest.metadata().ok()?.len()))
}

/// Returns the journal of the newest operation, the number of steps that it records as done, and the number
/// of steps in its plan. Returns `None` until the operation has written its journal.
pub fn steps(loopback: &Loopback) -> Option<(PathBuf, usize, usize)> {
    let (newest, _) = newest_journal(loopback)?;
    let text = std::fs::read_to_string(&newest).ok()?;
    let mut lines = text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let all = lines.next()?["plan"]["steps"].as_array()?.len();
    let done = lines.filter(|line| line["step"].is_object() && line["step"]["error"].is_null()).count();
    Some((newest, done, all))
}

/// Starts a command, and repeatedly kills the shell after one more step and resumes the operation until it is
/// complete. Returns the number of steps.
pub fn kill_after_each_step(loopback: &Loopback, line: &str) -> usize {
    kill_after_each_step_with(loopback, line, "--yes")
}

/// Like `kill_after_each_step`, but each resume is confirmed with the options in `consent`.
pub fn kill_after_each_step_with(loopback: &Loopback, line: &str, consent: &str) -> usize {
    kill_after_one_more_step(loopback, line).unwrap_or_else(|reason| panic!("{reason}"));
    let (file, _, all) = steps(loopback).expect("a journal");
    let operation = file.file_stem().and_then(|stem| stem.to_str()).expect("its name").to_owned();
    let (mut kills, mut no_progress) = (1, 0);
    while steps(loopback).is_some_and(|(_, done, all)| done < all) {
        match kill_after_one_more_step(loopback, &format!("resume {operation} {consent}")) {
            Ok(()) => (kills, no_progress) = (kills + 1, 0),
            // A node that the killed shell was starting may come up during the resumed step, which then
            // reports that the node is already running.
            Err(reason) => {
                no_progress += 1;
                assert!(no_progress <= NO_PROGRESS_MAX, "{reason}");
            }
        }
    }
    assert!(kills > all / 4, "only {kills} cuts of {all} steps");
    loopback.ok(&format!("resume {operation} {consent}"));
    all
}

/// Starts a command, and kills the shell as soon as one more step is recorded as done. If the shell exits
/// before that, returns its output as the error.
pub fn kill_after_one_more_step(loopback: &Loopback, line: &str) -> Result<(), String> {
    let before = steps(loopback);
    let args = shlex::split(line).expect("words");
    let output_file = loopback.stage.inventory().with_extension("said");
    let file = std::fs::File::create(&output_file).expect("a file");
    let both = || Stdio::from(file.try_clone().expect("a handle"));
    let shell = loopback.stage.program().args(args).stdout(both()).stderr(both()).process_group(0).spawn();
    let mut shell = shell.expect("the program runs");
    let until = Instant::now() + Duration::from_secs(60);
    let mut parsed = None;
    let has_gone_on = loop {
        let has_ended = shell.try_wait().expect("a child").is_some();
        // Parsing a whole plan at every poll would keep a processor busy, so only a changed journal is read.
        let journal = newest_journal(loopback);
        let latest = if journal == parsed { None } else { steps(loopback) };
        parsed = journal;
        let is_more = match (&before, latest) {
            (Some((file, done, _)), Some((now_file, now, _))) if *file == now_file => now > *done,
            (_, Some((_, now, _))) => now > 0,
            _ => false,
        };
        if is_more || has_ended {
            break is_more;
        }
        assert!(Instant::now() < until, "{line} makes no step");
        std::thread::sleep(POLL_INTERVAL);
    };
    let group = Pid::from_raw(shell.id().cast_signed());
    // If the shell has already exited, the signal fails, and the shell's children have exited too.
    let _ = nix::sys::signal::killpg(group, Signal::SIGKILL);
    shell.wait().expect("ended");
    if has_gone_on {
        Ok(())
    } else {
        Err(format!(
            "{line} ended without a step: {}",
            std::fs::read_to_string(&output_file).unwrap_or_default()
        ))
    }
}
