//! Decides whether a tablet is busy enough to be split.
//!
//! A split helps only if two servers can then share the load. The tablet must therefore carry more than an
//! average server's load, and both halves must carry part of it. A single hot key does not cause a split.

/// A tablet's load must exceed this percentage of an average server's load.
const SHARE_MIN_PERCENT: u64 = 150;
/// The quieter half must carry at least this percentage of the tablet's load.
const QUIETER_HALF_MIN_PERCENT: u64 = 25;
/// Splits by load stop at this many tablets per server, because every tablet adds Raft rounds.
const TABLETS_PER_SERVER_MAX: usize = 8;

/// The load of a tablet, measured separately for each half of its slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TabletLoad {
    /// Operations per second on the lower half of the slots.
    pub lower_per_s: u64,
    /// Operations per second on the upper half of the slots.
    pub upper_per_s: u64,
}

impl TabletLoad {
    /// Returns the operations per second on the whole tablet.
    pub fn per_s(&self) -> u64 {
        self.lower_per_s + self.upper_per_s
    }
}

/// The load and size of the whole cluster, against which a tablet's load is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterLoad {
    /// Operations per second on all tablets together.
    pub per_s: u64,
    /// The number of servers that are in service and not leaving.
    pub servers: usize,
    /// The number of tablets in the ring map.
    pub tablets: usize,
}

/// Returns whether the tablet should be split because of its load.
///
/// `from_per_s` is the minimum load in operations per second. A value of 0 disables splits by load.
pub fn is_worth_a_split(tablet: TabletLoad, cluster: ClusterLoad, from_per_s: u64) -> bool {
    let ClusterLoad { per_s, servers, tablets } = cluster;
    let quieter_per_s = tablet.lower_per_s.min(tablet.upper_per_s);
    let is_busy = from_per_s > 0 && tablet.per_s() >= from_per_s;
    let is_above_share = tablet.per_s() * 100 * servers as u64 > per_s * SHARE_MIN_PERCENT;
    let is_spread = quieter_per_s * 100 >= tablet.per_s() * QUIETER_HALF_MIN_PERCENT;
    is_busy && servers > 1 && is_above_share && is_spread && tablets < servers * TABLETS_PER_SERVER_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(lower_per_s: u64, upper_per_s: u64, cluster: (u64, usize, usize), want: bool) {
        let tablet = TabletLoad { lower_per_s, upper_per_s };
        let (per_s, servers, tablets) = cluster;
        let cluster = ClusterLoad { per_s, servers, tablets };
        assert_eq!(is_worth_a_split(tablet, cluster, 2_000), want, "{tablet:?} of {cluster:?}");
    }

    #[test]
    fn a_tablet_splits_if_its_load_is_well_above_average_and_spread_over_both_halves() {
        check(4_000, 4_000, (10_000, 3, 3), true);
        // The load is already even, so no server could take over a half.
        check(4_000, 4_000, (24_000, 3, 3), false);
        // Just above and exactly at 1.5 times an average server's load.
        check(2_501, 2_500, (10_000, 3, 3), true);
        check(2_500, 2_500, (10_000, 3, 3), false);
    }

    #[test]
    fn a_hot_key_a_quiet_tablet_or_a_single_server_causes_no_split() {
        check(7_900, 100, (10_000, 3, 3), false);
        check(100, 7_900, (10_000, 3, 3), false);
        check(6_000, 2_000, (10_000, 3, 3), true);
        check(6_001, 1_999, (10_000, 3, 3), false);
        check(1_000, 999, (1_999, 3, 3), false);
        check(1_000, 1_000, (2_000, 3, 3), true);
        check(4_000, 4_000, (8_000, 1, 3), false);
    }

    #[test]
    fn load_splits_are_bounded_and_can_be_turned_off() {
        check(4_000, 4_000, (10_000, 3, 23), true);
        check(4_000, 4_000, (10_000, 3, 24), false);
        let tablet = TabletLoad { lower_per_s: 4_000, upper_per_s: 4_000 };
        assert!(!is_worth_a_split(tablet, ClusterLoad { per_s: 8_000, servers: 3, tablets: 3 }, 0));
    }
}
