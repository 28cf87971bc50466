//! Shows how far the servers' compaction is behind.

use std::collections::BTreeMap;

use dkc_base::ordering::Gather;
use dkc_inventory::model::NodeName;
use dkc_inventory::troubles::Details;

use crate::ui::numbers;

/// The summary of `status` leaves out a smaller debt, which ordinary writes cause.
const DEBT_SHOWN_MIN_BYTES: u64 = 1 << 30;

/// Returns the bytes that compaction still has to rewrite on each server.
pub(crate) fn debts(details: &Details) -> BTreeMap<NodeName, u64> {
    details.figures.iter().filter_map(|(node, it)| Some((node.clone(), it.compaction_debt_bytes?))).gather()
}

/// Returns the summary's line about the cluster's largest debt, if that is significant.
pub(crate) fn debt_line(debts: &BTreeMap<NodeName, u64>, cluster: &str) -> Option<String> {
    let of_cluster = debts.iter().filter(|(node, _)| node.cluster().as_str() == cluster);
    let (node, &bytes) = of_cluster.max_by_key(|(_, bytes)| **bytes)?;
    (bytes >= DEBT_SHOWN_MIN_BYTES)
        .then(|| format!("largest compaction debt: {} on {node}", numbers::bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_names_the_largest_debt_if_it_is_significant() {
        let debts: BTreeMap<NodeName, u64> =
            [("c0-0", 1_u64 << 30), ("c0-1", 300 << 30), ("c1-0", 1023 << 20)]
                .into_iter()
                .map(|(node, bytes)| (node.parse().unwrap(), bytes))
                .collect();
        assert_eq!(debt_line(&debts, "c0").as_deref(), Some("largest compaction debt: 300 GiB on c0-1"));
        assert_eq!(debt_line(&debts, "c1"), None);
    }
}
