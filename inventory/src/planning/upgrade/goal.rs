//! Determines the target program of each node in an upgrade or rollback.

use std::collections::BTreeSet;
use std::fmt;

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_cluster::versions::ProgramVersions;

use super::UpgradeTarget;
use crate::facts::observed::HostFacts;
use crate::planning::steps::ObservedNode;
use crate::planning::{PlanRefusals, Refusal};
use crate::wording::error_ids;

/// The program that a node should run after the upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TargetProgram {
    pub digest: String,
    /// The versions that the program supports, or `None` if it does not report them.
    pub versions: Option<ProgramVersions>,
}

impl fmt::Display for TargetProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.versions {
            Some(versions) => write!(f, "{} ({})", versions.release, self.digest),
            None => f.write_str(&self.digest),
        }
    }
}

/// Returns the target of each node, in the order of `nodes`.
pub(super) fn target_programs(
    cluster: &ClusterName,
    to: &UpgradeTarget,
    nodes: &[ObservedNode<'_>],
) -> Result<Vec<TargetProgram>, PlanRefusals> {
    match to {
        UpgradeTarget::Program { program, versions, .. } => {
            let target = |place: &ObservedNode<'_>| TargetProgram {
                digest: program.for_host(place.facts).digest.clone(),
                versions: Some(versions.clone()),
            };
            Ok(nodes.iter().map(target).collect())
        }
        UpgradeTarget::Kept { digest } => {
            collect_targets(nodes.iter().map(|place| program_on_host(place, digest)))
        }
        UpgradeTarget::Before => {
            collect_targets(previous_digests(cluster, nodes)?.iter().zip(nodes).map(|(digest, place)| {
                match digest {
                    Some(digest) => program_on_host(place, digest),
                    // The node keeps its current program. A node without one is refused later as not
                    // installed.
                    None => {
                        let digest = place.view().program.unwrap_or_default();
                        Ok(TargetProgram { versions: versions_of(place.facts, &digest), digest })
                    }
                }
            }))
        }
    }
}

fn collect_targets(
    goals: impl Iterator<Item = Result<TargetProgram, Refusal>>,
) -> Result<Vec<TargetProgram>, PlanRefusals> {
    let (mut found, mut refusals) = (Vec::new(), Vec::new());
    for target in goals {
        match target {
            Ok(target) => found.push(target),
            Err(refusal) => refusals.push(refusal),
        }
    }
    PlanRefusals::unless_empty(refusals).map(|()| found)
}

fn program_on_host(place: &ObservedNode<'_>, digest: &str) -> Result<TargetProgram, Refusal> {
    if place.facts.programs.contains_key(digest) {
        return Ok(TargetProgram { digest: digest.to_owned(), versions: versions_of(place.facts, digest) });
    }
    let known = Vec::from_iter(place.facts.programs.keys().map(String::as_str));
    let known = if known.is_empty() { "none: deploy".into() } else { known.join(", ") };
    let what = format!("{} does not keep the program {digest}", place.host);
    let advice = [format!("it keeps {known}"), "or name the file: upgrade --to FILE".into()];
    Err(Refusal::new(error_ids::PROGRAM_NOT_KEPT, what).advise(advice))
}

fn versions_of(facts: &HostFacts, digest: &str) -> Option<ProgramVersions> {
    facts.program_versions.get(digest).cloned()
}

/// Returns each node's rollback target, or `None` for a node that keeps its program.
///
/// After an interrupted upgrade, the nodes that it did not reach still remember an older change, which must
/// not be rolled back. They are recognised because their current program is the previous program of other
/// nodes.
fn previous_digests(
    cluster: &ClusterName,
    nodes: &[ObservedNode<'_>],
) -> Result<Vec<Option<String>>, PlanRefusals> {
    let changes: Vec<Option<(String, String)>> = nodes
        .iter()
        .map(|place| {
            let view = place.view();
            view.program_before.zip(view.program).filter(|(before, now)| before != now)
        })
        .collect();
    let all_before: BTreeSet<&String> = changes.iter().flatten().map(|(before, _)| before).gather();
    let is_newest = |(_, now): &&(String, String)| !all_before.contains(now);
    let goals: Vec<Option<String>> = changes
        .iter()
        .map(|change| change.as_ref().filter(is_newest).map(|(before, _)| before.clone()))
        .collect();
    if goals.iter().any(Option::is_some) {
        return Ok(goals);
    }
    let refusal = if all_before.is_empty() {
        Refusal::new(error_ids::NO_PROGRAM_BEFORE, format!("no node of {cluster} had another program before"))
    } else {
        let programs = Vec::from_iter(all_before.into_iter().cloned()).join(", ");
        let what = format!("it is not clear which program {cluster} had before: one of {programs}");
        Refusal::new(error_ids::PROGRAM_BEFORE_UNCLEAR, what)
    };
    let show = "show instance -o json   (shows the programs)".into();
    Err(refusal.advise([show, format!("upgrade -n {cluster} --to DIGEST")]).into())
}
