//! Checks when certificates expire, and whether anything prevents their automatic renewal.

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_cluster::certificate::ISSUER_RENEW_DAYS;

use super::{Finding, Grade, finding};
use crate::edit::counted;
use crate::facts::certificate_expiry::{days_left, describe_certificate};
use crate::facts::observed::{HostFacts, NodeView, ObservedState};
use crate::planning::CERTIFICATE_RENEW_DAYS;
use crate::reports::status::{JoinedSlave, joined_slaves};
use crate::reports::troubles::renew_command;
use crate::wanted::model::{Inventory, NodeName};

/// Grades a certificate by its remaining days. `None` means that no certificate could be read.
fn expiry_grade(days_left: Option<i64>) -> Grade {
    match days_left {
        Some(CERTIFICATE_RENEW_DAYS..) => Grade::Ok,
        Some(0..) => Grade::Warn,
        _ => Grade::Fail,
    }
}

/// Reports the expiry of each installed node's certificate. After expiry, the node cannot make new
/// connections.
pub(super) fn certificates(inventory: &Inventory, address: &HostAddress, facts: &HostFacts) -> Vec<Finding> {
    let installed: Vec<NodeName> =
        inventory.nodes_on(address).into_iter().filter(|node| facts.node(node).exists).collect();
    let renewals: Vec<Finding> =
        installed.iter().filter_map(|node| renewal_warning(address, node, &facts.node(node))).collect();
    let found = |node: NodeName| {
        let days = facts.node(&node).certificate_days;
        let (grade, text) = (expiry_grade(days), describe_certificate(days));
        let finding = finding(address, grade, "certificate", format!("{node}: {text}"));
        match grade {
            Grade::Ok => finding,
            _ => finding.advise(renew_command(&node, &facts.node(&node))),
        }
    };
    installed.into_iter().map(found).chain(renewals).collect()
}

/// Reports the certificate expiry of slaves that joined with a token and have not been adopted. Each finding
/// is attributed to the address from which the slave is connected.
pub fn joined(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    now_s: i64,
) -> Vec<Finding> {
    let found = |slave: JoinedSlave| {
        let address = slave.address.as_deref()?.parse().ok()?;
        let days = Some(days_left(slave.certificate_until_s?, now_s));
        let node = NodeName::Slave(cluster.clone(), slave.id);
        let (grade, text) = (expiry_grade(days), describe_certificate(days));
        let found = finding(&address, grade, "certificate", format!("{node}, not adopted: {text}"));
        Some(match grade {
            Grade::Ok => found,
            _ => found.advise(format!("see its log on {address}: a slave renews its certificate by itself; or adopt slave -n {cluster} --id {} --host {address}", slave.id)),
        })
    };
    joined_slaves(inventory, observed, cluster).into_iter().filter_map(found).collect()
}

/// Returns a warning if the node's certificate would not be renewed automatically.
fn renewal_warning(address: &HostAddress, node: &NodeName, view: &NodeView) -> Option<Finding> {
    let problem = view.status.as_ref().and_then(|status| status.certificate.as_ref()?.trouble.clone());
    let reason = match (problem, node.is_server(), view.issuer_days) {
        (Some(problem), ..) => format!("its certificate was not renewed: {problem}"),
        (None, true, None) => "it has no issuer, so only deploy renews certificates".into(),
        (None, true, Some(days)) if days < ISSUER_RENEW_DAYS => {
            format!(
                "its issuer expires in {}; certificates cannot be renewed after that",
                counted(days, "day")
            )
        }
        _ => return None,
    };
    let name = node.cluster();
    let renew = renew_command(node, view);
    let advice = format!("{renew}; if an earlier release created the authority: tls rotate -n {name} --ca");
    Some(finding(address, Grade::Warn, "certificate", format!("{node}: {reason}")).advise(advice))
}
