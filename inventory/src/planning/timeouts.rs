//! Checks that a change of election timeouts is safe to roll out one server at a time.

use dkc_base::ids::ClusterName;
use dkc_cluster::config::Parameters;

use super::Refusal;
use super::steps::ObservedNode;
use crate::deployment::config_drift::in_use;
use crate::deployment::render;
use crate::wanted::model::Inventory;
use crate::wording::error_ids;

/// Refuses timeouts that would break lease reads during a rolling restart, while some servers use the old
/// values and others the new ones.
///
/// `changes` holds the current and the future parameters of each server. `is_written` says whether the future
/// ones are already in the configuration files.
pub(super) fn timeouts_refusal(
    name: &ClusterName,
    changes: impl Iterator<Item = (Parameters, Parameters)>,
    is_written: bool,
) -> Option<Refusal> {
    let changes: Vec<(Parameters, Parameters)> = changes.collect();
    let pairs = changes.iter().flat_map(|(old, _)| changes.iter().map(move |(_, new)| (old, new)));
    let cause = pairs.filter_map(|(old, new)| old.check_beside(new).err()).next()?;
    let what = format!("{name} cannot restart one server at a time with these timeouts: {cause}");
    let reason = "an old leader could answer a read with stale data after a new one is elected";
    let in_two_steps = "apply the change in two steps: to raise them, election_timeout_max_ms first; to \
                        lower them, election_timeout_min_ms first";
    let at_once = if is_written {
        format!("or restart all servers at once: restart cluster -n {name}")
    } else {
        format!("or: stop cluster -n {name}, then deploy and start it")
    };
    Some(Refusal::new(error_ids::TIMEOUTS, what).because(reason).advise([in_two_steps.into(), at_once]))
}

/// Returns the parameters that a running server uses, and the parameters that the inventory gives it.
pub(super) fn wanted_timeouts(
    inventory: &Inventory,
    place: &ObservedNode<'_>,
) -> Option<(Parameters, Parameters)> {
    let wanted = render::node_config(inventory, &place.node)?.parameters;
    Some((in_use(&place.view())?.parameters, wanted))
}

/// Returns the parameters that a running server uses, and the parameters in its configuration file.
pub(super) fn timeouts(place: &ObservedNode<'_>) -> Option<(Parameters, Parameters)> {
    let view = place.view();
    let written = view.written_config()?;
    Some((in_use(&view)?.parameters, written.parameters))
}
