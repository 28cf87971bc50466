//! Runs an operator's program on a host in maintenance, and reboots such a host.

use std::collections::VecDeque;
use std::time::Duration;

use dkc_platform::retry::Retry;
use parking_lot::Mutex;

use super::host::{HostStep, StepError, pause};
use crate::world::{Host, STEP_LIMIT, Script, WorldError};

/// The number of a failed program's last lines that the error shows.
const LAST_LINES: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a script on a host that may vanish at any moment.
const REBOOT_SCRIPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The exit status with which [`REBOOT`] reports that the host refused.
const STATUS_REFUSED: i32 = 69;

/// Runs its arguments. Standard input stays open while a script is followed, so the program gets another.
const RUN: &str = r#"exec "$@" </dev/null 2>&1"#;
const BOOT_IDENTITY: &str = include_str!("scripts/boot_identity.sh");
const CHECK_REBOOT: &str = include_str!("scripts/check_reboot.sh");
const REBOOT: &str = crate::with_root!(include_str!("scripts/reboot.sh"));

async fn boot_identity(host: &Host) -> Result<String, WorldError> {
    Ok(host.must(Script::new("reading the boot id", BOOT_IDENTITY, &[], REBOOT_SCRIPT_TIMEOUT)).await?.text())
}

impl HostStep<'_> {
    /// Shows the program's output as progress.
    pub(super) async fn run_program(&self, program: &[String], limit: Duration) -> Result<(), StepError> {
        let arguments: Vec<&str> = program.iter().map(String::as_str).collect();
        let last = Mutex::new(VecDeque::new());
        let on_line = |line: &str| {
            (self.on_progress)(line);
            let mut last = last.lock();
            last.push_back(format!("\n{line}"));
            if last.len() > LAST_LINES {
                last.pop_front();
            }
        };
        let script = Script::new("the program", RUN, &arguments, limit);
        let ending = match self.host.follow(script, &on_line).await? {
            0 => return Ok(()),
            // This is the status of timeout(1).
            124 => format!("did not end within {} s", limit.as_secs()),
            status => format!("failed with status {status}"),
        };
        let last: String = last.into_inner().into_iter().collect();
        Err(StepError::Refused(format!("{} {ending}, and the host stays in maintenance{last}", program[0])))
    }

    pub(super) async fn check_reboot(&self) -> Result<(), StepError> {
        Ok(self.host.must(Script::new("the check of sudo", CHECK_REBOOT, &[], STEP_LIMIT)).await.map(drop)?)
    }

    /// Returns once the host accepts a login and has another boot identity.
    pub(super) async fn reboot(&self, limit: Duration) -> Result<(), StepError> {
        let (address, mut retry) = (&self.step.host, Retry::within(limit, POLL_INTERVAL));
        let entry = self.inventory.host(address).ok_or(StepError::UnknownHost)?;
        let before = boot_identity(self.host).await?;
        // Any other failure usually means that the host has closed the connection.
        if let Err(refusal @ WorldError::Failed { status: STATUS_REFUSED, .. }) =
            self.host.must(Script::new("the reboot", REBOOT, &[], REBOOT_SCRIPT_TIMEOUT)).await
        {
            return Err(refusal.into());
        }
        let mut state = "it has not gone down".to_owned();
        while !retry.is_late() {
            (self.on_progress)(&format!("waiting for the reboot: {state}"));
            pause(&mut retry, self.interrupt, 2).await?;
            // A connection to a host that is gone may look alive for minutes.
            self.world.disconnect(address).await;
            match async { boot_identity(&self.world.host(address, &entry).await?).await }.await {
                Ok(now) if now != before => return Ok(()),
                Ok(_) => {}
                Err(error) => state = error.to_string(),
            }
        }
        Err(StepError::Refused(format!("{address} is not back after {} s: {state}", limit.as_secs())))
    }
}
