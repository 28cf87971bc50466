//! The standby's side of a planned promotion.
//!
//! 1. The standby catches up, and refuses the promotion if the remaining changes would not fit in a pause.
//! 2. It orders the primary to pause (`pause.rs`), and applies the last changes.
//! 3. It orders the primary to make the pause a permanent fence, and then accepts writes.
//!
//! Before step 3 the standby can give up without telling the primary, because the pause ends by itself.
//!
//! *Invariant (C4):* every tablet of the old primary refuses writes before the standby takes its last marker.
//! The standby accepts writes only after it has applied that marker, and the primary has confirmed the fence.

use std::time::Duration;

use dkc_base::mutant::Mutant;
use dkc_cluster::feed::{ClusterRole, FeedReply, FeedRequest, Order, RoleView};
use dkc_cluster::promotion::{PAUSE_MAX, PROMOTION_MAX};
use dkc_kv::standby::Mode;
use dkc_platform::random;
use dkc_platform::retry::Retry;
use tokio::time::Instant;

use super::follow::{ATTEMPT_PAUSE, with_retries};
use super::session::Session;
use super::terms::AbortReason;

/// The standby pauses the primary once a round of fetching and applying changes takes less than this. The
/// last round has only the changes that arrived meanwhile, so it takes about as long.
const CAUGHT_UP_ROUND_TIME: Duration = Duration::from_millis(500);
/// From this round on, `ROUND_DURATION_MAX` is fast enough, because a distant primary may never allow
/// `CAUGHT_UP_ROUND_TIME`.
const RELAXED_FROM_ROUND: u32 = 5;
/// The slowest round after which the standby pauses the primary. `PAUSE_MAX` must also cover two orders to
/// the primary, and a burst of writes.
const ROUND_DURATION_MAX: Duration = Duration::from_millis(1_500);
/// The standby refuses the promotion after this many slow rounds.
const ROUNDS_MAX: u32 = 10;

const MUST_COMPARE: &str = "the standby must compare its keys with the primary's first";
const REDUCE_WRITES: &str = "reduce the writes to the primary, and promote again";

/// The result of an order (a request to change the cluster's role). The inner result is final and goes to the
/// sender. The outer error means that the driver must restart from its stored note.
pub(crate) type Outcome = Result<Result<(), String>, String>;

/// Returns whether the changes that arrived during a round of this length fit in a pause.
fn is_caught_up(round: u32, elapsed: Duration) -> bool {
    elapsed < if round < RELAXED_FROM_ROUND { CAUGHT_UP_ROUND_TIME } else { ROUND_DURATION_MAX }
}

