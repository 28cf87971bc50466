//! Asks a host for its identity and its addresses, and how it sees other hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dkc_base::ids::{HostAddress, NodeAddress};
use dkc_base::ordering::Gather;
use dkc_inventory::model::DEFAULT_USER;

use crate::hosts::fleet::{Host, HostError, STEP_LIMIT, Script};
use crate::hosts::observe::addresses::Addresses;

const SURVEY: &str =
    concat!(include_str!("../../hosts/observe/scripts/addresses.sh"), include_str!("scripts/survey.sh"));
const RESOLVE: &str = include_str!("scripts/resolve.sh");
const REACH: &str =
    concat!(include_str!("../../hosts/observe/scripts/connect.sh"), include_str!("scripts/reach.sh"));

#[derive(Debug, Clone, Default)]
pub(crate) struct Survey {
    pub machine: Option<String>,
    /// Whether the host has the account [`DEFAULT_USER`].
    pub has_default_user: bool,
    /// The port at which the connection arrived. It differs from the login's port if that is forwarded.
    pub sshd_port: Option<u16>,
    /// The ports at which a program listens on all IPv4 addresses.
    pub wildcard_ports: BTreeSet<u16>,
    /// Every address on an interface.
    pub addresses: BTreeSet<IpAddr>,
    /// The lasting addresses that other hosts may reach, with the most likely one first.
    pub candidates: Vec<IpAddr>,
}

impl Survey {
    pub(crate) async fn of(host: &Host) -> Result<Survey, HostError> {
        let script = Script::new("the search for addresses", SURVEY, &[DEFAULT_USER], STEP_LIMIT);
        Ok(Survey::parse(&host.must(script).await?.text()))
    }

    pub(crate) fn parse(text: &str) -> Survey {
        let Addresses { all, candidates } = Addresses::parse(text);
        let mut survey = Survey { addresses: all, candidates, ..Survey::default() };
        for (fact, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            match fact {
                "machine" if !value.is_empty() => survey.machine = Some(value.to_owned()),
                "wildcard" => survey.wildcard_ports.extend(u16::from_str_radix(value, 16).ok()),
                "has_user" => survey.has_default_user = true,
                "sshd_port" => survey.sshd_port = value.parse().ok(),
                _ => {}
            }
        }
        survey
    }
}

/// Returns the addresses that a name has on this machine.
pub(crate) async fn resolve_here(name: &HostAddress) -> BTreeSet<IpAddr> {
    let found = dkc_platform::names::addresses(name.as_str(), 1).await.unwrap_or_default();
    found.iter().map(std::net::SocketAddr::ip).gather()
}

/// Returns the addresses that a name has on a host, or `None` if the host cannot tell.
pub(crate) async fn resolve_on(host: &Host, name: &HostAddress) -> Option<BTreeSet<IpAddr>> {
    let arguments = [name.as_str()];
    let text =
        host.must(Script::new("the lookup of names", RESOLVE, &arguments, STEP_LIMIT)).await.ok()?.text();
    (!text.is_empty()).then(|| text.lines().filter_map(|line| line.parse().ok()).gather())
}

/// Returns whether the host reaches each target. A target that it cannot test is left out.
pub(crate) async fn reaches(host: &Host, targets: &[NodeAddress]) -> BTreeMap<HostAddress, bool> {
    let targets = Vec::from_iter(targets.iter().map(ToString::to_string));
    let arguments = Vec::from_iter(targets.iter().map(String::as_str));
    let output = host.must(Script::new("the test of addresses", REACH, &arguments, STEP_LIMIT)).await;
    let mut found = BTreeMap::new();
    for line in output.map(|output| output.text()).unwrap_or_default().lines() {
        let Some((target, answer)) = line.split_once(' ') else { continue };
        if let Ok(target) = target.parse::<NodeAddress>() {
            *found.entry(target.host).or_default() |= answer == "yes";
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_addresses_that_lead_out_of_the_host_are_candidates() {
        let survey = Survey::parse(
            "address 203.0.113.5 eth0\naddress fe80::1 eth0\npassing 10.0.0.99 eth1\naddress 127.0.0.1 lo\n\
             address 172.17.0.1 docker0\naddress fd00::5 eth1\naddress 10.0.0.5 eth1\nsshd_port 22\n",
        );
        let candidates = Vec::from_iter(survey.candidates.iter().map(ToString::to_string));
        assert_eq!(candidates, ["10.0.0.5", "fd00::5", "203.0.113.5"]);
        assert_eq!((survey.addresses.len(), survey.sshd_port), (7, Some(22)));
    }
}
