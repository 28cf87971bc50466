//! Tests the text of the preflight check.

use dkc_base::ids::{MemberNo, SlaveId};
use dkc_cluster::control::{RoleStatus, ServerLink};
use dkc_inventory::check::{self, Grade};
use dkc_inventory::edit;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{NodeView, ObservedState, RunState, ServiceManager};
use dkc_inventory::status::{ClusterReport, State};

use crate::lab::{self, three_servers};

fn text_of(observed: &ObservedState, text: &str) -> String {
    let hosts = lab::hosts(text).into_iter().collect();
    check::text(&lab::findings(&three_servers(), observed, &hosts))
}

fn check(observed: &ObservedState, hosts: &str, want: &str) {
    let text = text_of(observed, hosts);
    assert_eq!(text, want, "\n{text}");
}

#[test]
fn a_healthy_host_gets_one_line_per_topic() {
    let mut observed = lab::bare_hosts(&three_servers());
    let facts = lab::facts_mut(&mut observed, "10.77.0.11");
    facts.service = ServiceManager::SystemdSystem;
    facts.reaches = [("10.77.0.12:8020".into(), true), ("10.77.0.13:8020".into(), true)].into();
    check(
        &observed,
        "10.77.0.11",
        "\
10.77.0.11
  ok   login        as dkc, over SSH
  warn host key     not pinned
                    → trust update 10.77.0.11
  ok   architecture x86_64, Linux 6.1.0
  ok   clock        +3 ms from ours
  ok   directory    /var/lib/dkc
  ok   disk         47 GiB free below /var/lib/dkc
  ok   service      systemd
  ok   port         8020: free for c0-0
  ok   mesh         can reach all 2 servers
8 ok, 1 warn, 0 fail
",
    );
}

#[test]
fn clock_skew_is_reported_only_beyond_the_latency_and_rounding_error() {
    let finding_text = |offset_ms: i64, uncertainty_ms: i64| {
        let mut observed = lab::bare_hosts(&three_servers());
        let facts = lab::facts_mut(&mut observed, "10.77.0.11");
        (facts.clock_offset_ms, facts.clock_doubt_ms) = (offset_ms, uncertainty_ms);
        let text = text_of(&observed, "10.77.0.11");
        text.lines().find(|line| line.contains("clock  ")).expect("a line of the clock").to_owned()
    };
    assert_eq!(finding_text(502, 510), "  ok   clock        +502 ms from ours, give or take 510 ms");
    assert_eq!(finding_text(-1_011, 510), "  warn clock        -1011 ms from ours, give or take 510 ms");
    assert_eq!(finding_text(503, 2), "  warn clock        +503 ms from ours");
    assert!(finding_text(31_000, 2_000).starts_with("  warn"));
    assert!(finding_text(33_000, 2_000).starts_with("  FAIL"));
}

#[test]
fn every_failed_check_comes_with_advice() {
    let mut observed = lab::bare_hosts(&three_servers());
    lab::silence(&mut observed, "10.77.0.13");
    lab::facts_mut(&mut observed, "10.77.0.11").listening = ["0.0.0.0:22".into()].into();
    let facts = lab::facts_mut(&mut observed, "10.77.0.12");
    facts.machine_id = Some("abc".into());
    let facts = lab::facts_mut(&mut observed, "10.77.0.21");
    facts.machine_id = Some("abc".into());
    facts.architecture = "riscv64".into();
    facts.clock_offset_ms = 900;
    facts.root_is_writable = false;
    facts.disk_free_bytes = 1_000_000_000;
    facts.listening = ["*:11211".into()].into();
    facts.reaches = [("10.77.0.11:8020".into(), false), ("10.77.0.12:8020".into(), true)].into();
    check(
        &observed,
        "10.77.0.13 10.77.0.21",
        "\
10.77.0.13
  FAIL login        no reply within 5 s
                    → switch 10.77.0.13 on, or fix its network
10.77.0.21
  ok   login        as dkc, over SSH
  warn host key     not pinned
                    → trust update 10.77.0.21
  FAIL architecture 10.77.0.21 is riscv64, but this program was built for x86_64
                    → put the same release for riscv64 beside the program, as dkc-riscv64
  warn clock        +900 ms from ours
                    → synchronise the clock of 10.77.0.21 (chrony or systemd-timesyncd)
  FAIL directory    dkc cannot write to /var/lib/dkc
                    → on 10.77.0.21: mkdir -p /var/lib/dkc && chown dkc /var/lib/dkc
  warn disk         954 MiB free below /var/lib/dkc
                    → free space below /var/lib/dkc on 10.77.0.21
  warn service      no usable systemd: dkcd runs its own supervisor
                    → nodes do not restart after a reboot; run start cluster
  FAIL port         port 11211 is in use by another program (listening on *:11211)
                    → on 10.77.0.21: ss -ltnp 'sport = :11211' shows the program
  FAIL mesh         cannot reach 10.77.0.11:8020
                    → allow connections from 10.77.0.21 to 10.77.0.11:8020, where nothing listens yet (firewall, routing)
  warn machine      same machine as 10.77.0.12
                    → servers on one machine fail together (or the hosts were cloned with the same machine-id)
1 ok, 5 warn, 5 fail
",
    );
}

