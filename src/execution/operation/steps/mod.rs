//! Executes the steps of a plan. It never decides which steps there are.
//!
//! A phase starts when the previous one is complete on all hosts. Within a phase, hosts run concurrently, and
//! each host runs its steps in order.
//!
//! # Invariants
//!
//! - The journal is synced to disk before the first step and after every step.
//! - After the first failure, no host begins another step.
//! - Every step is idempotent.
//! - A step stops or deletes a server only if the [`Guard`] admits it.

mod backup;
mod backup_node;
mod backup_writer;
mod bootstrap;
mod canary;
mod catch_up_wait;
mod certificates;
mod cluster;
mod feed_wait;
mod guard;
mod handover;
mod host;
mod job;
mod joined_servers;
mod layout;
mod leave;
mod live_restore;
mod lock_heartbeat;
mod maintenance;
mod named_keys;
mod overlap;
mod replace_keys;
mod restored_twins;
mod revocation;
mod salvage;
mod saved_versions;
mod server_names;
mod servers;
mod service;
mod standby;
mod trial_restore;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) use backup::{SNAPSHOT_TIMEOUT, new_snapshot_id};
pub(crate) use certificates::{STAGED_ANCHORS, STAGED_NODE};
use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::{Action, Endpoint, HostAction, Plan, Step};
use futures::StreamExt;
pub(super) use guard::Guard;
pub(crate) use host::StepError;
pub(crate) use layout::ask_layout;
use parking_lot::Mutex;
pub(super) use server_names::check_server_names;
use servers::Servers;
pub(crate) use service::{read_log as log, stop as stop_service};
pub(crate) use trial_restore::trial_restore;

use super::journal::Journal;
use crate::hosts::fleet::Fleet;
use crate::interrupt::Interrupt;
use crate::ui::Progress;

/// The most hosts that run steps concurrently.
const CONCURRENT_HOSTS_MAX: usize = 16;

/// The context for carrying out a plan.
pub(crate) struct Execution<'a> {
    pub plan: &'a Plan,
    pub guard: &'a Guard<'a>,
    pub inventory: &'a Inventory,
    pub fleet: &'a Fleet,
    pub progress: &'a dyn Progress,
    pub interrupt: &'a Interrupt,
    /// The directory of the certificate authorities.
    pub authority_dir: &'a Path,
}

/// The outcome of executing a plan.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// The numbers of the completed steps, including steps completed in earlier attempts.
    pub done: BTreeSet<u32>,
    pub failures: Vec<Failure>,
    /// The warnings of the steps. A step that starts over may report the same warning again.
    pub warnings: BTreeSet<String>,
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub step: Step,
    pub error: StepError,
}

impl Report {
    pub(crate) fn is_complete(&self, plan: &Plan) -> bool {
        self.failures.is_empty() && self.done.len() == plan.steps.len()
    }

    /// Returns the number of completed steps on a host, and the number of all its steps.
    pub(crate) fn progress_on(&self, plan: &Plan, host: &HostAddress) -> (u64, u64) {
        let steps = plan.steps.iter().filter(|step| step.host == *host);
        let done = steps.clone().filter(|step| self.done.contains(&step.number));
        (done.count() as u64, steps.count() as u64)
    }
}

