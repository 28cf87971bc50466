//! Writes and reads the journal of an operation, `operations/<operation>.jsonl`. The first line is the plan.
//! Most further lines record a finished step or the end of a run. Unknown lines are ignored.
//!
//! *Invariant:* every line is synced before the host's next step begins, so the journal shows which steps may
//! have run even if the shell is killed. Only the last line can be torn, and a torn line is ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use dkc_archive::Bootstrap;
use dkc_base::ids::ClusterName;
use dkc_base::ordering::{Gather, Order};
use dkc_inventory::generation::Generation;
use dkc_inventory::model::NodeName;
use dkc_inventory::planning::{HostAction, PastPlan, Plan};
use dkc_platform::durable_file::create_private_directory;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::errors::{CommandError, Exit};

/// The number of recent journals to keep. Older journals are deleted if their operation completed.
const JOURNALS_MAX: usize = 100;

#[derive(Debug, thiserror::Error)]
pub(crate) enum JournalError {
    #[error("cannot {action} the journal {path}: {source}", path = .path.display())]
    File { action: &'static str, path: PathBuf, source: std::io::Error },
    #[error("the journal {path} does not start with a plan", path = .path.display())]
    NoPlan { path: PathBuf },
    #[error("'{0}' is not an operation id (op- and 8 hex digits)")]
    BadName(String),
}

fn cannot(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> JournalError {
    move |source| JournalError::File { action, path: path.to_owned(), source }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Plan(Box<Plan>),
    Step {
        number: u32,
        error: Option<String>,
    },
    End {
        is_complete: bool,
    },
    /// The generation of the pair whose roles the plan changes. It is left out if it is 0.
    PairGeneration(u64),
    /// Other changes of roles have followed the plan, or its move of a namespace was aborted.
    Outdated,
    /// Replaces the step's earlier attempt. Without an attempt, the step begins afresh.
    Attempt {
        number: u32,
        attempt: Option<Attempt>,
    },
}

/// A program or a reboot that may have begun, and that `resume` must not simply repeat.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Attempt {
    /// The host's boot identity before the attempt.
    pub boot: String,
    /// The name of the job whose result is still to be collected.
    pub job: Option<String>,
}

/// A journal that is open for appending.
pub(crate) struct Journal {
    path: PathBuf,
    file: Mutex<File>,
    /// The steps that were completed since the journal was opened.
    completed: watch::Sender<BTreeSet<u32>>,
}

/// The content of a journal.
#[derive(Debug)]
pub(crate) struct JournalContent {
    pub plan: Plan,
    pub done: BTreeSet<u32>,
    pub is_complete: bool,
    /// Whether a run ended, successfully or not. Otherwise, the shell was killed or is still running.
    pub has_ended: bool,
}

impl Journal {
    fn new(path: PathBuf, file: File) -> Journal {
        Journal { path, file: Mutex::new(file), completed: watch::Sender::new(BTreeSet::new()) }
    }

    /// Creates the journal of a new operation with its plan. Nothing may change before this returns.
    pub(crate) fn create(dir: &Path, plan: &Plan) -> Result<Self, JournalError> {
        let path = path_of(dir, &plan.operation)?;
        create_private_directory(dir).map_err(cannot("make a directory for", dir))?;
        delete_old_journals(dir);
        let file = OpenOptions::new().append(true).create_new(true).mode(0o600).open(&path);
        let file = file.map_err(cannot("create", &path))?;
        let journal = Journal::new(path, file);
        journal.write(&Line::Plan(Box::new(plan.clone())))?;
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(cannot("sync", dir))?;
        Ok(journal)
    }

    /// Reopens the journal of an unfinished operation to append to it.
    pub(crate) fn reopen(dir: &Path, operation: &str) -> Result<(Self, JournalContent), JournalError> {
        let recorded = read(dir, operation)?;
        let path = path_of(dir, operation)?;
        let mut file = OpenOptions::new().append(true).open(&path).map_err(cannot("open", &path))?;
        // Terminate a torn last line, so that it does not corrupt the next one.
        let text = std::fs::read(&path).map_err(cannot("open", &path))?;
        if !text.ends_with(b"\n") {
            file.write_all(b"\n").map_err(cannot("open", &path))?;
        }
        Ok((Journal::new(path, file), recorded))
    }

    /// Records a step's success or error.
    pub(crate) fn step(&self, number: u32, error: Option<String>) -> Result<(), JournalError> {
        let is_done = error.is_none();
        self.write(&Line::Step { number, error })?;
        self.completed.send_if_modified(|completed| is_done && completed.insert(number));
        Ok(())
    }

