//! Finds out which commands need a tablet that does not answer, so that the others can run without them.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::{Command, Key, Operation, Operations};
use dkc_router::{Call, Placement, RouteError};

use crate::protocol::{Outcome, Protocol, Service};

/// How long a key may take to answer a probe after a command has already waited for its whole deadline.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads one key of each command in each of its tablets. Returns the positions and errors of the commands for
/// which that takes longer than `timeout`.
pub(super) async fn find_unreachable<P: Protocol>(
    service: &Service<P>,
    commands: &[(usize, &Command)],
    timeout: Duration,
) -> BTreeMap<usize, Outcome> {
    let (placement, mut places, mut probes) = (service.router.placement(), Vec::new(), Vec::new());
    for (place, command) in commands {
        for key in key_in_each_tablet(command, placement.as_ref()) {
            let exists = Operation { key: key.bytes, act: Act::Key(KeyAct::Exists { others: Vec::new() }) };
            let probe = Operations::one(key.namespace, exists).into_command();
            probes.push(Call { reply_is_bounded: true, ..Call::from(probe) });
            places.push(*place);
        }
    }
    let outcomes = service.router.execute_within(timeout, probes).await;
    let is_unreachable =
        |(_, outcome): &(usize, Outcome)| matches!(outcome, Err(RouteError::Unreachable { .. }));
    let failed: BTreeMap<usize, Outcome> = places.into_iter().zip(outcomes).filter(is_unreachable).collect();
    if !failed.is_empty() {
        service.outage.note(service.router.deadline());
    }
    failed
}

fn key_in_each_tablet(command: &Command, placement: Option<&Placement>) -> impl Iterator<Item = Key> {
    let named = command.operations().into_iter().flat_map(Operations::named_keys);
    let named = named.map(|bytes| Key { namespace: command.namespace().clone(), bytes: bytes.clone() });
    let keys = named.chain(command.key().cloned());
    BTreeMap::from_iter(keys.map(|key| (placement.map(|it| it.tablet_of(&key)), key))).into_values()
}
