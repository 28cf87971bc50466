//! The primary's side of a planned promotion. A *pause* is a fence that the primary lifts by itself after
//! `PAUSE_MAX`, unless the standby makes it permanent first.
//!
//! The primary decides, so the limit also holds if the standby or the link fails during the pause.
//!
//! *Invariant (C4):* a cluster that has resumed writes in a generation never accepts a pause or a fence of
//! that generation. A successful fence therefore proves that the pause was never lifted. Clocks only affect
//! the length of the pause.

use std::time::Duration;

use dkc_cluster::feed::ClusterRole;
use dkc_cluster::promotion::PAUSE_MAX;

use super::note::Note;
use super::session::Session;

impl Note {
    /// Starts a pause for the promotion with this generation. Repeating it does not extend the pause.
    pub(crate) fn pause(&mut self, generation: u64, now_ms: u64) -> Result<(), &'static str> {
        match self.role {
            ClusterRole::Standby => return Err("is a standby itself"),
            ClusterRole::Primary if generation > self.generation => {
                (self.role, self.marker) = (ClusterRole::Fenced, None);
                self.pause_ends_ms = Some(now_ms + PAUSE_MAX.as_millis() as u64);
            }
            ClusterRole::Fenced if generation >= self.generation => {}
            _ => return Err("has ended this pause, or was promoted meanwhile"),
        }
        (self.generation, self.must_fence) = (generation, false);
        Ok(())
    }

    /// Fences a primary permanently, because its partner is the primary of this generation.
    pub(crate) fn fence(&mut self, generation: u64) -> Result<(), &'static str> {
        if self.role == ClusterRole::Primary && generation <= self.generation {
            return Err("accepts writes in the same or a later generation");
        }
        if self.is_paused() && generation < self.generation {
            return Err("has paused for a later promotion");
        }
        self.generation = self.generation.max(generation);
        (self.must_fence, self.is_promoting, self.pause_ends_ms) = (false, false, None);
        if self.role == ClusterRole::Primary {
            (self.role, self.marker) = (ClusterRole::Fenced, None);
        }
        Ok(())
    }

    /// Returns the rest of the pause, or `None` if the cluster is not paused.
    pub(crate) fn pause_left(&self, now_ms: u64) -> Option<Duration> {
        let ends_ms = self.pause_ends_ms.filter(|_| self.is_paused())?;
        // The clock of the driver that started the pause may have been ahead.
        Some(Duration::from_millis(ends_ms.saturating_sub(now_ms)).min(PAUSE_MAX))
    }

    /// Makes a paused cluster the primary again if its pause has run out.
    pub(crate) fn lift_overdue_pause(&mut self, now_ms: u64) {
        if self.pause_left(now_ms) == Some(Duration::ZERO) {
            self.role = ClusterRole::Primary;
        }
    }
}

impl Session<'_> {
    /// Gives every tablet the mode of the cluster's role. Fails when a pause runs out first, so that one
    /// unavailable tablet cannot keep the others paused.
    pub(crate) async fn set_mode_from_role(&self) -> Result<(), String> {
        let setting = self.set_mode(self.note.resting_mode());
        match self.note.pause_left(self.context.feed.now_ms()) {
            Some(left) => {
                tokio::time::timeout(left, setting).await.map_err(|_| "a tablet did not pause in time")?
            }
            None => setting.await,
        }
    }

    /// Waits for the end of the pause, if there is one, and resumes writes. A fence interrupts the wait, as
    /// every new order does.
    pub(crate) async fn resume_after_pause(&mut self) -> Result<(), String> {
        if self.note.pause_ends_ms.is_none() {
            return Ok(());
        }
        if let Some(left) = self.note.pause_left(self.context.feed.now_ms()) {
            tokio::time::sleep(left).await;
            // The decision must be durable before any tablet accepts a write.
            self.note.role = ClusterRole::Primary;
            self.save().await?;
        }
        self.set_mode_from_role().await?;
        tracing::warn!("the standby did not take over within the pause; accepting writes again");
        self.note.pause_ends_ms = None;
        self.save().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END_MS: u64 = PAUSE_MAX.as_millis() as u64;

    /// Returns a primary that paused at time 0 for generation 1.
    fn paused_note() -> Note {
        let mut note = Note::default();
        note.pause(1, 0).unwrap();
        note
    }

    #[test]
    fn after_a_pause_expires_its_promotion_can_no_longer_pause_or_fence_the_primary() {
        let mut note = paused_note();
        note.lift_overdue_pause(END_MS - 1);
        assert_eq!(note.role, ClusterRole::Fenced);
        note.lift_overdue_pause(END_MS);
        assert!(note.fence(1).is_err() && note.pause(1, END_MS).is_err());
        assert_eq!(note.role, ClusterRole::Primary);
        assert!(note.has_duties(), "the tablets are still paused");
        assert_eq!(note.fence(2), Ok(()), "a forced promotion fences it");
        assert_eq!((note.role, note.has_duties()), (ClusterRole::Fenced, false));
    }

    #[test]
    fn a_fence_stays_permanent_after_a_late_pause() {
        let mut note = paused_note();
        note.fence(1).unwrap();
        note.pause(1, 0).unwrap();
        note.lift_overdue_pause(10 * END_MS);
        assert_eq!((note.role, note.is_paused()), (ClusterRole::Fenced, false));
    }

    #[test]
    fn a_second_promotion_does_not_extend_the_pause_and_voids_the_fence_of_the_first() {
        let mut note = paused_note();
        note.pause(2, END_MS - 1).unwrap();
        assert!(note.fence(1).is_err() && note.pause(1, 0).is_err());
        assert_eq!(note.pause_left(END_MS - 1), Some(Duration::from_millis(1)));
    }
}