    pub(super) fn note_attempt(&self, number: u32, attempt: Option<Attempt>) -> Result<(), JournalError> {
        self.write(&Line::Attempt { number, attempt })
    }

    /// Returns the step's last attempt, from this run or an earlier one.
    pub(super) fn attempt(&self, number: u32) -> Result<Option<Attempt>, JournalError> {
        Ok(attempts(&self.path)?.remove(&number).flatten())
    }

    /// Watches the steps that are completed from now on.
    pub(crate) fn watch_completed(&self) -> watch::Receiver<BTreeSet<u32>> {
        self.completed.subscribe()
    }

    /// Records the generation of the pair whose roles the plan changes.
    pub(crate) fn note_pair_generation(&self, generation: u64) -> Result<(), JournalError> {
        if generation == 0 { Ok(()) } else { self.write(&Line::PairGeneration(generation)) }
    }

    /// Records the end of the operation. If this line is lost, `resume` finds nothing left to do.
    pub(crate) fn end(&self, is_complete: bool) {
        let _ = self.write(&Line::End { is_complete });
    }

    fn write(&self, line: &Line) -> Result<(), JournalError> {
        let mut text = serde_json::to_string(line).expect("a line is plain data");
        text.push('\n');
        let mut file = self.file.lock();
        file.write_all(text.as_bytes()).and_then(|()| file.sync_data()).map_err(cannot("write", &self.path))
    }
}

/// Reads the journal of an operation.
pub(crate) fn read(dir: &Path, operation: &str) -> Result<JournalContent, JournalError> {
    let path = path_of(dir, operation)?;
    let text = std::fs::read_to_string(&path).map_err(cannot("read", &path))?;
    let mut lines = text.lines().filter_map(|line| serde_json::from_str::<Line>(line).ok());
    let Some(Line::Plan(plan)) = lines.next() else { return Err(JournalError::NoPlan { path }) };
    let mut recorded =
        JournalContent { plan: *plan, done: BTreeSet::new(), is_complete: false, has_ended: false };
    for line in lines {
        match line {
            Line::Step { number, error: None } => drop(recorded.done.insert(number)),
            Line::End { is_complete } => (recorded.is_complete, recorded.has_ended) = (is_complete, true),
            _ => {}
        }
    }
    Ok(recorded)
}

/// Returns the last attempt of each step that has made one.
fn attempts(path: &Path) -> Result<BTreeMap<u32, Option<Attempt>>, JournalError> {
    let text = std::fs::read_to_string(path).map_err(cannot("read", path))?;
    let attempts = text.lines().skip(1).filter_map(|line| match serde_json::from_str(line) {
        Ok(Line::Attempt { number, attempt }) => Some((number, attempt)),
        _ => None,
    });
    Ok(attempts.gather())
}

/// Returns the operations of all readable journals, newest first.
pub(crate) fn past(dir: &Path) -> Vec<PastPlan> {
    let read = newest_first(dir).into_iter().filter_map(|name| read(dir, &name).ok());
    read.map(|JournalContent { plan, done, .. }| PastPlan::new(plan, done)).collect()
}

/// Returns the newest operation in these journals that has created the ring of a cluster.
pub(crate) fn last_bootstrap(dir: &Path, cluster: &ClusterName) -> Option<Bootstrap> {
    let has_bootstrapped = |name: &String| {
        read(dir, name).is_ok_and(|JournalContent { plan, done, .. }| {
            plan.steps.iter().any(|step| {
                matches!(step.action.on_host(), Some(HostAction::FoundCluster { .. }))
                    && done.contains(&step.number)
                    && matches!(&step.node, Some(NodeName::Server(of, _)) if of == cluster)
            })
        })
    };
    let operation = newest_first(dir).into_iter().find(has_bootstrapped)?;
    let ended = std::fs::metadata(path_of(dir, &operation).ok()?).ok()?.modified().ok()?;
    Some(Bootstrap { operation, at_ms: ended.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis() as u64 })
}

impl JournalContent {
    /// Returns the id of the newest unfinished operation that can be resumed. That requires an unchanged
    /// inventory. An operation that ended without completing or attempting any step does not count.
    pub(crate) fn last_open(dir: &Path, now: Generation) -> Option<String> {
        let has_attempt =
            |name: &str| path_of(dir, name).and_then(|path| attempts(&path)).is_ok_and(|all| !all.is_empty());
        let is_open = |name: &String| {
            read(dir, name).is_ok_and(|recorded| {
                recorded.is_unfinished(now) && (!recorded.was_refused() || has_attempt(name))
            })
        };
        newest_first(dir).into_iter().find(|name| is_open(name) && pair_generation(dir, name).is_some())
    }

