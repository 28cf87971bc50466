//! Lets the writer thread of a follower's log answer an append as soon as the entries are durable. The leader
//! then need not wait for the follower's tasks, which may be applying earlier entries.
//!
//! openraft passes entries to the log only after it has accepted and saved their leader's vote, and has found
//! that they continue the log. It would then wait for nothing but the sync.
//!
//! *Invariant (D1):* the writer thread answers a request only if openraft has appended the request's last
//! entry in the request's term, and that entry is durable.
//!
//! *Invariant (L1):* the writer thread never answers a repeated request. When openraft accepts entries, it
//! renews its promise not to vote for another leader. The first request with these entries arrived before
//! that, so a lease that rests on its answer cannot outlast the promise. A repeated request may arrive later.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkc_base::ids::GroupId;
use dkc_cluster::wire::Kind;
use dkc_log::Acknowledgement;
use dkc_net::{Sender, StagedFrame};
use parking_lot::Mutex;

use crate::codec;
use crate::types::LogId;

/// The destination of the reply to a Raft message.
#[derive(Clone)]
pub struct ReplyAddress {
    pub sender: Sender,
    pub id: u64,
    pub group: GroupId,
}

struct Append<A> {
    term: u64,
    last: LogId,
    address: A,
    is_answered: AtomicBool,
}

/// The appends with entries that openraft is handling for one group.
pub(crate) struct OpenAppends<A = ReplyAddress> {
    open: Mutex<Vec<Arc<Append<A>>>>,
    /// The highest term and last index that any append has had.
    newest: Mutex<Option<(u64, u64)>>,
}

impl<A> Default for OpenAppends<A> {
    fn default() -> Self {
        OpenAppends { open: Mutex::default(), newest: Mutex::default() }
    }
}

/// Keeps an append among the [`OpenAppends`] until it is dropped.
pub(crate) struct OpenAppend<'a, A = ReplyAddress> {
    all: &'a OpenAppends<A>,
    append: Arc<Append<A>>,
}

impl<A> OpenAppends<A> {
    /// Registers an append, unless an earlier one has reached as far. Call it before openraft gets the
    /// request.
    pub(crate) fn add(&self, term: u64, last: LogId, address: A) -> Option<OpenAppend<'_, A>> {
        let mut newest = self.newest.lock();
        if *newest >= Some((term, last.index)) {
            return None;
        }
        *newest = Some((term, last.index));
        let append = Arc::new(Append { term, last, address, is_answered: AtomicBool::new(false) });
        self.open.lock().push(append.clone());
        Some(OpenAppend { all: self, append })
    }

    fn find(&self, term: u64, last: LogId) -> Option<Arc<Append<A>>> {
        self.open.lock().iter().find(|append| (append.term, append.last) == (term, last)).cloned()
    }
}

impl OpenAppends {
    /// Returns the reply for the entries up to `last`, which openraft appends while its vote has this term.
    pub(super) fn acknowledgement(&self, term: u64, last: LogId) -> Option<Box<dyn Acknowledgement>> {
        Some(Box::new(Reply { append: self.find(term, last)?, staged: None }))
    }
}

impl<A> OpenAppend<'_, A> {
    pub(crate) fn is_answered(&self) -> bool {
        self.append.is_answered.load(Ordering::Relaxed)
    }
}

impl<A> Drop for OpenAppend<'_, A> {
    fn drop(&mut self) {
        self.all.open.lock().retain(|append| !Arc::ptr_eq(append, &self.append));
    }
}

struct Reply {
    append: Arc<Append<ReplyAddress>>,
    staged: Option<StagedFrame>,
}

impl Acknowledgement for Reply {
    fn stage(&mut self) {
        let Append { last, address: ReplyAddress { sender, id, group }, is_answered, .. } = &*self.append;
        let body = codec::encode_append_answer(&Ok(Some(*last)));
        // After a failure, the connection's task tries again and logs the reason.
        self.staged = sender.stage(Kind::PeerAnswer, *id, *group, &body).ok();
        is_answered.store(self.staged.is_some(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    #[test]
    fn an_append_is_answered_only_if_its_term_and_last_entry_match_and_it_is_not_repeated() {
        let all = OpenAppends::default();
        let answered = |term, last| all.find(term, last).map(|append| append.address);
        let _deposed = all.add(1, log_id(1, 7), "deposed");
        let (first, _longer) = (all.add(2, log_id(1, 7), "first"), all.add(2, log_id(2, 8), "longer"));
        assert_eq!([answered(2, log_id(1, 7)), answered(2, log_id(2, 8))], [Some("first"), Some("longer")]);
        assert_eq!(
            [answered(3, log_id(1, 7)), answered(2, log_id(2, 7)), answered(2, log_id(2, 9))],
            [None; 3]
        );
        drop(first);
        let _repeated = all.add(2, log_id(1, 7), "repeated");
        assert_eq!(answered(2, log_id(1, 7)), None);
    }
}
