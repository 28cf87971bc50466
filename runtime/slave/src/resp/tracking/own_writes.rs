//! Lets a tracking client read its own writes. A server's invalidation may arrive after the reply to a write,
//! so the connection invalidates the written keys itself and sends those messages together with the reply.
//!
//! *Invariant:* no invalidation is written between the registration of a read and its reply. The client would
//! otherwise cache a key that is no longer tracked. A read that follows a write therefore starts a new batch,
//! and is registered only after that write has been answered.

use bytes::Bytes;
use dkc_kv::operation::Act;
use dkc_kv::{Key, Operation};
use dkc_resp::Request;

use super::Tracking;
use crate::output::Output;
use crate::resp::Resp;

/// The connection's writes whose invalidations have not been sent, with one item for each request.
#[derive(Default)]
pub(super) struct OwnWrites {
    earlier: Vec<Written>,
    /// The write of the request that was parsed last. It may run after the current batch.
    last: Option<Written>,
}

enum Written {
    /// The list is empty for a flush, which queues its invalidation itself.
    Keys(Vec<Key>),
    /// The request may write to another database, so all keys are invalidated.
    Unknown,
}

impl Tracking {
    pub(crate) fn start_request(&mut self) {
        if let Some(writes) = &mut self.own_writes {
            writes.earlier.extend(writes.last.take());
        }
    }
}

fn may_change_its_keys(operation: &&Operation) -> bool {
    match &operation.act {
        Act::Publish(_) | Act::Namespace(_) => false,
        Act::Script(script) => !script.is_read_only,
        act => act.changes_data(),
    }
}

impl Resp {
    pub(crate) fn note_own_writes(&mut self, request: &Request) {
        // A transaction that is not a single command for a tablet may contain a flush, which `is_write` does
        // not see.
        let is_write =
            self.is_write(request) || *request == Request::Exec && !self.transaction.is_one_command();
        let Some(tracking) = &mut self.tracking else { return };
        tracking.has_unanswered_write |= is_write;
        let Some(writes) = tracking.own_writes.as_mut().filter(|_| is_write) else { return };
        let key = |bytes: &Bytes| Key { namespace: self.namespace.clone(), bytes: bytes.clone() };
        let mut queued = self.transaction.operations().filter(may_change_its_keys).peekable();
        writes.last = Some(match request {
            Request::Exec if self.transaction.has_select() && queued.peek().is_some() => Written::Unknown,
            Request::Exec => Written::Keys(queued.flat_map(Operation::keys).map(key).collect()),
            _ if self.transaction.is_open() => return,
            // `MOVE`, or `COPY` to another database.
            Request::Connection(_) => Written::Unknown,
            Request::Script { script, .. } => Written::Keys(script.keys.iter().map(key).collect()),
            other => {
                let operation = other.operation().filter(may_change_its_keys);
                Written::Keys(operation.into_iter().flat_map(Operation::keys).map(key).collect())
            }
        });
    }

    /// Appends the invalidations for the writes that have been answered.
    pub(crate) fn invalidate_own_writes(&mut self, is_last_unanswered: bool, output: &mut Output) {
        let Some(tracking) = &mut self.tracking else { return };
        tracking.has_unanswered_write &= is_last_unanswered;
        let Tracking { own_writes: Some(writes), sink, broadcast, .. } = tracking else { return };
        let mut answered = std::mem::take(&mut writes.earlier);
        answered.extend(writes.last.take_if(|_| !is_last_unanswered));
        if answered.is_empty() {
            return;
        }
        let tracked = &self.service.read_cache.own.tracked;
        for written in answered {
            match (written, &*broadcast) {
                (Written::Unknown, _) => sink.invalidate(None),
                (Written::Keys(keys), None) => keys.iter().for_each(|key| tracked.invalidate_for(key, sink)),
                (Written::Keys(keys), Some((prefixes, _))) => keys
                    .into_iter()
                    .filter(|key| prefixes.iter().any(|prefix| key.bytes.starts_with(prefix)))
                    .for_each(|key| sink.invalidate(Some(key.bytes))),
            }
        }
        // The inbox also holds the invalidations that a server has sent before its reply.
        while let Some(pushes) = self.client.inbox.get().and_then(|inbox| inbox.take())
            && !pushes.is_empty()
        {
            self.write_pushes(pushes, output);
        }
    }
}
