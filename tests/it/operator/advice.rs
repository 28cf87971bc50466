//! Follows the advice of `status` until the cluster is healthy.

use std::collections::BTreeMap;

use serde_json::Value;

use super::forecast::Outcome;
use super::sequence::Sequence;
use super::site::{HOSTS, WAIT_MAX, problems, status};
use super::view::Member;
use crate::support::wait_for;

/// The most commands that may be needed to repair a cluster.
const COMMANDS_MAX: usize = 16;
/// How often one state may get the same advice. The second time is allowed because an election can make
/// `status` advise a command that is refused a moment later.
const VISITS_MAX: usize = 2;
/// The verbs that repair a cluster. Other advice asks the operator to look at something, or to change a host.
const VERBS: [&str; 10] =
    ["start", "restart", "rescue", "recover", "replace", "grow", "deploy", "modify", "apply", "resume"];

impl Sequence {
    /// Runs the advised commands until no problem has one, and no problem weakens the cluster.
    pub fn follow_advice(&mut self) {
        let mut visits = BTreeMap::<String, usize>::new();
        for _ in 0..COMMANDS_MAX {
            let Some(advice) = self.next_advice() else { return };
            let state = format!("'{advice}' for {:?} {:?}", self.view.ring, self.view.members);
            let count = visits.entry(state.clone()).or_default();
            *count += 1;
            assert!(*count <= VISITS_MAX, "the advice goes in a circle: {state}");
            // After a dry run, the operator runs the command itself.
            let mut line = advice.replace(" --dry-run", "");
            if let Some((modification, then)) = line.split_once(", then ") {
                self.site.dkc(modification).ok();
                line = then.to_owned();
            }
            if line.contains("HOST:PORT") {
                line = line.replace("HOST:PORT", &self.spare_address());
            }
            if let Outcome::Refused(ran) = self.command(&line)
                && let Some(flag) = ran.stderr.split_whitespace().find(|word| word.starts_with("--allow-"))
            {
                self.command(&format!("{line} {}", flag.trim_end_matches([',', ';', '.', ')'])));
            }
        }
        panic!("the cluster is not healthy after {COMMANDS_MAX} advised commands");
    }

    /// Returns the command for the worst problem that has one, or `None` once the cluster is healthy.
    fn next_advice(&self) -> Option<String> {
        wait_for("advice, or a healthy cluster", WAIT_MAX, || {
            let status = status(&self.site.loopback);
            let problems = problems(&status);
            problems.iter().for_each(|problem| eprintln!("  problem: {problem}"));
            let is_harmless = |it: &Value| it["severity"] == "notice" || it["severity"] == "slow";
            let is_healthy = status["status"] == "running" && problems.iter().all(is_harmless);
            let command = problems.iter().find_map(|problem| command_in(problem["advice"].as_str()?));
            (command.is_some() || is_healthy).then_some(command)
        })
    }

    /// Returns an address in the zone with the fewest servers, on its host with the fewest servers.
    fn spare_address(&self) -> String {
        let serving: Vec<&Member> = self.view.members.iter().filter(|it| it.is_in_service).collect();
        let load = |(host, zone): &(&str, &str)| {
            let in_zone = serving.iter().filter(|member| member.zone == *zone).count();
            (in_zone, serving.iter().filter(|member| member.host == *host).count())
        };
        self.site.new_address(HOSTS.into_iter().min_by_key(load).expect("a host").0)
    }
}

/// Extracts the command from advice such as `add a server in another zone: grow -n c0 HOST:PORT`.
fn command_in(advice: &str) -> Option<String> {
    let command = advice.split("  (").next()?.rsplit(": ").next()?.trim();
    VERBS.contains(&command.split(' ').next()?).then(|| command.to_owned())
}
