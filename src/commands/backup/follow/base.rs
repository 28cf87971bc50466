//! Makes the base backup of a continuous backup. It runs as a separate `backup create`, so that it has a plan
//! and a journal like any other backup, and the changes keep flowing meanwhile.

use std::process::Stdio;
use std::time::Duration;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_platform::clock::now_ms;
use dkc_platform::retry::backoff;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use super::evidence::Verdict;
use crate::commands::backup::create::default_name;
use crate::commands::backup::node::BASE_DESCRIPTION;
use crate::ui::Ui;
use dkc_archive::continuous::{Segment, SegmentName};
use dkc_archive::owners::short_id;
use dkc_archive::{self as archive, Backup, BackupLocation};

const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// The pause doubles up to this limit while backups succeed but are useless, because each one takes space.
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);

pub(crate) struct BaseBackup {
    /// The command for a full backup.
    command: Vec<String>,
    inventory: String,
    cluster: ClusterName,
    place: BackupLocation,
    /// The name of the last backup that was started.
    name: String,
    state: State,
    /// The backup that is running. It is useless as a base if it was started before the last gap.
    child: Option<Child>,
    /// Whether the next backup must be a full one, because files of its parent may be lost.
    must_be_full: bool,
    /// The number of backups in a row that could not be restored.
    failures: u32,
    /// The reason why there is no base, unless the first attempt since the start or a gap is still running.
    pub problem: Option<String>,
    /// When a check last found that the newest changes could no longer be restored.
    pub lost_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Wanted(Instant),
    Running,
    /// The backup has ended. A check can find it once a marker after this time is stored.
    Written(u64),
    /// The last check has found a base for the newest changes.
    Confirmed,
}

impl BaseBackup {
    pub(crate) fn new(
        command: Vec<String>,
        inventory: String,
        cluster: ClusterName,
        place: BackupLocation,
    ) -> BaseBackup {
        BaseBackup {
            command,
            inventory,
            cluster,
            place,
            name: String::new(),
            state: State::Confirmed,
            child: None,
            must_be_full: false,
            failures: 0,
            problem: None,
            lost_ms: None,
        }
    }

    /// Asks for a backup that starts from now on.
    pub(crate) fn request_backup(&mut self) {
        self.state = State::Wanted(Instant::now());
    }

    /// Returns whether the last check has found a base for the newest changes.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.state == State::Confirmed
    }

    /// Returns whether a new base waits for a check, which can succeed now that this segment is stored.
    pub(crate) fn awaits_check(&self, stored: SegmentName) -> bool {
        matches!(self.state, State::Written(marker_ms) if marker_ms < stored.to_ms)
    }

    /// Acts on a check of a segment of the current chain.
    pub(crate) fn on_verdict(&mut self, ui: &Ui, verdict: &Verdict) {
        match (self.awaits_check(verdict.segment), verdict.is_restorable) {
            (true, true) => {
                (self.state, self.problem) = (State::Confirmed, None);
                (self.must_be_full, self.failures) = (false, 0);
                ui.say("the base backup is complete; every moment since it can be restored");
            }
            (true, false) => {
                let pause = backoff(RETRY_PAUSE, self.failures, BACKOFF_MAX);
                (self.must_be_full, self.failures) = (true, self.failures + 1);
                self.retry(ui, "the stored changes do not continue it, or it lacks files", pause);
            }
            (false, false) if self.state == State::Confirmed => {
                let problem = format!("files in {} are missing or damaged", self.place);
                ui.warn(&format!(
                    "{problem}; the newest changes cannot be restored until a full backup is made"
                ));
                (self.problem, self.lost_ms, self.must_be_full) = (Some(problem), Some(now_ms()), true);
                self.request_backup();
            }
            (false, _) => {}
        }
    }

    /// Starts the backup or looks at its outcome, without waiting. `open` is the unfinished segment.
    pub(crate) fn advance(&mut self, ui: &Ui, open: &Segment) {
        let outcome = match (self.child.as_mut().map(Child::try_wait), self.state) {
            (Some(Ok(None)), _) => return,
            (Some(Ok(Some(status))), _) if status.success() => self.check(),
            (Some(Ok(Some(status))), _) => Err(status.to_string()),
            (Some(Err(error)), _) => Err(error.to_string()),
            (None, State::Wanted(at)) if at <= Instant::now() => match self.spawn(open.cluster_id) {
                Ok(child) => {
                    (self.child, self.state) = (Some(child), State::Running);
                    return;
                }
                Err(error) => Err(error.to_string()),
            },
            (None, _) => return,
        };
        self.child = None;
        match outcome {
            Ok(()) if self.state == State::Running => self.state = State::Written(open.end().time_ms),
            Ok(()) => {}
            Err(reason) => self.retry(ui, &reason, RETRY_PAUSE),
        }
    }

    fn retry(&mut self, ui: &Ui, reason: &str, pause: Duration) {
        let problem = format!("the base backup failed ({reason})");
        ui.warn(&format!("{problem}; it is retried in {} s", pause.as_secs()));
        (self.state, self.problem) = (State::Wanted(Instant::now() + pause), Some(problem));
    }

    /// A backup succeeds even if a server did not tell its position, but then it is no base.
    fn check(&self) -> Result<(), String> {
        let backup = Backup::open(&self.place.join(&self.name)).map_err(|error| error.to_string())?;
        backup.manifest.position.map(drop).ok_or_else(|| "a server did not report its position".into())
    }

    fn spawn(&mut self, cluster_id: ClusterId) -> std::io::Result<Child> {
        let name = default_name(&self.cluster)
            .map_err(|_| std::io::Error::other("the cluster's name is too long"))?;
        // The suffix distinguishes it from a scheduled backup of the same second, and from the base of
        // another cluster with this name. A long name leaves no room for the id.
        let with_id = archive::check_name(&format!("{name}-{}-base", short_id(cluster_id)));
        self.name = with_id.unwrap_or_else(|_| format!("{name}-base"));
        let mut command = Command::new(&self.command[0]);
        // On a backup node, the file's own name would select the daemon.
        command.arg0("dkc");
        command.args(&self.command[1..]).args((!self.must_be_full).then_some("--incremental"));
        command.args(["--name", &self.name, "--description", BASE_DESCRIPTION]);
        command.env("DKC_INVENTORY", &self.inventory).stdin(Stdio::null()).kill_on_drop(true).spawn()
    }
}
