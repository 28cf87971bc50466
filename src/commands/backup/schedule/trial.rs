//! Proves that a service can make a backup, before the service is installed. A service lacks the operator's
//! variables and SSH agent, so a backup from this shell would prove nothing. systemd therefore runs a
//! temporary copy of the service, the *trial*, which makes one backup and prunes nothing.
//!
//! *Invariant:* a trial touches no installed unit, so a failed change leaves the earlier service working.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dkc_archive::BackupLocation;
use dkc_base::ids::ClusterName;
use dkc_platform::clock::now_ms;
use dkc_platform::retry::Retry;
use serde::Deserialize;

use super::units;
use crate::commands::backup::absolute_text;
use crate::commands::backup::systemd::{Units, file_error};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::session::Session;

const SCRIPT: &str = include_str!("trial.sh");
/// The last line of the log of a successful trial.
const SUCCEEDED: &str = "succeeded";
const BUSY_PAUSE: Duration = Duration::from_secs(2);
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(300);
const BUSY_LIMIT: Duration = Duration::from_secs(12 * 3_600);

pub(crate) struct Trial<'a> {
    pub cluster: &'a ClusterName,
    pub place: &'a BackupLocation,
    /// The file name of the service.
    pub service: &'a str,
    /// The unit file of the service.
    pub text: &'a str,
    /// A `backup create` with the options of the service, starting with the program's path.
    pub create: Vec<String>,
}

/// The fields of `CommandError::json` that explain a failure.
#[derive(Deserialize)]
struct LoggedError {
    id: String,
    what: String,
    cause: Vec<String>,
}

impl Trial<'_> {
    /// Makes the backup, however long it takes. If the units are not to be enabled, it only warns of a place
    /// that this shell cannot read.
    pub(crate) async fn run(&self, session: &Session, units: &Units) -> Result<(), CommandError> {
        if !units.is_enabled {
            if let Err(error) = self.place.open().and_then(|store| store.names()) {
                session.ui.warn(&format!("{} may be unable to make backups: {error}", self.service));
            }
            return Ok(());
        }
        if units.ends_at_logout() {
            return Err(CommandError::unchanged(&codes::REFUSED, "the backups would stop when you log out")
                .next("on this machine: loginctl enable-linger"));
        }
        session.ui.say(&format!("making a backup in the environment of {}", self.service));
        let mut retry =
            Retry::within(BUSY_LIMIT, BUSY_PAUSE).with_backoff(|pause| (pause * 2).min(BUSY_PAUSE_MAX));
        while let Err(error) = self.attempt(session, units).await {
            // The other backup may be the base of a continuous backup that was just installed.
            if error.code != &codes::BACKUP_RUNS {
                return Err(error);
            }
            session.ui.say(&format!("waiting for another backup of {} to end", self.cluster));
            if !session.interrupt.until_ctrl_c(retry.pause()).await? {
                return Err(error);
            }
        }
        session.ui.say(&format!("the backup to {} has succeeded", self.place));
        Ok(())
    }

    fn keys_file(&self, units: &Units) -> PathBuf {
        units.configuration_directory().join(format!("dkc/backup-{}.env", self.cluster))
    }

    async fn attempt(&self, session: &Session, units: &Units) -> Result<(), CommandError> {
        let stem = self.service.trim_end_matches(".service");
        let log = session.store.dir().join(format!(".{stem}.trial.log"));
        dkc_platform::durable_file::if_exists(fs::remove_file(&log))
            .map_err(|error| file_error("remove", &log, &error))?;
        let text = units::trial_service(self.text, &units.drop_ins(self.service), &self.command(&log)?);
        // A backup is named after its second, in which the previous or the next command may make one too.
        let next_second = || tokio::time::sleep(Duration::from_millis(1000 - now_ms() % 1000));
        next_second().await;
        let outcome = units.run_once(&format!("{stem}.trial.service"), text, &session.interrupt).await;
        next_second().await;
        let messages = fs::read_to_string(&log).unwrap_or_default();
        let _ = fs::remove_file(&log);
        let state = if units.path(self.service).exists() {
            format!("{} keeps its earlier settings", self.service)
        } else {
            format!("{} is not installed", self.service)
        };
        if session.interrupt.is_requested() {
            return Err(CommandError::new(&codes::INTERRUPTED, "interrupted").now(state));
        }
        let Some(causes) = failure_causes(outcome, &messages) else { return Ok(()) };
        let message = format!("{} cannot back up {} to {}", self.service, self.cluster, self.place);
        let advice = if messages.is_empty() {
            format!("to write the units without starting them, add --units {}", units.directory.display())
        } else {
            self.advice(units)
        };
        let again = remedy::repeat("fix the cause, then run the command again");
        let is_busy = logged_error(&messages).is_some_and(|it| it.id == codes::BACKUP_RUNS.to_string());
        let code = if is_busy { &codes::BACKUP_RUNS } else { &codes::SCHEDULE };
        let error = CommandError::new(code, message).causes(causes).now(state);
        Err(error.next(advice).also(again))
    }

    /// The messages go to a file, because not every user may read systemd's journal.
    fn command(&self, log: &Path) -> Result<Vec<String>, CommandError> {
        let mut command = vec!["/bin/sh".to_owned(), "-c".into(), SCRIPT.into(), absolute_text(log)?];
        command.extend(self.create.iter().cloned());
        command.extend(["-o".to_owned(), "json".into()]);
        Ok(command)
    }

    /// Explains how the environment of a service differs from the operator's.
    fn advice(&self, units: &Units) -> String {
        let file = self.keys_file(units);
        let for_place = match self.place {
            BackupLocation::Bucket { .. } => {
                format!("the service reads its AWS_ variables from {}, not from your shell", file.display())
            }
            BackupLocation::Host { host, .. } => {
                format!("this must work without a prompt: ssh ssh://{host} true")
            }
            BackupLocation::Directory(path) => {
                format!("the service must be able to write to {}", path.display())
            }
        };
        format!(
            "{for_place}\nfor SSH logins, the service needs a key that works without your agent or a passphrase"
        )
    }
}

