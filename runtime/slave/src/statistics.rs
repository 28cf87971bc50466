//! Defines the protocol-independent counters of a slave, for `stats`, `INFO`, metrics and status. They count
//! from the slave's start. `reported_counters.rs` applies `stats reset` and `CONFIG RESETSTAT`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use dkc_cluster::control;
use dkc_cluster::metrics::{SLAVE_LAST_REFUSAL, SLAVE_REFUSALS};
use dkc_net::Handshakes;
use dkc_node::prometheus::Text;
use dkc_platform::clock::of_servers;
use dkc_platform::histogram::Histogram;
use dkc_resp::refusal::Reason;
use parking_lot::Mutex;

/// A set of counters with names.
pub(crate) trait Counters: Send + Sync + 'static {
    /// Returns every counter with its name, in display order.
    fn counters(&self) -> Vec<(&'static str, &AtomicU64)>;
}

/// Defines a struct of atomic counters and implements [`Counters`] for it.
macro_rules! counters {
    ($(#[$about:meta])* $struct:ident: $($name:ident),* $(,)?) => {
        $(#[$about])*
        #[derive(Default)]
        pub(crate) struct $struct {
            $(pub $name: std::sync::atomic::AtomicU64,)*
        }
        impl $crate::statistics::Counters for $struct {
            fn counters(&self) -> Vec<(&'static str, &std::sync::atomic::AtomicU64)> {
                vec![$((stringify!($name), &self.$name)),*]
            }
        }
    };
}
pub(crate) use counters;

counters!(
    /// Counters over all connections of all protocols. `auth_cmds` counts login attempts, and `auth_errors`
    /// the failed ones. `errors` counts commands that ended with a definite error, and `outcomes_unknown`
    /// commands with an unknown outcome.
    TrafficCounters:
    total_connections,
    rejected_connections,
    timed_out_connections,
    auth_cmds,
    auth_errors,
    bytes_read,
    bytes_written,
    errors,
    outcomes_unknown,
);

/// The client traffic of one slave.
#[derive(Default)]
pub(crate) struct Traffic {
    /// The number of client connections that are being served.
    connections: AtomicU32,
    /// The number of connections that hold a [`ConnectionPermit`]. Unlike `connections`, it includes those in
    /// their TLS handshake.
    permits: Mutex<usize>,
    /// The number of connections that wait in a blocking command.
    blocked: AtomicU32,
    /// The connections to pairs with a password that have not logged in yet. `admission.rs` limits their
    /// number.
    pub logins: Handshakes,
    pub counters: TrafficCounters,
    /// The time from sending a batch's commands to receiving their last outcome.
    pub latency: Histogram,
    pub refusals: Refusals,
}

/// The commands that the slave has refused although Redis would accept them, by [`Reason`]. Some clients hide
/// errors, so the operator must be able to see them.
#[derive(Default)]
pub(crate) struct Refusals {
    counts: [AtomicU64; Reason::ALL.len()],
    /// The Unix time of the latest refusal, or 0.
    latest_s: [AtomicU64; Reason::ALL.len()],
}

impl Refusals {
    pub(crate) fn count(&self, reason: Reason) {
        add(&self.counts[reason as usize], 1);
        self.latest_s[reason as usize].store(of_servers::now_ms() / 1000, Ordering::Relaxed);
    }

    pub(crate) fn by_reason(&self) -> BTreeMap<String, control::Refusals> {
        let mut all = BTreeMap::<_, control::Refusals>::new();
        for reason in Reason::ALL {
            let refusals = all.entry(reason.label().to_owned()).or_default();
            refusals.count = self.counts[reason as usize].load(Ordering::Relaxed);
            refusals.latest_s = self.latest_s[reason as usize].load(Ordering::Relaxed);
        }
        all
    }

    pub(crate) fn write_metrics(&self, text: &mut Text) {
        for (metric, values) in [(&SLAVE_REFUSALS, &self.counts), (&SLAVE_LAST_REFUSAL, &self.latest_s)] {
            for (reason, value) in Reason::ALL.into_iter().zip(values) {
                let labels = format!("{{reason=\"{}\"}}", reason.label());
                text.sample(metric, &labels, value.load(Ordering::Relaxed));
            }
        }
    }
}

/// Counts a connection until it is dropped.
pub(crate) struct ConnectionGuard<'a>(&'a AtomicU32);

impl ConnectionGuard<'_> {
    pub(crate) fn new(count: &AtomicU32) -> ConnectionGuard<'_> {
        count.fetch_add(1, Ordering::Relaxed);
        ConnectionGuard(count)
    }
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a connection against `connections_max` until it is dropped.
pub(crate) struct ConnectionPermit<'a>(&'a Mutex<usize>);

