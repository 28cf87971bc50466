//! Determines the target program of each node in an upgrade or rollback.

use std::collections::BTreeSet;
use std::fmt;

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_cluster::versions::ProgramVersions;

use super::UpgradeTarget;
use crate::error_ids;
use crate::observed::HostFacts;
use crate::plan::steps::ObservedNode;
use crate::plan::{PlanRefusals, Refusal};

/// The program that a node should run after the upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Goal {
    pub digest: String,
    /// The versions that the program supports, or `None` if it does not report them.
    pub versions: Option<ProgramVersions>,
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.versions {
            Some(versions) => write!(f, "{} ({})", versions.release, self.digest),
            None => f.write_str(&self.digest),
        }
    }
}

/// Returns the target of each node, in the order of `places`.
pub(super) fn of(
    cluster: &ClusterName,
    to: &UpgradeTarget,
    places: &[ObservedNode<'_>],
) -> Result<Vec<Goal>, PlanRefusals> {
    match to {
        UpgradeTarget::Program { program, versions, .. } => {
            let goal = |place: &ObservedNode<'_>| Goal {
                digest: program.for_host(place.facts).digest.clone(),
                versions: Some(versions.clone()),
            };
            Ok(places.iter().map(goal).collect())
        }
        UpgradeTarget::Kept { digest } => {
            let goals = places.iter().map(|place| kept(place, digest));
            collect(goals)
        }
        UpgradeTarget::Before => {
            collect(before(cluster, places)?.iter().zip(places).map(|(digest, place)| {
                match digest {
                    Some(digest) => kept(place, digest),
                    // The node keeps its current program. A node without one is refused later as not
                    // installed.
                    None => {
                        let digest = place.facts.node(&place.node).program.unwrap_or_default();
                        Ok(Goal { versions: versions_of(place.facts, &digest), digest })
                    }
                }
            }))
        }
    }
}

fn collect(goals: impl Iterator<Item = Result<Goal, Refusal>>) -> Result<Vec<Goal>, PlanRefusals> {
    let (mut found, mut refusals) = (Vec::new(), Vec::new());
    for goal in goals {
        match goal {
            Ok(goal) => found.push(goal),
            Err(refusal) => refusals.push(refusal),
        }
    }
    PlanRefusals::unless_empty(refusals).map(|()| found)
}

fn kept(place: &ObservedNode<'_>, digest: &str) -> Result<Goal, Refusal> {
    if place.facts.programs.contains_key(digest) {
        Ok(Goal { digest: digest.to_owned(), versions: versions_of(place.facts, digest) })
    } else {
        Err(refuse_program_not_kept(
            &place.host,
            digest,
            &place.facts.programs.keys().cloned().collect::<Vec<_>>(),
        ))
    }
}

fn versions_of(facts: &HostFacts, digest: &str) -> Option<ProgramVersions> {
    facts.program_versions.get(digest).cloned()
}

/// Returns each node's rollback target, or `None` for a node that keeps its program.
///
/// After an interrupted upgrade, the nodes that it did not reach still remember an older change, which must
/// not be rolled back. They are recognised because their current program is the previous program of other
/// nodes.
fn before(cluster: &ClusterName, places: &[ObservedNode<'_>]) -> Result<Vec<Option<String>>, PlanRefusals> {
    let changes: Vec<Option<(String, String)>> = places
        .iter()
        .map(|place| {
            let view = place.facts.node(&place.node);
            view.program_before.zip(view.program).filter(|(before, now)| before != now)
        })
        .collect();
    let all_before: BTreeSet<&String> = changes.iter().flatten().map(|(before, _)| before).collect();
    let is_newest = |(_, now): &&(String, String)| !all_before.contains(now);
    let goals: Vec<Option<String>> = changes
        .iter()
        .map(|change| change.as_ref().filter(is_newest).map(|(before, _)| before.clone()))
        .collect();
    match (goals.iter().any(Option::is_some), all_before.is_empty()) {
        (true, _) => Ok(goals),
        (false, true) => Err(refuse_no_program_before(cluster).into()),
        (false, false) => {
            let programs = all_before.into_iter().cloned().collect::<Vec<_>>();
            Err(refuse_program_before_unclear(cluster, &programs).into())
        }
    }
}

fn refuse_program_not_kept(host: &HostAddress, digest: &str, known: &[String]) -> Refusal {
    Refusal::new(error_ids::PROGRAM_NOT_KEPT, format!("{host} does not keep the program {digest}")).advise([
        if known.is_empty() {
            "it keeps none: deploy".to_owned()
        } else {
            format!("it keeps {}", known.join(", "))
        },
        "or name the file: upgrade --to FILE".into(),
    ])
}

fn refuse_no_program_before(cluster: &ClusterName) -> Refusal {
    Refusal::new(error_ids::NO_PROGRAM_BEFORE, format!("no node of {cluster} had another program before"))
        .advise([
            "show instance -o json   (shows the programs)".into(),
            format!("upgrade -n {cluster} --to DIGEST"),
        ])
}

fn refuse_program_before_unclear(cluster: &ClusterName, programs: &[String]) -> Refusal {
    Refusal::new(
        error_ids::PROGRAM_BEFORE_UNCLEAR,
        format!("it is not clear which program {cluster} had before: one of {}", programs.join(", ")),
    )
    .advise([
        "show instance -o json   (shows the programs)".into(),
        format!("upgrade -n {cluster} --to DIGEST"),
    ])
}
