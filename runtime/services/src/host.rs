//! Defines the interface through which the services reach the replica that they run on.

use std::time::Duration;

use dkc_kv::Capability;
use dkc_kv::quota::Limit;
use dkc_kv::{Read, Reply};
use dkc_tablet::Batch;
use dkc_tablet::evaluation::{EvaluatedBatch, Leader};
use dkc_tablet::eviction::Usage;

use crate::changed_keys::ChangeRecords;
use crate::pubsub::Channels;
use crate::quotas::Quotas;
use crate::wait_queues::WaitQueues;

/// One replica of a tablet, as the services see it. `dkc-raft` implements this trait, so that the services
/// need to know nothing about consensus.
pub trait ServiceHost: Send + Sync {
    /// Returns the recent messages and the subscribers of this tablet.
    fn channels(&self) -> &Channels;

    /// Returns the records of the keys that have changed in this tablet.
    fn change_records(&self) -> &ChangeRecords;

    /// Returns the queues of the clients that are blocked on keys of this tablet.
    fn wait_queues(&self) -> &WaitQueues;

    /// Returns the quotas of all namespaces.
    fn quotas(&self) -> &Quotas;

    /// Returns how much of a limit is used in this tablet.
    fn usage(&self, limit: &Limit) -> Option<Usage>;

    /// Reads the applied state without checking the leader's lease, so the reply may be stale. Returns `None`
    /// if the key belongs to another tablet.
    fn read_unchecked(&self, read: &Read) -> Option<Reply>;

    /// Evaluates a batch on the applied state without changing that state. Returns `None` if an entry was
    /// applied during the evaluation. With `is_ahead`, it continues from the evaluation of the pending entry.
    fn evaluate(&self, batch: &Batch, leader: &dyn Leader, is_ahead: bool) -> Option<EvaluatedBatch>;

    /// Returns the index of the next log entry that this replica will apply.
    fn next_index(&self) -> u64;

    /// See [`Leader::refusal_of`].
    fn refusal_of(&self, capability: Capability) -> Option<String>;

    /// Returns the time of day that the servers agree on, in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;

    /// Returns the parameter `value_max_bytes`.
    fn value_max_bytes(&self) -> usize;

    /// Returns the parameter `script_timeout_ms`.
    fn script_timeout(&self) -> Duration;

    /// Returns how long the leader may evaluate the scripts of one log entry before it leaves the remaining
    /// writes to a later entry. A running script is not interrupted at this time.
    fn entry_time_max(&self) -> Duration;
}
