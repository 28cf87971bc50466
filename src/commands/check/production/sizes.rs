//! Judges a server's disk and memory by the manual's rules, for the data that it has today.

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_cluster::config::sizing::HostSize;
use dkc_cluster::control::StateSize;
use dkc_inventory::model::Inventory;
use dkc_inventory::sizing;

use super::item::Item;
use crate::ui::numbers::bytes;

/// The room that the manual recommends for the replication log and the reserve.
const SPARE_BYTES: u64 = 10_000_000_000;

pub(crate) fn disk(name: &ClusterName, state: &StateSize, free_bytes: u64) -> Item {
    let room = state.disk_bytes.saturating_add(free_bytes);
    let recommended = state.live_bytes.saturating_mul(3).saturating_add(SPARE_BYTES);
    if room >= recommended {
        return Item::ok("the disk has room for three times today's data, plus 10 GB");
    }
    let what =
        format!("the disk has {} for the server, which should have {}", bytes(room), bytes(recommended));
    let grow = format!("enlarge the disk, or spread the data: grow -n {name} HOST");
    // Files reach twice the size of their live data before they are compacted.
    if room < state.live_bytes.saturating_mul(2).saturating_add(state.reserve_bytes) {
        Item::fail(what, grow)
    } else {
        Item::warn(what, "on each host, enlarge the disk or free some of its space")
    }
}

pub(crate) fn memory(
    inventory: &Inventory,
    name: &ClusterName,
    host: &HostAddress,
    size: Option<HostSize>,
) -> Item {
    match size.map(|size| sizing::small_host(inventory, name, host, size)) {
        Some(Some(found)) => Item::fail(found.what, found.advice.unwrap_or_default()),
        Some(None) => Item::ok("memory_bytes suits the host's memory"),
        None => Item::unknown(
            "whether memory_bytes fits, because the host was not measured",
            format!("compare it with a quarter of the host's memory: show config -c {name}"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::check::Grade;

    use super::*;

    #[test]
    fn a_disk_fails_if_overwriting_the_data_could_fill_it() {
        let gb = 1_000_000_000;
        let state = StateSize { live_bytes: 10 * gb, disk_bytes: 12 * gb, reserve_bytes: gb };
        for (free, grade) in [(28, Grade::Ok), (27, Grade::Warn), (9, Grade::Warn), (8, Grade::Fail)] {
            disk(&"c0".parse().unwrap(), &state, free * gb).assert(grade, "the disk has");
        }
    }

    #[test]
    fn the_memory_of_an_unmeasured_host_does_not_pass() {
        memory(&Inventory::empty(), &"c0".parse().unwrap(), &"h1".parse().unwrap(), None)
            .assert(Grade::Warn, "cannot know");
    }
}
