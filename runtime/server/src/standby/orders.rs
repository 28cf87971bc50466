//! Carries out *orders*, which are requests to change a cluster's role or partner. Also runs the ongoing work
//! of a role: following the primary, ending a pause, or fencing the former primary (making it refuse all
//! requests).

use std::time::Duration;

use dkc_cluster::feed::{ClusterRole, FeedRequest, Order};
use dkc_platform::worker;
use tokio::time::Instant;

use super::follow::consumer_name;
use super::note::Note;
use super::promotion::Outcome;
use super::session::Session;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Session<'_> {
    /// Changes the cluster's role or partner as `order` requests, sets the matching mode in every tablet, and
    /// stores the outcome under `number`. Repeating an interrupted order is safe.
    pub(crate) async fn carry_out(&mut self, number: u64, order: Order) -> Result<(), String> {
        self.note.lift_overdue_pause(self.context.feed.now_ms());
        let outcome = self.change_role(number, order).await?;
        self.save().await?;
        self.set_mode_from_role().await?;
        // The outcome is recorded last, because it tells the sender that all tablets have the new mode.
        self.note.outcome = Some((number, outcome));
        self.save().await
    }

    async fn change_role(&mut self, number: u64, order: Order) -> Outcome {
        let partner = self.note.pairing.as_ref().map(|pairing| pairing.token.cluster);
        let context = self.context;
        let named = |reason: &str| format!("{} {reason}", context.name);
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
            (Order::Promote, ClusterRole::Standby) => return self.promote(number).await,
            (Order::ForcePromote, _) => {
                (self.note.generation, self.note.must_fence) = (self.note.generation + 1, true);
                self.become_primary(true).await?;
            }
            (Order::Pause(generation), _) => {
                return Ok(self.note.pause(generation, context.feed.now_ms()).map_err(named));
            }
            (Order::Fence(generation), _) => return Ok(self.note.fence(generation).map_err(named)),
            (Order::Cancel | Order::Heartbeat, _) => {
                return Ok(Err("this order is not for the driver".into()));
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

    /// Ends a pause in time. Fences the former primary if that is still needed, retrying until it confirms.
    /// On a standby, follows the primary and returns only with an error.
    pub(crate) async fn do_duties(&mut self) -> Result<(), String> {
        self.resume_after_pause().await?;
        while self.note.must_fence {
            match self.fence_partner().await {
                Ok(()) => {
                    self.note.must_fence = false;
                    self.save().await?;
                }
                Err(reason) => {
                    self.context.report_problem(Some(reason));
                    worker::sleep(RETRY_INTERVAL).await;
                }
            }
        }
        while self.note.role == ClusterRole::Standby {
            let started = Instant::now();
            let interval = match self.follow_once().await {
                Ok(Some(interval)) => interval,
                Ok(None) => self.compare().await.map(|()| Duration::ZERO)?,
                // No tablet was written, because only the request for a marker failed. Retry here, since
                // restarting the driver would write to every tablet and wake the hibernating ones.
                Err(reason) if self.is_clean => {
                    self.context.report_problem(Some(reason));
                    worker::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                Err(reason) => return Err(reason),
            };
            self.context.activity.lock().moment_ms = self.note.marker.as_ref().map(|marker| marker.time_ms);
            self.context.report_problem(None);
            worker::idle(tokio::time::sleep_until(started + interval)).await;
        }
        self.context.report_problem(None);
        Ok(())
    }
}
