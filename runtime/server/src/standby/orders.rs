//! Carries out *orders*, which are requests to change a cluster's role or partner. Also runs the ongoing work
//! of a role: following the primary, or fencing the former primary (making it refuse all requests).
//!
//! *Invariant (C4):* in a planned promotion, every tablet of the old primary refuses writes before the
//! standby takes its last marker. The standby accepts writes only after it has applied that marker.

use std::time::Duration;

use dkc_base::mutant::{self, Mutant};
use dkc_cluster::feed::{ClusterRole, FeedReply, FeedRequest, Order, RoleView};
use dkc_kv::standby::Mode;
use dkc_platform::random;
use tokio::time::Instant;

use super::follow::consumer_name;
use super::note::Note;
use super::session::Session;

/// In a planned promotion, the standby fences the primary (stops its writes) once a round of fetching and
/// applying changes takes less than this. The final round, during which neither cluster accepts writes, is
/// then short.
const CAUGHT_UP: Duration = Duration::from_millis(500);
/// After this many rounds, the standby fences the primary even if no round was faster than `CAUGHT_UP`.
const CATCH_UP_STEPS_MAX: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The result of an order (a request to change the cluster's role). The inner result is final and goes to the
/// sender. The outer error means that the driver must restart and retry the order.
type Outcome = Result<Result<(), String>, String>;

impl Session<'_> {
    /// Changes the cluster's role or partner as `order` requests, sets the matching mode in every tablet, and
    /// stores the outcome under `number`. Repeating an interrupted order is safe.
    pub async fn carry_out(&mut self, number: u64, order: Order) -> Result<(), String> {
        let outcome = self.change_role(order).await?;
        self.save().await?;
        self.set_mode(self.note.resting_mode()).await?;
        // The outcome is recorded last, because it tells the sender that all tablets have the new mode.
        self.note.outcome = Some((number, outcome));
        self.save().await
    }

    async fn change_role(&mut self, order: Order) -> Outcome {
        let partner = self.note.pairing.as_ref().map(|pairing| pairing.token.cluster);
        match (order, self.note.role) {
            (Order::Pair(pairing), ClusterRole::Primary) => self.note.pairing = Some(pairing),
            (Order::Pair(_), _) => return Ok(Err("only a primary can get a standby".into())),
            (Order::Follow(pairing, _), ClusterRole::Standby) if partner == Some(pairing.token.cluster) => {
                self.note.pairing = Some(pairing);
            }
            (Order::Follow(pairing, generation), _) => {
                self.forget_standby().await;
                let (role, outcome) = (ClusterRole::Standby, self.note.outcome.take());
                self.note = Note { role, generation, pairing: Some(pairing), outcome, ..Note::default() };
            }
            (Order::Promote | Order::ForcePromote, ClusterRole::Primary) => {}
            (Order::Promote, ClusterRole::Fenced) => {
                return Ok(Err("a fenced cluster lacks the newer writes of its partner".into()));
            }
            (Order::Promote | Order::ForcePromote | Order::Unpair, ClusterRole::Standby)
                if self.note.marker.is_none() =>
            {
                return Ok(Err("the standby has no complete copy yet".into()));
            }
            (Order::Promote, ClusterRole::Standby) => return self.promote().await,
            (Order::ForcePromote, _) => {
                (self.note.generation, self.note.must_fence) = (self.note.generation + 1, true);
                self.become_primary(true).await?;
            }
            (Order::Fence(generation), ClusterRole::Primary) if generation <= self.note.generation => {
                return Ok(Err(format!("{} was promoted too, and not earlier", self.context.name)));
            }
            (Order::Fence(generation), role) => {
                self.note.generation = self.note.generation.max(generation);
                (self.note.must_fence, self.note.is_promoting) = (false, false);
                if role == ClusterRole::Primary {
                    (self.note.role, self.note.marker) = (ClusterRole::Fenced, None);
                }
            }
            (Order::Unpair, _) => {
                self.forget_standby().await;
                let Note { generation, outcome, .. } = std::mem::take(&mut self.note);
                self.note = Note { generation, outcome, ..Note::default() };
            }
        }
        Ok(Ok(()))
    }

    /// Makes this cluster's servers stop reporting the lag of its former standby.
    async fn forget_standby(&self) {
        if let Some(pairing) = &self.note.pairing {
            self.context.feed.serve(FeedRequest::Forget(consumer_name(&pairing.name))).await;
        }
    }

    async fn become_primary(&mut self, was_forced: bool) -> Result<(), String> {
        // In `Promoting`, tablets delay writes instead of refusing them. They later switch to `Primary` one
        // by one, and a slave whose write one tablet has accepted must not get `READONLY` from another.
        self.set_mode(Mode::Promoting).await?;
        (self.note.marker, self.note.was_forced) = (None, was_forced);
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

    async fn fence_partner(&self) -> Result<(), String> {
        let request = FeedRequest::Order(random::unique_u64(), Order::Fence(self.note.generation));
        match self.ask_partner(&request).await? {
            FeedReply::Done => Ok(()),
            other => Err(other.into_error()),
        }
    }

    /// Applies the primary's changes for up to `CATCH_UP_STEPS_MAX` rounds, so that few remain and the
    /// promotion pauses writes only briefly. Returns the primary's generation (number of promotions).
    async fn catch_up(&mut self) -> Result<u64, String> {
        for _ in 0..CATCH_UP_STEPS_MAX {
            let began = Instant::now();
            if self.follow_once().await?.is_none() {
                return Err("the standby must compare its keys with the primary's first".into());
            }
            if began.elapsed() < CAUGHT_UP {
                break;
            }
        }
        Ok(self.partner_role().await?.generation)
    }

    async fn promote(&mut self) -> Outcome {
        if self.note.is_promoting {
            let partner = self.partner_role().await?;
            if partner.role == ClusterRole::Primary && partner.generation >= self.note.generation {
                self.note.is_promoting = false;
                return Ok(Err("the old primary was promoted by force meanwhile".into()));
            }
        } else {
            let generation = match self.catch_up().await {
                Ok(generation) => generation,
                Err(why) if self.is_clean => return Ok(Err(why)),
                Err(why) => return Err(why),
            };
            (self.note.generation, self.note.is_promoting) = (self.note.generation.max(generation) + 1, true);
            self.save().await?;
        }
        if !mutant::is_active(Mutant::TwoPrimaries) {
            self.fence_partner().await?;
        }
        while self.follow_once().await?.is_none() {
            self.compare().await?;
        }
        self.become_primary(false).await.map(Ok)
    }

    /// Fences the former primary if that is still needed, retrying until it confirms. On a standby, follows
    /// the primary and returns only with an error.
    pub async fn do_duties(&mut self) -> Result<(), String> {
        while self.note.must_fence {
            match self.fence_partner().await {
                Ok(()) => {
                    self.note.must_fence = false;
                    self.save().await?;
                }
                Err(why) => {
                    self.context.report_trouble(Some(why));
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
        while self.note.role == ClusterRole::Standby {
            let began = Instant::now();
            let interval = match self.follow_once().await {
                Ok(Some(interval)) => interval,
                Ok(None) => self.compare().await.map(|()| Duration::ZERO)?,
                // No tablet was written, because only the request for a marker failed. Retry here, since
                // restarting the driver would write to every tablet and wake the hibernating ones.
                Err(why) if self.is_clean => {
                    self.context.report_trouble(Some(why));
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                Err(why) => return Err(why),
            };
            self.context.activity.lock().moment_ms = self.note.marker.as_ref().map(|marker| marker.time_ms);
            self.context.report_trouble(None);
            tokio::time::sleep_until(began + interval).await;
        }
        self.context.report_trouble(None);
        Ok(())
    }
}
