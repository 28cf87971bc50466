//! Checks that a change of election timeouts is safe to roll out one server at a time.

use dkc_base::ids::ClusterName;
use dkc_cluster::config::{NodeConfig, Parameters, layout};

use super::Refusal;
use super::steps::ObservedNode;
use crate::config_drift::in_use;
use crate::error_ids;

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
    let why = pairs.filter_map(|(old, new)| old.check_beside(new).err()).next()?;
    Some(refuse_timeouts(name, &why, is_written))
}

/// Returns the parameters that a running server uses, and the parameters in its configuration file.
pub(super) fn timeouts(place: &ObservedNode<'_>) -> Option<(Parameters, Parameters)> {
    let view = place.facts.node(&place.node);
    let written = NodeConfig::parse(view.config_text.as_deref()?, layout::CONFIG).ok()?;
    Some((in_use(&view)?.parameters, written.parameters))
}

fn refuse_timeouts(cluster: &ClusterName, why: &str, is_written: bool) -> Refusal {
    Refusal::new(
        error_ids::TIMEOUTS,
        format!("{cluster} cannot restart one server at a time with these timeouts: {why}"),
    )
    .because("an old leader could answer a read with stale data after a new one is elected")
    .advise([
        "apply the change in two steps: to raise them, election_timeout_max_ms first; to lower \
                 them, election_timeout_min_ms first"
            .into(),
        if is_written {
            format!("or restart all servers at once: restart cluster -n {cluster}")
        } else {
            format!("or: stop cluster -n {cluster}, then deploy and start it")
        },
    ])
}
