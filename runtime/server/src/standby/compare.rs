//! Makes a standby equal to its primary by comparing their keys. This is the first copy, and also the repair
//! after a gap in the feed.
//!
//! The primary's tablets are read one after another, each from a snapshot of its own. Keys are hashed into
//! *buckets*, and the primary sends only the buckets whose digests differ between the clusters. Meanwhile the
//! driver keeps reading the feed, and stages every change that is newer than its slot's snapshot. Applying
//! the copied keys and then these changes gives the primary's state at one marker.
//!
//! A standby that already has a complete copy keeps serving it unchanged until the copied keys and the
//! changes are all staged. A standby without one applies the copied keys at once, so the primary need not
//! send them again if the first copy is interrupted.

use dkc_cluster::feed::{
    BUCKETS_MAX, CopyRequest, CopyScope, CopySource, FeedPosition, FeedReply, FeedRequest, Marker,
    TabletPosition,
};
use dkc_cluster::ring::SLOTS;
use dkc_kv::change::{Change, Slots};
use dkc_kv::standby::StandbyAction;
use dkc_platform::retry::Retry;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use super::follow::{ATTEMPT_PAUSE, ATTEMPTS_MAX, FetchOutcome, with_retries};
use super::queue::Queue;
use super::session::Session;
use crate::feed::segments;

const RENEWAL_INTERVAL: std::time::Duration = std::time::Duration::from_secs(30);
/// The intended average number of keys in a bucket (a group of keys with one digest). One differing key makes
/// the primary send its whole bucket. Buckets are larger if a tablet would need more than `BUCKETS_MAX`.
const BUCKET_KEYS: u64 = 4;
const GAP: &str =
    "the primary's changes came faster than this standby could store them; raise feed_buffer_bytes";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Primary,
    Standby,
}

struct Comparison<'s, 'c> {
    session: &'s mut Session<'c>,
    /// The feed positions of the primary's tablet snapshots that were opened so far. Only later changes in
    /// their slots are staged.
    floor: FeedPosition,
    /// The marker up to which the primary's feed has been read into `changed`.
    reached: Marker,
    next_marker_at: Instant,
    copied: Queue,
    changed: Queue,
    /// The primary's snapshot that is being compared.
    source: Option<CopySource>,
}

impl Session<'_> {
    pub(crate) async fn compare(&mut self) -> Result<(), String> {
        let (reached, interval) = self.mark(None).await?;
        self.staged = None;
        self.tablets.write_each(&|_| Some(StandbyAction::ClearStaging)).await?;
        let mut comparison = Comparison {
            session: self,
            floor: FeedPosition::default(),
            reached,
            next_marker_at: Instant::now() + interval,
            copied: Queue::new(),
            changed: Queue::new(),
            source: None,
        };
        let mut slot = 0;
        while u32::from(slot) < SLOTS {
            comparison.session.context.activity.lock().copied_percent =
                Some((u32::from(slot) * 100 / SLOTS) as u8);
            slot = comparison.compare_tablet(slot).await?.last + 1;
        }
        while !comparison.reached.position.is_at_least(&comparison.floor) {
            comparison.next_marker_at = Instant::now();
            comparison.stage_changes_if_due().await?;
        }
        let Comparison { copied, changed, reached, .. } = comparison;
        self.commit(&[copied, changed], reached).await?;
        self.context.activity.lock().copied_percent = None;
        Ok(())
    }
}

/// Runs `work`, and meanwhile keeps the primary from dropping the snapshot `source` as idle.
async fn keeping<T>(session: &Session<'_>, source: Option<CopySource>, work: impl Future<Output = T>) -> T {
    let Some(source) = source else { return work.await };
    let renew = || async move {
        // A lost snapshot shows at the next read.
        let _ = session.ask_partner(&FeedRequest::Copy(source.id, CopyRequest::Describe)).await;
    };
    // A reply waits behind the page that is arriving, so the renewals do not wait for each other.
    let (mut work, mut renewals) = (std::pin::pin!(work), FuturesUnordered::new());
    loop {
        tokio::select! {
            biased;
            done = &mut work => return done,
            Some(()) = renewals.next() => {}
            () = tokio::time::sleep(RENEWAL_INTERVAL) => renewals.push(renew()),
        }
    }
}

impl Comparison<'_, '_> {
    async fn request(&self, side: Side, request: &FeedRequest) -> Result<FeedReply, String> {
        with_retries(|| self.ask_once(side, request)).await
    }

    async fn ask_once(&self, side: Side, request: &FeedRequest) -> Result<FeedReply, String> {
        match side {
            Side::Primary => keeping(self.session, self.source, self.session.ask_partner(request)).await,
            Side::Standby => Ok(self.session.context.feed.serve(request.clone()).await),
        }
    }

    /// Stages the primary's new changes if `next_marker_at` has passed, so that the primary's buffer does not
    /// overflow during a long copy. Also keeps the primary's open snapshot from being dropped as idle.
    async fn stage_changes_if_due(&mut self) -> Result<(), String> {
        if Instant::now() < self.next_marker_at {
            return Ok(());
        }
        if let Some(source) = self.source {
            self.request(Side::Primary, &FeedRequest::Copy(source.id, CopyRequest::Describe)).await?;
        }
        // Retry, because an error would restart the whole comparison, and an election on the primary is
        // short.
        let mut retry = Retry::times(ATTEMPTS_MAX, ATTEMPT_PAUSE);
        let (marker, interval) = loop {
            match self.session.mark(Some(&self.reached.position)).await {
                Err(_) if retry.pause().await => {}
                marked => break marked?,
            }
        };
        let range = (&self.reached.position, &marker.position);
        let fetching = self.session.fetch(range, &self.floor, &mut self.changed);
        if let FetchOutcome::Gap(cause) = keeping(self.session, self.source, fetching).await? {
            return Err(cause.unwrap_or_else(|| GAP.into()));
        }
        (self.reached, self.next_marker_at) = (marker, Instant::now() + interval);
        Ok(())
    }

