//! Adds the servers that a plan has brought into the ring to the endpoints of its later steps.
//!
//! A plan lists only the servers that answered when it was made. If it replaces all of them, its last steps
//! would have no server to ask. The endpoints are added when a step runs, so that the journals of earlier
//! releases can be resumed too.

use dkc_inventory::planning::{Endpoint, HostAction, Plan};

/// Returns `listed`, followed by the servers that have joined the ring before step `number`. They come last,
/// because a new server's copy of the meta state is the most likely to lag.
pub(super) fn with_joined(plan: &Plan, number: u32, listed: &[Endpoint]) -> Vec<Endpoint> {
    let earlier = plan.steps.iter().filter(|step| step.number < number);
    let joined = earlier.filter_map(|step| match step.action.on_host()? {
        HostAction::WaitJoined { dir, .. } => Some(Endpoint { host: step.host.clone(), dir: dir.clone() }),
        _ => None,
    });
    listed.iter().cloned().chain(joined.filter(|endpoint| !listed.contains(endpoint))).collect()
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::NodeId;
    use dkc_inventory::planning::Step;

    use super::*;
    use crate::execution::operation::journal::tests::plan_of;

    #[test]
    fn each_joined_server_is_added_once_and_only_to_later_steps() {
        let endpoint = |number: u32| Endpoint {
            host: format!("10.0.0.{number}").parse().unwrap(),
            dir: format!("/r/c0-{number}"),
        };
        let joins = |number: u32| {
            let Endpoint { host, dir } = endpoint(number);
            let action = HostAction::WaitJoined { dir, node_id: NodeId(number.into()) }.into();
            Step::new(number, number, host, None, action)
        };
        let mut plan = plan_of("op-00000001", Vec::new());
        plan.steps = vec![joins(2), joins(3)];
        assert_eq!(with_joined(&plan, 1, &[endpoint(1)]), [endpoint(1)]);
        assert_eq!(with_joined(&plan, 4, &[endpoint(1)]), [1, 2, 3].map(endpoint));
        assert_eq!(with_joined(&plan, 4, &[endpoint(3), endpoint(1)]), [3, 1, 2].map(endpoint));
    }
}