impl Session<'_> {
    /// Carries out the planned promotion with this order number.
    pub(crate) async fn promote(&mut self, number: u64) -> Outcome {
        let mut has_all_changes = false;
        if self.note.is_promoting {
            let partner = self.partner_role().await?;
            if partner.role == ClusterRole::Primary && partner.generation >= self.note.generation {
                self.note.is_promoting = false;
                return Ok(Err("the primary accepts writes again, because its pause ran out or it was \
                               promoted by force; no write is lost"
                    .into()));
            }
        } else {
            let generation = match self.catch_up().await {
                Ok(generation) => generation,
                Err(reason) if self.is_clean => return Ok(Err(reason)),
                Err(reason) => return Err(reason),
            };
            self.note.generation = self.note.generation.max(generation) + 1;
            self.note.paused_for = Some(number);
            self.save().await?;
            self.context.report_problem(None);
            let pausing = tokio::time::timeout(PAUSE_MAX, self.apply_during_pause()).await;
            let too_slow = |_| format!("the last changes took more than {} s", PAUSE_MAX.as_secs());
            pausing.map_err(too_slow)??;
            has_all_changes = true;
            self.note.is_promoting = true;
            self.save().await?;
        }
        if !Mutant::TwoPrimaries.is_active() {
            self.fence_partner().await?;
        }
        while !has_all_changes && self.follow_once().await?.is_none() {
            self.compare().await?;
        }
        self.become_primary(false).await.map(Ok)
    }

    /// Applies the primary's changes until the rest fits in a pause, and returns the primary's generation.
    async fn catch_up(&mut self) -> Result<u64, String> {
        let mut elapsed = Duration::ZERO;
        for round in 1..=ROUNDS_MAX {
            let started = Instant::now();
            self.follow_once().await?.ok_or(MUST_COMPARE)?;
            elapsed = started.elapsed();
            if is_caught_up(round, elapsed) {
                return Ok(self.partner_role().await?.generation);
            }
        }
        Err(format!(
            "the standby still needs {:.1} s for each batch of changes, which is too long for a pause of at \
             most {} s; writes were not paused; {REDUCE_WRITES}",
            elapsed.as_secs_f64(),
            PAUSE_MAX.as_secs()
        ))
    }

    /// Pauses the primary and applies its last changes. The caller limits the time.
    async fn apply_during_pause(&mut self) -> Result<(), String> {
        if !Mutant::TwoPrimaries.is_active() {
            let request = FeedRequest::Order(random::unique_u64(), Order::Pause(self.note.generation));
            match with_retries(|| self.ask_partner(&request)).await? {
                FeedReply::Done => {}
                other => return Err(other.into_error()),
            }
        }
        let mut retry = Retry::unlimited(ATTEMPT_PAUSE);
        loop {
            match self.follow_once().await {
                Ok(Some(_)) => return Ok(()),
                Ok(None) => return Err(MUST_COMPARE.into()),
                Err(_) if self.is_clean => retry.sleep().await,
                Err(reason) => return Err(reason),
            }
        }
    }

    /// Records that the planned promotion with this order number has failed.
    pub(crate) async fn end_promotion(&mut self, number: u64, ending: AbortReason) -> Result<(), String> {
        let problem = self.context.activity.lock().problem.clone();
        let cause = problem.map(|reason| format!(" ({reason})")).unwrap_or_default();
        let writes = if self.note.paused_for == Some(number) {
            format!("the primary resumes writes within {} s, and none is lost", PAUSE_MAX.as_secs())
        } else {
            "writes were not paused".into()
        };
        let reason = match ending {
            AbortReason::Cancelled => format!("the promotion was cancelled; {writes}"),
            AbortReason::Abandoned => format!("the promotion's command stopped sending heartbeats; {writes}"),
            AbortReason::PauseFailed => {
                format!("the standby did not finish within the pause{cause}; {writes}; promote again")
            }
            AbortReason::Overdue => format!(
                "the standby did not catch up within {} s{cause}; {writes}; {REDUCE_WRITES}",
                PROMOTION_MAX.as_secs()
            ),
        };
        tracing::warn!(why = reason, "a planned promotion has failed");
        self.note.outcome = Some((number, Err(reason)));
        self.save().await
    }

    pub(crate) async fn become_primary(&mut self, was_forced: bool) -> Result<(), String> {
        // In `Promoting`, tablets delay writes instead of refusing them. They later switch to `Primary` one
        // by one, and a slave whose write one tablet has accepted must not get `READONLY` from another.
        self.set_mode(Mode::Promoting).await?;
        (self.note.marker, self.note.was_forced, self.note.pause_ends_ms) = (None, was_forced, None);
        (self.note.role, self.note.is_promoting, self.note.must_compare) =
            (ClusterRole::Primary, false, false);
        Ok(())
    }

    async fn partner_role(&self) -> Result<RoleView, String> {
        match self.ask_partner(&FeedRequest::Role).await? {
            FeedReply::Role(view) => Ok(view),
            other => Err(other.into_error()),
        }
    }

    pub(crate) async fn fence_partner(&self) -> Result<(), String> {
        let request = FeedRequest::Order(random::unique_u64(), Order::Fence(self.note.generation));
        match self.ask_partner(&request).await? {
            FeedReply::Done => Ok(()),
            other => Err(other.into_error()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_primary_is_never_paused_while_catch_up_rounds_are_slow() {
        let first_fit = |ms| (1..=ROUNDS_MAX).find(|round| is_caught_up(*round, Duration::from_millis(ms)));
        assert_eq!([100, 900, 2_000].map(first_fit), [Some(1), Some(RELAXED_FROM_ROUND), None]);
    }
}
