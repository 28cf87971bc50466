//! Judges whether a running node would return after a reboot of its host.

use dkc_base::ids::HostAddress;
use dkc_inventory::check::reboot_problem;
use dkc_inventory::model::NodeName;
use dkc_inventory::observed::{HostFacts, Obstacle, ServiceManager};
use dkc_inventory::render::unit_name;

use super::item::Item;
use crate::execution::session::Session;
use crate::hosts::fleet::Script;

const ENABLED_UNITS: &str = concat!(
    include_str!("../../../execution/operation/steps/scripts/systemd.sh"),
    include_str!("../../scripts/enabled_units.sh")
);

/// Returns the output of `enabled_units.sh`, or `None` if no systemd has answered.
pub(crate) async fn enabled_units(
    session: &Session,
    host: &HostAddress,
    facts: &HostFacts,
) -> Option<String> {
    let manager = match facts.service {
        ServiceManager::SystemdSystem => "system",
        ServiceManager::SystemdUser => "user",
        ServiceManager::Cron | ServiceManager::Supervise => return None,
    };
    let units = Vec::from_iter(facts.nodes.keys().map(unit_name));
    let arguments = Vec::from_iter([manager].into_iter().chain(units.iter().map(String::as_str)));
    let script = Script::new("the list of enabled units", ENABLED_UNITS, &arguments, session.timeout());
    Some(session.fleet.connected(host).await?.must(script).await.ok()?.text())
}

pub(crate) fn judge(
    node: &NodeName,
    host: &HostAddress,
    facts: &HostFacts,
    enabled_units: Option<&str>,
) -> Item {
    if facts.obstacles.contains(&Obstacle::RootInMemory) {
        return Item::fail(
            format!("{} is in memory, so a reboot deletes it", facts.root),
            format!("on {host}, stop the nodes, move the directory to a disk, and mount it at the same path"),
        );
    }
    if let Some((what, advice)) = reboot_problem(facts, node) {
        return Item::fail(what, advice);
    }
    if facts.service == ServiceManager::Cron {
        return Item::ok("cron runs, and has a line for the start at boot");
    }
    let Some(enabled_units) = enabled_units else { return Item::unanswered(node.cluster()) };
    let has = |word: &str| enabled_units.lines().any(|line| line == word);
    let (unit, is_of_user) = (unit_name(node), facts.service == ServiceManager::SystemdUser);
    if !has(&unit) {
        let systemctl = if is_of_user { "systemctl --user" } else { "sudo systemctl" };
        Item::fail("its systemd unit is not enabled", format!("on {host}: {systemctl} enable {unit}"))
    } else if is_of_user && !has("linger") {
        Item::fail(
            "linger is off, so the user's systemd does not start at boot",
            format!("on {host}: sudo loginctl enable-linger {}", facts.user),
        )
    } else {
        Item::ok("enabled in systemd")
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::check::Grade;
    use dkc_inventory::observed::CronProblem;
    use dkc_inventory::observed::ServiceManager::{Cron, Supervise, SystemdSystem, SystemdUser};

    use super::*;

    #[test]
    fn a_service_manager_alone_proves_no_start_at_boot() {
        for node in ["c0-0", "c0-slave0"].map(|name| name.parse::<NodeName>().unwrap()) {
            let (unit, lingering) = (unit_name(&node), format!("linger\n{}", unit_name(&node)));
            for (service, obstacle, enabled, grade, text) in [
                (SystemdSystem, None, Some(unit.as_str()), Grade::Ok, "enabled"),
                (SystemdSystem, None, Some(""), Grade::Fail, "sudo systemctl enable"),
                (SystemdSystem, None, None, Grade::Fail, "not checked"),
                (SystemdUser, None, Some(lingering.as_str()), Grade::Ok, "enabled"),
                (SystemdUser, None, Some(unit.as_str()), Grade::Fail, "enable-linger"),
                (Cron, None, None, Grade::Ok, "cron"),
                (Cron, Some(Obstacle::RootInMemory), None, Grade::Fail, "in memory"),
                (Cron, Some(Obstacle::NotInCrontab(node.clone())), None, Grade::Fail, "crontab"),
                (Cron, Some(Obstacle::Cron(CronProblem::InNoRunlevel)), None, Grade::Fail, "rc-update"),
                (Supervise, Some(Obstacle::Cron(CronProblem::Missing)), None, Grade::Fail, "install cron"),
                (Supervise, None, None, Grade::Fail, "launch"),
            ] {
                let facts =
                    HostFacts { service, obstacles: obstacle.into_iter().collect(), ..HostFacts::default() };
                judge(&node, &"h1".parse().unwrap(), &facts, enabled).assert(grade, text);
            }
        }
    }
}