    /// Returns the plan of the newest operation if it can be resumed, even if it has completed no step.
    pub(crate) fn newest_if_unfinished(dir: &Path, now: Generation) -> Option<Plan> {
        let name =
            newest_first(dir).into_iter().next().filter(|name| pair_generation(dir, name).is_some())?;
        read(dir, &name).ok().filter(|recorded| recorded.is_unfinished(now)).map(|recorded| recorded.plan)
    }

    /// Returns the plan of the newest operation that matches `matches_plan`, if it can be resumed. Older
    /// matches are ignored, because the newer plan already took their effects into account.
    pub(crate) fn newest_if_open(
        dir: &Path,
        now: Generation,
        matches_plan: impl Fn(&Plan) -> bool,
    ) -> Option<Plan> {
        let mut recorded = newest_first(dir).into_iter().filter_map(|name| read(dir, &name).ok());
        let newest = recorded.find(|recorded| !recorded.was_refused() && matches_plan(&recorded.plan))?;
        newest.is_unfinished(now).then_some(newest.plan)
    }

    fn was_refused(&self) -> bool {
        self.has_ended && self.done.is_empty()
    }

    fn is_unfinished(&self, now: Generation) -> bool {
        !self.is_complete && self.plan.check_resumable(now).is_ok()
    }

    /// Returns the id of the operation to resume, if `result` says that a command was only partly applied.
    pub(crate) fn cut_off(dir: &Path, now: Generation, result: &Result<(), CommandError>) -> Option<String> {
        let is_partly = result.as_ref().is_err_and(|error| error.exit == Exit::PartlyApplied);
        is_partly.then(|| JournalContent::last_open(dir, now)).flatten()
    }
}

/// Returns the pair's generation at the time of the plan, or `None` if the plan is outdated. Earlier releases
/// did not record it, so their plans are valid only for a pair that has never had a promotion.
pub(crate) fn pair_generation(dir: &Path, operation: &str) -> Option<u64> {
    let text = std::fs::read_to_string(path_of(dir, operation).ok()?).ok()?;
    let mut generation = 0;
    for line in text.lines().skip(1).filter_map(|line| serde_json::from_str::<Line>(line).ok()) {
        match line {
            Line::PairGeneration(recorded) => generation = recorded,
            Line::Outdated => return None,
            Line::Plan(_) | Line::Step { .. } | Line::End { .. } | Line::Attempt { .. } => {}
        }
    }
    Some(generation)
}

/// Returns whether [`mark_outdated`] has closed the operation.
pub(crate) fn is_outdated(dir: &Path, operation: &str) -> bool {
    pair_generation(dir, operation).is_none()
}

/// Marks the unfinished operations that match `is_selected`, so that they cannot be resumed. The journals
/// keep their times, which give the order of the operations.
pub(crate) fn mark_outdated(dir: &Path, is_selected: impl Fn(&JournalContent) -> bool) {
    for name in newest_first(dir) {
        let is_open = read(dir, &name).is_ok_and(|recorded| !recorded.is_complete && is_selected(&recorded));
        if is_open
            && pair_generation(dir, &name).is_some()
            && let Ok((journal, _)) = Journal::reopen(dir, &name)
            && let Ok(modified) = journal.path.metadata().and_then(|file| file.modified())
            && journal.write(&Line::Outdated).is_ok()
        {
            let _ = journal.file.lock().set_modified(modified);
        }
    }
}

fn newest_first(dir: &Path) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let mut names: Vec<_> = entries
        .flatten()
        .filter_map(|entry| {
            let name = entry.file_name().to_str()?.strip_suffix(".jsonl")?.to_owned();
            Some((entry.metadata().ok()?.modified().ok()?, name))
        })
        .collect();
    names.order();
    names.into_iter().rev().map(|(_, name)| name).collect()
}

/// Deletes the journals of completed operations that are not among the newest [`JOURNALS_MAX`].
fn delete_old_journals(dir: &Path) {
    for name in newest_first(dir).into_iter().skip(JOURNALS_MAX) {
        if read(dir, &name).is_ok_and(|recorded| recorded.is_complete) {
            let _ = std::fs::remove_file(dir.join(format!("{name}.jsonl")));
        }
    }
}

