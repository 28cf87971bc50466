//! Single commands that would cost a cluster its quorum, a failure domain or a healthy disk.

use dkc_base::ids::MemberNo;
use dkc_inventory::planning::{Action, HostAction, Plan};
use dkc_platform::small_disk::SmallDisk;

use super::forecast::{Outcome, checked};
use super::keys::Keys;
use super::site::{HOSTS, LOG_SEGMENT_BYTES, Site, WAIT_MAX, problem_with, status};
use super::view::View;
use crate::support::program::preinstall;
use crate::support::shared::free_port;
use crate::support::wait_for;

#[test]
fn restart_keeps_the_quorum_and_replace_names_a_critical_zone_or_host() {
    let site = Site::running();
    let mut view = View::settled(&site);
    restart_is_refused_while_another_server_is_down(&site, &mut view);
    restart_transfers_leaderships_first(&site, &mut view);
    // No.0 is on the first host, in zone a. The fourth host is in that zone too.
    replace_names_the_critical_domain(&site, &mut view, (2, HOSTS[3].0), "zone a");
    replace_names_the_critical_domain(&site, &mut view, (3, HOSTS[0].0), "host 127.0.0.11");
}

fn restart_is_refused_while_another_server_is_down(site: &Site, view: &mut View) {
    site.kill_server(HOSTS[0].0, MemberNo(0));
    *view = View::settled(site);
    let Outcome::Refused(ran) = checked(site, view, "restart cluster -n c0 --no 1") else {
        panic!("one of the last two servers was restarted");
    };
    ran.says("c0 would lose its quorum");
    checked(site, view, "start cluster -n c0").plan();
}

fn restart_transfers_leaderships_first(site: &Site, view: &mut View) {
    let Plan { steps, .. } = checked(site, view, "restart cluster -n c0 --no 1").plan();
    let actions: Vec<&Action> = steps.iter().map(|step| &step.action).collect();
    let transfers = matches!(
        actions[..],
        [Action::Host(HostAction::PrepareStop { .. }), Action::Host(HostAction::StopNode { .. }), ..]
    );
    assert!(transfers, "{actions:?}");
}

/// Replaces the member with this number by a server on this host.
fn replace_names_the_critical_domain(site: &Site, view: &mut View, (no, host): (u32, &str), domain: &str) {
    let warning = format!("does not survive the loss of {domain}");
    assert_eq!(problem_with(&status(&site.loopback), &warning), None);
    let line = format!("replace -n c0 --no {no} --address {}", site.new_address(host));
    let impact = checked(site, view, &line).plan().impact;
    assert!(impact.iter().any(|line| line.contains(&warning)), "{impact:?}");
    let after = status(&site.loopback);
    assert!(problem_with(&after, &warning).is_some(), "{after}");
    site.dkc("check cluster -n c0 -o json").says(&warning);
}

#[test]
#[ignore = "needs the right to mount: tests/lab/lab can mount"]
fn replace_that_would_end_with_a_full_disk_is_refused() {
    /// The space that the new host has beyond the needs of an empty server. The data is twice as large.
    const SPARE_BYTES: u64 = 16 << 20;
    const VALUE_BYTES: u64 = 256 << 10;
    const HOST: &str = "127.0.0.17";

    let site = Site::running();
    let program = site.root(HOSTS[0].0).join("c0-0/dkcd");
    let program_bytes = std::fs::metadata(program).expect("a deployed program").len();
    let empty_bytes = LOG_SEGMENT_BYTES + dkc_cluster::control::StateSize::reserve_for(0);
    let disk = SmallDisk::mount((program_bytes + empty_bytes + SPARE_BYTES) as usize, 0);
    // The site is now dropped first, so that it can end a server on the disk.
    let mut site = site;
    let root = disk.path().join("dkc");
    preinstall(&root);
    site.register(HOST, "c", &root);
    let line = format!("replace -n c0 --no 2 --address {HOST}:{}", free_port());
    let dry_run = || site.dkc(&format!("{line} --dry-run"));
    dry_run().ok();

    let value = || std::iter::repeat_with(fastrand::alphanumeric).take(VALUE_BYTES as usize).collect();
    let records = (0..2 * SPARE_BYTES / VALUE_BYTES).map(|at| (format!("key{at}"), value()));
    Keys::default().write(&site.loopback, records);
    wait_for("the servers to report their data", WAIT_MAX, || (dry_run().status != 0).then_some(()));
    let mut view = View::settled(&site);
    let Outcome::Refused(ran) = checked(&site, &mut view, &line) else {
        panic!("the healthy server was replaced");
    };
    ran.says(HOST).says("MiB free, but needs");
}
