//! Records when a consumer was last *seen*, which any attempt to read or claim does, and when it was last
//! *active*, which means that it got a pending entry.
//!
//! Redis 7.0 has only one time, and ignores attempts that find nothing. A tablet replays an old log by those
//! rules until it has `Capability::Transactions` (R1). From then on it *tracks* consumers as Redis 7.4 does.

use bytes::Bytes;
use dkc_kv::Key;
use dkc_kv::operation::Content;
use dkc_kv::operation::stream::StreamPart;
use serde::{Deserialize, Serialize};

use super::rows::{Activity, Consumer, Stream, check_name, key_in};
use crate::apply::ApplyContext;
use crate::head::marks::CONSUMER;
use crate::migrate::OldRule;
use crate::operations::ActResult;
use crate::view::View;
use crate::{Rows, Tablet};

/// A read that finds nothing updates its consumer at most this often. Each update changes the key, which
/// aborts transactions that watch it and adds to the change feed.
const EMPTY_READ_INTERVAL_MS: u64 = 1000;

/// The time at which a consumer was last active, which a [`StreamPart`] lacks.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ConsumerActivity {
    group: Bytes,
    name: Bytes,
    activity: Activity,
}

impl Tablet {
    pub(crate) fn tracks_consumers(&self) -> bool {
        !self.replays(OldRule::RepliesOfRedis7_0)
    }
}

impl<R: Rows> View<'_, R> {
    fn consumer(&self, stream: &Stream, group: &[u8], name: &[u8]) -> ActResult<Option<Consumer>, R> {
        self.load_typed(&stream.open, &key_in(CONSUMER, group, name))
    }

    /// Returns the activity of each consumer in `content`, which is the key's value.
    pub(crate) fn consumer_activities(
        &self,
        key: &Key,
        content: &Content,
    ) -> ActResult<Vec<ConsumerActivity>, R> {
        let Content::Stream(parts) = content else { return Ok(Vec::new()) };
        let (stream, mut all) = (self.existing_stream(key)?, Vec::new());
        for part in parts {
            if let StreamPart::Consumer { group, consumer: name, .. } = part
                && let Some(Consumer { activity, .. }) = self.consumer(&stream, group, name)?
            {
                all.push(ConsumerActivity { group: group.clone(), name: name.clone(), activity });
            }
        }
        Ok(all)
    }

    /// Returns whether the tablet tracks consumers, and has not seen this one since `since_ms`.
    pub(in crate::operations) fn is_consumer_unseen(
        &self,
        key: &Key,
        group: &[u8],
        name: &[u8],
        since_ms: u64,
    ) -> ActResult<bool, R> {
        if !self.tablet.tracks_consumers() {
            return Ok(false);
        }
        check_name(name)?;
        let (stream, _) = self.existing_group(key, group, "")?;
        Ok(self.consumer(&stream, group, name)?.is_none_or(|consumer| consumer.seen_ms < since_ms))
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(crate) fn restore_activities(&mut self, key: &Key, all: &[ConsumerActivity]) -> ActResult<(), R> {
        if all.is_empty() {
            return Ok(());
        }
        let mut stream = self.view().existing_stream(key)?;
        for ConsumerActivity { group, name, activity } in all {
            check_name(group)?;
            check_name(name)?;
            self.change_consumer(&mut stream, group, name, &|consumer| consumer.activity = *activity)?;
        }
        self.close_stream(stream)
    }

    /// Sets both times of a consumer, and creates it if necessary.
    pub(super) fn mark_active(
        &mut self,
        stream: &mut Stream,
        group: &[u8],
        name: &[u8],
        at_ms: u64,
    ) -> ActResult<(), R> {
        self.change_consumer(stream, group, name, &|consumer| {
            (consumer.seen_ms, consumer.activity) = (at_ms, Activity::WhenSeen);
        })
    }

    /// Records that a consumer was seen now, and creates it if necessary.
    pub(super) fn mark_seen(&mut self, stream: &mut Stream, group: &[u8], name: &[u8]) -> ActResult<(), R> {
        let now_ms = self.tablet.clock_ms();
        if !self.tablet.tracks_consumers() {
            return self.mark_active(stream, group, name, now_ms);
        }
        let active_ms = self.view().consumer(stream, group, name)?.and_then(|before| before.active_ms());
        self.change_consumer(stream, group, name, &|consumer| {
            (consumer.seen_ms, consumer.activity) = (now_ms, active_ms.map_or(Activity::Never, Activity::At));
        })
    }

    /// Records a read that has found nothing.
    pub(super) fn note_empty_read(
        &mut self,
        mut stream: Stream,
        group: &[u8],
        name: &[u8],
    ) -> ActResult<(), R> {
        let since_ms = self.tablet.clock_ms().saturating_sub(EMPTY_READ_INTERVAL_MS);
        if self.tablet.tracks_consumers()
            && self.view().consumer(&stream, group, name)?.is_none_or(|consumer| consumer.seen_ms < since_ms)
        {
            self.mark_seen(&mut stream, group, name)?;
            self.close_stream(stream)?;
        }
        Ok(())
    }

    /// Checks the name of a consumer that tries to claim entries, and records the attempt.
    pub(super) fn begin_claim(&mut self, stream: &mut Stream, group: &[u8], name: &[u8]) -> ActResult<(), R> {
        check_name(name)?;
        if self.tablet.tracks_consumers() { self.mark_seen(stream, group, name) } else { Ok(()) }
    }
}
