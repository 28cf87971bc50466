//! Runs the commands that the web page starts. Each job runs like a line of the prompt, on its own thread. It
//! therefore continues if the page is closed, and its questions block nothing else.
//!
//! Concurrent jobs are isolated like two shells: by the inventory's lock and by the check for stale plans.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dkc_platform::retry::Retry;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::errors::Exit;
use crate::execution::session::Session;
use crate::interrupt::Interrupt;
use crate::ui::Ui;
use crate::ui::remote::Remote;
use crate::words::arguments::Settings;

/// Maximum number of unfinished jobs.
const OPEN_JOBS_MAX: usize = 16;
/// Number of jobs to remember. Beyond it, the oldest finished job is dropped.
const JOB_HISTORY_MAX: usize = 100;
/// Stack size of a job's thread. It matches the main thread, on which the prompt runs the same commands.
const STACK_BYTES: usize = 8 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Job {
    id: u32,
    line: String,
    file: Option<String>,
    pub remote: Arc<Remote>,
    pub interrupt: Interrupt,
    exit: OnceLock<Exit>,
}

#[derive(Default)]
pub(crate) struct Jobs(Mutex<BTreeMap<u32, Arc<Job>>>);

impl Job {
    fn start(
        outer: &Session,
        id: u32,
        words: Vec<String>,
        remote: Arc<Remote>,
        file: Option<String>,
    ) -> Result<Arc<Job>, String> {
        let line = shlex::try_join(words.iter().map(String::as_str)).map_err(|error| error.to_string())?;
        let job =
            Arc::new(Job { id, line, remote, file, interrupt: Interrupt::default(), exit: OnceLock::new() });
        let mut session = session_of(&job, outer);
        session.only_command = Some(words);
        let (runtime, running) = (tokio::runtime::Handle::current(), job.clone());
        let run = move || {
            let run = std::panic::AssertUnwindSafe(|| runtime.block_on((session.command_loop)(&mut session)));
            running.exit.set(std::panic::catch_unwind(run).unwrap_or(Exit::Bug))
        };
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run).map_err(|error| error.to_string())?;
        Ok(job)
    }

    /// Runs a read-only command that is not listed among the jobs. Returns its standard output, or its
    /// messages if it fails.
    pub(crate) async fn output_of(
        outer: &Session,
        words: Vec<String>,
        limit: Duration,
    ) -> Result<Vec<u8>, String> {
        // Treating the output as a secret keeps it apart from the messages.
        let job = Job::start(outer, 0, words, Remote::new(true), None)?;
        if !Retry::within(limit, POLL_INTERVAL).until(|| !job.is_open()).await {
            job.interrupt.press();
            return Err(format!("{} did not finish within {} s", job.line, limit.as_secs()));
        }
        let output = job.take_secret().filter(|_| job.exit.get() == Some(&Exit::Done));
        output.ok_or_else(|| job.remote.transcript().text.clone())
    }

    pub(crate) fn summary(&self) -> Value {
        let transcript = self.remote.transcript();
        let state = match self.exit.get() {
            None if transcript.question.is_some() => "waits for you",
            None => "at work",
            Some(Exit::Done) => "done",
            Some(Exit::NotConfirmed) => "not confirmed",
            Some(_) => "failed",
        };
        // A job that has failed or was stopped may have stored the password that it has printed.
        let has_output = transcript.secret.as_ref().is_some_and(|output| !output.is_empty());
        let file = self.file.as_ref().filter(|_| has_output && !self.is_open());
        json!({ "id": self.id, "line": self.line, "state": state, "file": file })
    }

    /// Returns the job's secret output. It is available only after the job has ended, and only once.
    pub(crate) fn take_secret(&self) -> Option<Vec<u8>> {
        self.exit.get()?;
        self.remote.transcript().secret.take()
    }

    fn is_open(&self) -> bool {
        self.exit.get().is_none()
    }
}

impl Jobs {
    pub(crate) fn begin(
        &self,
        outer: &Session,
        words: Vec<String>,
        file: Option<String>,
    ) -> Result<u32, String> {
        let mut jobs = self.0.lock();
        if jobs.values().filter(|job| job.is_open()).count() >= OPEN_JOBS_MAX {
            return Err(format!("{OPEN_JOBS_MAX} operations are open: answer or stop some of them first"));
        }
        let id = jobs.last_key_value().map_or(1, |(id, _)| id + 1);
        let job = Job::start(outer, id, words, Remote::new(file.is_some()), file)?;
        if jobs.len() >= JOB_HISTORY_MAX {
            jobs.extract_if(.., |_, job| !job.is_open()).next();
        }
        Ok(jobs.entry(job.id).or_insert(job).id)
    }

    pub(crate) fn get(&self, id: u32) -> Option<Arc<Job>> {
        self.0.lock().get(&id).cloned()
    }

    /// Returns a summary of each job, newest first.
    pub(crate) fn summaries(&self) -> Vec<Value> {
        self.0.lock().values().rev().map(|job| job.summary()).collect()
    }

    /// Forwards Ctrl-C to the unfinished jobs, waits for them, and prints their output.
    pub(crate) async fn stop(&self, outer: &Session) {
        let open: Vec<_> = self.0.lock().values().filter(|job| job.is_open()).cloned().collect();
        for job in &open {
            outer.ui.say(&format!("stopping at the next safe point: {}", job.line));
        }
        let mut retry = Retry::unlimited(POLL_INTERVAL);
        while open.iter().any(|job| job.is_open()) {
            open.iter()
                .filter(|job| job.interrupt.count() < outer.interrupt.count())
                .for_each(|job| job.interrupt.press());
            retry.sleep().await;
        }
        open.iter().for_each(|job| outer.ui.say(&job.remote.transcript().text));
    }
}

/// Creates a job's session. It shares the shell's connections, but does not inherit flags such as `--yes`.
fn session_of(job: &Job, outer: &Session) -> Session {
    let ui = Ui::remote(job.interrupt.clone(), job.remote.clone());
    let settings = Settings { timeout: outer.settings.timeout, ..Settings::default() };
    let session =
        Session::new(outer.store.clone(), ui, settings, job.interrupt.clone(), true, outer.command_loop);
    Session { fleet: outer.fleet.clone(), is_playground: outer.is_playground, ..session }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_offered_once_its_job_has_ended_in_any_way() {
        for exit in [Exit::Done, Exit::Failed, Exit::PartlyApplied] {
            let (remote, file) = (Remote::new(true), Some("password.txt".to_owned()));
            let job = Job {
                id: 1,
                line: String::new(),
                file,
                remote,
                interrupt: Interrupt::default(),
                exit: OnceLock::new(),
            };
            job.remote.transcript().secret = Some(b"word".to_vec());
            assert!(job.summary()["file"].is_null());
            job.exit.get_or_init(|| exit);
            assert_eq!(job.summary()["file"], "password.txt");
            assert_eq!(job.take_secret(), Some(b"word".to_vec()));
            assert!(job.summary()["file"].is_null());
        }
    }
}
