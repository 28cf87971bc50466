//! Asks the hosts of a cluster's servers for their sizes, and fits a new cluster to them.

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_inventory::check::Finding;
use dkc_inventory::edit::EditOutcome;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::{ObservedState, ServiceManager};
use dkc_inventory::sizing::{self, HostSizes};
use dkcd::host_size::{self, SizeSource};

use super::survey::{concurrently, is_own_machine, run};
use crate::errors::CommandError;
use crate::execution::session::Session;

const SIZE: &str = include_str!("scripts/size.sh");
/// The cgroup in which systemd runs the instances of `dkcd@.service`.
const SYSTEM_SLICE: &str = "/system.slice/system-dkcd.slice";

/// Returns the sizes of the hosts that report one, or `None` if sizes do not apply. A cluster that runs only
/// on the operator's own machine stays small.
///
/// If a host was not `observed`, only the limits of the whole host and of its system services count.
pub(crate) async fn measure(
    session: &Session,
    inventory: &Inventory,
    observed: Option<&ObservedState>,
    name: &ClusterName,
) -> Result<Option<HostSizes>, CommandError> {
    let hosts = inventory.hosts_of(inventory.servers_of(name));
    match SizeSource::from_environment().map_err(CommandError::usage)? {
        SizeSource::Assumed(size) => return Ok(Some(hosts.into_iter().map(|host| (host, size)).gather())),
        SizeSource::Hosts if !hosts.iter().all(|host| is_own_machine(inventory, host)) => {}
        SizeSource::Hosts | SizeSource::Off => return Ok(None),
    }
    let reports = concurrently(hosts.into_iter().map(|address| async move {
        let facts = observed.and_then(|observed| observed.facts(&address));
        let is_service = facts.is_none_or(|facts| facts.service == ServiceManager::SystemdSystem);
        let group = if is_service { SYSTEM_SLICE } else { "" };
        let report = run(&session.fleet.connected(&address).await?, SIZE, vec![group.to_owned()]).await?;
        Some((address, report))
    }));
    Ok(Some(parse(&Vec::from_iter(reports.await.into_iter().flatten()))))
}

/// Hosts with the same boot id are containers, which each report the memory of the whole machine.
fn parse(reports: &[(HostAddress, String)]) -> HostSizes {
    let boots =
        Vec::from_iter(reports.iter().map(|(_, text)| text.lines().find(|it| it.starts_with("boot "))));
    let sizes = reports.iter().zip(&boots).filter_map(|((address, text), boot)| {
        let containers = boots.iter().filter(|other| boot.is_some() && *other == boot).count();
        Some((address.clone(), host_size::parse(text, containers)?))
    });
    sizes.gather()
}

/// Adds the sizes of a cluster to the edit, unless one of its servers is installed already.
pub(crate) async fn fit_new_cluster(
    session: &Session,
    edited: EditOutcome,
    observed: &ObservedState,
    name: &ClusterName,
) -> Result<EditOutcome, CommandError> {
    let inventory = &edited.inventory;
    if !sizing::is_new(inventory, observed, name) {
        return Ok(edited);
    }
    let Some(sizes) = measure(session, inventory, Some(observed), name).await? else { return Ok(edited) };
    let fitted = sizing::fit_cluster(inventory, name, &sizes);
    Ok(edited.and(fitted))
}

/// Returns the advice of `check` about the sizes of a cluster.
pub(crate) async fn size_findings(
    session: &Session,
    inventory: &Inventory,
    observed: &ObservedState,
    name: &ClusterName,
) -> Result<Vec<Finding>, CommandError> {
    let mut sizes = measure(session, inventory, Some(observed), name).await?.unwrap_or_default();
    sizes.retain(|host, _| observed.facts(host).is_some());
    Ok(sizing::findings(inventory, observed, name, &sizes))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the cores and the KiB of each of the `hosts` on one kernel.
    fn size(hosts: usize, nodes: &str, groups: &str, limits: &[(&str, &str)]) -> (usize, u64) {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        };
        write("proc/sys/kernel/random/boot_id", "1");
        write("proc/meminfo", "MemTotal:   64 kB");
        write("proc/self/status", "Cpus_allowed_list:\t0,2-63");
        write("proc/stat", "cpu 1\ncpu0 1\ncpu1 1\ncpu2 1\ncpu3 1\ncpu10 1");
        write("proc/self/cgroup", groups);
        limits.iter().for_each(|(file, text)| write(&format!("sys/fs/cgroup/{file}"), text));
        let output =
            std::process::Command::new("sh").args(["-c", SIZE, "sh", nodes]).arg(root.path()).output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        let reports = Vec::from_iter((0..hosts).map(|at| (format!("h{at}").parse().unwrap(), text.clone())));
        let size = parse(&reports)[&reports[0].0];
        (size.cores, size.memory_bytes >> 10)
    }

    #[test]
    fn a_host_reports_the_lowest_limits_of_either_cgroup_version() {
        assert_eq!(size(1, "", "0::/", &[("memory.max", "max"), ("cpu.max", "max 100")]), (4, 64));
        assert_eq!(size(2, "", "0::/", &[]), (4, 32));
        let second = [("memory.max", "8192"), ("a/memory.high", "4096"), ("a/b/cpu.max", "250 100")];
        assert_eq!(size(1, "", "0::/a/b", &second), (2, 4));
        assert_eq!(size(1, SYSTEM_SLICE, "0::/a/b", &second), (4, 8), "a service is outside the login");
        let first = [
            ("memory/a/memory.limit_in_bytes", "2048"),
            ("cpu/cpu.cfs_quota_us", "50"),
            ("cpu/cpu.cfs_period_us", "100"),
        ];
        assert_eq!(size(1, "", "4:memory:/a\n2:cpu,cpuacct:/docker/1\n0::/", &first), (1, 2));
    }
}
