//! Preflight: judges the facts of hosts before anything changes on them. A reason for deploy or start to
//! refuse is a `fail`; a weakness that does not prevent them is a `warn`. Both come with advice.

mod certificates;
mod host;
mod nodes;
mod text;
mod ways;

use std::collections::BTreeSet;

use dkc_core::ids::HostAddress;
use serde::Serialize;

use crate::model::Inventory;
use crate::observed::{HostView, Observed, Silence};
use crate::plan::{Program, Refusal};
use crate::troubles::silent_advice;

pub use certificates::joined;
pub use text::{brief_text, documents, table, text};
pub use ways::wanted_reaches;

/// How serious a finding is; the worst one decides the exit status of `check host`.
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

/// The judgement of one topic on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Where it was found.
    pub host: HostAddress,
    /// How serious it is.
    pub grade: Grade,
    /// `login`, `host key`, `architecture`, `disk`, `clock`, `directory`, `port`, `mesh`, `server`, `slave`,
    /// `cluster`, `machine`, `service`, `certificate`, `isolation`, `tools`.
    pub topic: &'static str,
    /// The fact, without advice.
    pub what: String,
    /// A command or a task for the operator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

fn finding(host: &HostAddress, grade: Grade, topic: &'static str, what: impl Into<String>) -> Finding {
    Finding { host: host.clone(), grade, topic, what: what.into(), advice: None }
}

impl Finding {
    fn advise(mut self, advice: impl Into<String>) -> Finding {
        self.advice = Some(advice.into());
        self
    }

    /// A finding in the words of a refusal.
    fn of(host: &HostAddress, topic: &'static str, refusal: &Refusal) -> Finding {
        let what = refusal.to_string();
        let what = what.strip_prefix(&format!("{host}: ")).unwrap_or(&what).to_owned();
        Finding { advice: refusal.advice().into_iter().next(), ..finding(host, Grade::Fail, topic, what) }
    }
}

/// All findings about these hosts, host by host. `program` is the one to deploy.
pub fn check(
    inventory: &Inventory,
    observed: &Observed,
    hosts: &BTreeSet<HostAddress>,
    program: &Program,
) -> Vec<Finding> {
    let of_nodes = nodes::nodes(inventory, observed, hosts);
    let mut findings = Vec::new();
    for address in hosts {
        match observed.hosts.get(address) {
            None => findings.push(finding(address, Grade::Fail, "login", "not queried")),
            Some(HostView::Silent { kind, message }) => findings.push(silence(address, *kind, message)),
            Some(HostView::Facts(facts)) => {
                let entry = inventory.host(address);
                let begun = findings.len();
                findings.extend(host::login(address, facts, entry.as_deref()));
                findings.push(host::architecture_of(address, facts, program));
                findings.push(host::clock(address, facts));
                findings.extend(host::directory(inventory, address, facts));
                findings.extend(host::left_behind(inventory, address, facts));
                // Without its tools a host reports no free space.
                findings.push(host::tools(address, facts).unwrap_or_else(|| host::disk(address, facts)));
                findings.push(host::service(address, facts));
                findings.extend(host::obstacles(address, facts));
                findings.extend(ways::ports(inventory, address, facts));
                findings.extend(certificates::certificates(inventory, address, facts));
                findings.extend(ways::mesh(inventory, observed, address, facts));
                let known: Vec<String> = findings[begun..].iter().map(|found| found.what.clone()).collect();
                let is_new = |found: &&Finding| !known.iter().any(|what| found.what.ends_with(what.as_str()));
                let here = of_nodes.iter().filter(|found| found.host == *address);
                findings.extend(here.filter(is_new).cloned());
                findings.extend(host::isolation(inventory, address, facts));
                findings.extend(host::same_machine(observed, address, facts));
            }
        }
    }
    findings
}

/// The worst grade; `Ok` without findings.
pub fn worst(findings: &[Finding]) -> Grade {
    findings.iter().map(|finding| finding.grade).max().unwrap_or(Grade::Ok)
}

fn silence(address: &HostAddress, kind: Silence, message: &str) -> Finding {
    let topic = match kind {
        Silence::HostKeyUnknown | Silence::HostKeyChanged => "host key",
        _ => "login",
    };
    let refusal = Refusal::silent(address, kind, message);
    Finding::of(address, topic, &refusal).advise(silent_advice(address, kind, message))
}
