//! Runs preflight checks on the facts that hosts report. A finding is graded `fail` if `deploy` or `start`
//! would refuse to run, and `warn` if it is a weakness that does not stop them. Both grades come with advice.

mod access;
mod certificates;
mod host;
mod network;
mod nodes;
mod text;
mod values;

use std::collections::BTreeSet;

pub use certificates::joined;
use dkc_base::ids::{ClusterName, HostAddress};
pub use host::reboot_problem;
pub use network::{open_port_command, wanted_reaches};
use serde::Serialize;
pub use text::{checklist_text, screen_text, table, text};
pub use values::value_limit;

use crate::facts::observed::{HostView, ObservedState, Silence};
use crate::planning::{Program, Refusal};
use crate::reports::troubles::{Details, silent_advice};
use crate::wanted::model::Inventory;

/// The seriousness of a finding. The worst grade determines the exit status of `check host`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Grade {
    /// Nothing to do.
    Ok,
    /// A weakness: deploy and start still work.
    Warn,
    /// Deploy or start would refuse.
    Fail,
}

/// The result of checking one topic on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The host that was checked.
    pub host: HostAddress,
    /// The seriousness of the finding.
    pub grade: Grade,
    /// One of `login`, `host key`, `architecture`, `disk`, `clock`, `directory`, `port`, `access`, `mesh`,
    /// `server`, `slave`, `cluster`, `machine`, `service`, `certificate`, `isolation` and `tools`, or a topic
    /// of the checklist for production.
    pub topic: &'static str,
    /// A description of the finding, without advice.
    pub what: String,
    /// A command or a task for the operator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

fn finding(host: &HostAddress, grade: Grade, topic: &'static str, message: impl Into<String>) -> Finding {
    Finding { host: host.clone(), grade, topic, what: message.into(), advice: None }
}

impl Finding {
    fn advise(mut self, advice: impl Into<String>) -> Finding {
        self.advice = Some(advice.into());
        self
    }

    /// Converts a plan's refusal into a `fail` finding with the same message and its first line of advice.
    fn from_refusal(host: &HostAddress, topic: &'static str, refusal: &Refusal) -> Finding {
        let message = refusal.to_string();
        let message = message.strip_prefix(&format!("{host}: ")).unwrap_or(&message).to_owned();
        Finding { advice: refusal.advice().into_iter().next(), ..finding(host, Grade::Fail, topic, message) }
    }
}

/// Returns all findings for `hosts`, grouped by host. `program` is the executable that would be deployed.
///
/// It leaves out the nodes of clusters that are not selected. The isolation check still sees them, because
/// they may be able to read the files of a selected cluster.
pub fn check(
    inventory: &Inventory,
    observed: &ObservedState,
    details: &Details,
    hosts: &BTreeSet<HostAddress>,
    program: &Program,
    is_selected: &dyn Fn(&ClusterName) -> bool,
) -> Vec<Finding> {
    let mut selected = inventory.clone();
    selected.clusters.retain(|name, _| is_selected(name));
    selected.slaves.retain(|_, slave| is_selected(&slave.cluster));
    let of_nodes = nodes::nodes(inventory, observed, details, hosts, is_selected);
    let mut findings = Vec::new();
    for address in hosts {
        match observed.hosts.get(address) {
            None => findings.push(finding(address, Grade::Fail, "login", "not queried")),
            Some(HostView::Silent { kind, message }) => {
                findings.push(unreachable_finding(inventory, address, *kind, message))
            }
            Some(HostView::Facts(facts)) => {
                let entry = inventory.host(address);
                let first_index = findings.len();
                findings.extend(host::login(address, facts, entry.as_deref()));
                findings.push(host::architecture_of(address, facts, program));
                findings.push(host::clock(address, facts));
                findings.extend(host::directory(&selected, address, facts));
                findings.extend(host::leftover_findings(&selected, address, facts));
                // A host that lacks the required tools reports no free space, so skip the disk check.
                findings.push(host::tools(address, facts).unwrap_or_else(|| host::disk(address, facts)));
                findings.push(host::service(address, facts));
                findings.extend(host::obstacles(address, facts));
                findings.extend(network::ports(&selected, address, facts));
                findings.extend(access::open_pairs(&selected, address, facts));
                findings.extend(access::shared_keys(&selected, address));
                findings.extend(certificates::certificates(&selected, address, facts));
                findings.extend(network::mesh(&selected, observed, address, facts));
                let known: Vec<String> =
                    findings[first_index..].iter().map(|found| found.what.clone()).collect();
                let is_new = |found: &&Finding| !known.iter().any(|text| found.what.ends_with(text.as_str()));
                let on_host = of_nodes.iter().filter(|found| found.host == *address);
                findings.extend(on_host.filter(is_new).cloned());
                findings.extend(host::isolation(inventory, address, facts));
                findings.extend(host::backup_node_isolation(&selected, address, facts));
                findings.extend(host::same_machine(observed, address, facts));
            }
        }
    }
    findings
}

/// Returns the worst grade, or `Ok` if there are no findings.
pub fn worst(findings: &[Finding]) -> Grade {
    findings.iter().map(|finding| finding.grade).max().unwrap_or(Grade::Ok)
}

fn unreachable_finding(
    inventory: &Inventory,
    address: &HostAddress,
    kind: Silence,
    message: &str,
) -> Finding {
    let topic = match kind {
        Silence::HostKeyUnknown | Silence::HostKeyChanged => "host key",
        _ => "login",
    };
    let refusal = Refusal::silent(address, kind, message);
    let mut advice = silent_advice(address, kind, message);
    // `replace` leaves the dead server's host registered.
    let is_unused = inventory.hosts.contains_key(address) && inventory.nodes_on(address).is_empty();
    if is_unused && matches!(kind, Silence::Unreachable | Silence::Timeout) {
        advice += &format!("; if it is gone: unregister host {}", inventory.name_of(address));
    }
    Finding::from_refusal(address, topic, &refusal).advise(advice)
}
