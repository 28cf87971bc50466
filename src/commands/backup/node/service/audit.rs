//! Runs one audit of the place, as `dkc daemon backup-service REQUEST`. It is a process of its own, like the
//! other jobs, because the place's credentials are variables.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::ExitCode;

use dkc_archive::BackupLocation;
use dkc_archive::audit::{Ledger, Scope};
use dkc_base::ids::{ClusterId, ClusterName};
use serde::{Deserialize, Serialize};

use crate::commands::backup::node::{BASE_DESCRIPTION, NODE_DESCRIPTION};
use crate::interrupt::Interrupt;
use crate::ui::Ui;

const DAY_MS: u64 = 86_400_000;

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub place: String,
    pub cluster: ClusterName,
    pub cluster_id: ClusterId,
    pub keep_daily: u32,
    pub ledger: PathBuf,
    /// The time up to which an operator has accepted the losses.
    pub accepted_ms: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Verdict {
    /// The time of the newest loss, and a description of all.
    pub losses: Option<(u64, String)>,
    pub lacks_newest_backup: bool,
    /// The reason why the audit is incomplete.
    pub error: Option<String>,
}

impl Request {
    pub(crate) fn run(&self, now_ms: u64) -> Result<Verdict, String> {
        let place = BackupLocation::parse(&self.place)?;
        let unusable = |error: std::io::Error| format!("cannot use {}: {error}", self.ledger.display());
        let mut ledger = Ledger::load(&self.ledger).map_err(unusable)?;
        // The window of changes may begin with a backup from the day before it.
        let needed_ms = (u64::from(self.keep_daily) + 2) * DAY_MS;
        let scope = Scope::new(
            &place,
            (&self.cluster, self.cluster_id),
            &[NODE_DESCRIPTION, BASE_DESCRIPTION],
            needed_ms,
        );
        ledger.accept_losses(self.accepted_ms);
        let audited =
            ledger.audit(&scope, now_ms.max(self.accepted_ms + 1)).map_err(|error| error.to_string());
        let error = audited.and(ledger.save(&self.ledger).map_err(unusable)).err();
        Ok(Verdict { losses: ledger.losses(), lacks_newest_backup: ledger.lacks_newest_backup(), error })
    }
}

pub(crate) fn main(request: &OsStr) -> ExitCode {
    let request =
        serde_json::from_slice::<Request>(request.as_encoded_bytes()).map_err(|error| error.to_string());
    let verdict = request.and_then(|request| request.run(dkc_platform::clock::now_ms()));
    let verdict = verdict.unwrap_or_else(|error| Verdict { error: Some(error), ..Verdict::default() });
    Ui::new(Interrupt::default(), true).data_line(&serde_json::json!(verdict).to_string());
    ExitCode::SUCCESS
}
