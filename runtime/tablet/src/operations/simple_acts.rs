//! Defines how a compound action runs the simple actions of which it consists.

use bytes::Bytes;
use dkc_kv::operation::Act;
use dkc_kv::operation::stream::{IdRange, StreamId};
use dkc_kv::{Operation, Value};

/// The executor of the simple actions.
pub(crate) trait SimpleActs {
    /// The reason why the whole command ends.
    type Abort;
    /// Runs an operation. An error is returned as its answer.
    fn run(&mut self, operation: Operation) -> Answer<Self>;
    /// Runs an operation, and aborts the command if it returns an error.
    fn must_run(&mut self, operation: Operation) -> Answer<Self>;
    /// Returns the ids of a stream's entries without their values. No simple action does that, so after
    /// `None` the caller must read the entries.
    fn entry_ids(&self, _key: &Bytes, _range: IdRange) -> Option<Vec<StreamId>> {
        None
    }
    /// Whether an old entry is replayed, whose answer a session has stored (R1).
    fn needs_old_answers(&self) -> bool {
        false
    }
}

pub(crate) type Answer<A> = Result<Value, <A as SimpleActs>::Abort>;

pub(crate) fn on_key(key: &Bytes, act: impl Into<Act>) -> Operation {
    Operation { key: key.clone(), act: act.into() }
}
