//! Runs an operator's program on a host in maintenance, and reboots such a host.
//!
//! *Invariant:* an [`Attempt`] is in the journal before it begins. So `resume` never reboots a host that has
//! rebooted since, and runs a program again only after its failure has been reported.

use std::borrow::Cow;
use std::time::Duration;

use dkc_inventory::model;
use dkc_inventory::observed::Silence;
use dkc_platform::retry::Retry;

use super::super::journal::Attempt;
use super::host::{HostStep, StepError, pause};
use super::job::{Job, JobState};
use crate::hosts::fleet::{Host, HostError, STEP_LIMIT, Script};
use crate::with_root;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The additional pause after a failed login or script, because firewalls may limit the rate of logins.
const RECONNECT_PAUSE: Duration = Duration::from_secs(5);
/// The time that a host gets to start a program, and to end it after its limit.
const LIMIT_MARGIN: Duration = Duration::from_secs(20);
/// The timeout of a script on a host that may vanish at any moment.
const REBOOT_SCRIPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The exit status with which a script reports that the host refused.
const STATUS_REFUSED: i32 = 69;

const BOOT_IDENTITY: &str = include_str!("scripts/boot_identity.sh");
const CHECK_REBOOT: &str = with_root!(include_str!("scripts/check_reboot.sh"));
const REBOOT: &str = with_root!(include_str!("scripts/reboot.sh"));

async fn boot_identity(host: &Host, limit: Duration) -> Result<String, HostError> {
    Ok(host.must(Script::new("reading the boot id", BOOT_IDENTITY, &[], limit)).await?.text())
}

/// The state of a program, as far as it decides how the step continues.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// There is no result yet, for this reason.
    Pending(String),
    Succeeded,
    Failed(String),
    /// A reboot has ended the program, so its result is unknown.
    Rebooted,
}

impl Outcome {
    fn of(state: JobState, has_rebooted: bool, limit: Duration) -> Outcome {
        match state {
            JobState::Exited(0) => Outcome::Succeeded,
            // A status above 128 stands for a signal.
            JobState::Absent | JobState::Killed | JobState::Exited(129..) if has_rebooted => {
                Outcome::Rebooted
            }
            JobState::Absent | JobState::Running => Outcome::Pending("it is still running".into()),
            JobState::GoingDown => Outcome::Pending("the host is about to shut down".into()),
            JobState::Exited(status) => Outcome::Failed(format!("failed with status {status}")),
            JobState::Late => Outcome::Failed(format!("did not end within {} s", limit.as_secs())),
            JobState::Killed => Outcome::Failed("was killed, or could not save its result".into()),
        }
    }
}

