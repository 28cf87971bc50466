//! Executes one step on one host. Each action is a fixed shell script or a request to a daemon.
//!
//! *Invariant:* actions are idempotent, and nothing is written to or removed from a directory that lacks the
//! expected marker.

use std::path::Path;
use std::time::Duration;

use dkc_base::ids::{HostAddress, NodeId, NodeUuid};
use dkc_cluster::config::paths;
use dkc_cluster::control::{Cause, ControlReply, ControlRequest, NodeStatus, RestartProgress, RoleStatus};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::{Author, ServiceManager};
use dkc_inventory::planning::{HostAction, Plan, PlanRefusals, Step};
use dkc_inventory::render;
use dkc_inventory::ring_facts::leaderless;
use dkc_platform::retry::Retry;
use dkcd::before_start::loading::loaded_mib;

use super::super::journal::{Journal, JournalError};
use super::feed_wait::wait_for_consumers;
use super::servers::ANSWER_TIMEOUT;
use super::{handover, service};
use crate::hosts::fleet::files::{ExpectedContent, NewFile, Upload};
use crate::hosts::fleet::program::Program;
use crate::hosts::fleet::{Host, HostError, STEP_LIMIT, Script};
use crate::interrupt::Interrupt;
use crate::local::authority::AuthorityError;
use crate::local::store::{holder, now_text};
use crate::with_root;

/// How long a node may take to become ready. It replays its log before it answers, which takes longest after
/// a power cut of a full cluster.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// The total time allowed for a node's `before_start_*` waits: two pauses of ten minutes, five minutes for
/// another service and five for a command.
const BEFORE_START_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The timeout for bootstrapping the ring, which waits until every tablet has a leader.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a node that reports a full or failing disk. Waiting longer rarely helps.
const DISK_PROBLEM_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// After this many consecutive polls that find a starting node stopped, it counts as failed. It can look
/// stopped until its supervisor has written the pid file.
const STOPPED_POLLS_MAX: u32 = 8;
/// The same limit for all polls together, including across restarts. On a slow host, too few consecutive
/// polls fit into the pause between the restarts of a crashing node.
const STOPPED_POLLS_TOTAL_MAX: u32 = 16;

/// The reason why a step failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    #[error(transparent)]
    Fleet(#[from] HostError),
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error(transparent)]
    Journal(JournalError),
    #[error("the host is no longer in the inventory")]
    UnknownHost,
    #[error("the node is no longer in the inventory")]
    UnknownNode,
    #[error("{dir} on {host} does not belong to this node: {reason}")]
    NotOwned { host: HostAddress, dir: String, reason: String },
    #[error("the digest of {subject} is {own}, the plan requires {wanted}; run the command again")]
    OtherProgram { subject: String, own: String, wanted: String },
    #[error("{0}")]
    Refused(String),
    /// A server has refused a request.
    #[error("{message}")]
    Server { cause: Cause, message: String },
    /// A node did not start or become ready. The error carries its last log lines and the log's location.
    #[error("{reason}")]
    NotReady { reason: String, log_tail: Vec<String>, log_place: String },
    /// The step is not allowed in the current state. For a refusal of the meta group, the message gives the
    /// ring's state and the next command.
    #[error("{0}")]
    Illegal(String),
    /// Another operation is changing the ring's members.
    #[error("{0}")]
    Held(String),
    /// The step would no longer be safe, and has not run.
    #[error(transparent)]
    Unsafe(PlanRefusals),
    #[error("interrupted")]
    Interrupted,
}

/// Sleeps between two attempts of a step. Fails as soon as Ctrl-C has been pressed `presses` times.
pub(super) async fn pause(retry: &mut Retry, interrupt: &Interrupt, presses: u32) -> Result<(), StepError> {
    tokio::select! {
        () = interrupt.pressed(presses) => Err(StepError::Interrupted),
        () = retry.sleep() => Ok(()),
    }
}

/// The exit status of a script that found a foreign file or marker.
const STATUS_NOT_OWNED: i32 = 69;

