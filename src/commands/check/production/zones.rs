//! Judges whether the present placement of the replicas survives the loss of a host or a zone.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_base::text::{count, join};
use dkc_inventory::model::Inventory;
use dkc_inventory::ring_facts::RingFacts;

use super::item::Item;

#[derive(Debug, Default)]
pub(crate) struct Placement {
    replicas: u32,
    zones: usize,
    /// The hosts whose loss would leave a Raft group without a quorum.
    critical_hosts: BTreeSet<HostAddress>,
    critical_zones: BTreeSet<String>,
    has_host_without_zone: bool,
    has_unapplied_zones: bool,
    /// Whether the checks of the hosts found that some are one machine.
    shares_machine: bool,
}

impl Placement {
    pub(crate) fn of(inventory: &Inventory, facts: &RingFacts<'_>, shares_machine: bool) -> Placement {
        let nodes = &facts.view.ring.nodes;
        Placement {
            replicas: facts.view.ring.replicas,
            zones: nodes.iter().filter_map(|node| node.zone.as_ref()).gather::<BTreeSet<_>>().len(),
            critical_hosts: facts.critical_domains(|node| Some(node.address.host.clone())),
            critical_zones: facts.critical_domains(|node| node.zone.clone()),
            has_host_without_zone: nodes.iter().any(|node| node.zone.is_none()),
            has_unapplied_zones: nodes
                .iter()
                .any(|node| inventory.host(&node.address.host).is_some_and(|host| host.zone != node.zone)),
            shares_machine,
        }
    }
}

pub(crate) fn judge(name: &ClusterName, placement: &Placement) -> Item {
    let Placement { replicas, zones, critical_hosts, critical_zones, .. } = placement;
    let apply = format!("apply config -c {name}");
    let three_replicas = format!("modify cluster -n {name} --replicas 3, then {apply}");
    if *replicas < 3 {
        Item::fail(
            format!("with {}, it does not survive the loss of a server", count(*replicas, "replica")),
            three_replicas,
        )
    } else if placement.has_unapplied_zones {
        Item::fail("the replicas are not placed by the zones in the inventory", apply)
    } else if let Some(host) = critical_hosts.first() {
        Item::fail(
            format!("does not survive the loss of host {host}"),
            format!("add a server on another host: grow -n {name} HOST"),
        )
    } else if !critical_zones.is_empty() {
        let advice = match (*zones, *replicas) {
            (3, 4) => three_replicas,
            _ => format!("add a server in another zone: grow -n {name} HOST --zone ZONE"),
        };
        Item::fail(format!("does not survive the loss of zone {}", join(critical_zones, " or ")), advice)
    } else if placement.shares_machine {
        Item::warn(
            "some of its hosts seem to be one machine, and would fail together",
            format!("add servers on other machines: grow -n {name} HOST"),
        )
    } else if placement.has_host_without_zone {
        Item::unknown(
            "which hosts fail together, because some have no zone",
            format!("name each host's rack or zone: modify host --zone ZONE HOST, then {apply}"),
        )
    } else {
        Item::ok(format!("survives the loss of any one of its {zones} zones"))
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::check::Grade;

    use super::*;

    #[test]
    fn only_a_placement_that_survives_each_named_zone_passes() {
        let good = || Placement { replicas: 3, zones: 3, ..Placement::default() };
        let uneven = || Placement { critical_zones: ["a".to_owned()].into(), ..good() };
        for (placement, grade, text) in [
            (good(), Grade::Ok, "3 zones"),
            (Placement { replicas: 2, ..good() }, Grade::Fail, "--replicas 3"),
            (Placement { has_unapplied_zones: true, ..good() }, Grade::Fail, "not placed"),
            (Placement { critical_hosts: ["h1".parse().unwrap()].into(), ..good() }, Grade::Fail, "host h1"),
            (Placement { zones: 2, ..uneven() }, Grade::Fail, "another zone"),
            (Placement { replicas: 4, ..uneven() }, Grade::Fail, "--replicas 3"),
            (Placement { shares_machine: true, ..good() }, Grade::Warn, "one machine"),
            (Placement { has_host_without_zone: true, ..good() }, Grade::Warn, "cannot know"),
        ] {
            judge(&"c0".parse().unwrap(), &placement).assert(grade, text);
        }
    }
}
