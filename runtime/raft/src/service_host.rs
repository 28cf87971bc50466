//! Gives the services of `dkc-services` access to one replica.

use std::sync::Arc;
use std::time::Duration;

use dkc_kv::quota::Limit;
use dkc_kv::{Read, Reply};
use dkc_platform::clock::agreed::AgreedClock;
use dkc_services::ServiceHost;
use dkc_services::changed_keys::ChangeRecords;
use dkc_services::pubsub::Channels;
use dkc_services::quotas::Quotas;
use dkc_services::wait_queues::WaitQueues;
use dkc_tablet::Batch;
use dkc_tablet::evaluation::{EvaluatedBatch, Leader};
use dkc_tablet::eviction::Usage;

use crate::machine::Machine;
use crate::replication::transport::Transport;
use crate::tuning::Tuning;

/// Once the evaluation of a batch has taken this long, its entry takes no further write. The remaining writes
/// are answered with `Busy`, and their senders retry.
const ENTRY_TIME_MAX: Duration = Duration::from_millis(250);

/// The parts of a group that the services use.
pub(crate) struct ReplicaHost {
    pub machine: Arc<Machine>,
    pub transport: Arc<Transport>,
    pub tuning: Arc<Tuning>,
    pub clock: Arc<AgreedClock>,
}

impl ServiceHost for ReplicaHost {
    fn change_records(&self) -> &ChangeRecords {
        &self.machine.tracking.records
    }

    fn channels(&self) -> &Channels {
        &self.machine.channels
    }

    fn wait_queues(&self) -> &WaitQueues {
        &self.machine.lines
    }

    fn quotas(&self) -> &Quotas {
        &self.tuning.quotas
    }

    fn usage(&self, limit: &Limit) -> Option<Usage> {
        self.machine.usage(limit)
    }

    fn read_unchecked(&self, read: &Read) -> Option<Reply> {
        self.machine.read(std::iter::once((read, 0)), usize::MAX, 0).replies.pop().flatten()
    }

    fn evaluate(&self, batch: &Batch, leader: &dyn Leader, is_ahead: bool) -> Option<EvaluatedBatch> {
        self.machine.evaluate(batch, leader, is_ahead)
    }

    fn next_index(&self) -> u64 {
        self.machine.next_index()
    }

    fn refusal_of(&self, capability: dkc_kv::Capability) -> Option<String> {
        self.transport.refusal_of(capability)
    }

    fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    fn value_max_bytes(&self) -> usize {
        self.machine.value_max_bytes()
    }

    fn script_timeout(&self) -> Duration {
        self.tuning.script_timeout()
    }

    fn entry_time_max(&self) -> Duration {
        // A test that counts entries raises this time limit, so that the count does not depend on the
        // machine's speed.
        #[cfg(debug_assertions)]
        if let Some(ms) = crate::injected::word("entry-time-max-ms").and_then(|ms| ms.parse().ok()) {
            return Duration::from_millis(ms);
        }
        ENTRY_TIME_MAX
    }
}
