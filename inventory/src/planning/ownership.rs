//! Checks that a directory belongs to the expected node, and that a server has not lost the data it once
//! held.

use dkc_base::ids::{HostAddress, NodeUuid};

use super::Refusal;
use super::steps::ObservedNode;
use crate::facts::hidden::{BlankDirectory, HiddenNode};
use crate::facts::observed::{NodeView, ObservedState};
use crate::facts::system_user::has_unknown_owner;
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;
use crate::wording::remedy::{Advice, Remedy};

/// Refuses a directory that is unreadable, was not created by dkc, or belongs to another node.
pub(crate) fn ownership_refusal(
    host: &HostAddress,
    dir: &str,
    view: &NodeView,
    uuid: NodeUuid,
) -> Option<Refusal> {
    match (view.exists, view.marker, view.identity) {
        (true, marker, _)
            if has_unknown_owner(view) && !view.is_running() && marker.is_none_or(|it| it == uuid) =>
        {
            let what = format!("{host}: {dir} belongs to a user of another host");
            let advice = format!("deploy {host}     (takes the files over, if the login may use sudo)");
            Some(Refusal::new(error_ids::CLOSED_NODE, what).advise([advice]))
        }
        // An empty directory without a marker is accepted. A deploy leaves one behind if it is killed right
        // after creating it.
        (true, ..) if view.is_closed => Some(refuse_unreadable_node(host, dir, view)),
        (true, None, _) if view.is_torn_directory_of(uuid) => None,
        (true, None, _) if !view.looks_empty() => {
            let what = format!("{host}: {dir} contains files but no dkc marker");
            Some(Refusal::new(error_ids::UNMARKED_NODE, what).offer([move_away_advice(host, dir)]))
        }
        (true, Some(marker), _) if marker != uuid => Some(refuse_foreign_node(host, dir, marker)),
        (_, _, Some(identity)) if identity != uuid => Some(refuse_foreign_data(host, dir, identity)),
        _ => None,
    }
}

/// Returns whether a server that may have voted has no data. If it restarted empty, it could undo
/// acknowledged writes.
pub(super) fn has_lost_data(inventory: &Inventory, node: &NodeName, view: &NodeView) -> bool {
    let (NodeName::Server(cluster, number), None) = (node, view.identity) else { return false };
    let server = inventory.server(cluster, *number);
    inventory.is_bootstrapped(cluster)
        && server.is_some_and(|server| server.is_founder || server.deployed.is_some())
}

impl Refusal {
    /// Refuses a node that answers, although its data was not found.
    pub(super) fn hidden(
        inventory: &Inventory,
        observed: &ObservedState,
        node: &NodeName,
    ) -> Option<Refusal> {
        let hidden = HiddenNode::find(inventory, observed, node)?;
        let message = format!("{}: {} {}", hidden.host, node.spoken(), hidden.message());
        let status = format!("status cluster -n {}", node.cluster());
        Some(
            Refusal::new(error_ids::HIDDEN_NODE, message).advise(hidden.advice().into_iter().chain([status])),
        )
    }

    /// Refuses a server whose data may be on a disk that is covered or not mounted.
    pub(super) fn blank(inventory: &Inventory, observed: &ObservedState, node: &NodeName) -> Option<Refusal> {
        let blank = BlankDirectory::find(inventory, observed, node)?;
        let message = format!("{}: {} {}", blank.host, node.spoken(), blank.message());
        let status = format!("status cluster -n {}", node.cluster());
        Some(Refusal::new(error_ids::LOST_DATA, message).advise(blank.advice().into_iter().chain([status])))
    }

    /// Refuses a server whose data was not found.
    pub(super) fn lost_data(inventory: &Inventory, place: &ObservedNode<'_>) -> Refusal {
        let (host, node) = (&place.host, &place.node);
        let hidden = Refusal::hidden(inventory, place.observed, node);
        if let Some(refusal) = hidden.or_else(|| Refusal::blank(inventory, place.observed, node)) {
            return refusal;
        }
        let advice = match node {
            NodeName::Server(cluster, number) => vec![
                Remedy::Repeat.described(format!(
                    "restore its newest data (is a disk not mounted on {host}?), then run the command again"
                )),
                format!("or, if it is lost: rescue -n {cluster} --no {number}").into(),
            ],
            NodeName::Slave(..) => vec!["deploy".into()],
        };
        Refusal::new(error_ids::LOST_DATA, format!("{host}: {} has lost its data", node.spoken()))
            .because("it has voted before; restarted empty, it could undo acknowledged writes")
            .offer(advice)
    }

    /// Refuses a server whose daemon has detected that its data was restored from an old disk image.
    pub(crate) fn rolled_back(host: &HostAddress, node: &NodeName, view: &NodeView) -> Option<Refusal> {
        let (NodeName::Server(cluster, number), Some(message)) = (node, &view.put_back) else { return None };
        let reason = "it has lost writes that it acknowledged, so it must not vote or acknowledge new ones";
        Some(Refusal::new(error_ids::PUT_BACK, format!("{host}: {message}")).because(reason).advise([
            format!("rescue -n {cluster} --no {number}"),
            format!("or, on another host: replace -n {cluster} --no {number} --address HOST:PORT"),
            "if every server was restored from an older copy: explain DKC-E0470".into(),
        ]))
    }

    /// Refuses a server whose daemon cannot read its data.
    pub(crate) fn refuse_damaged(host: &HostAddress, node: &NodeName, view: &NodeView) -> Option<Refusal> {
        let (NodeName::Server(cluster, number), Some(message)) = (node, &view.damaged) else { return None };
        Some(Refusal::new(error_ids::DAMAGED, format!("{host}: {message}")).advise([
            format!("rescue -n {cluster} --no {number}"),
            format!("or, on another host: replace -n {cluster} --no {number} --address HOST:PORT"),
        ]))
    }
}

fn refuse_unreadable_node(host: &HostAddress, dir: &str, view: &NodeView) -> Refusal {
    let owner = view.owner.as_deref().unwrap_or_default();
    let what = format!("{host}: the login user cannot read {dir}, which belongs to {owner}");
    Refusal::new(error_ids::CLOSED_NODE, what).advise([
        format!("modify host --user USER {host}, with the user who deployed it"),
        format!("or, on {host}: add the user to the group that {dir} belongs to"),
        format!("if its files got another owner by mistake: give them back with chown -R on {host}"),
    ])
}

fn move_away_advice(host: &HostAddress, dir: &str) -> Advice {
    Remedy::Repeat.described(format!(
        "inspect {dir} on {host}; move it away if it is not needed, then run the command again"
    ))
}

pub(super) fn refuse_foreign_node(host: &HostAddress, dir: &str, marker: NodeUuid) -> Refusal {
    Refusal::new(error_ids::FOREIGN_NODE, format!("{host}: {dir} belongs to another node ({marker})"))
        .because("a data directory always belongs to the same node")
        .offer([move_away_advice(host, dir)])
}

fn refuse_foreign_data(host: &HostAddress, dir: &str, identity: NodeUuid) -> Refusal {
    Refusal::new(
        error_ids::FOREIGN_DATA,
        format!("{host}: the data in {dir} belongs to another node ({identity})"),
    )
    .because("a data directory always belongs to the same node")
    .advise([format!("inspect {dir}/data on {host}; dkc does not overwrite it")])
}