    async fn open(&self, side: Side, slot: u16) -> Result<CopySource, String> {
        match self.request(side, &FeedRequest::OpenCopy(slot)).await? {
            FeedReply::CopySource(source) => Ok(source),
            other => Err(other.into_error()),
        }
    }

    /// Compares one tablet of the primary with the standby's keys, from the slot `first` to the tablet's last
    /// slot, and copies the buckets that differ. Returns that range of slots.
    async fn compare_tablet(&mut self, first: u16) -> Result<Slots, String> {
        let (source, position) = self.open_recent(first).await?;
        let slots = position.slots;
        self.floor.0.push(position);
        self.source = Some(source);

        let buckets = (source.records / BUCKET_KEYS).clamp(1, BUCKETS_MAX.into()) as usize;
        let mut difference = vec![0; buckets];
        let mut next = first;
        while next <= slots.last {
            let (own, part) = self.open_own(next, slots).await?;
            self.add_digests(Side::Standby, own, part, &mut difference).await?;
            next = self.close(Side::Standby, own, part).await;
        }
        let mut scope = CopyScope { slots, buckets: Vec::new(), is_for_deletion: false };
        if difference.iter().any(|digest| *digest != 0) {
            difference.iter_mut().for_each(|digest| *digest = digest.wrapping_neg());
            self.add_digests(Side::Primary, source, slots, &mut difference).await?;
            scope.buckets = difference.iter().map(|digest| *digest != 0).collect();
        }
        if scope.buckets.contains(&true) {
            let mut next = first;
            while next <= slots.last {
                let (own, part) = self.open_own(next, slots).await?;
                self.copy(
                    Side::Standby,
                    own,
                    CopyScope { slots: part, is_for_deletion: true, ..scope.clone() },
                )
                .await?;
                next = self.close(Side::Standby, own, part).await;
            }
        }
        if scope.buckets.is_empty() || scope.buckets.contains(&true) {
            self.copy(Side::Primary, source, scope).await?;
        }
        self.source = None;
        self.close(Side::Primary, source, slots).await;
        Ok(slots)
    }

    /// Takes a snapshot of the primary's tablet with the slot `first`, and retries while the snapshot is
    /// older than the marker `reached`. The feed's changes for these slots up to `reached` were discarded, so
    /// they must be in the snapshot.
    async fn open_recent(&self, first: u16) -> Result<(CopySource, TabletPosition), String> {
        let mut retry = Retry::times(ATTEMPTS_MAX, ATTEMPT_PAUSE);
        while retry.next_attempt().await.is_some() {
            let source = self.open(Side::Primary, first).await?;
            let position =
                TabletPosition { slots: Slots { first, ..source.position.slots }, ..source.position };
            if FeedPosition(vec![position]).is_at_least(&self.reached.position) {
                return Ok((source, position));
            }
            self.close(Side::Primary, source, position.slots).await;
        }
        Err("a leader of the primary is behind its followers".into())
    }

    /// Takes a snapshot of the standby's own tablet with the slot `first`. Also returns the range from
    /// `first` to the end of that tablet or of `slots`, whichever comes first.
    async fn open_own(&self, first: u16, slots: Slots) -> Result<(CopySource, Slots), String> {
        let own = self.open(Side::Standby, first).await?;
        Ok((own, Slots { first, last: own.position.slots.last.min(slots.last) }))
    }

    /// Drops a snapshot, and returns the slot after `done`. A failure is harmless, because idle snapshots are
    /// dropped anyway.
    async fn close(&self, side: Side, source: CopySource, done: Slots) -> u16 {
        let _ = self.ask_once(side, &FeedRequest::Copy(source.id, CopyRequest::Close)).await;
        done.last + 1
    }

    async fn add_digests(
        &mut self,
        side: Side,
        source: CopySource,
        slots: Slots,
        sums: &mut [u64],
    ) -> Result<(), String> {
        let mut cursor = None;
        loop {
            self.stage_changes_if_due().await?;
            let request = CopyRequest::Digest(slots, sums.len() as u32, cursor);
            let (digests, next) = match self.request(side, &FeedRequest::Copy(source.id, request)).await? {
                FeedReply::Digests(digests, next) => (digests, next),
                other => return Err(other.into_error()),
            };
            sums.iter_mut().zip(digests).for_each(|(sum, digest)| *sum = sum.wrapping_add(digest));
            let Some(next) = next else { return Ok(()) };
            cursor = Some(next);
        }
    }

    async fn copy(&mut self, side: Side, source: CopySource, scope: CopyScope) -> Result<(), String> {
        let mut cursor = None;
        loop {
            self.stage_changes_if_due().await?;
            let request = CopyRequest::Read(scope.clone(), cursor);
            let page = match self.request(side, &FeedRequest::Copy(source.id, request)).await? {
                FeedReply::CopyPage(page) => page,
                other => return Err(other.into_error()),
            };
            self.store(page.changes).await?;
            let Some(next) = page.next else { return Ok(()) };
            cursor = Some(next);
        }
    }

    async fn store(&mut self, changes: Vec<Change>) -> Result<(), String> {
        if self.session.note.marker.is_some() {
            return self.copied.push(&self.session.tablets, changes).await;
        }
        for segment in segments(changes) {
            let number = self.session.number_segments(1);
            if !self.session.tablets.apply(number, &segment).await? {
                return Err("a copied key does not fit its earlier parts".into());
            }
        }
        Ok(())
    }
}