const MAKE_ROOT: &str = with_root!(include_str!("scripts/make_root.sh"));
const CLOSE_ROOT: &str = include_str!("scripts/close_root.sh");
const REMOVE_LEFTOVER: &str = with_root!(include_str!("scripts/remove_leftover.sh"));
const MAKE_USER: &str = with_root!(include_str!("scripts/make_user.sh"));
const MAKE_NODE: &str = with_root!(include_str!("scripts/make_node.sh"));
const RECLAIM_NODE: &str = with_root!(include_str!("scripts/reclaim_node.sh"));
const CHECK_ROOM: &str = include_str!("scripts/check_room.sh");
const MOVE_NODE: &str = concat!(
    include_str!("../../../hosts/fleet/scripts/alive.sh"),
    with_root!(include_str!("scripts/move_node.sh"))
);
/// The time that the copy of a node's directory may take.
const MOVE_LIMIT: Duration = Duration::from_hours(24);
const LINK: &str = include_str!("scripts/link.sh");
const PRUNE: &str = with_root!(include_str!("scripts/prune.sh"));
const REMOVE_NODE: &str = with_root!(include_str!("scripts/remove_node.sh"));
const MARK_REMOVED: &str = include_str!("scripts/mark_removed.sh");
const REMOVE_ROOT: &str = include_str!("scripts/remove_root.sh");
const RECEIPT: &str = include_str!("scripts/receipt.sh");
const KEEP_REPLACED: &str = include_str!("scripts/keep_replaced.sh");

const INITIALISE: &str = r#"exec "$1/dkcd" init --dir "$1" --uuid "$2""#;
const CHECK_CONFIGURATION: &str = r#"exec "$1/dkcd" check-config --dir "$1""#;
/// Checks the node directory `$1` with the program that has the digest `$2`. The check runs on the node's
/// host while the current program keeps running.
const CHECK_PROGRAM: &str = r#"exec "$1/../bin/$2/dkc" daemon check-directory --dir "$1""#;

/// A host action with the context that its execution needs.
pub(crate) struct HostStep<'a> {
    pub host: &'a Host,
    pub fleet: &'a crate::hosts::fleet::Fleet,
    pub step: &'a Step,
    /// The host action of `step`.
    pub action: &'a HostAction,
    pub plan: &'a Plan,
    pub journal: &'a Journal,
    pub inventory: &'a Inventory,
    pub authority_dir: &'a Path,
    pub interrupt: &'a Interrupt,
    /// Reports progress text to the operator.
    pub on_progress: &'a (dyn Fn(&str) + Send + Sync),
}