impl Drop for ConnectionPermit<'_> {
    fn drop(&mut self) {
        *self.0.lock() -= 1;
    }
}

pub(crate) fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

impl Traffic {
    /// Takes a permit for a new connection, or returns `None` if `max` connections hold one. Connections that
    /// were evicted from `logins` are about to close and do not count, so that a burst of unauthenticated
    /// connections cannot use up the permits.
    pub(crate) fn permit(&self, max: u32) -> Option<ConnectionPermit<'_>> {
        let mut permits = self.permits.lock();
        if !self.is_below(*permits, max) {
            return None;
        }
        *permits += 1;
        Some(ConnectionPermit(&self.permits))
    }

    /// Returns whether [`Self::permit`] would succeed now.
    pub(crate) fn has_room(&self, max: u32) -> bool {
        self.is_below(*self.permits.lock(), max)
    }

    fn is_below(&self, permits: usize, max: u32) -> bool {
        permits.saturating_sub(self.logins.evicted()) < max as usize
    }

    pub(crate) fn connection(&self) -> ConnectionGuard<'_> {
        add(&self.counters.total_connections, 1);
        ConnectionGuard::new(&self.connections)
    }

    pub(crate) fn connections(&self) -> u32 {
        self.connections.load(Ordering::Relaxed)
    }

    pub(crate) fn count_blocked(&self) -> ConnectionGuard<'_> {
        ConnectionGuard::new(&self.blocked)
    }

    pub(crate) fn blocked_count(&self) -> u32 {
        self.blocked.load(Ordering::Relaxed)
    }

    pub(crate) fn count_failure(&self, is_outcome_unknown: bool) {
        let TrafficCounters { errors, outcomes_unknown, .. } = &self.counters;
        add(if is_outcome_unknown { outcomes_unknown } else { errors }, 1);
    }
}

/// Adds up the counters of the same name.
pub(crate) fn sum_by_name(
    counters: impl IntoIterator<Item = (&'static str, u64)>,
) -> Vec<(&'static str, u64)> {
    let mut sums: Vec<(&'static str, u64)> = Vec::new();
    for (name, count) in counters {
        match sums.iter_mut().find(|(summed, _)| *summed == name) {
            Some((_, sum)) => *sum += count,
            None => sums.push((name, count)),
        }
    }
    sums
}

/// Writes the counters as Prometheus metrics, after adding up counters of the same name.
pub(crate) fn write_metrics(text: &mut Text, counters: Vec<(&'static str, u64)>) {
    for (name, sum) in sum_by_name(counters) {
        let full = match name {
            "total_connections" => "dkc_slave_connections_accepted_total".to_owned(),
            "total_items" => "dkc_slave_items_stored_total".to_owned(),
            name => format!("dkc_slave_{name}_total"),
        };
        text.counter(&full, &format!("Counted as {name} since the start, as in stats."), sum);
    }
}

/// The values of the counters at the last reset by a client, in display order. Empty before the first reset.
///
/// *Invariant:* the counters themselves never decrease. A reset affects only the numbers that the client's
/// own pair reports, and not the metrics, `status` or other pairs.
#[derive(Default)]
pub(crate) struct CounterBaseline(Mutex<Vec<u64>>);

impl CounterBaseline {
    pub(crate) fn set(&self, counted: &[(&'static str, u64)]) {
        *self.0.lock() = counted.iter().map(|(_, count)| *count).collect();
    }

    /// Subtracts the values at the last reset from `counted`.
    pub(crate) fn since(&self, mut counted: Vec<(&'static str, u64)>) -> Vec<(&'static str, u64)> {
        let before = self.0.lock();
        counted
            .iter_mut()
            .zip(&*before)
            .for_each(|((_, count), before)| *count = count.saturating_sub(*before));
        counted
    }
}

/// Returns the current value of every counter.
pub(crate) fn counts(counters: &dyn Counters) -> Vec<(&'static str, u64)> {
    let load = |(name, counter): (&'static str, &AtomicU64)| (name, counter.load(Ordering::Relaxed));
    counters.counters().into_iter().map(load).collect()
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn an_evicted_connection_does_not_count_against_the_limit() {
        let (traffic, source) = (Traffic::default(), IpAddr::from([10, 0, 0, 1]));
        let accept = || traffic.permit(3).map(|permit| (traffic.logins.begin_stranger(source, 1), permit));
        let burst: Vec<_> = (0..10).map(|_| accept().expect("only one of them counts")).collect();
        let served = [traffic.permit(3), traffic.permit(3), traffic.permit(3)];
        assert_eq!(served.iter().flatten().count(), 2);
        drop(burst);
        let again = [traffic.permit(3), traffic.permit(3)];
        assert_eq!(again.iter().flatten().count(), 1);
    }
}
