//! Implements `status --drift`, which compares each file of a node with the file that a deploy would write.
//!
//! Digests show whether a file was edited by hand. The inventory stores the digest of the deployed
//! `node.yaml`. A systemd unit carries its digest in its first line, which survives the loss of the
//! inventory.
//!
//! *Invariant:* the reported drift matches the steps of a deploy, because both call the same functions.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_cluster::config::{NodeConfig, paths};
use serde::Serialize;

use super::authority::{Authorities, AuthorityView};
use super::deploy::{config_step, restart_command, service_step};
use super::diff::unified;
use super::ownership::ownership_refusal;
use super::steps::{ObservedNode, nodes_with_facts};
use super::{HostAction, Program, Refusal};
use crate::deployment::config_drift::ConfigAction;
use crate::deployment::divergence::{fetch_command, foreign_author};
use crate::deployment::render;
use crate::edit::{DEPLOYED_UNSEEN, counted};
use crate::facts::observed::{NodeView, ObservedState, UNIT_FILE};
use crate::wanted::model::{Inventory, NodeName};

/// The arguments of `status --drift`.
#[derive(Debug, Clone)]
pub struct DriftRequest {
    /// The nodes to compare.
    pub nodes: Vec<NodeName>,
    /// The hosts to search for directories of unregistered nodes.
    pub hosts: Vec<HostAddress>,
    /// The program that a deploy would install.
    pub program: Program,
    /// Each cluster's authority, if it is present.
    pub authorities: BTreeMap<ClusterName, AuthorityView>,
}

/// The reason why a file differs from the file that a deploy would write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DriftCause {
    /// The file is as the last deploy wrote it, but the inventory has changed since.
    InventoryIsNewer,
    /// The file was changed after the last deploy. The next deploy overwrites it.
    ChangedByHand,
    /// The file differs, and the last deployed version is unknown or another operator wrote the file.
    Differs,
    /// The file or the whole node is missing.
    Missing,
    /// The file is up to date, but the running node still uses an earlier version.
    NotTakenOver,
    /// The directory belongs to a node that is not in this inventory.
    NotRegistered,
    /// The directory belongs to another node or was not created by dkc. A deploy would refuse it.
    Foreign,
    /// The host did not answer.
    Unknown,
}

impl DriftCause {
    /// Returns the cause as text for the operator.
    pub fn words(self) -> &'static str {
        match self {
            DriftCause::InventoryIsNewer => "inventory is newer",
            DriftCause::ChangedByHand => "changed by hand",
            DriftCause::Differs => "differs",
            DriftCause::Missing => "missing",
            DriftCause::NotTakenOver => "not taken over",
            DriftCause::NotRegistered => "not registered",
            DriftCause::Foreign => "foreign",
            DriftCause::Unknown => "unknown",
        }
    }
}

/// One file of one node that differs from the inventory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FileDrift {
    /// The node's name, which is also the name of its directory. Empty for an unreachable host.
    pub node: String,
    /// The node's host.
    pub host: HostAddress,
    /// The file's path within the node's directory, `unit` for the systemd unit, or empty for the whole node.
    pub file: String,
    /// The reason why the file differs.
    pub cause: DriftCause,
    /// The change that a deploy would make, with secrets masked, or else a description of the difference.
    pub diff: String,
    /// The command that resolves the drift.
    pub advice: String,
}

/// Returns all differences, node by node. The result is empty if a deploy would have nothing to do.
pub fn drift(inventory: &Inventory, observed: &ObservedState, request: &DriftRequest) -> Vec<FileDrift> {
    let mut silent = Vec::new();
    let nodes = nodes_with_facts(inventory, observed, &request.nodes, &mut silent);
    let authorities = Authorities::new(inventory, &request.authorities, &nodes);
    let checker = DriftChecker { inventory, request, authorities: &authorities };
    let of_places = nodes.iter().flat_map(|place| checker.node(place));
    let mut found: Vec<FileDrift> = silent.iter().filter_map(unknown_drift).chain(of_places).collect();
    found.extend(request.hosts.iter().flat_map(|host| unregistered_nodes(observed, host)));
    found
}

