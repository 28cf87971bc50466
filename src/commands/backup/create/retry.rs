//! `backup create --retries` starts a failed backup again, for timers and cron jobs. systemd's `Restart=`
//! cannot do this job: its limit also counts successful starts, and older versions refuse it for a service of
//! `Type=oneshot`.

use std::time::Duration;

use crate::errors::{Advice, CommandError, Exit, codes};
use crate::execution::session::Session;
use crate::words::arguments::parse_duration;

const RETRIES_MAX: i64 = 100;

#[derive(Debug, clap::Args)]
pub struct RetryArgs {
    /// Start again up to COUNT times after exit status 1, 6 or 7
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=RETRIES_MAX))]
    pub retries: u32,
    /// Time to wait before each retry
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_duration)]
    pub retry_pause: Duration,
}

impl RetryArgs {
    /// Reports the failure of attempt number `attempt` and waits for the next attempt. Returns the error if
    /// there will be none.
    pub(crate) async fn pause_after(
        &self,
        session: &mut Session,
        attempt: u32,
        error: CommandError,
    ) -> Result<(), CommandError> {
        let may_pass = matches!(error.exit, Exit::Failed | Exit::Busy | Exit::Unreachable);
        if !may_pass || attempt > self.retries || session.settings.dry_run {
            return Err(error);
        }
        // The advice to resume is left out, because the retry replaces this attempt.
        session.report(&error.next(Advice::default()));
        let pause = dkc_base::units::format_time(self.retry_pause);
        session.ui.warn(&format!("the backup failed; retry {attempt} of {} in {pause}", self.retries));
        session.close().await;
        match tokio::time::timeout(self.retry_pause, session.interrupt.pressed(1)).await {
            Ok(()) => {
                Err(CommandError::new(&codes::INTERRUPTED, "backup create: interrupted before a retry"))
            }
            Err(_) => Ok(()),
        }
    }
}
