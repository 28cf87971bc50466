//! Decides which nodes need a new certificate, and whether their certificate authority is available.
//!
//! *Invariant:* only a plan step creates an authority, and only if there is none. For a bootstrapped cluster,
//! only `tls rotate --ca` does so, because the nodes of that cluster trust only the lost authority.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dkc_base::ids::{ClusterName, HostAddress, NodeUuid};
use dkc_base::ordering::Gather;
use dkc_cluster::certificate::{ISSUER_RENEW_DAYS, SERVER_NAME};
use dkc_cluster::config::{Pair, paths};

use super::grants::{namespaces, pairs};
use super::steps::{ObservedNode, Phase, Steps};
use super::{HostAction, Refusal};
use crate::facts::observed::{CertificateView, NodeView, ObservedState};
use crate::wanted::model::{Inventory, NodeName};
use crate::wording::error_ids;
use crate::wording::remedy::Remedy;

/// A deploy reissues a certificate that expires in fewer than this many days. Certificates are valid for at
/// most 90 days, so two missed deploys do no harm.
pub(crate) const CERTIFICATE_RENEW_DAYS: i64 = 30;

/// The facts that planning needs about a certificate authority on the operator's machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthorityView {
    /// The SHA-256 of the trust anchors file, `tls/ca.pem`.
    pub anchors: String,
    /// The identifier of the authority's key, as it appears in certificates.
    pub key_id: String,
    /// Whether the authority gives each server an issuer certificate. Authorities created by earlier releases
    /// do not.
    pub is_delegating: bool,
}

/// The authorities of the clusters that a plan affects, and which of those clusters are bootstrapped.
pub(super) struct Authorities<'a> {
    inventory: &'a Inventory,
    views: &'a BTreeMap<ClusterName, AuthorityView>,
    bootstrapped: BTreeSet<ClusterName>,
}

impl<'a> Authorities<'a> {
    pub(crate) fn new(
        inventory: &'a Inventory,
        views: &'a BTreeMap<ClusterName, AuthorityView>,
        nodes: &[ObservedNode<'_>],
    ) -> Authorities<'a> {
        let is_bootstrapped = |place: &&ObservedNode<'_>| {
            // Also ask the nodes, because the inventory may be an old copy or belong to another operator.
            inventory.is_bootstrapped(place.node.cluster())
                || place.view().server_status().is_some_and(|server| server.is_founded)
        };
        let bootstrapped =
            nodes.iter().filter(is_bootstrapped).map(|place| place.node.cluster().clone()).gather();
        Authorities { inventory, views, bootstrapped }
    }

    /// Returns whether the node's certificate is missing, torn, about to expire or does not match the
    /// authority and the inventory.
    pub(crate) fn needs_certificate(&self, place: &ObservedNode<'_>) -> bool {
        let view = place.view();
        let expires_soon = view.certificate_days.is_none_or(|days| days < CERTIFICATE_RENEW_DAYS);
        let present = view.files.get(paths::TLS_CA);
        let view_of = self.views.get(place.node.cluster());
        let fits = match view_of {
            Some(authority) => present == Some(&authority.anchors),
            // If the authority is lost, nothing can replace the certificate, so it stays in use.
            None => present.is_some() && self.bootstrapped.contains(place.node.cluster()),
        };
        // The following defects count only if the authority is available to fix them.
        let is_incomplete = view_of.is_some_and(|authority| {
            if place.node.is_server() {
                authority.is_delegating && view.issuer_days.is_none_or(|days| days < ISSUER_RENEW_DAYS)
            } else {
                let namespaces = Some(namespaces(self.inventory, place));
                let addresses = certificate_names(self.inventory, place);
                let differs =
                    |found: &CertificateView| found.namespaces != namespaces || found.addresses != addresses;
                view.certificate.as_ref().is_none_or(differs)
            }
        });
        expires_soon || !fits || is_incomplete || view.torn.contains(paths::TLS_CERT)
    }

    /// Returns a refusal for each bootstrapped cluster that needs a certificate but has lost its authority.
    pub(crate) fn refusals(&self, nodes: &[ObservedNode<'_>]) -> Vec<Refusal> {
        let is_blocked = |place: &&ObservedNode<'_>| {
            let cluster = place.node.cluster();
            !self.views.contains_key(cluster)
                && self.bootstrapped.contains(cluster)
                && self.needs_certificate(place)
        };
        let blocked: BTreeSet<&ClusterName> =
            nodes.iter().filter(is_blocked).map(|place| place.node.cluster()).gather();
        blocked.into_iter().map(Refusal::authority_lost).collect()
    }

    /// Adds steps that create the missing authorities, before any certificate is issued.
    pub(crate) fn steps(&self, steps: &mut Steps, nodes: &[ObservedNode<'_>]) {
        let mut created = BTreeSet::new();
        for place in nodes {
            let cluster = place.node.cluster();
            let is_missing = !self.views.contains_key(cluster) && !self.bootstrapped.contains(cluster);
            if is_missing && created.insert(cluster) {
                let (root, cluster) = (place.facts.root.clone(), cluster.clone());
                let action = HostAction::MakeAuthority { root, cluster, instead_of: None };
                steps.host(Phase::PrepareHosts, &place.host, action);
            }
        }
    }
}