fn unknown_drift(silence: &Refusal) -> Option<FileDrift> {
    let (host, message) = silence.silence.as_deref()?;
    Some(FileDrift {
        node: String::new(),
        host: host.clone(),
        file: String::new(),
        cause: DriftCause::Unknown,
        diff: format!("{message}\n"),
        advice: format!("check host {host}"),
    })
}

fn unregistered_nodes(observed: &ObservedState, host: &HostAddress) -> Vec<FileDrift> {
    let Some(facts) = observed.facts(host) else { return Vec::new() };
    let found = |name: &String| FileDrift {
        node: name.clone(),
        host: host.clone(),
        file: String::new(),
        cause: DriftCause::NotRegistered,
        diff: format!("{}/{name} belongs to no node in this inventory\n", facts.root),
        advice: format!("fetch {host}"),
    };
    facts.other_nodes.iter().map(found).collect()
}

/// Compares the files of nodes with the inventory.
struct DriftChecker<'a> {
    inventory: &'a Inventory,
    request: &'a DriftRequest,
    authorities: &'a Authorities<'a>,
}

impl DriftChecker<'_> {
    fn node(&self, place: &ObservedNode<'_>) -> Vec<FileDrift> {
        let view = place.view();
        let config = render::installed_config(self.inventory, &place.node, &view);
        let (Some(uuid), Some(config)) = (self.inventory.uuid_of(&place.node), config) else {
            return Vec::new();
        };
        let deploy = format!("deploy -n {}", place.node.cluster());
        if let Some(refusal) = ownership_refusal(&place.host, &place.dir(), &view, uuid) {
            let advice = refusal.advice().into_iter().next().unwrap_or_default();
            return vec![file_drift(place, "", DriftCause::Foreign, format!("{refusal}\n"), advice)];
        }
        if !view.exists || view.identity.is_none() {
            let diff = format!("{} is not installed\n", place.node);
            return vec![file_drift(place, "", DriftCause::Missing, diff, deploy)];
        }
        let config_only = format!("{deploy} --config-only");
        let mut found: Vec<FileDrift> =
            self.config(place, &config, &view, &config_only).into_iter().collect();
        let is_written = found.is_empty();
        found.extend(self.certificate(place, &view, &config_only));
        found.extend(self.program(place, &view, &deploy));
        found.extend(self.unit(place, &config, &view, &deploy));
        if is_written {
            found.extend(self.unapplied_config(place, &view, &deploy));
        }
        found
    }

    fn config(
        &self,
        place: &ObservedNode<'_>,
        config: &NodeConfig,
        view: &NodeView,
        advice: &str,
    ) -> Option<FileDrift> {
        let action = config_step(&place.dir(), config, view, view.vocabulary())?;
        let HostAction::WriteFile { diff, .. } = action else { return None };
        if let Some(author) = foreign_author(self.inventory, &place.node, view) {
            let diff = format!("{} wrote this file at {}\n{diff}", author.who, author.time);
            let advice = fetch_command(place.node.cluster());
            return Some(file_drift(place, paths::CONFIG, DriftCause::Differs, diff, advice));
        }
        let cause = match (view.files.get(paths::CONFIG), self.inventory.deployed_of(&place.node)) {
            (None, _) => DriftCause::Missing,
            (Some(_), Some(DEPLOYED_UNSEEN)) => DriftCause::Differs,
            (Some(present), Some(deployed)) if present == deployed => DriftCause::InventoryIsNewer,
            (Some(_), Some(_)) => DriftCause::ChangedByHand,
            (Some(_), None) => DriftCause::Differs,
        };
        Some(file_drift(place, paths::CONFIG, cause, diff, advice.to_owned()))
    }

    /// Reports a certificate only if a deploy would replace it. Nodes renew their own certificates, so a
    /// changed file is not drift.
    fn certificate(&self, place: &ObservedNode<'_>, view: &NodeView, advice: &str) -> Option<FileDrift> {
        if !self.authorities.needs_certificate(place) {
            return None;
        }
        let wanted = self.request.authorities.get(place.node.cluster()).map(|authority| &authority.anchors);
        let (file, cause, text) = match (view.files.get(paths::TLS_CA), wanted) {
            (None, _) => (paths::TLS_CA, DriftCause::Missing, "the trust anchors are missing".into()),
            (Some(present), Some(wanted)) if present != wanted => {
                (paths::TLS_CA, DriftCause::Differs, format!("-sha256 {present}\n+sha256 {wanted}"))
            }
            _ => (paths::TLS_CERT, DriftCause::Differs, describe_certificate(view)),
        };
        let upgrade = format!("upgrade -n {}", place.node.cluster());
        let advice = if view.is_supported() { advice.to_owned() } else { upgrade };
        Some(file_drift(place, file, cause, format!("{text}\n"), advice))
    }

    fn program(&self, place: &ObservedNode<'_>, view: &NodeView, advice: &str) -> Option<FileDrift> {
        let wanted = &self.request.program.for_host(place.facts).digest;
        let (cause, diff, advice) = match &view.program {
            Some(present) if present == wanted => return None,
            Some(present) => {
                let upgrade = format!("upgrade -n {}", place.node.cluster());
                (DriftCause::Differs, format!("-program {present}\n+program {wanted}\n"), upgrade)
            }
            None => (DriftCause::Missing, format!("+program {wanted}\n"), advice.to_owned()),
        };
        Some(file_drift(place, paths::PROGRAM_LINK, cause, diff, advice))
    }

    fn unit(
        &self,
        place: &ObservedNode<'_>,
        config: &NodeConfig,
        view: &NodeView,
        advice: &str,
    ) -> Option<FileDrift> {
        let HostAction::InstallService { text, .. } = service_step(self.inventory, place, config)? else {
            return None;
        };
        let present = view.unit_text.as_deref();
        let cause = match present.map(render::is_unit_as_written) {
            None => DriftCause::Missing,
            Some(Some(true)) => DriftCause::InventoryIsNewer,
            Some(Some(false)) => DriftCause::ChangedByHand,
            Some(None) => DriftCause::Differs,
        };
        Some(file_drift(place, UNIT_FILE, cause, unified(present, &text), advice.to_owned()))
    }

    /// Reports a running daemon that does not use its up-to-date configuration file yet.
    fn unapplied_config(&self, place: &ObservedNode<'_>, view: &NodeView, deploy: &str) -> Option<FileDrift> {
        let (parameters, advice) = match ConfigAction::of(self.inventory, &place.node, view) {
            ConfigAction::Reload(change) => (change.dynamic, deploy.to_owned()),
            ConfigAction::Restart(Some(change)) => {
                let names = change.restart_needed.into_iter().chain(change.dynamic).collect();
                (names, restart_command(&place.node))
            }
            _ => return None,
        };
        let text = format!("the running node still uses earlier values of {}\n", parameters.join(", "));
        Some(file_drift(place, "", DriftCause::NotTakenOver, text, advice))
    }
}