impl Execution<'_> {
    /// Runs the steps that are not in `done`, and records each result in the journal.
    pub(crate) async fn run(&self, journal: Journal, done: BTreeSet<u32>) -> Report {
        let state = State {
            plan_digest: self.plan.digest(),
            journal,
            report: Mutex::new(Report { done, ..Report::default() }),
            stop: AtomicBool::new(false),
        };
        let phases: BTreeSet<u32> = self.plan.steps.iter().map(|step| step.phase).gather();
        for host in self.hosts() {
            let (_, all) = state.report.lock().progress_on(self.plan, host);
            self.progress.begin(host.as_str(), all);
        }
        let carrying_out = async {
            for phase in phases {
                if self.must_stop(&state) {
                    break;
                }
                self.run_phase(phase, &state).await;
            }
        };
        tokio::select! {
            () = carrying_out => {}
            () = self.run_lock_heartbeats() => {}
        }
        self.end_leaves().await;
        let report = state.report.into_inner();
        self.end_hosts(&report);
        state.journal.end(report.is_complete(self.plan));
        report
    }

    fn must_stop(&self, state: &State) -> bool {
        state.stop.load(Ordering::Relaxed)
            || self.interrupt.is_requested() && !self.plan.owes_listeners(&state.report.lock().done)
    }

    async fn run_phase(&self, phase: u32, state: &State) {
        let mut by_host: BTreeMap<&HostAddress, Vec<&Step>> = BTreeMap::new();
        let done = state.report.lock().done.clone();
        for step in self.plan.steps.iter().filter(|step| step.phase == phase && !done.contains(&step.number))
        {
            by_host.entry(&step.host).or_default().push(step);
        }
        let hosts = by_host.into_values().map(|steps| self.run_host(steps, state));
        futures::stream::iter(hosts).buffer_unordered(CONCURRENT_HOSTS_MAX).collect::<Vec<()>>().await;
    }

    async fn run_host(&self, steps: Vec<&Step>, state: &State) {
        for step in steps {
            if self.must_stop(state) {
                return;
            }
            let (before, _) = state.report.lock().progress_on(self.plan, &step.host);
            self.progress.advance(step.host.as_str(), before, &step.action.words());
            let result = self.guarded_step(step, before, state).await;
            state.record(step, result);
        }
    }

    async fn guarded_step(&self, step: &Step, before: u64, state: &State) -> Result<(), StepError> {
        let on_progress = |text: &str| self.progress.advance(step.host.as_str(), before, text);
        self.admit(step, || state.report.lock().done.clone(), &on_progress).await?;
        self.step(step, before, state).await?;
        self.note_completed(step).await;
        Ok(())
    }

    async fn step(&self, step: &Step, before: u64, state: &State) -> Result<(), StepError> {
        let on_progress = |text: &str| self.progress.advance(step.host.as_str(), before, text);
        let on_warning = |text: String| {
            state.report.lock().warnings.insert(text);
        };
        let action = match &step.action {
            Action::Host(action) => action,
            Action::Cluster { endpoints, action } => {
                let endpoints = joined_servers::with_joined(self.plan, step.number, endpoints);
                let servers = Servers {
                    on_progress: &on_progress,
                    on_warning: &on_warning,
                    ..self.servers(&endpoints)
                };
                return servers.run(action).await;
            }
        };
        let entry = self.inventory.host(&step.host).ok_or(StepError::UnknownHost)?;
        let host = self.fleet.host(&step.host, &entry).await?;
        let doing = host::HostStep {
            host: &host,
            fleet: self.fleet,
            step,
            action,
            plan: self.plan,
            journal: &state.journal,
            inventory: self.inventory,
            authority_dir: self.authority_dir,
            interrupt: self.interrupt,
            on_progress: &on_progress,
        };
        if let (HostAction::FoundCluster { dir }, Some(node)) = (action, &step.node) {
            let endpoints = [Endpoint { host: step.host.clone(), dir: dir.clone() }];
            let servers =
                Servers { on_progress: &on_progress, on_warning: &on_warning, ..self.servers(&endpoints) };
            servers.announce_revocations(node.cluster()).await?;
            doing.run().await?;
            servers.restore_revocations(node.cluster()).await?;
            // Tokens and joined slaves of a cluster that is created again may have the old names.
            servers.link_twins(&self.inventory.moved_namespaces(node.cluster())).await?;
        } else {
            doing.run().await?;
        }
        doing.leave_receipt(&state.plan_digest, self.fleet.inventory_id()).await
    }

    /// Returns the context for requests to these servers. It reports no progress and no warnings.
    fn servers<'s>(&'s self, endpoints: &'s [Endpoint]) -> Servers<'s> {
        let Execution { plan, inventory, fleet, interrupt, authority_dir, .. } = *self;
        let operation = &plan.operation;
        Servers {
            operation,
            endpoints,
            inventory,
            fleet,
            interrupt,
            authority_dir,
            on_progress: &|_| {},
            on_warning: &|_| {},
        }
    }

    fn hosts(&self) -> BTreeSet<&HostAddress> {
        self.plan.steps.iter().map(|step| &step.host).gather()
    }

    /// Reports each host's final progress line: done, failed or stopped early.
    fn end_hosts(&self, report: &Report) {
        for host in self.hosts() {
            let (done, all) = report.progress_on(self.plan, host);
            let failure = report.failures.iter().find(|failure| failure.step.host == *host);
            let text = match failure {
                Some(failure) => format!("step {}: {}", failure.step.number, failure.step.action.words()),
                None if done == all => format!("{done} of {all} steps"),
                None => format!("stopped after {done} of {all} steps"),
            };
            self.progress.end(host.as_str(), &text, failure.is_none() && done == all);
        }
    }
}

/// The state that the concurrently running hosts share.
struct State {
    /// The plan's digest for the receipts. It is computed once, because its cost grows with the plan.
    plan_digest: String,
    journal: Journal,
    report: Mutex<Report>,
    /// Set when a step has failed, so that no host starts another one.
    stop: AtomicBool,
}