impl HostStep<'_> {
    /// Dispatches the action to the script or method that implements it.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) async fn run(&self) -> Result<(), StepError> {
        let operation = self.plan.operation.as_str();
        match self.action {
            HostAction::MakeRoot { root } => {
                self.run_as_root_dir_owner("make directory", MAKE_ROOT, &[root]).await
            }
            HostAction::CloseRoot { root } => {
                self.run_as_root_dir_owner("close directory", CLOSE_ROOT, &[root]).await
            }
            HostAction::UploadProgram { root, digest, from, .. } => {
                self.upload(root, digest, from.as_deref()).await
            }
            HostAction::PrunePrograms { root, keep } => {
                self.run_as_root_dir_owner("remove programs", PRUNE, &[root, &keep.to_string()]).await
            }
            HostAction::RemoveLeftover { root, path } => {
                self.run_as_root_dir_owner("remove leftover", REMOVE_LEFTOVER, &[root, path]).await
            }
            HostAction::MakeUser { user, .. } => self.must("create user", MAKE_USER, &[user]).await,
            HostAction::MakeNode { dir, uuid, owner } => {
                let arguments = [dir.as_str(), &uuid.to_string(), operation, owner.as_deref().unwrap_or("-")];
                self.run_as_node_owner("make directory", MAKE_NODE, &arguments).await
            }
            HostAction::WriteFile { path, text, mode, replaces, .. } => {
                if let (Some(digest), Some(node)) = (replaces, &self.step.node) {
                    let arguments = [self.action.root(), &node.to_string(), path.as_str(), digest.as_str()];
                    self.must("keep the replaced file", KEEP_REPLACED, &arguments).await?;
                }
                self.write_backup_files().await?;
                let replaces = replaces.as_deref().map_or(ExpectedContent::Nothing, ExpectedContent::Digest);
                Ok(self.write(path, text, *mode, replaces).await?)
            }
            HostAction::MakeAuthority { cluster, instead_of, .. } => {
                self.make_authority(cluster, *instead_of)
            }
            HostAction::RotateAuthority { cluster, step, .. } => self.rotate_authority(cluster, *step),
            HostAction::TrustAuthorities { dir } => self.trust_authorities(dir).await,
            HostAction::ReloadCertificates { dir } => {
                self.send_reload(dir, &ControlRequest::ReloadCertificates).await
            }
            HostAction::IssueCertificate { dir, uuid, is_server, namespaces, addresses } => {
                self.issue(dir, *uuid, *is_server, namespaces, addresses).await
            }
            HostAction::BringCertificate { dir, staged } => self.install_staged(dir, Path::new(staged)).await,
            HostAction::LinkProgram { dir, digest } => self.link_program(dir, digest, "remember").await,
            HostAction::ReturnProgram { dir, digest } => self.link_program(dir, digest, "forget").await,
            HostAction::CheckProgram { dir, digest } => {
                self.run_as_node_owner("check program", CHECK_PROGRAM, &[dir, digest]).await
            }
            HostAction::InitialiseData { dir, uuid } => {
                self.run_as_node_owner("initialise data", INITIALISE, &[dir, &uuid.to_string()]).await
            }
            HostAction::CheckConfiguration { dir } => {
                self.run_as_node_owner("check configuration", CHECK_CONFIGURATION, &[dir]).await
            }
            HostAction::ReloadNode { dir } => self.send_reload(dir, &ControlRequest::Reload).await,
            HostAction::InstallService { manager, unit, text, .. } => {
                Ok(service::install(self.host, *manager, unit, text, operation).await?)
            }
            HostAction::StartNode { dir, manager } => self.start(dir, *manager).await,
            HostAction::WaitReady { dir } if self.backup_node().is_some() => {
                self.wait_until(dir, &|_| None).await
            }
            HostAction::WaitReady { dir } => self.wait_until(dir, &not_ready_reason).await,
            HostAction::FoundCluster { dir } => {
                check_reply(self.host.ask(dir, &ControlRequest::Found, BOOTSTRAP_TIMEOUT).await?)
            }
            HostAction::PrepareStop { dir } => self.prepare_stop(dir).await,
            HostAction::StopNode { dir, manager } => self.stop(dir, *manager).await,
            HostAction::RemoveNode { dir, uuid, manager } => self.remove_node(dir, *uuid, *manager).await,
            HostAction::RemoveRoot { root } => {
                self.run_as_root_dir_owner("remove directory", REMOVE_ROOT, &[root]).await
            }
            HostAction::WaitJoined { dir, node_id } => {
                self.wait_until(dir, &|status| not_joined_reason(status, *node_id)).await
            }
            HostAction::RunProgram { program, limit_s, .. } => {
                self.run_program(program, Duration::from_secs(*limit_s)).await
            }
            HostAction::CheckReboot { .. } => self.check_reboot().await,
            HostAction::Reboot { limit_s, .. } => self.reboot(Duration::from_secs(*limit_s)).await,
            HostAction::MarkRemoved { dir, uuid } => {
                let arguments = [dir.as_str(), &uuid.to_string(), operation];
                self.run_as_node_owner("mark directory", MARK_REMOVED, &arguments).await
            }
            HostAction::ReplaceAuthority { dir, anchors } => self.replace_authority(dir, anchors).await,
            HostAction::ReclaimNode { dir, uuid, owner } => {
                let arguments = [dir.as_str(), &uuid.to_string(), owner.as_deref().unwrap_or("-")];
                self.must("take over the files", RECLAIM_NODE, &arguments).await
            }
            HostAction::CheckRoom { dir, target } => {
                self.run_as_node_owner("check the free space", CHECK_ROOM, &[dir, target]).await
            }
            HostAction::MoveNode { dir, from, uuid } => {
                let arguments = [dir.as_str(), from, &uuid.to_string(), operation];
                self.host.must(Script::new("move directory", MOVE_NODE, &arguments, MOVE_LIMIT)).await?;
                Ok(())
            }
        }
    }

    /// Leaves a receipt for this step on the host. For a configuration file, it also records the author, so
    /// that other operators can tell the change from an edit by hand.
    pub(crate) async fn leave_receipt(&self, plan_digest: &str, inventory: String) -> Result<(), StepError> {
        // After a program or a reboot, this step's connection may be gone.
        if matches!(
            self.action,
            HostAction::RemoveRoot { .. } | HostAction::RunProgram { .. } | HostAction::Reboot { .. }
        ) {
            return Ok(());
        }
        let name = format!("{}-{}", self.plan.operation, self.step.number);
        let text = format!("{plan_digest} {}", self.step.action.words());
        let (author_file, author) = match (self.action, &self.step.node) {
            (HostAction::WriteFile { text, .. }, Some(node)) => {
                let author =
                    Author { digest: render::digest(text), inventory, who: holder(), time: now_text() };
                // The leading dot keeps the file from being pruned with the old receipts.
                (format!(".author-{node}"), serde_json::to_string(&author).unwrap_or_default())
            }
            _ => Default::default(),
        };
        self.must("leave receipt", RECEIPT, &[self.action.root(), &name, &text, &author_file, &author]).await
    }

    async fn must(&self, action: &'static str, text: &str, arguments: &[&str]) -> Result<(), StepError> {
        self.host.must(Script::new(action, text, arguments, STEP_LIMIT)).await?;
        Ok(())
    }

    /// Runs a script on a node's directory, which is its first argument, as the directory's owner. If the
    /// script finds foreign files, the result is [`StepError::NotOwned`].
    pub(super) async fn run_as_node_owner(
        &self,
        action: &'static str,
        text: &str,
        arguments: &[&str],
    ) -> Result<(), StepError> {
        self.run_as_owner_of(arguments[0], action, text, arguments).await
    }

    /// Runs a script like [`Self::run_as_node_owner`], but as the owner of the host's root directory.
    async fn run_as_root_dir_owner(
        &self,
        action: &'static str,
        text: &str,
        arguments: &[&str],
    ) -> Result<(), StepError> {
        self.run_as_owner_of(self.action.root(), action, text, arguments).await
    }

    async fn run_as_owner_of(
        &self,
        owned: &str,
        action: &'static str,
        text: &str,
        arguments: &[&str],
    ) -> Result<(), StepError> {
        let script = Script::new(action, text, arguments, STEP_LIMIT);
        let output = self.host.run_as_owner(owned, script).await?;
        let (host, dir) = (self.step.host.clone(), arguments[0].to_owned());
        let reason = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        match output.status {
            0 => Ok(()),
            STATUS_NOT_OWNED => Err(StepError::NotOwned { host, dir, reason }),
            status => Err(self.host.script_error(action, status, &output.stderr).into()),
        }
    }

    /// Points the node at a program. `previous` is `remember` or `forget`, as `link.sh` describes.
    async fn link_program(&self, dir: &str, digest: &str, previous: &str) -> Result<(), StepError> {
        self.run_as_node_owner("link program", LINK, &[dir, digest, self.plan.operation.as_str(), previous])
            .await
    }

    /// Stops the node, then removes its service and its directory.
    async fn remove_node(&self, dir: &str, uuid: NodeUuid, manager: ServiceManager) -> Result<(), StepError> {
        service::remove(self.host, manager, dir).await?;
        self.run_as_root_dir_owner("remove directory", REMOVE_NODE, &[dir, &uuid.to_string()]).await
    }

    async fn upload(&self, root: &str, digest: &str, from: Option<&str>) -> Result<(), StepError> {
        let read;
        let program = match from {
            None => Program::own()?,
            Some(file) => {
                read = Program::in_file(Path::new(file), digest)?;
                &*read
            }
        };
        if program.short_digest() != digest {
            let subject = from.map_or_else(|| "this program".to_owned(), str::to_owned);
            let own = program.short_digest().to_owned();
            return Err(StepError::OtherProgram { subject, own, wanted: digest.to_owned() });
        }
        let on_bytes =
            |sent, all| (self.on_progress)(&format!("upload dkcd: {} %", sent * 100 / usize::max(all, 1)));
        let dir = format!("{root}/{}/{digest}", paths::BIN_DIR);
        let upload = Upload { program, dir: &dir, name: paths::PROGRAM, operation: &self.plan.operation };
        self.host.upload_program(upload, &on_bytes).await?;
        Ok(())
    }

    pub(super) async fn write(
        &self,
        path: &str,
        text: &str,
        mode: u32,
        replaces: ExpectedContent<'_>,
    ) -> Result<(), HostError> {
        let operation = self.plan.operation.as_str();
        let dir = self.action.node_dir().unwrap_or_else(|| self.action.root());
        self.host.write_file(NewFile { dir, path, bytes: text.as_bytes(), mode, operation, replaces }).await
    }

    async fn start(&self, dir: &str, manager: ServiceManager) -> Result<(), StepError> {
        match service::start(self.host, manager, dir).await {
            Ok(()) if self.is_waited_for() => Ok(()),
            // No later step waits for this node, for example because it has no quorum. Wait only until it
            // answers, which shows that it runs.
            Ok(()) => self.wait_until(dir, &|_| None).await,
            Err(HostError::Failed { status, stderr, .. }) if status != service::STATUS_UNTIL_REBOOT => {
                let (log_tail, log_place) = service::log(self.host, manager, dir, service::LAST_LINES).await;
                let last_line = stderr.lines().last().unwrap_or_default().trim();
                let reason = format!("failed to start (status {status}) {last_line}").trim_end().to_owned();
                Err(StepError::NotReady { reason, log_tail, log_place })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Stops a node. A slave that the plan starts again at once restarts in place instead, if it can.
    async fn stop(&self, dir: &str, manager: ServiceManager) -> Result<(), StepError> {
        // A backup node has no clients, and may need a new sandbox.
        if handover::is_restart_of_slave(&self.plan.steps, self.step) && self.backup_node().is_none() {
            match handover::restart_in_place(self.host, manager, dir).await? {
                Some(RestartProgress::Serving) => return Ok(()),
                Some(RestartProgress::Failed(cause)) => {
                    let (log_tail, log_place) = service::read_log(self.host, dir, service::LAST_LINES).await;
                    let name = service::node_name(dir);
                    let reason = format!("{name} did not restart, and keeps serving as before: {cause}");
                    return Err(StepError::NotReady { reason, log_tail, log_place });
                }
                _ => {}
            }
        }
        Ok(service::stop(self.host, manager, dir).await?)
    }

    /// Returns whether another step of the plan waits for this node.
    fn is_waited_for(&self) -> bool {
        let mut steps = self.plan.steps.iter().filter(|step| step.node == self.step.node);
        steps.any(|step| {
            matches!(
                step.action.on_host(),
                Some(HostAction::WaitReady { .. } | HostAction::WaitJoined { .. })
            )
        })
    }

    /// Polls the daemon until `unmet_condition` returns `None` for its status. Fails early if the process has
    /// exited or keeps reporting a disk problem. Time spent in `before_start_*` waits extends the timeout.
    /// So does the progress of a server that loads its data.
    async fn wait_until(
        &self,
        dir: &str,
        unmet_condition: &(dyn Fn(&NodeStatus) -> Option<String> + Send + Sync),
    ) -> Result<(), StepError> {
        let mut retry = Retry::within(READY_TIMEOUT, POLL_INTERVAL);
        let overall = Retry::within(READY_TIMEOUT + BEFORE_START_TIMEOUT, POLL_INTERVAL);
        let (mut stopped_seen, mut stopped_in_all, mut problem_since) = (0, 0, None);
        let mut most_loaded = None;
        let mut waits_for = "no answer on its control socket".to_owned();
        while !retry.is_late() {
            match self.status(dir).await {
                Some(status) => {
                    match unmet_condition(&status) {
                        None => return Ok(()),
                        Some(reason) => waits_for = reason,
                    }
                    let now = tokio::time::Instant::now();
                    problem_since = has_problem(&status).then(|| problem_since.unwrap_or(now));
                    if problem_since.is_some_and(|since| now - since >= DISK_PROBLEM_TIMEOUT) {
                        break;
                    }
                }
                None => match service::state(self.host, dir).await? {
                    service::NodeState::Stopped(reason) => {
                        stopped_seen += 1;
                        stopped_in_all += 1;
                        waits_for = reason;
                        if stopped_seen >= STOPPED_POLLS_MAX || stopped_in_all >= STOPPED_POLLS_TOTAL_MAX {
                            break;
                        }
                    }
                    service::NodeState::Waiting(action) => {
                        let loaded = loaded_mib(&action);
                        (stopped_seen, waits_for) = (0, action);
                        if loaded.is_none() {
                            retry = Retry::within(READY_TIMEOUT.min(overall.time_left()), POLL_INTERVAL);
                        } else if loaded > most_loaded {
                            // A server that keeps crashing does not get further than before.
                            (most_loaded, retry) = (loaded, Retry::within(READY_TIMEOUT, POLL_INTERVAL));
                        }
                    }
                    service::NodeState::Running => stopped_seen = 0,
                },
            }
            (self.on_progress)(&format!("waiting for {}: {waits_for}", service::node_name(dir)));
            if self.interrupt.count() > 1 {
                return Err(StepError::Interrupted);
            }
            retry.sleep().await;
        }
        let (log_tail, log_place) = service::read_log(self.host, dir, service::LAST_LINES).await;
        let reason = format!("{} did not become ready: {waits_for}", service::node_name(dir));
        Err(StepError::NotReady { reason, log_tail, log_place })
    }

    pub(super) async fn status(&self, dir: &str) -> Option<Box<NodeStatus>> {
        self.host.control(dir).await.ok()?.status(false, ANSWER_TIMEOUT).await
    }

    /// Sends a reload request to the daemon. It succeeds if the daemon is not running, because the files are
    /// read at its next start. It fails if a running daemon does not answer, because that daemon keeps its
    /// old settings.
    pub(super) async fn send_reload(&self, dir: &str, request: &ControlRequest) -> Result<(), StepError> {
        let mut retry = Retry::within(ANSWER_TIMEOUT, POLL_INTERVAL);
        loop {
            let error = match self.host.ask(dir, request, ANSWER_TIMEOUT).await {
                Ok(reply) => return check_reply(reply),
                Err(error) => error,
            };
            // A daemon that is still in its `before_start_*` waits reads the files afterwards. A server that
            // loads its data has already read them.
            match service::state(self.host, dir).await? {
                service::NodeState::Running => {}
                service::NodeState::Waiting(note) if loaded_mib(&note).is_some() => {}
                _ => return Ok(()),
            }
            // Retry for a while, because the daemon may have only just started.
            if !retry.pause().await {
                return Err(error.into());
            }
        }
    }

    /// Asks the daemon to transfer its leaderships before the next step stops it, and waits for the
    /// consumers of the change feed. It succeeds if the daemon is down or hangs, because the other servers
    /// have then already elected new leaders.
    async fn prepare_stop(&self, dir: &str) -> Result<(), StepError> {
        let Ok(mut control) = self.host.control(dir).await else { return Ok(()) };
        match control.ask(&ControlRequest::PrepareStop, PREPARE_TIMEOUT).await {
            Ok(reply) => {
                check_reply(reply)?;
                wait_for_consumers(&mut control).await;
                Ok(())
            }
            Err(HostError::NoDaemon { .. }) if self.status(dir).await.is_none() => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

pub(super) fn check_reply(reply: ControlReply) -> Result<(), StepError> {
    match reply {
        ControlReply::Error { message, .. } => Err(StepError::Refused(message)),
        _ => Ok(()),
    }
}

fn has_problem(status: &NodeStatus) -> bool {
    matches!(&status.role, RoleStatus::Server(server) if server.trouble.is_some())
}

/// Returns the reason why a node that answers is not ready yet, or `None` if it is ready.
fn not_ready_reason(status: &NodeStatus) -> Option<String> {
    match &status.role {
        RoleStatus::Server(server) => match &server.trouble {
            Some(problem) => Some(problem.clone()),
            None if !server.is_founded || server.tablets_without_leader.is_empty() => None,
            None => Some(leaderless(server.tablets_without_leader.len())),
        },
        RoleStatus::Slave(slave) if slave.listeners.is_empty() => Some("it is not listening yet".into()),
        RoleStatus::Slave(_) => None,
    }
}

/// Returns the reason why a new server does not see itself in the ring yet, or `None` if it does.
fn not_joined_reason(status: &NodeStatus, node_id: NodeId) -> Option<String> {
    let RoleStatus::Server(server) = &status.role else { return Some("it is not a server".into()) };
    let is_member = server.members.iter().any(|member| member.node.node_id == node_id);
    match (&server.trouble, is_member) {
        (Some(problem), _) => Some(problem.clone()),
        (None, true) => None,
        (None, false) => Some("it has not received the ring map yet".into()),
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::MAKE_NODE;

    /// Simulates `resume` repeating the step while the script of a killed shell is still running.
    #[test]
    fn concurrent_scripts_create_one_complete_directory_and_no_leftovers() {
        let root = tempfile::tempdir().unwrap();
        for round in 0..8 {
            let dir = root.path().join(format!("c0-{round}"));
            let begin = || {
                let script = ["-c", MAKE_NODE, "dkc", &dir.display().to_string(), "uuid", "op-1", "-"];
                Command::new("sh").args(script).stderr(Stdio::piped()).spawn().unwrap()
            };
            for script in [begin(), begin(), begin(), begin()] {
                let output = script.wait_with_output().unwrap();
                assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            }
            for inside in ["tls", "run", "log", ".dkc-node"] {
                assert!(dir.join(inside).exists(), "round {round}: {inside} is missing");
            }
            assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 4);
            assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), round + 1);
        }
    }
}
