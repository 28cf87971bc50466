//! Plans an upgrade together with the parameters that it changes, such as the hold of the disk formats during
//! the trial of a release.

use dkc_cluster::config::{FormatHold, Parameters, Setting, Vocabulary};
use dkc_cluster::versions::ProgramVersions;
use dkc_kv::VALUE_MAX_BYTES_LIMIT;

use super::upgrade::{UpgradeRequest, UpgradeTarget, change_programs};
use super::{Plan, PlanRefusals, Refusal};
use crate::edit::{EditOutcome, ModifyCluster, modify_cluster};
use crate::facts::observed::ObservedState;
use crate::wanted::model::{Inventory, NodeName, Overrides};
use crate::wording::error_ids;

/// When an upgrade holds the disk formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holding {
    /// If a write could otherwise prevent the rollback.
    IfNeeded,
    /// The plan is refused if that is impossible.
    Always,
    /// A write may prevent the rollback.
    Never,
}

/// Plans an upgrade or rollback. Also returns the edit to save before the first step. With a hold, each
/// server starts the new program with `hold_formats` set. A rollback removes that parameter, and
/// any other that the previous shell does not know.
pub fn upgrade(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &UpgradeRequest,
    holding: Holding,
) -> Result<(Plan, EditOutcome), PlanRefusals> {
    let name = &request.cluster;
    let servers = inventory.servers_of(name);
    let target = target_versions(observed, &request.to);
    let installed: Vec<&ProgramVersions> =
        servers.iter().filter_map(|node| installed_versions(inventory, observed, node)).collect();
    let state = installed.iter().map(|versions| versions.state.newest).min().unwrap_or(0);
    let meta = installed.iter().map(|versions| versions.meta.newest).min().unwrap_or(0);
    let is_known = |hold: &FormatHold| {
        let value = Setting::Text(hold.release().to_owned());
        target.is_some_and(|target| target.vocabulary.has_setting(FormatHold::PARAMETER, &value))
    };
    let possible = FormatHold::within(state, meta).filter(is_known);
    let present = inventory
        .clusters
        .get(name)
        .and_then(|it| inventory.parameters_of(it).unwrap_or_default().format_hold());
    if let Some(hold) = present.filter(|hold| !hold.is_possible() && is_known(hold))
        && target.is_some_and(|target| target.vocabulary > Vocabulary::PREVIOUS)
    {
        let message = format!("{name} still holds the disk formats of {}", hold.release());
        let refusal =
            Refusal::new(error_ids::PARAMETERS, message).because("the new program needs state format 13");
        // This shell cannot write the configuration of an older program.
        let advice = match installed.iter().find(|versions| !versions.vocabulary.is_supported()) {
            Some(old) => format!(
                "with the dkc of {}, run: modify config -c {name} --reset hold_formats; apply config -c {name}",
                old.release
            ),
            None => format!("upgrade -n {name} --finish"),
        };
        return Err(refusal.advise([advice]).into());
    }
    // The new program's nodes would not get this value, and its shell could not read the inventory.
    let ends_hold = target.is_some() && present.is_some_and(|hold| !is_known(&hold));
    let present = present.filter(|_| !ends_hold);

    let mut change = ModifyCluster::parameters(name.clone(), Overrides::new(), Vec::new());
    let has_newer_formats = |than: &ProgramVersions| {
        target.is_some_and(|it| it.state.newest > than.state.newest || it.meta.newest > than.meta.newest)
    };
    // A server that already has the new program may have started its formats.
    let is_needed = possible.is_some() && installed.iter().all(|versions| has_newer_formats(versions));
    let starts_hold =
        present.is_none() && (holding == Holding::Always || holding == Holding::IfNeeded && is_needed);
    if starts_hold {
        let hold = possible.ok_or_else(|| {
            let refusal =
                Refusal::new(error_ids::PARAMETERS, format!("the formats of {name} cannot be held"));
            let reason = "that needs an upgrade from 0.5.0 or later to a newer release";
            refusal.because(reason).advise([format!("upgrade -n {name}")])
        })?;
        change.set.insert(FormatHold::PARAMETER.to_owned(), Setting::Text(hold.release().to_owned()));
    }
    let set = inventory.clusters.get(name).map(|it| inventory.overrides_of(it)).unwrap_or_default();
    if (ends_hold || request.to == UpgradeTarget::Before) && set.contains_key(FormatHold::PARAMETER) {
        change.unset.push(FormatHold::PARAMETER.to_owned());
    }
    let mut narrowed = Vec::new();
    if request.to == UpgradeTarget::Before
        && let Some(previous) = previous_vocabulary(inventory, observed, request)
    {
        let is_unknown = |(name, value): &(&String, &Setting)| {
            previous.is_supported() && *name != FormatHold::PARAMETER && !previous.has_setting(name, value)
        };
        for (name, value) in set.iter().filter(is_unknown) {
            match previous.nearest_setting(name, value) {
                Some(nearest) => {
                    change.set.insert(name.clone(), nearest);
                    narrowed.push(name.clone());
                }
                None => change.unset.push(name.clone()),
            }
        }
    }
    if target.is_some()
        && !request.without_slaves
        && super::migrate::memcached_would_lose_its_limit(inventory, observed, name)
    {
        let limit = Setting::Number(VALUE_MAX_BYTES_LIMIT as u64);
        change.set.insert(Parameters::MEMCACHED_VALUE_MAX.to_owned(), limit);
    }
    let (ungrouped, group_notes) =
        move_out_of_group(inventory, name, &[&change.unset[..], &narrowed].concat());
    let edited = if change.set.is_empty() && change.unset.is_empty() {
        EditOutcome::nothing(inventory)
    } else {
        modify_cluster(&ungrouped, &change)
            .map(|edited| EditOutcome::nothing(inventory).and(edited))
            .map_err(|error| Refusal::new(error_ids::PARAMETERS, error.to_string()))?
    };

    let mut plan = change_programs(&edited.inventory, observed, request)?;
    plan.base = inventory.generation;
    let nodes = plan.nodes();
    if let Some(server) = servers.iter().find(|server| starts_hold && !nodes.contains(server)) {
        let message = format!("{server} is not upgraded, so the hold would not reach it");
        let advice = format!("modify config -c {name} hold_formats=RELEASE, then apply config -c {name}");
        let without = format!("or give up the rollback: upgrade -n {name} --no-hold");
        return Err(Refusal::new(error_ids::PARAMETERS, message).advise([advice, without]).into());
    }
    plan.impact.extend(
        change.set.iter().map(|(parameter, value)| format!("{name} gets the parameter {parameter}={value}")),
    );
    let lost = change.unset.iter().filter(|parameter| !change.set.contains_key(*parameter));
    plan.impact.extend(lost.map(|parameter| format!("{name} loses the parameter {parameter}")));
    plan.impact.extend(group_notes);
    // A rollback removes the hold, which the return to the present program must set again.
    if request.to == UpgradeTarget::Before && present.is_some() && !plan.is_empty() {
        plan.undo += " --hold-formats";
    }
    let Some(target) = target.filter(|_| !plan.is_empty()) else { return Ok((plan, edited)) };
    if let Some(hold) = present.or(possible.filter(|_| starts_hold)) {
        plan.impact.push(format!(
            "the disk formats of {} are held: commands that need newer ones are refused until \
             upgrade -n {name} --finish",
            hold.release()
        ));
        if !hold.allows_state(state + 1) && !hold.allows_meta(meta + 1) {
            plan.undo = format!("upgrade -n {name} --rollback, for as long as the formats are held");
        }
    } else if possible.is_some() && (target.state.newest > state || target.meta.newest > meta) {
        plan.impact
            .push("the disk formats are not held, so an application's write can prevent the rollback".into());
    }
    Ok((plan, edited))
}

