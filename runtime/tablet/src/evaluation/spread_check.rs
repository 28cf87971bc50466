//! Notices when a script in a one-slot namespace makes a call that a spread namespace would refuse. Slaves
//! count such scripts, so that the plan for spreading the namespace can warn of them.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::routing_part;
use dkc_kv::Operation;
use dkc_kv::operation::Act;

/// Up to this many declared keys are searched one by one, which needs no allocation.
const UNSORTED_KEYS_MAX: usize = 16;

#[derive(PartialEq, Eq)]
enum State {
    AlreadySpread,
    Passing,
    Failed,
}

/// The check of one running script.
pub(crate) struct SpreadCheck<'s> {
    state: State,
    declared: &'s [Bytes],
    /// The routing parts of the declared keys, once a script with many of them has made a call.
    sorted: Vec<&'s [u8]>,
}

impl<'s> SpreadCheck<'s> {
    pub(crate) fn new(namespace: &Namespace, declared: &'s [Bytes]) -> SpreadCheck<'s> {
        let state = if namespace.tag_hash().is_some() { State::Passing } else { State::AlreadySpread };
        SpreadCheck { state, declared, sorted: Vec::new() }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.state == State::Failed
    }

    #[inline]
    pub(crate) fn note(&mut self, operation: &Operation) {
        if self.state == State::Passing && !self.allows(operation) {
            self.state = State::Failed;
        }
    }

    /// Notes a call of `PUBSUB`, which only a script without keys can make in a spread namespace.
    pub(crate) fn note_channel_query(&mut self) {
        if self.state == State::Passing && !self.declared.is_empty() {
            self.state = State::Failed;
        }
    }

    fn allows(&mut self, operation: &Operation) -> bool {
        match &operation.act {
            Act::Publish(_) => true,
            Act::Namespace(_) => false,
            Act::Sort(sort) => {
                let patterns = sort.by.iter().chain(&sort.gets).filter(|pattern| pattern.contains(&b'*'));
                operation.keys().chain(patterns).all(|key| self.is_in_declared_slot(key))
            }
            _ => operation.keys().all(|key| self.is_in_declared_slot(key)),
        }
    }

    fn is_in_declared_slot(&mut self, key: &Bytes) -> bool {
        let declared = self.declared;
        let mut parts = declared.iter().map(|known| routing_part(known));
        if declared.len() <= UNSORTED_KEYS_MAX {
            return declared.contains(key) || parts.any(|part| part == routing_part(key));
        }
        if self.sorted.is_empty() {
            self.sorted.extend(parts);
            self.sorted.sort_unstable();
        }
        self.sorted.binary_search(&routing_part(key)).is_ok()
    }
}