/// Refuses an authority that another operator has replaced with `tls rotate --ca`. The cluster would not
/// accept a node that got its certificate from it.
pub(super) fn replaced_authorities(
    inventory: &Inventory,
    observed: &ObservedState,
    views: &BTreeMap<ClusterName, AuthorityView>,
) -> Vec<Refusal> {
    let refusal = |(name, authority): (&ClusterName, &AuthorityView)| {
        let servers = inventory.servers_of(name);
        let running = servers.iter().filter_map(|node| observed.node(node)).filter(|view| view.is_running());
        let is_signed_by_another = |view: &NodeView| {
            let signer = view.certificate.as_ref().map_or("", |certificate| &certificate.authority);
            let trusts_others =
                view.files.get(paths::TLS_CA).is_some_and(|anchors| *anchors != authority.anchors);
            trusts_others && !signer.is_empty() && signer != authority.key_id
        };
        let verdicts: Vec<bool> = running.map(is_signed_by_another).collect();
        let message =
            format!("the servers of {name} use a newer certificate authority than this inventory has");
        let advice =
            format!("move authority/{name} out of the inventory, then: authority import --from FILE");
        (!verdicts.is_empty() && !verdicts.contains(&false))
            .then(|| Refusal::new(error_ids::AUTHORITY_LOST, message).advise([advice]))
    };
    views.iter().filter_map(refusal).collect()
}

/// Returns whether a slave's certificate lacks a namespace or an address that one of its pairs needs.
pub(super) fn lacks_access(inventory: &Inventory, place: &ObservedNode<'_>) -> bool {
    let Some(certificate) = place.view().certificate else { return false };
    certificate.namespaces.is_some_and(|granted| {
        pairs(inventory, &place.node).iter().any(|pair| !granted.contains(&pair.namespace))
            || !required_addresses(inventory, &place.node).is_subset(&certificate.addresses)
    })
}

/// Returns the addresses under which applications reach a slave over TLS. These are the listen addresses of
/// its password-protected pairs and the registered address of its host.
fn required_addresses(inventory: &Inventory, node: &NodeName) -> BTreeSet<HostAddress> {
    let pairs = pairs(inventory, node);
    let host = inventory.host_of(node).filter(|_| pairs.iter().any(is_protected));
    // Every certificate already contains `SERVER_NAME`.
    listen_addresses(pairs).chain(host).filter(|address| address.as_str() != SERVER_NAME).gather()
}

fn is_protected(pair: &Pair) -> bool {
    pair.password_sha256.is_some()
}

fn listen_addresses(pairs: &[Pair]) -> impl Iterator<Item = HostAddress> {
    let protected = pairs.iter().filter(|pair| is_protected(pair));
    let listens = protected.filter_map(|pair| pair.listen.parse::<SocketAddr>().ok()).map(|at| at.ip());
    listens.filter(|ip| !ip.is_unspecified()).filter_map(|ip| ip.to_string().parse().ok())
}

/// Returns the names for a slave's next certificate: the required addresses, the operator's name for its
/// host, and the names that it has now. Another operator may know the host by one of these.
///
/// A name is dropped with the pair that listened there, or if it belongs to another host. The present
/// certificate comes from the slave's host, which must not obtain the name of another slave.
fn certificate_names(inventory: &Inventory, place: &ObservedNode<'_>) -> BTreeSet<HostAddress> {
    if !pairs(inventory, &place.node).iter().any(is_protected) {
        return BTreeSet::new();
    }
    let mut names = required_addresses(inventory, &place.node);
    names.extend(inventory.hosts.get(&place.host).and_then(|host| host.ssh_alias.clone()));
    let view = place.view();
    let mut kept = view.certificate.as_ref().map(|present| &present.addresses - &names).unwrap_or_default();
    if !kept.is_empty() {
        let written = view.written_config().map(|file| file.registered_pairs()).unwrap_or_default();
        let mut dropped = BTreeSet::from_iter(listen_addresses(&written));
        for (address, host) in inventory.hosts.iter().filter(|(address, _)| **address != place.host) {
            dropped.extend(host.ssh_alias.iter().chain([address]).cloned());
        }
        let elsewhere = inventory.slaves.values().filter(|slave| slave.host.as_ref() != Some(&place.host));
        dropped.extend(elsewhere.flat_map(|slave| listen_addresses(&slave.pairs)));
        kept = &kept - &dropped;
    }
    names.into_iter().chain(kept).filter(|name| name.as_str() != SERVER_NAME).gather()
}

/// Returns the action that issues the node's certificate, signed by its cluster's authority.
pub(super) fn issue_certificate(
    inventory: &Inventory,
    place: &ObservedNode<'_>,
    uuid: NodeUuid,
) -> HostAction {
    HostAction::IssueCertificate {
        dir: place.dir(),
        uuid,
        is_server: place.node.is_server(),
        namespaces: namespaces(inventory, place).into_iter().collect(),
        addresses: certificate_names(inventory, place).into_iter().collect(),
    }
}

impl Refusal {
    pub(crate) fn authority_lost(cluster: &ClusterName) -> Refusal {
        let reason = format!("the certificate authority of {cluster} is not on this machine");
        Refusal::new(error_ids::AUTHORITY_LOST, format!("cannot issue certificates: {reason}"))
            .because("the cluster was created with it; its nodes trust no other authority")
            .offer([
                "authority import --from FILE, with the file that authority export wrote".into(),
                Remedy::Repeat.described(format!(
                    "or restore authority/{cluster} next to the inventory; then run the command again"
                )),
                format!("if there is no copy: tls rotate -n {cluster} --ca").into(),
            ])
    }
}
