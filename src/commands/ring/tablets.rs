//! Shows where data is: the table of all tablets, and the tablets of given keys.

use dkc_base::ids::{ClusterName, MemberNo, Namespace, NodeId, TabletId};
use dkc_base::ordering::Order;
use dkc_base::text::in_one_line;
use dkc_cluster::ring::{TabletPlace, slot_of};
use dkc_inventory::ring_facts::RingFacts;
use serde::Serialize;

use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::ui::{Format, Listing, numbers};

#[derive(Serialize)]
struct Tablet {
    tablet: TabletId,
    first_slot: u16,
    last_slot: u16,
    /// The leader's number. It is `None` if no server that answered leads the tablet.
    leader: Option<MemberNo>,
    leader_address: Option<String>,
    replicas: Vec<MemberNo>,
    records: Option<u64>,
    bytes: Option<u64>,
}

#[derive(Serialize)]
struct Location<'a> {
    key: &'a str,
    namespace: &'a Namespace,
    slot: u16,
    #[serde(flatten)]
    tablet: Tablet,
}

impl Tablet {
    fn new(ring: &RingFacts<'_>, place: &TabletPlace) -> Tablet {
        let led = ring.statuses.iter().filter_map(|status| {
            let own = status.tablets.iter().find(|held| held.tablet == place.tablet)?;
            (own.leader == Some(status.node_id)).then_some((status, own))
        });
        // A leader that was cut off may not know of its successor.
        let led = led.max_by_key(|(_, own)| own.term);
        let number = |id: &NodeId| ring.view.ring.node(*id).map(|node| node.number);
        let mut replicas: Vec<MemberNo> = place.voters.iter().filter_map(number).collect();
        replicas.order();
        Tablet {
            tablet: place.tablet,
            first_slot: place.first_slot.0,
            last_slot: place.last_slot.0,
            leader: led.map(|(status, _)| status.number),
            leader_address: led.map(|(status, _)| status.address.to_string()),
            replicas,
            records: led.map(|(_, own)| own.records),
            bytes: led.map(|(_, own)| own.bytes),
        }
    }

    /// Returns the cells for the leader and the replicas.
    fn server_cells(&self) -> [String; 2] {
        let leader = self.leader.zip(self.leader_address.as_ref());
        let replicas: Vec<String> = self.replicas.iter().map(|number| format!("No.{number}")).collect();
        [
            leader.map_or("none".into(), |(number, address)| format!("No.{number} {address}")),
            replicas.join(" "),
        ]
    }
}

/// Asks the servers, and shows the listing that `list` makes of their answers.
async fn show(
    session: &mut Session,
    cluster: &ClusterName,
    list: impl FnOnce(&RingFacts<'_>) -> Listing,
) -> Result<(), CommandError> {
    let (inventory, observed) = operation::observe_cluster(session, "ring", cluster).await?;
    let ring = RingFacts::of(&inventory, &observed, cluster).ok_or_else(|| {
        CommandError::new(&codes::NO_SERVER, format!("no server of {cluster} answers"))
            .next(format!("status -n {cluster}"))
    })?;
    session.ui.set_paging(session.is_interactive);
    session.show(Format::Table, &list(&ring));
    Ok(())
}

/// Lists the tablets that have a replica on one of the servers, or all tablets if `members` is empty.
pub(crate) async fn list(
    session: &mut Session,
    cluster: &ClusterName,
    members: &[MemberNo],
) -> Result<(), CommandError> {
    show(session, cluster, |ring| {
        let mut listing = Listing::new(&["tablet", "slots", "leader", "replicas", "records", "size"]);
        let all = ring.view.ring.tablets.iter().map(|place| Tablet::new(ring, place));
        for tablet in all
            .filter(|item| members.is_empty() || members.iter().any(|number| item.replicas.contains(number)))
        {
            let mut row =
                vec![tablet.tablet.to_string(), format!("{}-{}", tablet.first_slot, tablet.last_slot)];
            row.extend(tablet.server_cells());
            row.extend(
                [tablet.records.map(|item| item.to_string()), tablet.bytes.map(numbers::bytes)]
                    .map(Option::unwrap_or_default),
            );
            listing.push(row, tablet);
        }
        listing
    })
    .await
}

/// Lists the servers that hold each key, whether or not the key exists.
pub(crate) async fn locate(
    session: &mut Session,
    cluster: &ClusterName,
    namespace: &Namespace,
    keys: &[String],
) -> Result<(), CommandError> {
    show(session, cluster, |ring| {
        let mut listing = Listing::new(&["key", "slot", "tablet", "leader", "replicas"]);
        for key in keys {
            let slot = slot_of(namespace, key.as_bytes());
            let tablet = Tablet::new(ring, ring.view.ring.place_of_slot(slot));
            let mut row = vec![in_one_line(key.as_bytes()), slot.0.to_string(), tablet.tablet.to_string()];
            row.extend(tablet.server_cells());
            listing.push(row, Location { key, namespace, slot: slot.0, tablet });
        }
        listing
    })
    .await
}