impl HostStep<'_> {
    /// Starts the program unless an earlier run of this step has, and shows its output as progress.
    pub(super) async fn run_program(&self, program: &[String], limit: Duration) -> Result<(), StepError> {
        let attempt = match self.attempt_of(self.step.number)? {
            Some(attempt) => attempt,
            None => {
                let job =
                    format!("{}-{}", self.plan.operation, &uuid::Uuid::new_v4().simple().to_string()[..8]);
                let attempt = Attempt { boot: boot_identity(self.host, STEP_LIMIT).await?, job: Some(job) };
                self.note_attempt(Some(attempt.clone()))?;
                attempt
            }
        };
        // The operator has learnt that a reboot ended the program, and has chosen to continue.
        let Some(name) = &attempt.job else { return Ok(()) };
        let mut job = Job::new(name, self.on_progress);
        let outcome = tokio::select! {
            () = self.interrupt.pressed(2) => return Err(StepError::Interrupted),
            outcome = self.wait_for_job(&mut job, &attempt.boot, program, limit) => outcome?,
        };
        let (ending, on_resume) = match outcome {
            Outcome::Succeeded => return Ok(()),
            Outcome::Pending(reason) => {
                (format!("has no result after {} s ({reason})", limit.as_secs()), "waits for it")
            }
            Outcome::Failed(ending) => {
                self.note_attempt(None)?;
                (ending, "runs it again")
            }
            Outcome::Rebooted => {
                self.note_attempt(Some(Attempt { boot: attempt.boot.clone(), job: None }))?;
                ("left no result before a reboot".into(), "continues without running it again")
            }
        };
        let (name, output) = (&program[0], job.output_summary());
        let message =
            format!("{name} {ending}, and the host stays in maintenance; resume {on_resume}{output}");
        Err(StepError::Refused(message))
    }

    /// Starts the job if necessary and waits for its result, across lost connections.
    async fn wait_for_job(
        &self,
        job: &mut Job<'_>,
        boot: &str,
        program: &[String],
        limit: Duration,
    ) -> Result<Outcome, StepError> {
        let (address, entry) = (&self.step.host, self.host_entry()?);
        let mut retry = Retry::within(limit.saturating_add(LIMIT_MARGIN), POLL_INTERVAL);
        let mut was_seen = false;
        loop {
            let is_last = retry.is_late();
            let polling = async {
                let host = self.fleet.host(address, &entry).await?;
                let state = match job.poll(&host).await? {
                    // The program may have deleted its record.
                    JobState::Absent if was_seen => JobState::Killed,
                    state => state,
                };
                let has_rebooted =
                    state != JobState::Running && boot_identity(&host, STEP_LIMIT).await? != boot;
                if state == JobState::Absent && !has_rebooted {
                    job.start(&host, program, limit).await?;
                }
                was_seen = true;
                Ok(Outcome::of(state, has_rebooted, limit))
            };
            match polling.await {
                Ok(Outcome::Pending(_)) if !is_last => {}
                Ok(outcome) => return Ok(outcome),
                Err(refusal @ HostError::Failed { status: STATUS_REFUSED, .. }) => {
                    self.note_attempt(None)?;
                    return Err(refusal.into());
                }
                Err(error @ HostError::Silent { kind: Silence::HostKeyChanged, .. }) => {
                    return Err(error.into());
                }
                Err(error @ HostError::Silent { kind: Silence::Login, .. }) if !was_seen => {
                    return Err(error.into());
                }
                Err(error) if is_last => return Ok(Outcome::Pending(error.to_string())),
                Err(error) => {
                    (self.on_progress)(&format!("trying again: {error}"));
                    // The end of a login can end the program, so a connection that answers stays open.
                    if !matches!(error, HostError::Failed { .. }) {
                        self.fleet.disconnect(address).await;
                    }
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                }
            }
            retry.sleep().await;
        }
    }

    pub(super) async fn check_reboot(&self) -> Result<(), StepError> {
        // The plan may come from another machine, or from an earlier release.
        if self.host.is_this_machine().await? {
            return Err(StepError::Illegal(
                dkc_inventory::planning::refuse_own_machine(&self.step.host).to_string(),
            ));
        }
        Ok(self.host.must(Script::new("the check of sudo", CHECK_REBOOT, &[], STEP_LIMIT)).await.map(drop)?)
    }

    /// Returns once the host accepts a login and has another boot identity.
    pub(super) async fn reboot(&self, limit: Duration) -> Result<(), StepError> {
        let (address, entry) = (&self.step.host, self.host_entry()?);
        let before = boot_identity(self.host, STEP_LIMIT).await?;
        // A reboot since the start of the host's program counts too.
        for step in self.plan.steps.iter().filter(|step| step.host == *address) {
            if self.attempt_of(step.number)?.is_some_and(|attempt| attempt.boot != before) {
                return Ok(());
            }
        }
        self.check_reboot().await?;
        self.note_attempt(Some(Attempt { boot: before.clone(), job: None }))?;
        let mut retry = Retry::within(limit, POLL_INTERVAL);
        // Any other failure usually means that the host has closed the connection.
        if let Err(refusal @ HostError::Failed { status: STATUS_REFUSED, .. }) =
            self.host.must(Script::new("the reboot", REBOOT, &[], REBOOT_SCRIPT_TIMEOUT)).await
        {
            return Err(refusal.into());
        }
        let mut state = "it has not gone down".to_owned();
        while !retry.is_late() {
            (self.on_progress)(&format!("waiting for the reboot: {state}"));
            pause(&mut retry, self.interrupt, 2).await?;
            // A connection to a host that is gone may look alive for minutes.
            self.fleet.disconnect(address).await;
            let asking = async {
                boot_identity(&self.fleet.host(address, &entry).await?, REBOOT_SCRIPT_TIMEOUT).await
            };
            match asking.await {
                Ok(now) if now != before => return Ok(()),
                Ok(_) => {}
                Err(error) => state = error.to_string(),
            }
        }
        Err(StepError::Refused(format!("{address} is not back after {} s: {state}", limit.as_secs())))
    }

    fn host_entry(&self) -> Result<Cow<'_, model::Host>, StepError> {
        self.inventory.host(&self.step.host).ok_or(StepError::UnknownHost)
    }

    fn attempt_of(&self, step: u32) -> Result<Option<Attempt>, StepError> {
        self.journal.attempt(step).map_err(StepError::Journal)
    }

    fn note_attempt(&self, attempt: Option<Attempt>) -> Result<(), StepError> {
        self.journal.note_attempt(self.step.number, attempt).map_err(StepError::Journal)
    }
}
