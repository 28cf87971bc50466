//! Supervises the service of a [backup node](dkc_cluster::backup_node), and serves its report.
//!
//! The service is this executable in a child process. It ends with all its children when its standard input
//! closes, which the system does however the slave ends. A lock makes the next service wait for that.
//!
//! *Invariant:* a report never has results that belong to earlier settings or secrets.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::backup_node::{
    Findings, INPUT_FILES, NODE_DIR_VARIABLE, REPORT_FILE, Report, SERVICE_ARGUMENT, SETTINGS_FILE,
    START_OVER_FILE, inputs_digest, safe_consumer_name,
};
use dkc_cluster::control::ControlReply;
use dkc_cluster::metrics;
use dkc_node::prometheus::Text;
use dkc_platform::activity;
use dkc_platform::durable_file::if_exists;
use dkc_platform::retry::backoff;
use dkc_platform::worker;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::sync::{Mutex, Notify};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const RESTART_PAUSE: Duration = Duration::from_secs(1);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(60);
/// A service that has run for this long has recovered from its last failure.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// A service must have written its report after this time.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that the service gets to end before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) struct BackupService {
    directory: PathBuf,
    state: Mutex<State>,
    must_poll: Notify,
    /// A copy of the digest and the error, so that a report does not wait for a service that is stopping.
    failure: parking_lot::Mutex<Option<(String, String)>>,
    /// The findings at the last poll, or `None` if this slave is no backup node.
    findings: parking_lot::Mutex<Option<Findings>>,
}

#[derive(Default)]
struct State {
    /// The digest of the files for which the service runs, or `None` if it must not run.
    digest: Option<String>,
    process: Option<Process>,
    error: Option<String>,
    failures: u32,
    restart_at: Option<Instant>,
    is_closed: bool,
}

impl State {
    fn fail(&mut self, error: String) {
        worker::failed!(warn, %error, "the backup service has failed");
        self.restart_at = Some(Instant::now() + backoff(RESTART_PAUSE, self.failures, RESTART_PAUSE_MAX));
        self.failures = self.failures.saturating_add(1);
        self.error = Some(error);
    }

    async fn stop(&mut self) {
        // Waiting closes the standard input.
        if let Some(mut process) = self.process.take()
            && timeout(STOP_TIMEOUT, process.child.wait()).await.is_err()
        {
            let _ = timeout(POLL_INTERVAL, process.child.kill()).await;
        }
    }
}

struct Process {
    child: Child,
    started: Instant,
    last_line: JoinHandle<String>,
}

impl Process {
    fn start(directory: &Path) -> io::Result<Process> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg0("dkc").args(["daemon", SERVICE_ARGUMENT]);
        command.env(NODE_DIR_VARIABLE, std::path::absolute(directory)?);
        // The child must not send notifications to systemd in the daemon's name.
        command.env_remove("NOTIFY_SOCKET");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let last_line = tokio::spawn(copy_to_log(child.stderr.take().expect("it is piped")));
        Ok(Process { child, started: Instant::now(), last_line })
    }

    /// Returns why the process has ended, or `None` while it runs.
    async fn end(&mut self) -> Option<String> {
        Some(match self.child.try_wait().transpose()? {
            Ok(status) => match timeout(POLL_INTERVAL, &mut self.last_line).await {
                Ok(Ok(line)) if status.code().is_some_and(|code| code != 0) && !line.is_empty() => line,
                _ => format!("it ended with {status}"),
            },
            Err(error) => error.to_string(),
        })
    }
}

/// Logs each line, and returns the last one.
async fn copy_to_log(output: ChildStderr) -> String {
    let (mut lines, mut last) = (BufReader::new(output).split(b'\n'), String::new());
    while let Ok(Some(line)) = lines.next_segment().await {
        last = String::from_utf8_lossy(&line).into_owned();
        match last.strip_prefix("warning: ") {
            Some(warning) => tracing::warn!("{warning}"),
            None => tracing::info!("{last}"),
        }
    }
    last
}

impl BackupService {
    pub(crate) fn new(directory: &Path) -> Arc<BackupService> {
        Arc::new(BackupService {
            directory: directory.to_owned(),
            state: Mutex::default(),
            must_poll: Notify::new(),
            failure: parking_lot::Mutex::default(),
            findings: parking_lot::Mutex::default(),
        })
    }

    /// Keeps a service running while the settings exist, and replaces it when its files change.
    pub(crate) async fn supervise(self: Arc<Self>) {
        loop {
            self.poll().await;
            self.note_findings(self.findings().await);
            tokio::select! {
                () = worker::tick(POLL_INTERVAL) => {}
                () = self.must_poll.notified() => {}
            }
        }
    }

    /// Ends the service for good.
    pub(crate) async fn close(&self) {
        let mut state = self.state.lock().await;
        state.is_closed = true;
        state.stop().await;
    }

