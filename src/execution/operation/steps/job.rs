//! Starts and watches a job, which is a program that runs on a host without the connection that started it.
//!
//! *Invariant:* a job runs at most once, however often it is started.

use std::collections::VecDeque;
use std::time::Duration;

use crate::hosts::fleet::follow::{LINE_MAX_BYTES, OnLine};
use crate::hosts::fleet::{Host, HostError, STEP_LIMIT, Script};
use crate::with_root;

/// The number of a failed program's last lines that the error shows.
const LAST_LINES: usize = 5;
/// The most output that one script reads.
const PIECE_BYTES: usize = 1024 * 1024;

const START: &str = with_root!(concat!(include_str!("scripts/job.sh"), include_str!("scripts/job_start.sh")));
const RUN: &str = concat!(include_str!("scripts/job.sh"), include_str!("scripts/job_run.sh"));
const STATE: &str = concat!(include_str!("scripts/job.sh"), include_str!("scripts/job_state.sh"));
const UNDER_LIMIT: &str = include_str!("../../../hosts/fleet/scripts/under_limit.sh");
const WITH_PASSWORD: &str = include_str!("../../../hosts/fleet/scripts/sudo_password.sh");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobState {
    /// The host has no record of the job.
    Absent,
    Running,
    /// The program has ended, and the host is about to shut down.
    GoingDown,
    Exited(u8),
    /// The host has ended the program at its time limit.
    Late,
    /// The job's processes are gone, and have left no result.
    Killed,
}

impl JobState {
    fn parse(word: &str) -> Option<JobState> {
        Some(match word {
            "absent" => JobState::Absent,
            "running" => JobState::Running,
            "going-down" => JobState::GoingDown,
            "late" => JobState::Late,
            "killed" => JobState::Killed,
            status => JobState::Exited(status.parse().ok()?),
        })
    }
}

/// A job, and the part of its output that has been read.
pub(super) struct Job<'a> {
    name: &'a str,
    on_line: OnLine<'a>,
    output_path: String,
    read_bytes: usize,
    unfinished_line: Vec<u8>,
    last_lines: VecDeque<String>,
}

impl<'a> Job<'a> {
    pub(crate) fn new(name: &'a str, on_line: OnLine<'a>) -> Job<'a> {
        let (output_path, unfinished_line, last_lines) = Default::default();
        Job { name, on_line, output_path, read_bytes: 0, unfinished_line, last_lines }
    }

    pub(crate) async fn start(
        &self,
        host: &Host,
        program: &[String],
        limit: Duration,
    ) -> Result<(), HostError> {
        let limit_s = limit.as_secs().to_string();
        let mut arguments = vec![self.name, RUN, UNDER_LIMIT, WITH_PASSWORD, &limit_s];
        arguments.extend(program.iter().map(String::as_str));
        host.must(Script::new("starting the program", START, &arguments, STEP_LIMIT)).await.map(drop)
    }

    /// Reports the new lines of output, and returns the state. The host bounds the size of the output.
    pub(crate) async fn poll(&mut self, host: &Host) -> Result<JobState, HostError> {
        const ACTION: &str = "reading the program's state";
        loop {
            let (first, count) = ((self.read_bytes + 1).to_string(), PIECE_BYTES.to_string());
            let answer =
                host.must(Script::new(ACTION, STATE, &[self.name, &first, &count], STEP_LIMIT)).await?;
            let mut parts = answer.stdout.splitn(3, |byte| *byte == b'\n');
            let state = parts.next().and_then(|word| JobState::parse(&String::from_utf8_lossy(word)));
            let (Some(state), Some(path), Some(piece)) = (state, parts.next(), parts.next()) else {
                return Err(host.script_error(ACTION, answer.status, &answer.stderr));
            };
            self.output_path = String::from_utf8_lossy(path).into_owned();
            self.add_output(piece);
            if piece.len() < PIECE_BYTES {
                if state != JobState::Running && !self.unfinished_line.is_empty() {
                    self.end_line();
                }
                return Ok(state);
            }
        }
    }

    fn add_output(&mut self, piece: &[u8]) {
        self.read_bytes += piece.len();
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            self.unfinished_line.extend_from_slice(part.strip_suffix(b"\n").unwrap_or(part));
            if part.ends_with(b"\n") || self.unfinished_line.len() >= LINE_MAX_BYTES {
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        let line = String::from_utf8_lossy(&std::mem::take(&mut self.unfinished_line)).into_owned();
        (self.on_line)(&line);
        self.last_lines.push_back(line);
        if self.last_lines.len() > LAST_LINES {
            self.last_lines.pop_front();
        }
    }

    /// Returns the last lines of output and the place of the rest, each after a newline.
    pub(crate) fn output_summary(&self) -> String {
        let place = (self.read_bytes > 0).then(|| format!("(all output is in {})", self.output_path));
        self.last_lines.iter().chain(&place).flat_map(|line| ["\n", line.as_str()]).collect()
    }
}
