//! Kills what `status` says that the cluster tolerates, and checks that the cluster still serves all keys.

use std::collections::BTreeMap;

use dkc_inventory::planning::forecast::Domain;
use serde_json::Value;

use super::sequence::Sequence;
use super::site::{problem_with, status};
use super::view::{Member, View};

impl Sequence {
    /// Tests the number of tolerated failures, and one host or zone that no problem names. A state is tested
    /// only once.
    pub fn test_tolerance(&mut self) {
        if !self.tested_states.insert(format!("{:?} {:?}", self.view.ring, self.view.members)) {
            return;
        }
        let status = status(&self.site.loopback);
        let tolerated = status["tolerates"].as_u64().unwrap_or(0) as usize;
        if tolerated == 0 {
            return;
        }
        let mut victims = self.view.members.clone();
        victims.retain(|member| member.is_running && member.is_in_service);
        self.random.shuffle(&mut victims);
        victims.truncate(tolerated);
        self.survive(&format!("{tolerated} of its servers"), &victims);

        let domains = self.tolerated_domains(&status);
        if let Some((domain, victims)) = self.random.choice(domains) {
            self.survive(&domain.to_string(), &victims);
        }
    }

    /// Returns the hosts and zones with several servers whose loss no problem names. While a server is down,
    /// `status` names none. It also does not name a host or zone that has all servers.
    fn tolerated_domains(&self, status: &Value) -> BTreeMap<Domain, Vec<Member>> {
        let mut domains = BTreeMap::<Domain, Vec<Member>>::new();
        if self.view.members.iter().all(|member| member.is_running) {
            for member in self.view.members.iter().filter(|member| member.is_in_service) {
                for domain in member.domains() {
                    domains.entry(domain).or_default().push(member.clone());
                }
            }
        }
        domains.retain(|domain, members| {
            (2..self.view.ring.in_service).contains(&members.len())
                && problem_with(status, &format!("loss of {domain}")).is_none()
        });
        domains
    }

    fn survive(&mut self, text: &str, victims: &[Member]) {
        eprintln!("  status says that the cluster survives the loss of {text}");
        let before = self.view.ring.clone();
        self.kill(victims);
        assert!(self.view.has_quorum(), "the loss of {text} has stopped the cluster: {:?}", self.view.ring);
        self.read_and_write();
        let numbers: Vec<String> = victims.iter().map(|victim| format!("--no {}", victim.number)).collect();
        self.site.dkc(&format!("start cluster -n c0 {} --yes", numbers.join(" "))).ok();
        self.view = View::settled_as(&self.site, Some(&before));
    }
}
