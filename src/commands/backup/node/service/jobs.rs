//! Carries out the backups, the audits, the pruning and the tests, and keeps the continuous backup
//! running.

use std::fs;
use std::time::Duration;

use dkc_archive::seal;
use dkc_cluster::backup_node::{NODE_DIR_VARIABLE, SERVICE_ARGUMENT};
use dkc_inventory::calendar;
use dkc_platform::clock::now_ms;
use dkc_platform::durable_file::create_private_directory;
use dkc_platform::retry::backoff;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::audit::{Request, Verdict};
use super::command::{self, Failure};
use super::node::Node;
use super::schedule::{Outcome, Task};
use crate::commands::backup::node::{LEDGER_FILE, NODE_DESCRIPTION, place};
use crate::errors::codes;
use crate::local::store::Store;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An audit or a pruning that takes longer is killed, because it blocks the other jobs. A backup and its test
/// have no such limit, because each of their reads and writes has one.
const JOB_TIMEOUT: Duration = Duration::from_secs(3 * 86_400);
const PLACE_TIMEOUT: Duration = Duration::from_secs(60);
const FOLLOW_PAUSE: Duration = Duration::from_secs(2);
const FOLLOW_PAUSE_MAX: Duration = Duration::from_secs(60);
/// A follower that has run for this long has recovered from its last failure.
const FOLLOW_STABLE_AFTER: Duration = Duration::from_secs(300);
/// Pruning keeps this many of the newest backups, so that a new base does not displace the one to be tested.
const KEEP_LAST: &str = "3";
/// The private key with which the node tests encrypted backups.
const TEST_KEY_FILE: &str = "test-key.txt";
/// The directory with the scratch store and the inventory of a test.
const TEST_DIR: &str = "test";

/// Runs each task when it is due.
pub(crate) async fn run(node: &Node) {
    if node.settings.test_every_s.is_none() {
        let _ = fs::remove_file(node.path(TEST_KEY_FILE));
        let _ = fs::remove_dir_all(node.path(TEST_DIR));
    }
    loop {
        let (state, began_ms) = (node.state(), now_ms());
        let Some(task) = state.schedule.next(&node.settings, &state.report, began_ms) else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        Store::at(node.path("inventory")).trim_history();
        node.update(|state| state.schedule.job(task, &mut state.report).running_since_ms = Some(began_ms));
        let (name, attempt) = match task {
            Task::Backup => ("backup", back_up(node, state.schedule.needs_full(began_ms)).await),
            Task::Audit => ("audit", audit(node).await),
            Task::Prune => ("pruning", prune(node).await),
            Task::Test => ("backup test", test(node, state.report.backup.backup.unwrap_or_default()).await),
        };
        let outcome = attempt.unwrap_or_else(|failure| Outcome::Failed(failure.line()));
        match &outcome {
            Outcome::Done(_) if task == Task::Audit => {}
            Outcome::Done(_) => node.ui.say(&format!("the {name} has succeeded")),
            Outcome::Postponed => node.ui.say(&format!("the {name} waits for another backup")),
            Outcome::Failed(error) | Outcome::BadBackup(error) => {
                node.ui.warn(&format!("the {name} has failed: {error}"));
            }
        }
        node.update(|state| state.schedule.record(&mut state.report, task, outcome, began_ms, now_ms()));
    }
}

/// Returns a command that can reach the place.
async fn with_place(node: &Node, words: &[&str]) -> Result<Command, Failure> {
    let (dir, settings, secrets) = (node.dir.clone(), node.settings.clone(), node.secrets.clone());
    // This looks at the place, which may be a mount that hangs.
    let looking = tokio::task::spawn_blocking(move || place::environment(&dir, &settings, &secrets));
    let looked =
        timeout(PLACE_TIMEOUT, looking).await.map_err(|_| Failure::new("the place does not answer"))?;
    let mut command = command::shell(words)?;
    command.envs(looked.map_err(Failure::new)??);
    Ok(command)
}

/// Returns a `backup create` or `backup follow` with the place and the recipients.
async fn writer(node: &Node, verb: &str) -> Result<Command, Failure> {
    let words = ["backup", verb, "-n", node.cluster.as_str(), "--to", &node.settings.to, "--yes"];
    let (mut command, mut recipients) = (with_place(node, &words).await?, node.settings.encrypt_to.clone());
    if recipients.is_empty() {
        command.arg("--unencrypted");
    } else if node.settings.test_every_s.is_some() {
        let key = node.path(TEST_KEY_FILE);
        if !key.exists() {
            seal::make_identity(&key).map_err(Failure::new)?;
        }
        recipients.extend(seal::Identities::read(&key).map_err(Failure::new)?.recipients());
    }
    for recipient in recipients {
        command.arg("--encrypt-to").arg(recipient);
    }
    Ok(command)
}