fn describe_certificate(view: &NodeView) -> String {
    let defect = match view.certificate_days {
        Some(days) => format!("expires in {}, or does not match the inventory", counted(days, "day")),
        None => "cannot be read".into(),
    };
    format!("{defect}; deploy issues a new one")
}

fn file_drift(
    place: &ObservedNode<'_>,
    file: &str,
    cause: DriftCause,
    diff: String,
    advice: String,
) -> FileDrift {
    let (node, host) = (place.node.to_string(), place.host.clone());
    FileDrift { node, host, file: file.into(), cause, diff, advice }
}

/// Formats the drift as one paragraph per file: a line with the file, the cause and the advice, followed by
/// the diff.
pub fn drift_text(found: &[FileDrift]) -> String {
    let mut out = String::new();
    for drift in found {
        let fields = [drift.node.as_str(), drift.file.as_str()];
        let fields: Vec<&str> = fields.into_iter().filter(|word| !word.is_empty()).collect();
        let name = if fields.is_empty() {
            drift.host.to_string()
        } else {
            format!("{} on {}", fields.join(" "), drift.host)
        };
        out.push_str(&format!("{name}: {}     → {}\n", drift.cause.words(), drift.advice));
        drift.diff.lines().for_each(|line| out.push_str(&format!("    {line}\n")));
    }
    out
}
