//! Implements openraft's log storage on the server's shared log ([`dkc_log`]). The shared log does the
//! syncing. This module only encodes entries, votes and positions, and waits for the results.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use dkc_base::mutant::Mutant;
use dkc_log::GroupLog;
use dkc_net::LARGE_FRAME_BYTES;
use dkc_platform::blocking::leave_runtime;
use futures::{Stream, stream};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::oneshot;

use super::log_ends::LogEnds;
use crate::codec;
use crate::codec::CodecError;
use crate::limits::READ_BYTES_MAX;
use crate::types::{Entry, LogId, Types, Vote};

/// One group's log, which serves openraft as both storage and reader.
#[derive(Clone)]
pub(crate) struct LogStore(pub GroupLog, pub Arc<LogEnds>);

fn damaged_error(error: CodecError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Submits a request with a callback to the log, and waits for the callback.
async fn submit_and_wait(submit: impl FnOnce(dkc_log::Done)) -> io::Result<()> {
    let (sender, receiver) = oneshot::channel();
    submit(Box::new(move |result| drop(sender.send(result))));
    receiver.await.unwrap_or_else(|_| Err(io::Error::other("the log was closed before it was durable")))
}

fn start_and_end(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl LogStore {
    pub(crate) fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let entries = self.0.read_up_to(from..to, bytes_max)?;
        entries
            .into_iter()
            .map(|(index, bytes)| codec::decode_entry(index, bytes).map_err(damaged_error))
            .collect()
    }

    /// Reads committed entries in steps, and drops the proposals that exceed the limit of their batch.
    fn read_ahead(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let read_step = |from: u64| -> io::Result<Vec<Entry>> {
            let mut step = self.read(from, to, READ_BYTES_MAX)?;
            self.1.read_ahead.trim(&mut step);
            Ok(step)
        };
        let mut entries = read_step(from)?;
        while let Some(next) = entries.last().map(|last| last.log_id.index + 1).filter(|next| *next < to) {
            // A replica that is far behind reads its whole backlog here.
            leave_runtime();
            let step = read_step(next)?;
            if step.is_empty() {
                break;
            }
            entries.extend(step);
        }
        Ok(entries)
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        let (from, to) = start_and_end(&range);
        self.read(from, to, usize::MAX)
    }

    /// openraft calls this only for entries that it passes to the state machine.
    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = start_and_end(&range);
        let (entries, failure) = match self.read_ahead(from, to) {
            Ok(entries) => (entries, None),
            Err(error) => (Vec::new(), Some(Err(error))),
        };
        stream::iter(entries.into_iter().map(io::Result::Ok).chain(failure))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, READ_BYTES_MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let vote =
            self.0.state().vote.map(|bytes| codec::decode_vote(bytes).map_err(damaged_error)).transpose()?;
        self.1.raise_term(vote.map_or(0, |vote| vote.leader_id.term));
        // openraft also keeps the promise of a committed vote, so the mutant must hide it there too.
        let is_forgotten = Mutant::PromiseForgotten.is_active();
        Ok(vote.map(|vote| Vote { committed: vote.committed && !is_forgotten, ..vote }))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.0.state();
        let purged = match state.purged {
            Some((_, marker)) => codec::decode_log_id(marker).map_err(damaged_error)?,
            None => None,
        };
        let last = match state.last_index {
            Some(index) => self.read(index, index + 1, usize::MAX)?.first().map(|entry| entry.log_id),
            None => purged,
        };
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.1.raise_term(vote.leader_id.term);
        submit_and_wait(|done| self.0.save_vote(codec::encode_vote(vote), done)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(last) = committed {
            self.1.set_committed(last.index + 1);
            self.0.save_committed(codec::encode_log_id(committed.as_ref()));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        match self.0.state().committed {
            Some(bytes) => codec::decode_log_id(bytes).map_err(damaged_error),
            None => Ok(None),
        }
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut last = None;
        let encode = |entry: Entry| {
            last = Some(entry.log_id);
            if codec::payload_bytes(&entry) > LARGE_FRAME_BYTES {
                self.1.note_large_entry(entry.log_id.index);
                leave_runtime();
            }
            (entry.log_id.index, codec::encode_entry(&entry))
        };
        let entries: Vec<_> = entries.into_iter().map(encode).collect();
        self.1.growth.note_append(entries.len(), entries.iter().map(|(_, bytes)| bytes.len()).sum());
        self.0.room().await;
        let acknowledgement = last.and_then(|last| self.1.open_appends.acknowledgement(self.1.term(), last));
        self.0.append(entries, acknowledgement, Box::new(move |result| callback.io_completed(result)));
        if let Some(last) = last {
            self.1.set_appended(last.index + 1);
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |id| id.index + 1);
        self.1.note_truncation(from);
        submit_and_wait(|done| self.0.truncate_from(from, done)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        submit_and_wait(|done| self.0.purge_to(upto.index, codec::encode_log_id(Some(&upto)), done)).await
    }
}