/// Returns the journal's path. The id becomes part of paths here and on hosts, so only dkc's own id format is
/// accepted.
fn path_of(dir: &Path, operation: &str) -> Result<PathBuf, JournalError> {
    let digits = operation.strip_prefix("op-").unwrap_or_default();
    let is_journal = digits.len() == 8 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_journal {
        Ok(dir.join(format!("{operation}.jsonl")))
    } else {
        Err(JournalError::BadName(operation.chars().take(40).collect()))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use dkc_inventory::planning::{Action, Danger, HostAction, Step};

    fn plan(operation: &str) -> Plan {
        plan_of(operation, vec![HostAction::MakeRoot { root: "/r".into() }.into(); 2])
    }

    /// Returns a plan with one phase for each action.
    pub(crate) fn plan_of(operation: &str, actions: Vec<Action>) -> Plan {
        let step = |(number, action)| Step::new(number, number, "h".parse().unwrap(), None, action);
        let steps: Vec<Step> = (1..).zip(actions).map(step).collect();
        let plan = serde_json::json!({
            "operation": operation, "command": "deploy", "danger": Danger::Reversible, "generation": 1,
            "generation_running": 1, "generation_after": 2, "impact": [], "undo": "", "steps": steps,
        });
        serde_json::from_value(plan).unwrap()
    }

    #[test]
    fn completed_steps_survive_a_torn_last_line() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::create(dir.path(), &plan("op-00000001")).unwrap();
        journal.step(1, None).unwrap();
        journal.step(2, Some("no space".into())).unwrap();
        drop(journal);
        let path = dir.path().join("op-00000001.jsonl");
        let torn = format!("{}{{\"step\":{{\"numb", std::fs::read_to_string(&path).unwrap());
        std::fs::write(&path, torn).unwrap();
        let (journal, recorded) = Journal::reopen(dir.path(), "op-00000001").unwrap();
        assert_eq!((recorded.done, recorded.is_complete), (BTreeSet::from([1]), false));
        assert_eq!(JournalContent::last_open(dir.path(), Generation::new(1)).as_deref(), Some("op-00000001"));
        assert_eq!(
            JournalContent::last_open(dir.path(), Generation::new(3)),
            None,
            "the inventory has changed"
        );
        Journal::create(dir.path(), &plan("op-00000002")).unwrap().end(false);
        assert_eq!(
            JournalContent::last_open(dir.path(), Generation::new(1)).as_deref(),
            Some("op-00000001"),
            "2 was refused"
        );
        let newest = |operation: &'static str| {
            let matches_plan = move |plan: &Plan| operation.is_empty() || plan.operation == operation;
            JournalContent::newest_if_open(dir.path(), Generation::new(1), matches_plan)
                .map(|plan| plan.operation)
        };
        assert_eq!(newest("").as_deref(), Some("op-00000001"));
        assert_eq!(newest("op-00000002"), None);
        let failed = |exit| Err(CommandError::silent(exit));
        let unfinished = |result| JournalContent::cut_off(dir.path(), Generation::new(1), &result);
        assert_eq!(unfinished(failed(Exit::PartlyApplied)).as_deref(), Some("op-00000001"));
        assert_eq!((unfinished(failed(Exit::Refused)), unfinished(Ok(()))), (None, None));
        journal.step(2, None).unwrap();
        journal.end(true);
        let recorded = read(dir.path(), "op-00000001").unwrap();
        assert_eq!((recorded.done, recorded.is_complete), (BTreeSet::from([1, 2]), true));
        assert_eq!(JournalContent::last_open(dir.path(), Generation::new(1)), None);
    }

    #[test]
    fn an_outdated_plan_is_not_offered_for_resume_and_the_pair_generation_defaults_to_zero() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        Journal::create(dir, &plan("op-00000001")).unwrap();
        Journal::create(dir, &plan("op-00000002")).unwrap().note_pair_generation(3).unwrap();
        let generations = || ["op-00000001", "op-00000002"].map(|name| pair_generation(dir, name));
        assert_eq!(generations(), [Some(0), Some(3)]);
        mark_outdated(dir, |recorded| recorded.plan.operation == "op-00000002");
        assert_eq!(generations(), [Some(0), None]);
        assert_eq!(JournalContent::last_open(dir, Generation::new(1)).as_deref(), Some("op-00000001"));
    }

    #[test]
    fn only_valid_operation_ids_become_paths() {
        let dir = tempfile::tempdir().unwrap();
        let check = |name: &str, want: &str| {
            let error = read(dir.path(), name).unwrap_err().to_string();
            assert!(error.contains(want), "{error}");
        };
        check("../../etc/passwd", "is not an operation id");
        check("op-1", "is not an operation id");
        check("op-0000000g", "is not an operation id");
        check("op-00000002", "cannot read the journal");
        std::fs::write(dir.path().join("op-00000003.jsonl"), "garbage\n").unwrap();
        check("op-00000003", "does not start with a plan");
    }
}