#[test]
fn a_node_that_runs_may_listen_on_its_own_port() {
    let (inventory, mut observed) = crate::plans::running();
    lab::facts_mut(&mut observed, "10.77.0.11").listening = ["10.77.0.11:8020".into()].into();
    let hosts = lab::hosts("10.77.0.11").into_iter().collect();
    let findings = lab::findings(&inventory, &observed, &hosts);
    let port = findings.iter().find(|finding| finding.topic == "port").unwrap();
    assert_eq!((port.grade, port.what.as_str()), (Grade::Ok, "8020: c0-0 is listening"));
    assert_eq!(check::worst(&findings), Grade::Warn);
}

#[test]
fn a_certificate_is_reported_from_thirty_days_before_it_expires() {
    let (inventory, mut observed) = crate::plans::running();
    let (cluster, node) = ("c0".parse().unwrap(), "c0-0".to_owned());
    let mut check = |days: Option<i64>, grade: Grade, text: &str, status: (State, Option<&str>)| {
        let facts = lab::facts_mut(&mut observed, "10.77.0.11");
        let view = facts.nodes.iter_mut().find(|(name, _)| name.to_string() == node).unwrap().1;
        view.certificate_days = days;
        let hosts = lab::hosts("10.77.0.11").into_iter().collect();
        let findings = lab::findings(&inventory, &observed, &hosts);
        let found = findings.iter().find(|finding| finding.topic == "certificate").unwrap();
        assert_eq!((found.grade, found.what.as_str()), (grade, format!("c0-0: {text}").as_str()));
        let report = ClusterReport::of(&inventory, &observed, &cluster).unwrap();
        assert_eq!((report.status, report.server[0].notice.as_deref()), status);
    };
    check(Some(30), Grade::Ok, "its certificate expires in 30 days", (State::Running, None));
    let soon = "its certificate expires in 29 days";
    check(Some(29), Grade::Warn, soon, (State::Running, Some(soon)));
    let today = "its certificate expires within a day";
    check(Some(0), Grade::Warn, today, (State::Running, Some(today)));
    let ended = "its certificate has expired: new connections fail";
    check(Some(-1), Grade::Fail, ended, (State::Degraded, None));
    check(None, Grade::Fail, "has no readable certificate", (State::Degraded, None));
}

#[test]
fn a_rolled_back_data_directory_is_reported_with_advice() {
    let (inventory, mut observed) = crate::plans::running();
    let facts = lab::facts_mut(&mut observed, "10.77.0.11");
    let view = facts.nodes.iter_mut().find(|(name, _)| name.to_string() == "c0-0").unwrap().1;
    view.put_back = Some("an older copy".into());
    (view.run, view.status) = (RunState::failed("systemd gave up (exit-code)"), None);
    let hosts = lab::hosts("10.77.0.11").into_iter().collect();
    let findings = lab::findings(&inventory, &observed, &hosts);
    let found = findings.iter().find(|finding| finding.grade == Grade::Fail).unwrap();
    assert_eq!((found.topic, found.what.as_str()), ("directory", "an older copy"));
    assert_eq!(found.advice.as_deref(), Some("rescue -n c0 --no 0"));
    let report = ClusterReport::of(&inventory, &observed, &"c0".parse().unwrap()).unwrap();
    assert_eq!(
        (report.server[0].status, report.server[0].why.as_deref()),
        (State::Error, Some("an older copy"))
    );
    assert_eq!(report.status, State::Degraded);
}

