//! Makes the base backup of a continuous backup. It runs as a separate `backup create`, so that it has a plan
//! and a journal like any other backup, and the changes keep flowing meanwhile.

use std::process::Stdio;
use std::time::Duration;

use dkc_base::ids::ClusterName;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::archive::{Backup, BackupLocation};
use crate::commands::backup::create::default_name;
use crate::ui::Ui;

const RETRY_PAUSE: Duration = Duration::from_secs(30);

pub struct Base {
    command: Vec<String>,
    inventory: String,
    cluster: ClusterName,
    place: BackupLocation,
    /// The name of the last backup that was started.
    name: String,
    state: State,
    /// The backup that is running. It is useless as a base if it was started before the last gap.
    child: Option<Child>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Wanted(Instant),
    Running,
    Complete,
}

impl Base {
    pub fn new(command: Vec<String>, inventory: String, cluster: ClusterName, place: BackupLocation) -> Base {
        Base { command, inventory, cluster, place, name: String::new(), state: State::Complete, child: None }
    }

    pub fn is_complete(&self) -> bool {
        self.state == State::Complete
    }

    /// Asks for a backup that starts from now on.
    pub fn want(&mut self) {
        self.state = State::Wanted(Instant::now());
    }

    /// Starts the backup or looks at its outcome, without waiting.
    pub fn advance(&mut self, ui: &Ui) {
        let outcome = match (self.child.as_mut().map(Child::try_wait), self.state) {
            (Some(Ok(None)), _) => return,
            (Some(Ok(Some(status))), _) if status.success() => self.check(),
            (Some(Ok(Some(status))), _) => Err(status.to_string()),
            (Some(Err(error)), _) => Err(error.to_string()),
            (None, State::Wanted(at)) if at <= Instant::now() => match self.spawn() {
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
            Ok(()) if self.state == State::Running => {
                self.state = State::Complete;
                ui.say("the base backup is complete; every moment since it can be restored");
            }
            Ok(()) => {}
            Err(why) => {
                self.state = State::Wanted(Instant::now() + RETRY_PAUSE);
                ui.warn(&format!(
                    "the base backup failed ({why}); it is retried in {} s",
                    RETRY_PAUSE.as_secs()
                ));
            }
        }
    }

    /// A backup succeeds even if a server did not tell its position, but then it is no base.
    fn check(&self) -> Result<(), String> {
        let backup = Backup::open(&self.place.join(&self.name)).map_err(|error| error.to_string())?;
        backup.manifest.position.map(drop).ok_or_else(|| "a server did not report its position".into())
    }

    fn spawn(&mut self) -> std::io::Result<Child> {
        // The suffix tells it from a scheduled backup of the same second.
        let name = default_name(&self.cluster)
            .map_err(|_| std::io::Error::other("the cluster's name is too long"))?;
        self.name = format!("{name}-base");
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).args([
            "--name",
            &self.name,
            "--description",
            "base of the continuous backup",
        ]);
        command.env("DKC_INVENTORY", &self.inventory).stdin(Stdio::null()).kill_on_drop(true).spawn()
    }
}
