//! Counts the calls and latencies of each command, for `INFO commandstats` and `LATENCY HISTOGRAM`.

use dkc_base::ordering::Order;

/// The number of histogram buckets. Bucket `n` counts the latencies above the previous bucket's bound and up
/// to 2^n microseconds. The last one, whose bound is 134 seconds, also counts all longer latencies.
const BUCKETS: usize = 28;

/// Returns whether two command names are equal. It compares their addresses first, which is faster and nearly
/// always enough for equal names, because they are the same constant.
#[inline]
pub(super) fn is_same_name(one: &str, other: &str) -> bool {
    std::ptr::eq(one, other) || one == other
}

/// The totals of one command.
#[derive(Debug, Clone)]
pub(crate) struct CommandTime {
    pub name: &'static str,
    pub calls: u64,
    pub total_us: u64,
    buckets: [u64; BUCKETS],
}

impl CommandTime {
    /// Returns the upper bound in microseconds and the cumulative count of each bucket that is not empty.
    pub(crate) fn histogram(&self) -> Vec<(u64, u64)> {
        let mut sum = 0;
        let used = self.buckets.iter().enumerate().filter(|(_, count)| **count > 0);
        used.map(|(bucket, count)| {
            sum += count;
            (1 << bucket, sum)
        })
        .collect()
    }
}

/// The totals of all commands that were called. Lookups search the list from the front, so frequent commands
/// are gradually moved there.
#[derive(Default)]
pub(crate) struct CommandTimes(Vec<CommandTime>);

impl CommandTimes {
    fn entry(&mut self, name: &'static str) -> &mut CommandTime {
        let mut at = self.0.iter().position(|known| is_same_name(known.name, name)).unwrap_or_else(|| {
            self.0.push(CommandTime { name, calls: 0, total_us: 0, buckets: [0; BUCKETS] });
            self.0.len() - 1
        });
        if at > 0 && self.0[at - 1].calls < self.0[at].calls / 2 {
            self.0.swap(at - 1, at);
            at -= 1;
        }
        &mut self.0[at]
    }

    pub(super) fn count_calls(&mut self, name: &'static str, count: u64) {
        self.entry(name).calls += count;
    }

    /// Records `count` calls that each took `elapsed_us`. It ignores an empty name, which stands for a
    /// request such as an invalid command. Only [`Self::count_calls`] raises `calls`.
    pub(super) fn record(&mut self, name: &'static str, elapsed_us: u64, count: u64) {
        if name.is_empty() {
            return;
        }
        let entry = self.entry(name);
        entry.total_us += elapsed_us * count;
        entry.buckets[(elapsed_us.next_power_of_two().ilog2() as usize).min(BUCKETS - 1)] += count;
    }

    /// Returns the commands that were called, sorted by name.
    pub(crate) fn sorted(&self) -> Vec<CommandTime> {
        let mut all: Vec<CommandTime> = self.0.iter().filter(|time| time.calls > 0).cloned().collect();
        all.order_by_key(|time| time.name);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_histogram_is_cumulative_and_its_bounds_are_inclusive() {
        let mut times = CommandTimes::default();
        times.count_calls("get", 5);
        for elapsed_us in [0, 1, 4, 5, u64::from(u32::MAX)] {
            times.record("get", elapsed_us, 1);
        }
        assert_eq!(times.sorted()[0].histogram(), [(1, 2), (4, 3), (8, 4), (1 << 27, 5)]);
    }
}