#[test]
fn a_server_that_could_not_renew_its_certificate_is_reported() {
    let (inventory, mut observed) = crate::plans::running();
    let mut check = |issuer_days: Option<i64>, want: Option<&str>| {
        let facts = lab::facts_mut(&mut observed, "10.77.0.11");
        facts.nodes.values_mut().for_each(|view| view.issuer_days = issuer_days);
        let hosts = lab::hosts("10.77.0.11").into_iter().collect();
        let findings = lab::findings(&inventory, &observed, &hosts);
        let found =
            findings.iter().find(|finding| finding.advice.is_some() && finding.topic == "certificate");
        assert_eq!(
            found.map(|found| (found.grade, found.what.as_str())),
            want.map(|want| (Grade::Warn, want))
        );
    };
    check(Some(180), None);
    check(Some(179), Some("c0-0: its issuer expires in 179 days; certificates cannot be renewed after that"));
    check(None, Some("c0-0: it has no issuer, so only deploy renews certificates"));
}

#[test]
fn a_root_directory_that_others_can_write_to_fails_the_check() {
    let mut observed = lab::bare_hosts(&three_servers());
    let facts = lab::facts_mut(&mut observed, "10.77.0.11");
    facts.root_exposure = Some("others may write there (drwxrwxrwt)".into());
    let text = text_of(&observed, "10.77.0.11");
    assert!(text.contains("FAIL directory    /var/lib/dkc is not safe: others may write there"), "{text}");
    assert!(text.contains("chmod go-w /var/lib/dkc"), "{text}");
}

#[test]
fn check_warns_when_two_clusters_on_a_host_run_as_the_same_login_user() {
    let inventory = three_servers();
    let observed = lab::bare_hosts(&inventory);
    let isolation = |inventory: &Inventory| {
        let hosts = lab::hosts("10.77.0.11").into_iter().collect();
        let findings = lab::findings(inventory, &observed, &hosts);
        findings.into_iter().find(|finding| finding.topic == "isolation")
    };
    assert_eq!(isolation(&inventory), None);
    let mut fresh = lab::counter();
    let request = lab::cluster_request("c1", "10.77.0.11:8021");
    let inventory = edit::register_cluster(&inventory, &request, &mut fresh).unwrap().inventory;
    let found = isolation(&inventory).expect("a finding");
    assert_eq!(found.grade, Grade::Warn);
    assert!(found.what.starts_with("nodes of c0 and c1 all run as dkc"), "{}", found.what);
}

#[test]
fn the_isolation_check_reports_only_nodes_that_run_as_the_login_user() {
    let mut fresh = lab::counter();
    let request = lab::cluster_request("c1", "10.77.0.11:8021");
    let inventory = edit::register_cluster(&three_servers(), &request, &mut fresh).unwrap().inventory;
    let mut observed = lab::bare_hosts(&inventory);
    let check = |observed: &ObservedState, want: Option<(&str, &str)>| {
        let hosts = lab::hosts("10.77.0.11").into_iter().collect();
        let findings = lab::findings(&inventory, observed, &hosts);
        let found = findings.into_iter().find(|finding| finding.topic == "isolation");
        let found = found.map(|found| (found.what, found.advice.unwrap_or_default()));
        match (&found, want) {
            (None, None) => {}
            (Some((text, advice)), Some((in_description, in_advice))) => {
                assert!(text.contains(in_description) && advice.contains(in_advice), "{found:?}");
            }
            _ => panic!("{found:?}"),
        }
    };
    let facts = lab::facts_mut(&mut observed, "10.77.0.11");
    facts.service = ServiceManager::SystemdSystem;
    check(&observed, None);
    let facts = lab::facts_mut(&mut observed, "10.77.0.11");
    facts.login_user_only = Some("the login user's group users is not its own".into());
    check(&observed, Some(("nodes of c0 and c1 all run as dkc", "group users is not its own")));
    let facts = lab::facts_mut(&mut observed, "10.77.0.11");
    facts.login_user_only = None;
    let node =
        inventory.nodes_on(&lab::host("10.77.0.11")).into_iter().find(|node| node.cluster().as_str() == "c0");
    let view = NodeView { exists: true, owner: Some("dkc".into()), ..NodeView::default() };
    facts.nodes.insert(node.expect("c0-0"), view);
    check(&observed, Some(("nodes of c0 run as the login user dkc", "replace these servers one by one")));
}

