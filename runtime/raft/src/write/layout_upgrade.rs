//! Decides when a tablet switches to a new way of storing data, which is a [`Layout`] or a capability.
//!
//! The switch cannot be undone, and a replica with an older release would stop at its log entry. The leader
//! therefore switches only after it has been connected to every other replica with a wire version that
//! supports the new format. A replica that is down can thus delay the switch, unless a write would fail
//! without it.

use dkc_base::ids::NodeId;
use dkc_base::mutant::AnyMutant;
use dkc_kv::Capability;
use dkc_platform::clock::agreed::AgreedClock;
use dkc_tablet::{Batch, CLOCK_AHEAD_MAX_MS, Layout, Need};

use crate::machine::Machine;
use crate::replication::transport::Transport;

/// Returns the layout that the entry of this batch should start, if any.
pub fn layout_to_start(machine: &Machine, transport: &Transport, batch: &Batch) -> Option<Layout> {
    Layout::newest(|layout| {
        let need = Need { capability: layout.capability(), is_required: false };
        machine.needs(layout, batch) && can_start(machine, transport, need)
    })
}

/// Returns the need for which an entry should start a capability before this batch, if any. Fails with a
/// required need that cannot be met. The batch must then stay out of the log, where it could stop a replica
/// with an older release.
pub fn need_to_meet(machine: &Machine, transport: &Transport, batch: &Batch) -> Result<Option<Need>, Need> {
    for need in machine.needs_before(batch).into_iter().rev() {
        if can_start(machine, transport, need) {
            return Ok(Some(need));
        }
        if need.is_required {
            return Err(need);
        }
    }
    Ok(None)
}

/// Returns how far the tablet's clock is ahead of the agreed time, if that is far enough to set it back.
pub fn clock_ahead_ms(machine: &Machine, clock: &AgreedClock) -> Option<u64> {
    Some(machine.published_clock_ms().saturating_sub(clock.now_ms())).filter(|ms| *ms > CLOCK_AHEAD_MAX_MS)
}

/// Returns whether the leader may set the tablet's clock back now.
pub fn may_set_clock_back(machine: &Machine, transport: &Transport, clock: &AgreedClock) -> bool {
    clock.overrules_logs()
        && !AnyMutant::TabletClockStaysAhead.is_active()
        && (machine.has_capability(Need::CLOCK_SET_BACK.capability)
            || can_start(machine, transport, Need::CLOCK_SET_BACK))
}

/// Returns whether the leader may start the capability now.
pub fn can_start(machine: &Machine, transport: &Transport, Need { capability, is_required }: Need) -> bool {
    transport.all_speak(capability.wire_version())
        && transport.may_start_format(capability.state_format())
        && (is_required || all_replicas_have(machine, transport, capability))
}

fn all_replicas_have(machine: &Machine, transport: &Transport, capability: Capability) -> bool {
    let has_it = |node: NodeId| {
        node == machine.node()
            || transport.link(node).and_then(|link| link.wire_version()) >= Some(capability.wire_version())
    };
    machine.membership().nodes().all(|(node, _)| has_it(NodeId(*node)))
}