    async fn poll(&self) {
        let digest = self.digest().await;
        let mut state = self.state.lock().await;
        if state.is_closed {
            return;
        }
        if state.digest != digest {
            state.stop().await;
            *state = State { digest: digest.clone(), ..State::default() };
            *self.failure.lock() = None;
        }
        let Some(digest) = digest else { return };
        if let Some(process) = &mut state.process {
            let (age, end) = (process.started.elapsed(), process.end().await);
            if let Some(error) = end {
                state.process = None;
                state.fail(error);
            } else if age > REPORT_TIMEOUT && self.saved_report(&digest).await.is_none() {
                state.error = Some(format!("it has not written {REPORT_FILE}"));
            } else if age > STABLE_AFTER {
                state.error = None;
                state.failures = 0;
            }
        } else if state.restart_at.is_none_or(|at| at <= Instant::now()) {
            match Process::start(&self.directory) {
                Ok(process) => state.process = Some(process),
                Err(error) => state.fail(format!("it cannot start: {error}")),
            }
        }
        *self.failure.lock() = state.error.clone().map(|error| (digest, error));
    }

    /// Returns `None` without settings. The service itself reports a file that is unreadable.
    async fn digest(&self) -> Option<String> {
        // Every slave makes this check, which needs no thread because the kernel has cached its answer.
        if matches!(self.directory.join(SETTINGS_FILE).try_exists(), Ok(false)) {
            return None;
        }
        let mut contents = Vec::new();
        for file in INPUT_FILES {
            let bytes = tokio::fs::read(self.directory.join(file)).await.unwrap_or_default();
            contents.push(dkc_base::saved_text::decode_lossy(&bytes));
        }
        Some(inputs_digest(&contents))
    }

    async fn saved_report(&self, digest: &str) -> Option<Report> {
        let bytes = tokio::fs::read(self.directory.join(REPORT_FILE)).await.ok()?;
        let mut report: Report = serde_json::from_slice(&bytes).ok()?;
        (report.inputs_digest.take()? == digest).then_some(report)
    }

    async fn report(&self) -> Option<Report> {
        let digest = self.digest().await?;
        let failure = self.failure.lock().clone();
        let service_error = failure.filter(|(of, _)| *of == digest).map(|(_, error)| error);
        Some(Report { service_error, ..self.saved_report(&digest).await.unwrap_or_default() })
    }

    /// Returns `None` if this slave is no backup node. A service that has failed has no current findings.
    pub(crate) async fn findings(&self) -> Option<Findings> {
        #[derive(serde::Deserialize)]
        struct Saved {
            inputs_digest: String,
            findings: Findings,
        }
        let digest = self.digest().await?;
        let bytes = tokio::fs::read(self.directory.join(REPORT_FILE)).await.unwrap_or_default();
        let saved = serde_json::from_slice::<Saved>(&bytes).ok();
        let saved = saved.filter(|saved| saved.inputs_digest == digest && self.failure.lock().is_none());
        Some(saved.map(|saved| saved.findings).unwrap_or_default())
    }

    /// Keeps the findings for the metrics, and records the changes of the problems in the node's history.
    fn note_findings(&self, findings: Option<Findings>) {
        let before = std::mem::replace(&mut *self.findings.lock(), findings.clone());
        let Some((before, now)) = before.zip(findings).filter(|(_, now)| now.checked_s > 0) else { return };
        for (one, other, verb) in [(&now, &before, "began"), (&before, &now, "ended")] {
            for problem in
                one.problems.iter().filter(|it| other.problems.iter().all(|known| known.id != it.id))
            {
                activity::happened(format!("problem {} {verb}", problem.id));
            }
        }
    }

    pub(crate) fn write_metrics(&self, text: &mut Text) {
        let Some(findings) = self.findings.lock().clone() else { return };
        for problem in &findings.problems {
            let [id, kind, effect] =
                [&problem.id, &problem.kind, &problem.severity].map(|it| safe_consumer_name(it));
            let labels = format!("{{problem=\"{id}\",kind=\"{kind}\",effect=\"{effect}\"}}");
            text.sample(&metrics::SLAVE_PROBLEM, &labels, 1);
        }
        text.sample(&metrics::SLAVE_PROBLEMS_CHECKED, "", findings.checked_s);
    }

    /// Answers the request for the report.
    pub(crate) async fn answer_report(&self) -> ControlReply {
        self.must_poll.notify_one();
        ControlReply::BackupReport(self.report().await.map(Box::new))
    }

    /// Makes the service begin as it does with new settings. A service that has never run does so anyway.
    pub(crate) async fn start_over(&self) -> ControlReply {
        let mark = dkc_platform::clock::now_ms().to_string();
        match if_exists(tokio::fs::write(self.directory.join(START_OVER_FILE), mark).await) {
            Ok(_) => self.answer_report().await,
            Err(error) => ControlReply::refusal(format!("cannot write {START_OVER_FILE}: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::backup_node::SECRETS_FILE;

    use super::*;

    #[tokio::test]
    async fn a_backup_nodes_report_has_no_results_of_earlier_files() {
        let directory = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = directory.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let service = BackupService::new(directory.path());
        assert_eq!(service.report().await, None);
        write(SETTINGS_FILE, "old");
        let mut done = Report::default();
        done.backup.succeeded_at_ms = Some(1);
        for file in [SETTINGS_FILE, SECRETS_FILE, START_OVER_FILE] {
            let saved = Report { inputs_digest: service.digest().await, ..done.clone() };
            write(REPORT_FILE, &serde_json::to_string(&saved).unwrap());
            assert_eq!(service.report().await.as_ref(), Some(&done));
            write(file, "new");
            assert_eq!(service.report().await, Some(Report::default()));
        }
    }
}