#[test]
fn a_slave_that_cannot_reach_a_server_is_reported() {
    let (inventory, mut observed) = crate::plans::running();
    let (node, id) = (NodeName::Slave("c0".parse().unwrap(), SlaveId(0)), SlaveId(0));
    let mut check = |connected: [bool; 3], is_relayed: bool, is_stopped: bool, want: Option<&str>| {
        let link = |number: u32| ServerLink {
            number: MemberNo(number),
            address: format!("10.77.0.1{}:8020", number + 1).parse().unwrap(),
            is_connected: connected[number as usize],
            error: None,
            relayed: 7,
            is_relayed: is_relayed && !connected[number as usize],
        };
        let mut status = lab::slave_status(&inventory, &node);
        let RoleStatus::Slave(slave) = &mut status.role else { panic!("a slave") };
        slave.listeners = vec!["127.0.0.1:11211 (memcache)".into()];
        slave.servers = (0..3).map(link).collect();
        let view = NodeView {
            exists: true,
            run: RunState::Running { pid: 100 },
            certificate_days: Some(60),
            status: Some(Box::new(status)),
            ..NodeView::default()
        };
        lab::facts_mut(&mut observed, "10.77.0.21").nodes.insert(node.clone(), view);
        let facts = lab::facts_mut(&mut observed, "10.77.0.12");
        let server = facts.nodes.values_mut().next().unwrap();
        server.run = if is_stopped { RunState::Stopped } else { RunState::Running { pid: 100 } };
        let hosts = lab::hosts("10.77.0.21").into_iter().collect();
        let findings = lab::findings(&inventory, &observed, &hosts);
        let found = findings.into_iter().find(|finding| finding.topic == "slave");
        assert_eq!(found.map(|found| found.what), want.map(|want| format!("c0-slave0: {want}")));
        let report = lab::slave_report(&inventory, &observed, id);
        let state = if want.is_some() { State::Degraded } else { State::Running };
        assert_eq!((report.status, report.why.as_deref()), (state, want));
    };
    check([true; 3], false, false, None);
    check([true, false, true], false, false, Some("cut off from server 1, which runs"));
    let relayed = "cut off from server 1, which runs; another server forwards its requests";
    check([true, false, true], true, false, Some(relayed));
    check([true, false, true], false, true, Some("not connected to server 1"));
    let both = "cut off from server 0, which runs; not connected to server 1";
    check([false, false, true], false, true, Some(both));
    check([false; 3], false, true, Some("not connected to any server"));
}

#[test]
fn leftovers_of_a_removed_server_are_reported() {
    let (inventory, mut observed) = crate::plans::running();
    let inventory = edit::remove_members(&inventory, &"c0".parse().unwrap(), &[MemberNo(1)]).inventory;
    let check_text = |observed: &ObservedState, host: &str| {
        let hosts = lab::hosts(host).into_iter().collect();
        let findings = lab::findings(&inventory, observed, &hosts);
        findings.into_iter().map(|found| found.what).find(|text| text.contains("removed"))
    };
    assert_eq!(check_text(&observed, "10.77.0.12").as_deref(), Some("c0-1 runs, but was removed from c0"));
    assert_eq!(check_text(&observed, "10.77.0.11"), None);
    let facts = lab::facts_mut(&mut observed, "10.77.0.12");
    facts.nodes.values_mut().for_each(|view| view.run = RunState::Stopped);
    let want = "c0-1 was removed from c0, but its data is still readable in /var/lib/dkc/c0-1";
    assert_eq!(check_text(&observed, "10.77.0.12").as_deref(), Some(want));
}

#[test]
fn a_silent_host_without_nodes_can_be_unregistered() {
    let inventory = lab::register_hosts(&lab::three_servers(), "10.77.0.19").unwrap().inventory;
    let mut observed = lab::bare_hosts(&inventory);
    let advises_removal = ["10.77.0.19", "10.77.0.13"].map(|host| {
        lab::silence(&mut observed, host);
        let findings = lab::findings(&inventory, &observed, &[lab::host(host)].into());
        format!("{findings:?}").contains(&format!("if it is gone: unregister host {host}"))
    });
    assert_eq!(advises_removal, [true, false]);
}
