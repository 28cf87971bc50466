//! Installs, starts, stops, removes and inspects a node's service. The service manager is the system's
//! systemd, the user's systemd, or dkcd's own supervisor.
//!
//! *Invariant:* a started node starts again after a reboot if the host has systemd or cron. A stopped node
//! does not.
//!
//! *Invariant:* a request to a manager counts as done only when its effect is observed, because `sudo` may
//! refuse any part of it.

use std::time::Duration;

use dkc_cluster::config::paths;
use dkc_inventory::observed::ServiceManager;
use dkc_platform::with_digest;

use crate::hosts::fleet::digest::digest_of;
use crate::hosts::fleet::{Host, HostError, Input, STEP_LIMIT, Script};

/// The timeout for stopping a node. A graceful stop transfers leaderships first, and the unit's own limit is
/// 60 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// The exit status of [`START`] and [`STOP`] if they succeeded but the effect will not survive a reboot.
pub(crate) const STATUS_UNTIL_REBOOT: i32 = 68;
/// The number of log lines shown after a failure.
pub(crate) const LAST_LINES: u32 = 12;

/// Includes a script after the helpers in `systemd.sh`.
macro_rules! with_systemd {
    ($file:literal) => {
        concat!(
            include_str!("../../../hosts/fleet/scripts/alive.sh"),
            $crate::with_root!(include_str!("scripts/systemd.sh")),
            include_str!($file)
        )
    };
}

const INSTALL: &str = concat!(with_digest!(""), with_systemd!("scripts/install_service.sh"));
const START: &str = with_systemd!("scripts/start_node.sh");
const STOP: &str = with_systemd!("scripts/stop_node.sh");
const REMOVE: &str = with_systemd!("scripts/remove_service.sh");
const UNIT_IS_NEWER: &str = with_systemd!("scripts/unit_is_newer.sh");

const STATE: &str =
    concat!(include_str!("../../../hosts/fleet/scripts/alive.sh"), include_str!("scripts/node_state.sh"));
const LOG: &str = crate::with_root!(include_str!("scripts/node_log.sh"));

fn manager_name(manager: ServiceManager) -> &'static str {
    match manager {
        ServiceManager::SystemdSystem => "system",
        ServiceManager::SystemdUser => "user",
        ServiceManager::Cron => "cron",
        ServiceManager::Supervise => "supervise",
    }
}

/// Returns the unit name for the node in `dir`. The directory and the unit both carry the node's name.
fn unit_of(dir: &str) -> String {
    format!("dkcd@{}.service", node_name(dir))
}

pub(crate) fn node_name(dir: &str) -> &str {
    dir.rsplit('/').next().unwrap_or(dir)
}

pub(crate) async fn install(
    host: &Host,
    manager: ServiceManager,
    unit: &str,
    text: &str,
    operation: &str,
) -> Result<(), HostError> {
    let arguments = [manager_name(manager), unit, operation, &digest_of(text.as_bytes())];
    let input = Input::Bytes(text.as_bytes());
    let script = Script { input, ..Script::new("install service", INSTALL, &arguments, STEP_LIMIT) };
    host.must(script).await.map(drop)
}

pub(crate) async fn start(host: &Host, manager: ServiceManager, dir: &str) -> Result<(), HostError> {
    host.must(Script::new("start", START, &[manager_name(manager), dir, &unit_of(dir)], STEP_LIMIT))
        .await
        .map(drop)
}

pub(crate) async fn stop(host: &Host, manager: ServiceManager, dir: &str) -> Result<(), HostError> {
    host.must(Script::new("stop", STOP, &[manager_name(manager), dir, &unit_of(dir)], STOP_TIMEOUT))
        .await
        .map(drop)
}

/// Returns whether the node's unit may have changed since its daemon started.
pub(crate) async fn has_newer_unit(
    host: &Host,
    manager: ServiceManager,
    dir: &str,
) -> Result<bool, HostError> {
    if matches!(manager, ServiceManager::Cron | ServiceManager::Supervise) {
        return Ok(false);
    }
    let unit = unit_of(dir);
    let arguments = [manager_name(manager), dir, unit.as_str()];
    let output = host.run_as_owner(dir, Script::new("look", UNIT_IS_NEWER, &arguments, STEP_LIMIT)).await?;
    Ok(output.status != 0 || !output.stdout.is_empty())
}

/// Stops the node and removes its service. Its directory stays.
pub(crate) async fn remove(host: &Host, manager: ServiceManager, dir: &str) -> Result<(), HostError> {
    stop(host, manager, dir).await?;
    host.must(Script::new("remove service", REMOVE, &[manager_name(manager), dir, &unit_of(dir)], STEP_LIMIT))
        .await
        .map(drop)
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NodeState {
    Running,
    /// The node's start is delayed, by a `before_start_*` parameter, by systemd or by loading its data. The
    /// text names the cause.
    Waiting(String),
    Stopped(String),
}

pub(crate) async fn state(host: &Host, dir: &str) -> Result<NodeState, HostError> {
    let arguments = [dir, &unit_of(dir)];
    let script = Script::new("look", STATE, &arguments, STEP_LIMIT);
    let output = host.must(script).await?.text().trim().to_owned();
    Ok(match output.strip_prefix("waiting for ") {
        Some(text) => NodeState::Waiting(text.to_owned()),
        None if output == "running" => NodeState::Running,
        None => NodeState::Stopped(output),
    })
}

/// Returns the last lines of a node's log, and the log's location. An unreadable log gives no lines instead
/// of an error, because it is read only after another failure.
pub(crate) async fn log(
    host: &Host,
    manager: ServiceManager,
    dir: &str,
    lines: u32,
) -> (Vec<String>, String) {
    let (tail, place) = read_log(host, dir, lines).await;
    match (manager, tail.is_empty()) {
        (ServiceManager::Cron | ServiceManager::Supervise, true) => {
            (tail, format!("{dir}/{}", paths::LOG_FILE))
        }
        _ => (tail, place),
    }
}

pub(crate) async fn read_log(host: &Host, dir: &str, lines: u32) -> (Vec<String>, String) {
    let (unit, lines) = (unit_of(dir), lines.to_string());
    let arguments = [dir, unit.as_str(), lines.as_str()];
    let script = Script::new("read log", LOG, &arguments, STEP_LIMIT);
    let text = host.must(script).await.map(|output| output.text()).unwrap_or_default();
    let mut lines = text.lines().map(str::to_owned);
    let place = lines.next().unwrap_or_else(|| format!("{dir}/{}", paths::LOG_FILE));
    (lines.collect(), place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partly_transferred_unit_does_not_replace_the_existing_one() {
        let (home, unit) = (tempfile::tempdir().unwrap(), "[Service]\nExecStart=/bin/true\n");
        let check = |arrives: &str, status: i32| {
            let script = format!("systemctl() {{ :; }}; loginctl() {{ :; }}; sync() {{ :; }}\n{INSTALL}");
            let piped = r#"script=$1 text=$2; shift 2; printf %s "$text" | sh -c "$script" dkc "$@""#;
            let mut shell = std::process::Command::new("sh");
            shell.env("XDG_CONFIG_HOME", home.path()).args(["-c", piped, "piped", &script, arrives]);
            shell.args(["user", "a.service", "op-1", &digest_of(unit.as_bytes())]);
            assert_eq!(shell.output().unwrap().status.code(), Some(status), "{arrives:?}");
            assert_eq!(std::fs::read_to_string(home.path().join("systemd/user/a.service")).unwrap(), unit);
        };
        check(unit, 0);
        check(&unit[..12], 65);
        check("", 65);
    }
}