impl State {
    fn record(&self, step: &Step, result: Result<(), StepError>) {
        let written = self.journal.step(step.number, result.as_ref().err().map(|error| error.to_string()));
        let mut report = self.report.lock();
        match result.and(written.map_err(StepError::Journal)) {
            Ok(()) => drop(report.done.insert(step.number)),
            Err(error) => {
                self.stop.store(true, Ordering::Relaxed);
                // Ctrl-C is not a failure of the step.
                if !matches!(error, StepError::Interrupted) {
                    report.failures.push(Failure { step: step.clone(), error });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dkc_base::ids::{MemberNo, NodeUuid};
    use dkc_inventory::generation::Generation;
    use dkc_inventory::model::{Host, NodeName};
    use dkc_inventory::observed::ServiceManager;
    use dkc_inventory::planning::forecast::Recheck;

    use super::*;
    use crate::execution::operation::journal::tests::plan_of;
    use crate::hosts::fleet::NoAsker;

    #[derive(Default)]
    struct RecordedProgress(Mutex<Vec<String>>);
    impl Progress for RecordedProgress {
        fn begin(&self, _: &str, _: u64) {}
        fn advance(&self, _: &str, _: u64, _: &str) {}
        fn end(&self, host: &str, text: &str, is_ok: bool) {
            self.0.lock().push(format!("{host} {text} {is_ok}"));
        }
    }

    struct LocalFixture {
        dir: tempfile::TempDir,
        root: String,
        node: String,
        uuid: NodeUuid,
        operations: std::cell::Cell<u32>,
    }

    impl LocalFixture {
        fn new() -> LocalFixture {
            let dir = tempfile::tempdir().unwrap();
            let root = dir.path().join("root").display().to_string();
            let node = format!("{root}/c0-0");
            let uuid = "11111111-2222-4333-8444-555555555555".parse().unwrap();
            LocalFixture { dir, root, node, uuid, operations: std::cell::Cell::new(0) }
        }

        fn plan(&self, actions: Vec<HostAction>) -> Plan {
            self.operations.set(self.operations.get() + 1);
            let node = NodeName::Server("c0".parse().unwrap(), MemberNo(0));
            let step = |(index, action): (usize, HostAction)| {
                Step::new(
                    index as u32 + 1,
                    1,
                    "127.0.0.1".parse().unwrap(),
                    Some(node.clone()),
                    action.into(),
                )
            };
            let mut plan = plan_of(&format!("op-{:08x}", self.operations.get()), Vec::new());
            (plan.command, plan.target) = ("test".into(), Generation::new(1));
            plan.steps = actions.into_iter().enumerate().map(step).collect();
            plan
        }

        /// Runs the actions on this machine, and asserts the number of completed steps and the failure
        /// messages.
        async fn check(&self, actions: Vec<HostAction>, want: (usize, &[&str])) {
            let plan = self.plan(actions);
            let local = Host { local: true, ..Host::with_defaults() };
            let hosts = [("127.0.0.1".parse().unwrap(), local)].into();
            let inventory = Inventory { hosts, ..Inventory::empty() };
            let fleet = Fleet::new(Arc::new(NoAsker));
            let recorded = RecordedProgress::default();
            let execution = Execution {
                plan: &plan,
                guard: &Guard::new(Recheck::new(&plan, &BTreeSet::new()), Default::default()),
                inventory: &inventory,
                fleet: &fleet,
                progress: &recorded,
                interrupt: &Interrupt::default(),
                authority_dir: self.dir.path(),
            };
            let journal = Journal::create(&self.dir.path().join("journal"), &plan).unwrap();
            let report = execution.run(journal, BTreeSet::new()).await;
            let failures: Vec<String> =
                report.failures.iter().map(|failure| failure.error.to_string()).collect();
            assert_eq!(
                (report.done.len(), failures),
                (want.0, want.1.iter().map(|w| w.to_string()).collect())
            );
        }

        fn make(&self) -> Vec<HostAction> {
            let path = format!("{}/node.yaml", self.node);
            vec![
                HostAction::MakeRoot { root: self.root.clone() },
                HostAction::MakeNode { dir: self.node.clone(), uuid: self.uuid, owner: None },
                HostAction::WriteFile {
                    path,
                    text: "a: 1\n".into(),
                    mode: 0o600,
                    replaces: None,
                    diff: String::new(),
                },
            ]
        }
        fn remove(&self, uuid: NodeUuid) -> HostAction {
            HostAction::RemoveNode { dir: self.node.clone(), uuid, manager: ServiceManager::Supervise }
        }
    }

    #[tokio::test]
    async fn creating_a_node_twice_and_removing_it_leaves_nothing() {
        let fixture = LocalFixture::new();
        fixture.check(fixture.make(), (3, &[])).await;
        fixture.check(fixture.make(), (3, &[])).await;
        let files = std::fs::read_dir(format!("{}/receipts", fixture.root)).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        let (hidden, receipts): (Vec<_>, Vec<_>) = names.partition(|name| name.starts_with('.'));
        assert_eq!(receipts.len(), 6);
        assert_eq!(hidden, [".author-c0-0"]);
        let gone = vec![fixture.remove(fixture.uuid), HostAction::RemoveRoot { root: fixture.root.clone() }];
        fixture.check(gone, (2, &[])).await;
        assert!(!Path::new(&fixture.root).exists());
    }

    #[tokio::test]
    async fn a_directory_with_a_foreign_or_missing_marker_is_never_touched() {
        let fixture = LocalFixture::new();
        std::fs::create_dir(&fixture.root).unwrap();
        std::fs::write(format!("{}/thesis.txt", fixture.root), "years of work").unwrap();
        let foreign_text = format!(
            "{} on 127.0.0.1 does not belong to this node: it contains files that are not dkc's",
            fixture.root
        );
        fixture.check(fixture.make(), (0, &[&foreign_text])).await;
        let unmarked =
            format!("{} on 127.0.0.1 does not belong to this node: it has no dkc marker", fixture.root);
        fixture.check(vec![HostAction::RemoveRoot { root: fixture.root.clone() }], (0, &[&unmarked])).await;
        assert!(Path::new(&fixture.root).join("thesis.txt").exists());

        let fixture = LocalFixture::new();
        fixture.check(fixture.make(), (3, &[])).await;
        let other = "99999999-2222-4333-8444-555555555555".parse().unwrap();
        let marked =
            format!("{} on 127.0.0.1 does not belong to this node: it has a different marker", fixture.node);
        fixture.check(vec![fixture.remove(other)], (0, &[&marked])).await;
        let left = format!(
            "{} on 127.0.0.1 does not belong to this node: it still contains a node: {}",
            fixture.root, fixture.node
        );
        fixture.check(vec![HostAction::RemoveRoot { root: fixture.root.clone() }], (0, &[&left])).await;
    }

    #[tokio::test]
    async fn unused_programs_are_removed_except_for_the_newest() {
        let fixture = LocalFixture::new();
        fixture.check(fixture.make(), (3, &[])).await;
        let now = std::time::SystemTime::now();
        for (age, digest) in ["young", "younger", "old", "linked", "before", "oldest"].iter().enumerate() {
            let dir = format!("{}/bin/{digest}", fixture.root);
            std::fs::create_dir(&dir).unwrap();
            std::fs::write(format!("{dir}/dkc"), "").unwrap();
            std::fs::set_permissions(
                format!("{dir}/dkc"),
                std::os::unix::fs::PermissionsExt::from_mode(0o755),
            )
            .unwrap();
            let modified = now - std::time::Duration::from_secs(60 * age as u64);
            std::fs::File::open(&dir).unwrap().set_modified(modified).unwrap();
        }
        let link =
            |digest: &str| HostAction::LinkProgram { dir: fixture.node.clone(), digest: digest.into() };
        let prune = || HostAction::PrunePrograms { root: fixture.root.clone(), keep: 2 };
        fixture.check(vec![link("before"), link("linked"), link("linked"), prune()], (4, &[])).await;
        let left = || {
            let names = std::fs::read_dir(format!("{}/bin", fixture.root)).unwrap();
            names.map(|name| name.unwrap().file_name().into_string().unwrap()).collect::<BTreeSet<_>>()
        };
        let want = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<BTreeSet<_>>();
        assert_eq!(left(), want(&["young", "younger", "linked", "before"]));
        // A rollback forgets the previous program.
        let rollback = HostAction::ReturnProgram { dir: fixture.node.clone(), digest: "before".into() };
        fixture.check(vec![rollback, prune()], (2, &[])).await;
        assert_eq!(
            std::fs::read_link(format!("{}/dkcd", fixture.node)).unwrap(),
            Path::new("../bin/before/dkc")
        );
        assert!(!Path::new(&fixture.node).join("dkcd.before").is_symlink());
        assert_eq!(left(), want(&["young", "younger", "before"]));
    }

    #[tokio::test]
    async fn after_a_failure_no_further_step_begins() {
        let fixture = LocalFixture::new();
        let mut actions = fixture.make();
        actions.insert(2, HostAction::LinkProgram { dir: fixture.node.clone(), digest: "feed".into() });
        let missing =
            format!("link program on 127.0.0.1 failed (status 1): {}/bin/feed/dkc is missing", fixture.root);
        fixture.check(actions, (2, &[&missing])).await;
        assert!(!Path::new(&fixture.node).join("node.yaml").exists());
    }
}