async fn back_up(node: &Node, is_full: bool) -> Result<Outcome, Failure> {
    let mut command = writer(node, "create").await?;
    let new_name = format!("{}-{}", node.cluster, calendar::to_the_second(now_ms()).replace(['-', ':'], ""));
    let is_recent = |name: &String| {
        dkc_archive::time_in_name(name)
            .is_some_and(|at_ms| now_ms().abs_diff(at_ms) < dkc_archive::NAME_AGE_MAX_MS)
    };
    let name = node.state().unfinished.filter(is_recent).unwrap_or(new_name);
    node.update(|state| state.unfinished = Some(name.clone()));
    command.args(["--name", &name, "--description", NODE_DESCRIPTION]);
    command.args((!is_full).then_some("--incremental"));
    let outcome = match command::run(node, command, Some("backup create"), Duration::MAX).await {
        Ok(_) => Outcome::Done(Some(name)),
        Err(failure) if failure.is(&codes::BACKUP_RUNS) => return Ok(Outcome::Postponed),
        // The last attempt has finished just before a crash, or has left files that cannot be replaced.
        Err(failure) if failure.is(&codes::BACKUP_EXISTS) => Outcome::Postponed,
        Err(failure) => return Err(failure),
    };
    node.update(|state| state.unfinished = None);
    Ok(outcome)
}

async fn audit(node: &Node) -> Result<Outcome, Failure> {
    let request = Request {
        place: node.settings.to.clone(),
        cluster: node.cluster.clone(),
        cluster_id: node.cluster_id,
        keep_daily: node.settings.keep_daily,
        ledger: node.path(LEDGER_FILE),
        accepted_ms: node.state().losses.accepted_ms,
    };
    let request = serde_json::to_string(&request).map_err(Failure::new)?;
    let command = with_place(node, &["daemon", SERVICE_ARGUMENT, &request]).await?;
    let output = command::run(node, command, Some("audit"), JOB_TIMEOUT).await?;
    let verdict: Verdict = serde_json::from_slice(&output).map_err(Failure::new)?;
    node.update(|state| {
        // If the replacement is lost too, further ones at once would only fill the place.
        let is_due = now_ms().abs_diff(state.losses.replaced_ms) / 1000 >= node.settings.every_s;
        if verdict.lacks_newest_backup && verdict.losses.is_some() && is_due {
            state.losses.replaced_ms = now_ms();
            state.schedule.make_full_backup_at_once();
        }
        if verdict.losses.is_some() || verdict.error.is_none() {
            state.losses.of_audit = verdict.losses;
        }
    });
    verdict.error.map_or(Ok(Outcome::Done(None)), |error| Err(Failure::new(error)))
}

async fn prune(node: &Node) -> Result<Outcome, Failure> {
    let settings = &node.settings;
    let words = ["backup", "prune", "-n", node.cluster.as_str(), "--from", &settings.to];
    let mut command = with_place(node, &words).await?;
    command.args(["--confirm", "prune", "--keep-last", KEEP_LAST]);
    command.arg("--keep-daily").arg(settings.keep_daily.to_string());
    command.arg("--keep-weekly").arg(settings.keep_weekly.to_string());
    command.arg("--keep-window").arg(format!("{}d", settings.keep_daily.max(1)));
    command::run(node, command, Some("backup prune"), JOB_TIMEOUT).await?;
    Ok(Outcome::Done(None))
}

async fn test(node: &Node, name: String) -> Result<Outcome, Failure> {
    let mut command = with_place(node, &["backup", "test", &name, "--from", &node.settings.to]).await?;
    let dir = node.path(TEST_DIR);
    let store = Store::at(dir.join("inventory"));
    // With an empty inventory, a recorded verdict belongs to this test.
    let _ = fs::remove_dir_all(store.dir());
    create_private_directory(store.dir())?;
    // The test does not involve the cluster, and its scratch store needs an ordinary shell.
    command.env_remove(NODE_DIR_VARIABLE).env("DKC_INVENTORY", store.dir()).env("TMPDIR", &dir);
    if !node.settings.encrypt_to.is_empty() {
        command.arg("--identity").arg(node.path(TEST_KEY_FILE));
    }
    let Err(failure) = command::run(node, command, Some("backup test"), Duration::MAX).await else {
        return Ok(Outcome::Done(Some(name)));
    };
    let has_verdict = matches!(store.last_backup_test(node.cluster_id), Ok(Some(_)));
    let unusable = [&codes::NO_BACKUP, &codes::BACKUP_DAMAGED, &codes::BACKUP_LOCKED];
    if has_verdict || unusable.into_iter().any(|code| failure.is(code)) {
        return Ok(Outcome::BadBackup(failure.line()));
    }
    Err(failure)
}

/// Keeps `backup follow` running. It waits for the first backup, so that its base is only an increment.
pub(crate) async fn follow(node: &Node) {
    if !node.settings.is_continuous {
        return;
    }
    while !node.state().schedule.has_backup {
        sleep(POLL_INTERVAL).await;
    }
    let mut failures: u32 = 0;
    loop {
        node.update(|state| state.report.continuous.running_since_ms = Some(now_ms()));
        let mut following = std::pin::pin!(async {
            command::run(node, writer(node, "follow").await?, Some("backup follow"), Duration::MAX).await
        });
        let ended = match timeout(FOLLOW_STABLE_AFTER, &mut following).await {
            Ok(ended) => ended,
            Err(_) => {
                failures = 0;
                node.update(|state| state.report.continuous.error = None);
                following.await
            }
        };
        let error = ended.map_or_else(|failure| failure.line(), |_| "it was interrupted".to_owned());
        node.ui.warn(&format!("the continuous backup has stopped: {error}"));
        node.update(|state| {
            let job = &mut state.report.continuous;
            (job.running_since_ms, job.error) = (None, Some(error));
        });
        sleep(backoff(FOLLOW_PAUSE, failures, FOLLOW_PAUSE_MAX)).await;
        failures = failures.saturating_add(1);
    }
}