/// Moves parameters that the cluster must lose from its configuration group to each of the group's
/// clusters, so that the others keep their values. Also returns the notes for the plan.
fn move_out_of_group(
    inventory: &Inventory,
    cluster: &dkc_base::ids::ClusterName,
    parameters: &[String],
) -> (Inventory, Vec<String>) {
    let (mut after, mut notes) = (inventory.clone(), Vec::new());
    let Some(group) = inventory.clusters.get(cluster).and_then(|it| it.config.as_ref()) else {
        return (after, notes);
    };
    for parameter in parameters {
        let Some(value) = after.configs.get_mut(group).and_then(|set| set.remove(parameter)) else {
            continue;
        };
        for cluster in after.clusters.values_mut().filter(|it| it.config.as_ref() == Some(group)) {
            cluster.parameters.entry(parameter.clone()).or_insert_with(|| value.clone());
        }
        notes.push(format!(
            "the group {group} loses the parameter {parameter}; its other clusters keep their values"
        ));
    }
    (after, notes)
}

/// Returns the versions of the program that an upgrade installs. Returns `None` for a rollback.
pub(super) fn target_versions<'a>(
    observed: &'a ObservedState,
    to: &'a UpgradeTarget,
) -> Option<&'a ProgramVersions> {
    match to {
        UpgradeTarget::Program { versions, .. } => Some(versions),
        UpgradeTarget::Kept { digest } => {
            observed.hosts.keys().find_map(|host| observed.facts(host)?.program_versions.get(digest))
        }
        UpgradeTarget::Before => None,
    }
}

pub(super) fn installed_versions<'a>(
    inventory: &Inventory,
    observed: &'a ObservedState,
    node: &NodeName,
) -> Option<&'a ProgramVersions> {
    let facts = observed.facts(&inventory.host_of(node)?)?;
    let view = facts.nodes.get(node)?;
    let linked = view.program.as_ref().and_then(|digest| facts.program_versions.get(digest));
    linked.or(view.running_program().map(|program| &program.versions))
}

/// Returns whether the request installs a program of the previous release.
pub fn installs_previous_release(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &UpgradeRequest,
) -> bool {
    let target = match target_versions(observed, &request.to) {
        Some(versions) => Some(versions.vocabulary),
        None => previous_vocabulary(inventory, observed, request),
    };
    target.is_some_and(|vocabulary| vocabulary <= Vocabulary::PREVIOUS)
}

/// Returns the oldest vocabulary of the programs to which a rollback returns the nodes.
fn previous_vocabulary(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &UpgradeRequest,
) -> Option<Vocabulary> {
    let change_of = |node: &NodeName| {
        let facts = observed.facts(&inventory.host_of(node)?)?;
        let view = facts.nodes.get(node)?;
        let (before, now) = (view.program_before.clone()?, view.program.clone()?);
        let versions = facts.program_versions.get(&before);
        let vocabulary = versions.map_or(Vocabulary::UNREPORTED, |versions| versions.vocabulary);
        (before != now).then_some((before, now, vocabulary))
    };
    let changes: Vec<_> = inventory.nodes_of(&request.cluster).iter().filter_map(change_of).collect();
    // A node that an interrupted upgrade did not reach keeps its program.
    let returning = changes.iter().filter(|(_, now, _)| changes.iter().all(|(before, ..)| before != now));
    returning.map(|(.., vocabulary)| *vocabulary).min()
}
