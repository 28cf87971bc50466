//! Keeps large replies in memory while the tablet's state format has no rows for them.
//!
//! Every replica computes the reply to a write, so the next leader can give it to a retry. A popped job thus
//! survives a failover from a leader of 0.5.0 whose tablet has not started format 12. A replica lacks the
//! replies from before its last start, snapshot or split.
//!
//! *Invariant (R1):* these replies can differ between replicas, so they affect no row and no budget.

use std::collections::BTreeMap;

use dkc_kv::Reply;

use crate::Item;

/// Beyond this total size, the oldest replies are dropped. The newest one always stays.
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// The session and the sequence number of a write.
type WriteId = (u64, u64);

#[derive(Debug, Default)]
pub(crate) struct UnstoredReplies {
    /// Each reply with its key in `by_age`.
    by_write: BTreeMap<WriteId, (u64, Reply)>,
    by_age: BTreeMap<u64, WriteId>,
    bytes: usize,
}

impl UnstoredReplies {
    pub(crate) fn get(&self, item: &Item) -> Option<&Reply> {
        self.by_write.get(&(item.session, item.sequence)).map(|(_, reply)| reply)
    }

    pub(crate) fn keep(&mut self, item: &Item, reply: Reply) {
        let id = (item.session, item.sequence);
        self.remove(id);
        self.bytes += reply.value_bytes();
        while let Some((_, &oldest)) = self.by_age.first_key_value().filter(|_| self.bytes > BYTES_MAX) {
            self.remove(oldest);
        }
        let age = self.by_age.last_key_value().map_or(0, |(age, _)| age + 1);
        self.by_age.insert(age, id);
        self.by_write.insert(id, (age, reply));
    }

    /// Drops the session's replies to lower sequence numbers.
    pub(crate) fn forget_below(&mut self, session: u64, sequence: u64) {
        while !self.by_write.is_empty()
            && let Some((&id, _)) = self.by_write.range((session, 0)..(session, sequence)).next()
        {
            self.remove(id);
        }
    }

    /// Returns a copy with only the replies to these items.
    pub(crate) fn copy_for(&self, items: &[Item]) -> UnstoredReplies {
        let mut copy = UnstoredReplies::default();
        for item in items {
            if let Some(reply) = self.get(item) {
                copy.keep(item, reply.clone());
            }
        }
        copy
    }

    fn remove(&mut self, id: WriteId) {
        if let Some((age, reply)) = self.by_write.remove(&id) {
            self.by_age.remove(&age);
            self.bytes -= reply.value_bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::{Value, Write};

    use super::*;

    #[test]
    fn the_oldest_replies_make_room_and_received_ones_are_dropped() {
        let items = [(9, 1), (2, 1), (2, 2), (5, 1)].map(|(session, sequence)| {
            let write = Write::Flush { namespace: Default::default(), after_ms: 0 };
            Item { session, sequence, answered_below: 0, is_retry: false, write }
        });
        let reply = |bytes: usize| Reply::Value(Value::Text(vec![0; bytes].into()));
        let kept = |replies: &UnstoredReplies| items.each_ref().map(|item| replies.get(item).is_some());
        let mut replies = UnstoredReplies::default();
        items.iter().for_each(|item| replies.keep(item, reply(BYTES_MAX * 3 / 10)));
        assert_eq!(kept(&replies), [false, true, true, true]);
        replies.forget_below(2, 2);
        assert_eq!(kept(&replies), [false, false, true, true]);
        replies.keep(&items[0], reply(BYTES_MAX + 1));
        assert_eq!(kept(&replies), [true, false, false, false]);
        replies.forget_below(9, u64::MAX);
        assert_eq!((replies.bytes, replies.by_age.len()), (0, 0));
    }
}
