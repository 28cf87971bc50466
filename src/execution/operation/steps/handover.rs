//! Restarts a running slave in place, so that it keeps its ports and connections. This replaces a step that
//! stops a slave only for the plan to start it again. The start then finds it running.

use std::time::Duration;

use dkc_cluster::control::{ControlReply, ControlRequest, RestartProgress};
use dkc_inventory::observed::ServiceManager;
use dkc_inventory::planning::Step;
use dkc_platform::retry::Retry;

use super::servers::ANSWER_TIMEOUT;
use super::service;
use crate::hosts::fleet::{Host, HostError};

/// How long a slave may take to test the new program, finish its commands and start again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this many polls that find no process, the slave has crashed. It can look stopped while its program
/// is replaced.
const STOPPED_POLLS_MAX: u32 = 20;

/// Returns whether the step `stop` belongs to a slave that is started again, with nothing in between that
/// could rely on its absence.
pub(super) fn is_restart_of_slave(steps: &[Step], stop: &Step) -> bool {
    stop.immediate_start(steps).is_some()
}

/// Asks the slave to restart in place, and waits for the result. Any result but `Serving` and `Failed` means
/// that the slave must be stopped and started.
pub(super) async fn restart_in_place(
    host: &Host,
    manager: ServiceManager,
    dir: &str,
) -> Result<Option<RestartProgress>, HostError> {
    // systemd applies a unit only when it starts a process.
    if service::has_newer_unit(host, manager, dir).await? {
        return Ok(None);
    }
    let mut progress = ask(host, dir, &ControlRequest::Restart).await;
    let (mut retry, mut stopped_polls) = (Retry::within(RESTART_TIMEOUT, POLL_INTERVAL), 0);
    while progress == Some(RestartProgress::Restarting) && retry.pause().await {
        if let Some(answer) = ask(host, dir, &ControlRequest::RestartProgress).await {
            progress = Some(answer);
        } else if service::state(host, dir).await? != service::NodeState::Running {
            stopped_polls += 1;
        }
        if stopped_polls >= STOPPED_POLLS_MAX {
            return Ok(None);
        }
    }
    Ok(progress)
}

/// Returns `None` if the slave does not answer, or does not know the request.
async fn ask(host: &Host, dir: &str, call: &ControlRequest) -> Option<RestartProgress> {
    match host.control(dir).await.ok()?.ask(call, ANSWER_TIMEOUT).await {
        Ok(ControlReply::Restart(progress)) => Some(progress),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::{MemberNo, SlaveId};
    use dkc_inventory::model::NodeName;
    use dkc_inventory::planning::HostAction;

    use super::*;

    #[test]
    fn only_a_slave_that_is_started_again_at_once_restarts_in_place() {
        let (dir, manager) = (String::new, ServiceManager::Supervise);
        let slave = |id| NodeName::Slave("c0".parse().unwrap(), SlaveId(id));
        let server = || NodeName::Server("c0".parse().unwrap(), MemberNo(0));
        let stop = |node| (node, HostAction::StopNode { dir: dir(), manager });
        let start = |node| (node, HostAction::StartNode { dir: dir(), manager });
        let check = |actions: Vec<(NodeName, HostAction)>, want: bool| {
            let step = |(number, (node, action)): (u32, (NodeName, HostAction))| {
                Step::new(number, 1, "127.0.0.1".parse().unwrap(), Some(node), action.into())
            };
            let steps: Vec<Step> = (1..).zip(actions).map(step).collect();
            assert_eq!(is_restart_of_slave(&steps, &steps[0]), want, "{steps:?}");
        };
        check(vec![stop(slave(0)), start(slave(0))], true);
        check(vec![stop(slave(0)), stop(slave(1)), start(slave(1)), start(slave(0))], true);
        check(vec![stop(slave(0)), start(slave(1))], false);
        check(vec![stop(slave(0)), stop(server()), start(slave(0))], false);
        check(vec![stop(server()), start(server())], false);
    }
}
