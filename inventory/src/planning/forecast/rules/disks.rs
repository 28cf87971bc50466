//! Judges the space that a plan takes on each host: for programs, new nodes, and the data that servers
//! receive.

use std::collections::BTreeMap;

use dkc_base::ids::HostAddress;

use super::{RuleInputs, Verdict};
use crate::facts::ring_facts::amount;
use crate::facts::situation::DiskSpace;
use crate::planning::Refusal;

pub(super) fn check(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let mut too_small: BTreeMap<HostAddress, DiskSpace> = BTreeMap::new();
    for (node, space) in &case.timeline.after.assessment.short_of_room {
        let before = case.timeline.before.short_of_room.get(node);
        let Some(host) = case.inventory.host_of(node) else { continue };
        if let Some(left_bytes) = space.left_if_low().filter(|_| before.is_none()) {
            verdict
                .impact
                .push(format!("the disk of {node} then has room for only {} more", amount(left_bytes)));
        }
        // A server that already refuses writes may still get another program, but no more data.
        let is_no_worse = before.is_some_and(|before| {
            before.left_bytes().is_none()
                && space.used_bytes <= space.free_bytes
                && space.stored_bytes <= before.stored_bytes
        });
        if space.left_bytes().is_none() && !is_no_worse {
            let most = too_small.entry(host).or_insert(*space);
            *most = std::cmp::max_by_key(*most, *space, DiskSpace::needed_bytes);
        }
    }
    for (host, space) in too_small {
        let root = case.observed.facts(&host).map_or("", |facts| &facts.root);
        verdict.refusals.push(Refusal::disk_space(&host, root, space.free_bytes, space.needed_bytes()));
    }
}
