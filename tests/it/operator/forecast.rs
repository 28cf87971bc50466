//! Runs a changing command, and compares the real state afterwards with the forecast of its plan.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use dkc_inventory::model::Inventory;
use dkc_inventory::planning::Plan;
use dkc_inventory::planning::forecast::{Assessment, assess_after};
use serde_json::Value;

use super::site::Site;
use super::view::{View, c0, of_ring};
use crate::support::Ran;

const REFUSED: i32 = 4;
const UNCONFIRMED: i32 = 5;

pub enum Outcome {
    /// The command succeeded. It has no plan if there was nothing to do.
    Done(Option<Box<Plan>>),
    Refused(Ran),
}

impl Outcome {
    /// Returns the plan of a command that must have changed something.
    #[track_caller]
    pub fn plan(self) -> Plan {
        match self {
            Outcome::Done(plan) => *plan.expect("the command had nothing to do"),
            Outcome::Refused(ran) => panic!("{} was refused:\n{}", ran.command, ran.stderr),
        }
    }
}

/// Runs a command with `--yes`, and again with the confirmation word if it asks for one.
pub fn confirmed(dkc: impl Fn(&str) -> Ran, line: &str) -> Ran {
    let ran = dkc(&format!("{line} --yes"));
    let word = ran.stderr.split_once("add --confirm ").and_then(|(_, rest)| rest.split_whitespace().next());
    if let Some(word) = word.filter(|_| ran.status == UNCONFIRMED) {
        return dkc(&format!("{line} --yes --confirm {word}"));
    }
    ran
}

/// Runs a command on the settled cluster that `view` shows, and updates `view`. A refused command must change
/// nothing. Any other must reach the predicted state, and its plan must name what has become worse.
pub fn checked(site: &Site, view: &mut View, line: &str) -> Outcome {
    let (earlier, inventory_before) = (journals(site), site.inventory());
    let ran = confirmed(|line| site.dkc(line), line);
    let plan = last_plan(site, &earlier);
    if ran.status == REFUSED {
        eprintln!("    refused: {}", ran.stderr.lines().next().unwrap_or_default());
        assert!(plan.is_none(), "a refused command has begun a plan: {plan:?}");
        assert_eq!(site.inventory(), inventory_before, "a refused command has changed the inventory");
        *view = View::settled_as(site, Some(&view.ring));
        return Outcome::Refused(ran);
    }
    ran.ok();
    let Some(plan) = plan.filter(|plan| !plan.is_empty()) else {
        *view = View::settled_as(site, Some(&view.ring));
        return Outcome::Done(None);
    };
    plan.impact.iter().for_each(|line| eprintln!("    impact: {line}"));
    let inventory = planned_on(inventory_before, site.inventory());
    let predicted = of_ring(assess_after(&inventory, &view.observed, &plan, &c0()));
    // A stopped cluster does not report its ring, so the state after its start cannot be predicted.
    let is_predicted = view.ring.has_ring() || predicted.has_ring();
    let after = View::settled_as(site, is_predicted.then_some(&predicted));
    if is_predicted && after.ring.has_ring() {
        assert_losses_are_named(&plan, &view.ring, &after.ring);
    }
    *view = after;
    Outcome::Done(Some(Box::new(plan)))
}

fn assert_losses_are_named(plan: &Plan, before: &Assessment, after: &Assessment) {
    if after.replicas < before.replicas || after.groups_without_quorum > before.groups_without_quorum {
        assert!(plan.confirm.is_some(), "no confirmation word for the change from {before:?} to {after:?}");
    }
    for domain in after.critical.difference(&before.critical).filter(|it| !after.only.contains(it)) {
        let is_named = plan.impact.iter().any(|line| line.contains(&domain.to_string()));
        assert!(is_named, "the plan does not say that the cluster needs {domain}");
    }
}

/// Returns the inventory on which a command has made its plan. That inventory lists both the servers that
/// join and the servers that leave. `recover` is an exception: it plans on the final inventory, which has new
/// servers and a new cluster id.
fn planned_on(mut before: Inventory, after: Inventory) -> Inventory {
    let (old, new) = (before.clusters.get_mut(&c0()).expect("c0 is registered"), &after.clusters[&c0()]);
    if old.id != new.id {
        return after;
    }
    let next = old.next_node_id;
    old.servers.extend(new.servers.iter().filter(|server| server.node_id >= next).cloned());
    old.next_node_id = new.next_node_id;
    before
}

fn journals(site: &Site) -> BTreeSet<PathBuf> {
    let files = fs::read_dir(site.store().journal_dir()).into_iter().flatten().flatten();
    files.map(|file| file.path()).filter(|path| path.extension().is_some_and(|it| it == "jsonl")).collect()
}

/// Returns the plan of the newest journal that is not among `earlier`. Unlike the plan of a dry run, it has
/// the identities that new servers really got.
fn last_plan(site: &Site, earlier: &BTreeSet<PathBuf>) -> Option<Plan> {
    let written_at = |path: &PathBuf| fs::metadata(path).and_then(|it| it.modified()).expect("a journal");
    let newest = journals(site).into_iter().filter(|path| !earlier.contains(path)).max_by_key(written_at)?;
    let text = fs::read_to_string(newest).expect("a journal");
    let mut first: Value = serde_json::from_str(text.lines().next()?).expect("a line of JSON");
    Some(serde_json::from_value(first["plan"].take()).expect("a journal starts with its plan"))
}