fn logged_error(messages: &str) -> Option<LoggedError> {
    messages.lines().rev().find_map(|line| serde_json::from_str(line).ok())
}

/// Returns `None` if the backup has succeeded. systemd's verdict is not enough, because it also reports
/// success for a service that it has skipped.
fn failure_causes(outcome: Result<(), CommandError>, messages: &str) -> Option<Vec<String>> {
    let last = messages.lines().next_back();
    let (what, mut causes) = match (logged_error(messages), outcome) {
        (_, Ok(())) if last == Some(SUCCEEDED) => return None,
        (Some(error), _) => return Some([vec![error.what], error.cause].concat()),
        (None, Err(error)) => (error.what, error.cause),
        (None, Ok(())) => ("systemd did not run the backup to its end".to_owned(), Vec::new()),
    };
    causes.insert(0, what);
    causes.extend(last.filter(|line| *line != SUCCEEDED).map(str::to_owned));
    Some(causes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_succeeds_only_if_its_backup_has_run_and_a_failure_shows_the_cause() {
        let failed = || Err(CommandError::new(&codes::SCHEDULE, "systemctl failed"));
        assert_eq!(failure_causes(Ok(()), "plan\nsucceeded\n"), None);
        assert_eq!(failure_causes(Ok(()), "").unwrap(), ["systemd did not run the backup to its end"]);
        assert_eq!(failure_causes(failed(), "Killed\n").unwrap(), ["systemctl failed", "Killed"]);
        let logged = CommandError::new(&codes::STEP_FAILED, "step 1 failed").cause("denied").json();
        assert_eq!(
            failure_causes(failed(), &format!("plan\n{logged}\n")).unwrap(),
            ["step 1 failed", "denied"]
        );
    }
}
