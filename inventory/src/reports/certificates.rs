//! Lists the certificates of a cluster's authority, servers and slaves as table rows. A row shows the
//! certificate file on the host, with a notice if the running node uses a different certificate.

use dkc_base::ids::{ClusterName, NodeUuid};
use serde::Serialize;

use crate::facts::certificate_expiry::days_left;
use crate::facts::enrolled::{UnknownSlave, unknown_slaves};
use crate::facts::observed::{CertificateView, HostView, NodeView, ObservedState};
use crate::reports::status::{JoinedSlave, joined_slaves};
use crate::wanted::model::{Inventory, NodeName};

/// One certificate in the list. Optional fields are `None` if the certificate could not be read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct CertificateRow {
    /// The owner: a node name such as `c0-0`, the UUID of an unknown slave, or `authority`.
    pub holder: String,
    /// The owner's role: `authority`, `server` or `slave`.
    pub role: &'static str,
    /// The host that stores the certificate. It is `None` for the authority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The start of the validity period, in seconds since the Unix epoch.
    pub from_s: Option<i64>,
    /// The expiry time, in seconds since the Unix epoch.
    pub until_s: Option<i64>,
    /// Whole days until expiry. The number is negative once the certificate has expired.
    pub days_left: Option<i64>,
    /// The signer of the certificate: `authority`, or a server.
    pub issuer: Option<String>,
    /// The SHA-256 of the certificate, in hex.
    pub fingerprint: Option<String>,
    /// The serial number, in hex.
    pub serial: Option<String>,
    /// Days until a server's issuer (its intermediate signing certificate) expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer_days_left: Option<i64>,
    /// The namespaces that a slave may access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<String>,
    /// The addresses at which applications may reach a slave over TLS.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// A remark for the operator, such as `revoked` or `not installed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
    /// Whether the host failed to answer.
    #[serde(skip)]
    pub is_silent: bool,
}

/// Returns the rows for a cluster, in this order:
///
/// 1. the authority,
/// 2. the registered servers and slaves, in inventory order,
/// 3. slaves that joined with a token and have not been adopted,
/// 4. connected slaves that are neither registered nor enrolled with a token.
pub fn rows(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    authority: Option<&CertificateView>,
    now_s: i64,
) -> Vec<CertificateRow> {
    let mut own = empty_row("authority".into(), "authority");
    match authority {
        Some(found) => fill_row(&mut own, found, now_s),
        None => own.notice = Some("not on this machine: certificates cannot be issued here".into()),
    }
    let nodes = inventory.nodes_of(cluster);
    let revoked = |uuid: Option<NodeUuid>| {
        let servers = nodes.iter().filter_map(|node| observed.node(node)?.meta.as_deref().cloned());
        uuid.is_some_and(|uuid| servers.into_iter().any(|meta| meta.revoked.contains_key(&uuid)))
    };
    let row_of = |node: &NodeName| {
        let mut row = row(inventory, observed, node, now_s);
        if revoked(inventory.uuid_of(node)) {
            row.notice = Some("revoked".into());
        }
        row
    };
    let joined = joined_slaves(inventory, observed, cluster)
        .into_iter()
        .map(|slave| joined_row(slave, cluster, now_s));
    let unknown =
        unknown_slaves(inventory, observed, cluster).into_iter().map(|slave| unknown_row(slave, now_s));
    std::iter::once(own).chain(nodes.iter().map(row_of)).chain(joined).chain(unknown).collect()
}

fn unknown_row(slave: UnknownSlave, now_s: i64) -> CertificateRow {
    let mut row = empty_row(slave.node_uuid.to_string(), "slave");
    row.notice = Some(slave.notice());
    row.until_s = slave.certificate_until_s;
    row.days_left = slave.certificate_until_s.map(|until_s| days_left(until_s, now_s));
    row.host = Some(slave.address);
    row
}

/// Builds the row of a slave that joined with a token. The shell cannot log in to that slave's host, so the
/// data comes from the servers.
fn joined_row(slave: JoinedSlave, cluster: &ClusterName, now_s: i64) -> CertificateRow {
    let mut row = empty_row(NodeName::Slave(cluster.clone(), slave.id).to_string(), "slave");
    row.until_s = slave.certificate_until_s;
    row.days_left = slave.certificate_until_s.map(|until_s| days_left(until_s, now_s));
    row.namespaces = slave.namespaces.iter().map(|namespace| namespace.to_string()).collect();
    row.notice = Some(match &slave.address {
        Some(_) => "joined with a token, not adopted".into(),
        None => "joined with a token, not adopted; not connected".into(),
    });
    row.host = slave.address;
    row
}

fn row(inventory: &Inventory, observed: &ObservedState, node: &NodeName, now_s: i64) -> CertificateRow {
    let mut row = empty_row(node.to_string(), if node.is_server() { "server" } else { "slave" });
    let host = inventory.host_of(node);
    row.host = host.as_ref().map(|host| host.to_string());
    if let Some(HostView::Silent { message, .. }) = host.and_then(|host| observed.hosts.get(&host)) {
        (row.notice, row.is_silent) = (Some(message.clone()), true);
        return row;
    }
    let Some(view) = observed.node(node).filter(|view| view.exists) else {
        row.notice = Some("not installed".into());
        return row;
    };
    row.issuer_days_left = view.issuer_days;
    match &view.certificate {
        Some(found) => {
            fill_row(&mut row, found, now_s);
            row.issuer = Some(issuer_name(inventory, node.cluster(), found.issuer));
            row.notice = renewal_notice(view, found);
        }
        None => row.notice = Some("no readable certificate".into()),
    }
    row
}

/// Returns a notice if the running node failed to renew its certificate, or uses a different certificate than
/// the one in `file`.
fn renewal_notice(view: &NodeView, file: &CertificateView) -> Option<String> {
    let in_use = view.status.as_ref()?.certificate.as_ref()?;
    match &in_use.trouble {
        Some(problem) => Some(format!("not renewed: {problem}")),
        None if in_use.serial != file.serial => {
            Some("the running node still uses another certificate".into())
        }
        None => None,
    }
}

fn issuer_name(inventory: &Inventory, cluster: &ClusterName, issuer: Option<NodeUuid>) -> String {
    let Some(issuer) = issuer else { return "authority".into() };
    let servers = inventory.servers_of(cluster);
    let server = servers.iter().find(|node| inventory.uuid_of(node) == Some(issuer));
    server.map_or_else(|| issuer.to_string(), |node| node.to_string())
}

fn fill_row(row: &mut CertificateRow, found: &CertificateView, now_s: i64) {
    (row.from_s, row.until_s) = (Some(found.from_s), Some(found.until_s));
    row.days_left = Some(days_left(found.until_s, now_s));
    row.fingerprint = Some(found.fingerprint.clone());
    row.serial = Some(found.serial.clone());
    row.namespaces = found.namespaces.iter().flatten().map(|namespace| namespace.to_string()).collect();
    row.addresses = found.addresses.iter().map(|address| address.to_string()).collect();
}

fn empty_row(holder: String, role: &'static str) -> CertificateRow {
    CertificateRow { holder, role, ..CertificateRow::default() }
}
