//! Tests the problems that the shell derives from the answers of hosts and daemons, with their severity and
//! advice.

use dkc_base::ids::{MemberNo, NodeId, SlaveId, TabletId};
use dkc_cluster::config::{Setting, paths};
use dkc_cluster::control::{
    Blob, Health, LockedKeys, PeerHealth, RoleStatus, ServerLink, ServerStatus, SlaveStatus, TabletStatus,
    Transfer,
};
use dkc_cluster::meta::{InitialMember, MetaCommand, MetaState, MetaView};
use dkc_cluster::ring::slot_of;
use dkc_inventory::check::Grade;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{HostView, NodeView, ObservedState, RunState, Silence};
use dkc_inventory::planning;
use dkc_inventory::status::{ClusterReport, State};
use dkc_inventory::troubles::Severity;

use crate::lab;

fn server(number: u32) -> NodeName {
    NodeName::Server("c0".parse().unwrap(), MemberNo(number))
}

fn slave() -> NodeName {
    NodeName::Slave("c0".parse().unwrap(), SlaveId(0))
}

/// Returns three servers and a slave that are all healthy.
fn well() -> (Inventory, ObservedState) {
    let (inventory, mut observed) = crate::plans::running();
    let name = "c0".parse().unwrap();
    let nodes: Vec<InitialMember> = inventory.server_entries(&name).iter().map(InitialMember::from).collect();
    let mut meta = MetaState::default();
    meta.apply(&MetaCommand::Found { cluster: inventory.clusters[&name].id, nodes, tablets: 6, replicas: 3 });
    for number in 0..3 {
        view(&inventory, &mut observed, &server(number)).meta = MetaView::of(&meta).map(Box::new);
    }
    let link = |number: u32| ServerLink {
        number: MemberNo(number),
        address: format!("10.77.0.1{}:8020", number + 1).parse().unwrap(),
        is_connected: true,
        error: None,
        relayed: 0,
        is_relayed: false,
    };
    let mut status = lab::slave_status(&inventory, &slave());
    let RoleStatus::Slave(reported) = &mut status.role else { panic!("a slave") };
    reported.listeners = vec!["127.0.0.1:11211 (memcache)".into()];
    reported.servers = (0..3).map(link).collect();
    view(&inventory, &mut observed, &slave()).status = Some(Box::new(status));
    (inventory, observed)
}

fn view<'a>(inventory: &Inventory, observed: &'a mut ObservedState, node: &NodeName) -> &'a mut NodeView {
    let host = inventory.host_of(node).unwrap();
    lab::facts_mut(observed, host.as_str()).nodes.get_mut(node).unwrap()
}

fn server_status_mut<'a>(
    inventory: &Inventory,
    observed: &'a mut ObservedState,
    number: u32,
) -> &'a mut ServerStatus {
    let status = view(inventory, observed, &server(number)).status.as_mut().unwrap();
    let RoleStatus::Server(reported) = &mut status.role else { panic!("a server") };
    reported
}

/// Makes the other servers that answer report this server as DOWN.
fn lose(inventory: &Inventory, observed: &mut ObservedState, number: u32) {
    for other in (0..3).filter(|other| *other != number) {
        if observed.node(&server(other)).is_none_or(|view| view.status.is_none()) {
            continue;
        }
        let members = &mut server_status_mut(inventory, observed, other).members;
        let member = members.iter_mut().find(|member| member.node.number == MemberNo(number)).unwrap();
        (member.is_up, member.silent_ms) = (false, Some(90_000));
    }
}

fn silence(observed: &mut ObservedState, host: &str, kind: Silence) {
    observed.hosts.insert(lab::host(host), HostView::Silent { kind, message: "no reply within 5 s".into() });
}

fn fail(view: &mut NodeView, message: &str) {
    let run = message
        .strip_prefix("it keeps crashing")
        .map_or_else(|| RunState::failed(message), RunState::crash_loop);
    (view.run, view.status, view.meta) = (run, None, None);
    (view.ended_s, view.is_wanted) = (Some(240), true);
}

/// Returns one line per problem, in the form `SEVERITY SENTENCE → ADVICE`.
fn problem_lines(inventory: &Inventory, observed: &ObservedState) -> String {
    let line = |problem: dkc_inventory::troubles::Problem| {
        let severity = format!("{:?}", problem.severity).to_lowercase();
        let advice = problem.advice.as_ref().map(|advice| format!(" → {advice}")).unwrap_or_default();
        format!("{severity} {}{advice}", problem.sentence())
    };
    let found = lab::problems_of(inventory, observed, &"c0".parse().unwrap());
    found.into_iter().map(line).collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn check(change: impl FnOnce(&Inventory, &mut ObservedState), want: &str) -> ClusterReport {
    let (inventory, mut observed) = well();
    change(&inventory, &mut observed);
    assert_eq!(problem_lines(&inventory, &observed), want);
    ClusterReport::of(&inventory, &observed, &"c0".parse().unwrap()).unwrap()
}

#[test]
fn a_healthy_cluster_has_no_problems() {
    let report = check(|_, _| {}, "");
    assert_eq!((report.status, report.tolerates), (State::Running, Some(1)));
    assert_eq!(report.verdict(), "c0 is serving, and tolerates 1 more failure");
}

#[test]
fn a_crash_loop_has_the_same_advice_while_its_process_exists() {
    let lines = |ended_s| {
        let (inventory, mut observed) = well();
        let view = view(&inventory, &mut observed, &server(1));
        (view.status, view.meta, view.restarts, view.ended_s) = (None, None, 1, Some(ended_s));
        view.last_end =
            Some("exit status: 74: dkcd: data/state has state format 13, this program knows 12".into());
        problem_lines(&inventory, &observed)
    };
    assert!(lines(2).contains("→ with the newest dkc: upgrade -n c0"), "{}", lines(2));
    assert!(lines(600).contains("runs and does not answer"), "{}", lines(600));
}

#[test]
fn a_one_slot_namespace_without_room_to_double_is_reported() {
    let warnings = |one_slot_gib: u64, spread_gib: u64, free_gib: u64| {
        let (mut inventory, mut observed) = well();
        let pair = &mut inventory.slaves.get_mut(&SlaveId(0)).unwrap().pairs[0];
        pair.namespace = "{jobs}".parse().unwrap();
        let slot = slot_of(&pair.namespace, b"");
        let ring = view(&inventory, &mut observed, &server(1)).meta.as_ref().unwrap().ring.clone();
        let status = server_status_mut(&inventory, &mut observed, 1);
        (status.disk_free_bytes, status.state.reserve_bytes) = (free_gib << 30, 1 << 30);
        for place in &ring.tablets {
            let own_bytes =
                if place.tablet == ring.tablet_of_slot(slot) { (one_slot_gib << 30).max(21) } else { 0 };
            status.tablets.push(TabletStatus {
                tablet: place.tablet,
                leader: Some(status.node_id),
                term: 1,
                last_index: 1,
                applied_index: 1,
                records: 1,
                bytes: (spread_gib << 30) + own_bytes,
                operations: 0,
            });
        }
        problem_lines(&inventory, &observed)
            .lines()
            .filter(|line| line.contains("one-slot"))
            .collect::<String>()
    };
    assert_eq!(
        warnings(40, 5, 31),
        "notice has about 40 GiB of one-slot data in {jobs}, and No.1 has room for 30 GiB more → enlarge its \
         disk, or spread the keys: modify namespace '{jobs}' -n c0 --spread --dry-run"
    );
    assert_eq!(warnings(40, 0, 41), "");
    assert_eq!(warnings(0, 0, 1), "", "another program fills the disk");
    assert_eq!(warnings(0, 40, 1), "", "spread keys fill the disk");
}

#[test]
fn the_oldest_locked_keys_are_named_and_escaped_with_the_state_of_their_deciding_tablet() {
    let (inventory, mut observed) = well();
    let locked = |keys: &[&[u8]], locked_s| LockedKeys {
        tablet: TabletId(1),
        deciding_tablet: TabletId(4),
        namespace: "shop".parse().unwrap(),
        count: keys.len() as u64,
        keys: keys.iter().copied().map(Blob::from_bytes).collect(),
        locked_s,
    };
    server_status_mut(&inventory, &mut observed, 0).replica_problems.locked_keys =
        vec![locked(&[b"a\n\x1b\"\xff"], 60)];
    assert_eq!(
        problem_lines(&inventory, &observed),
        concat!(
            r#"outage has 1 locked key ("a\n\u{1b}\"\xff" in shop): a transaction waits for tablet 4, "#,
            "which has not reported the outcome, for 1 min → status cluster -n c0 --long"
        )
    );

    let status = server_status_mut(&inventory, &mut observed, 1);
    status.replica_problems.locked_keys = vec![locked(&[b"b", b"c", b"d", b"e"], 120)];
    status.tablets_without_leader = vec![TabletId(4)];
    let lines = problem_lines(&inventory, &observed);
    assert_eq!(
        lines.lines().filter(|line| line.contains("locked")).collect::<String>(),
        concat!(
            r#"outage has 5 locked keys ("b", "c", "d" in shop, and 2 more): a transaction waits for tablet 4, "#,
            "which has no leader, for 2 min → bring back a majority of the servers of tablet 4"
        )
    );
}

#[test]
fn a_replica_counts_only_when_it_is_complete() {
    let copy = |inventory: &Inventory, observed: &mut ObservedState| {
        let to = server_status_mut(inventory, observed, 2).node_id;
        let transfer = |tablet, bytes_sent| Transfer {
            tablet: TabletId(tablet),
            to,
            bytes_sent,
            bytes_total: 1000,
            bytes_per_s: 5,
        };
        server_status_mut(inventory, observed, 1).transfers = vec![transfer(0, 100), transfer(1, 800)];
    };
    let report = check(
        copy,
        "weak No.2: is catching up on 2 tablets: 45 %, about 3 min left → wait, and stop no other server; a \
         higher merge_bytes_per_s shortens a copy",
    );
    assert_eq!((report.status, report.tolerates), (State::Degraded, Some(0)));
    assert_eq!(report.ring.unwrap().tablets_below_replicas, 2);
}

const FULL: &str =
    "short of disk space: 0 MiB are free, 192 MiB are needed before this node takes writes again";

#[test]
fn only_writable_servers_count_towards_fault_tolerance() {
    let full = "weak No.1: refuses writes: its disk is full (0 MiB free) → free space below /var/lib/dkc on 10.77.0.12";
    let report = check(
        |inventory, observed| server_status_mut(inventory, observed, 1).trouble = Some(FULL.into()),
        full,
    );
    assert_eq!((report.status, report.tolerates), (State::Degraded, Some(0)));

    let hangs = "weak No.2: 10.77.0.13 hangs: its ssh port opens, but sshd is silent, for 1 min → restart 10.77.0.13 (power off and on)";
    let outage = "outage refuses writes, because only 1 of 3 servers can accept writes; reads still work";
    let report = check(
        |inventory, observed| {
            server_status_mut(inventory, observed, 1).trouble = Some(FULL.into());
            silence(observed, "10.77.0.13", Silence::Hangs);
            lose(inventory, observed, 2);
        },
        &[outage, full, hangs].join("\n"),
    );
    assert_eq!((report.status, report.tolerates), (State::Error, None));
}

#[test]
fn an_unreachable_host_is_diagnosed_as_off_hung_or_partitioned_from_the_shell() {
    let replace = "if it is lost: replace -n c0 --no 2 --address HOST:PORT";
    let case = |kind: Silence, is_down: bool, want: &str| {
        let change = |inventory: &Inventory, observed: &mut ObservedState| {
            silence(observed, "10.77.0.13", kind);
            if is_down {
                lose(inventory, observed, 2);
            }
        };
        check(change, want)
    };
    let off = "weak No.2: 10.77.0.13 does not answer: it is off or disconnected, for 1 min → switch 10.77.0.13 on, or fix its network; ";
    case(Silence::Timeout, true, &format!("{off}{replace}"));
    let hangs = "weak No.2: 10.77.0.13 hangs: its ssh port opens, but sshd is silent, for 1 min → restart 10.77.0.13 (power off and on); ";
    case(Silence::Hangs, true, &format!("{hangs}{replace}"));
    let unseen = "notice No.2: works, but 10.77.0.13 does not answer this machine → allow ssh connections from this machine to 10.77.0.13";
    case(Silence::Timeout, false, unseen);
}

#[test]
fn a_host_that_was_not_queried_is_neither_healthy_nor_unhealthy() {
    check(|_, observed| drop(observed.hosts.remove(&lab::host("10.77.0.21"))), "");
}

#[test]
fn a_node_that_failed_on_its_configuration_gets_advice_to_restore_it_and_start() {
    let message = "supervisor not restarting the daemon: exit status: 78: dkcd: /var/lib/dkc/c0-slave0/node.yaml:30:15: heartbeat_ms: invalid";
    let broken = |inventory: &Inventory, observed: &mut ObservedState| {
        let view = view(inventory, observed, &slave());
        fail(view, message);
        view.files.insert(paths::CONFIG.into(), "another".into());
    };
    let text = "outage slave 0: does not run: node.yaml:30:15: heartbeat_ms: invalid, for 4 min → deploy -n c0 --config-only";
    check(broken, text);
    let repaired = |inventory: &Inventory, observed: &mut ObservedState| {
        let view = view(inventory, observed, &slave());
        fail(view, message);
        view.is_changed_since = true;
    };
    check(repaired, "outage slave 0: is repaired, but not started yet, for 4 min → start slave --id 0");
    let gone = |inventory: &Inventory, observed: &mut ObservedState| {
        let view = view(inventory, observed, &server(1));
        fail(view, "systemd gave up (exit-code)");
        view.files.remove(paths::CONFIG);
        lose(inventory, observed, 1);
    };
    check(gone, "weak No.1: does not run: its node.yaml is gone, for 4 min → deploy -n c0 --config-only");
}

#[test]
fn a_missing_or_expired_certificate_is_the_cause_of_a_disconnected_slave() {
    let case = |days: Option<i64>, is_connected: bool, want: &str| {
        let (inventory, mut observed) = well();
        let view = view(&inventory, &mut observed, &slave());
        view.certificate_days = days;
        let RoleStatus::Slave(SlaveStatus { servers, .. }) = &mut view.status.as_mut().unwrap().role else {
            panic!("a slave")
        };
        servers.iter_mut().for_each(|link| link.is_connected = is_connected);
        assert_eq!(problem_lines(&inventory, &observed), want);
        let report = lab::slave_report(&inventory, &observed, SlaveId(0));
        assert_eq!((report.status, report.troubles.len()), (State::Degraded, 1));
    };
    let ended = "its certificate has expired: new connections fail → deploy -n c0 --config-only";
    case(Some(-1), true, &format!("weak slave 0: {ended}"));
    case(Some(-1), false, &format!("outage slave 0: not connected to any server: {ended}"));
    let gone = "it has no readable certificate → deploy -n c0 --config-only";
    case(None, false, &format!("outage slave 0: not connected to any server: {gone}"));
}

#[test]
fn a_server_on_the_wrong_port_does_not_count_as_a_voter_although_it_answers() {
    let moved = |inventory: &Inventory, observed: &mut ObservedState| {
        lose(inventory, observed, 1);
        server_status_mut(inventory, observed, 1).address = "10.77.0.12:8999".parse().unwrap();
        // This server's view of the other servers is ignored.
        server_status_mut(inventory, observed, 1).meta_leader = None;
        view(inventory, observed, &server(1)).files.insert(paths::CONFIG.into(), "another".into());
    };
    let text = "listens on 10.77.0.12:8999 instead of its registered address 10.77.0.12:8020";
    let report = check(moved, &format!("weak No.1: {text} → deploy -n c0 --config-only"));
    assert_eq!((report.status, report.tolerates), (State::Degraded, Some(0)));
    let written = |inventory: &Inventory, observed: &mut ObservedState| {
        lose(inventory, observed, 1);
        server_status_mut(inventory, observed, 1).address = "10.77.0.12:8999".parse().unwrap();
    };
    check(written, &format!("weak No.1: {text} → restart cluster -n c0 --no 1"));
}

#[test]
fn a_killed_server_is_reported_until_it_has_stayed_up_for_a_while() {
    let killed = |up_s: u64| {
        move |inventory: &Inventory, observed: &mut ObservedState| {
            let view = view(inventory, observed, &server(1));
            (view.restarts, view.last_end) =
                (3, Some("signal: 9 (SIGKILL): 2026-12-24T03:59:41Z INFO x".into()));
            view.status.as_mut().unwrap().uptime_s = up_s;
        }
    };
    let text = "notice No.1: was killed 3 times, the last time 12 s ago, by a user or the out-of-memory killer → logs -n c0 --no 1";
    assert_eq!(check(killed(12), text).status, State::Running);
    check(killed(120), "");
}

#[test]
fn an_unexpectedly_down_server_is_distinguished_from_a_stopped_one() {
    let stop = |is_wanted: bool, numbers: std::ops::Range<u32>| {
        move |inventory: &Inventory, observed: &mut ObservedState| {
            for number in numbers {
                let view = view(inventory, observed, &server(number));
                (view.run, view.status, view.meta) = (RunState::Stopped, None, None);
                view.is_wanted = is_wanted;
                lose(inventory, observed, number);
            }
        }
    };
    check(stop(true, 1..2), "weak No.1: is down unexpectedly → start cluster -n c0 --no 1");
    check(stop(false, 1..2), "weak No.1: is stopped → start cluster -n c0 --no 1");
    let report = check(stop(false, 0..3), "outage is not serving: it was stopped → start cluster -n c0");
    assert_eq!(report.status, State::Stopped);
    let wanted = "outage is not serving: all its servers are down unexpectedly → start cluster -n c0";
    check(stop(true, 0..3), wanted);
}

#[test]
fn lost_disks_lead_to_rescue_and_a_lost_majority_to_recover() {
    let lose_disks = |numbers: std::ops::Range<u32>| {
        move |inventory: &Inventory, observed: &mut ObservedState| {
            for number in numbers {
                *view(inventory, observed, &server(number)) = NodeView::default();
                lose(inventory, observed, number);
            }
        }
    };
    check(lose_disks(2..3), "weak No.2: has lost its data → rescue -n c0 --no 2");
    let lost = |inventory: &Inventory, observed: &mut ObservedState| {
        lose_disks(1..3)(inventory, observed);
        server_status_mut(inventory, observed, 0).meta_leader = None;
    };
    check(
        lost,
        "outage is NOT fully serving: the meta group has no leader, because only 1 of 3 servers can accept writes\n\
         weak No.1: has lost its data → recover -n c0 --dry-run\n\
         weak No.2: has lost its data → recover -n c0 --dry-run",
    );
}

#[test]
fn check_never_passes_a_node_that_status_reports_as_broken() {
    let (inventory, mut observed) = well();
    fail(view(&inventory, &mut observed, &slave()), "supervisor ended");
    server_status_mut(&inventory, &mut observed, 1).trouble = Some(FULL.into());
    silence(&mut observed, "10.77.0.13", Silence::Timeout);
    let facts = lab::facts_mut(&mut observed, "10.77.0.11");
    (facts.listening, facts.reaches) =
        (["0.0.0.0:22".into()].into(), [("10.77.0.13:8020".into(), false)].into());
    let hosts = lab::hosts("10.77.0.11 10.77.0.12 10.77.0.13 10.77.0.21").into_iter().collect();
    let findings = lab::findings(&inventory, &observed, &hosts);
    let failed = findings.iter().filter(|found| found.grade == Grade::Fail);
    let failed: Vec<String> = failed
        .map(|found| {
            format!("{}: {} → {}", found.topic, found.what, found.advice.clone().unwrap_or_default())
        })
        .collect();
    assert_eq!(
        failed,
        [
            "port: 8020: c0-0 is running but not listening on this port → status cluster -n c0",
            "mesh: cannot reach 10.77.0.13:8020 → allow connections from 10.77.0.11 to 10.77.0.13:8020 (firewall, routing)",
            "server: c0-1: refuses writes: its disk is full (0 MiB free) → free space below /var/lib/dkc on 10.77.0.12",
            "login: no reply within 5 s → switch 10.77.0.13 on, or fix its network",
            "slave: c0-slave0: does not run: supervisor ended → start slave --id 0",
        ]
    );
    assert!(findings.iter().all(|found| !found.advice.iter().any(|advice| advice.starts_with("check"))));
    let worst = lab::problems_of(&inventory, &observed, &"c0".parse().unwrap()).remove(0);
    assert_eq!((worst.severity, worst.subject.as_str()), (Severity::Outage, "slave 0"));
}

#[test]
fn servers_in_different_regions_get_the_one_parameter_that_they_need() {
    let with_latency = |round_trips_ms: [u64; 2], allowed_ms: u64| {
        let (mut inventory, mut observed) = well();
        let node = |number: u32| inventory.servers_of(&"c0".parse().unwrap())[number as usize].clone();
        assert_eq!(node(2), server(2));
        let ids: Vec<NodeId> =
            inventory.server_entries(&"c0".parse().unwrap()).iter().map(|s| s.node_id).collect();
        for number in 0..3 {
            let others = ids.iter().enumerate().filter(|(other, _)| *other != number as usize);
            let peer = |(at, (_, node)): (usize, (usize, &NodeId))| PeerHealth {
                node: *node,
                round_trip_us: Some(round_trips_ms[at] * 1_000 - 400),
                sent_again_permille: 0,
                unanswered_ms: None,
                hangs: false,
                is_deaf: false,
            };
            server_status_mut(&inventory, &mut observed, number).health = Some(Health {
                disk_sync_us: Some(900),
                disk_sync_max_us: Some(4_000),
                disk_waits_ms: None,
                clock_ahead_ms: 0,
                peers: others.enumerate().map(peer).collect(),
            });
        }
        let cluster = inventory.clusters.get_mut(&"c0".parse().unwrap()).unwrap();
        cluster.parameters.insert("round_trip_ms".into(), Setting::Number(allowed_ms));
        problem_lines(&inventory, &observed)
    };
    assert_eq!(with_latency([100, 100], 0), "");
    // A majority of the servers is close together, whichever server leads.
    assert_eq!(with_latency([5, 180], 0), "");
    let text = "its servers are 143 ms apart: that is more than its timeouts allow";
    assert_eq!(with_latency([143, 180], 0), format!("slow {text} → modify config -c c0 round_trip_ms=140"));
    assert_eq!(with_latency([143, 180], 140), "");
    assert_eq!(with_latency([230, 230], 200), "");
    assert!(with_latency([260, 260], 200).contains("260 ms apart"));
    assert!(with_latency([202, 202], 0).ends_with("=200"));
}

#[test]
fn a_server_that_uses_more_memory_than_its_budget_and_overhead_is_named() {
    let (inventory, mut observed) = well();
    let replicas = server_status_mut(&inventory, &mut observed, 1).tablets.len() as u64;
    let mut found_at = |used_mib: u64| {
        let status = view(&inventory, &mut observed, &server(1)).status.as_mut().unwrap();
        (status.memory_bytes, status.memory_max_bytes) = (used_mib << 20, 256 << 20);
        lab::problems_of(&inventory, &observed, &"c0".parse().unwrap())
    };
    assert_eq!(found_at(320 + replicas), []);
    let [problem] = &found_at(321 + replicas)[..] else { panic!("one trouble is expected") };
    assert_eq!((problem.severity, problem.subject.as_str()), (Severity::Notice, "No.1"));
    assert_eq!(problem.what, format!("uses {} MiB of memory, and memory_bytes is 256 MiB", 321 + replicas));
}

#[test]
fn a_server_that_answers_is_not_called_lost() {
    let hide = |is_listening: bool| {
        let (inventory, mut observed) = well();
        *view(&inventory, &mut observed, &server(2)) = NodeView::default();
        let facts = lab::facts_mut(&mut observed, "10.77.0.13");
        facts.root_has_marker = false;
        facts.listening.extend(is_listening.then(|| "10.77.0.13:8020".to_owned()));
        (inventory, observed)
    };
    for (is_listening, evidence) in [(true, "answers on port 8020"), (false, "answers its peers")] {
        let (inventory, observed) = hide(is_listening);
        let name = server(2).cluster().clone();
        let refusals = [
            planning::deploy(&inventory, &observed, &lab::deploy_request()).unwrap_err(),
            planning::survivors(&inventory, &observed, &name, &[MemberNo(2)].into(), true).unwrap_err(),
        ];
        let texts = refusals.iter().map(|refused| format!("{:?}", refused.problem("verb")));
        for text in texts.chain([problem_lines(&inventory, &observed)]) {
            assert!(text.contains(evidence) && text.contains("mounted over /var/lib/dkc"), "{text}");
            assert!(
                !["lost", "destroy", "rescue", "recover"].iter().any(|word| text.contains(word)),
                "{text}"
            );
        }
    }

    let (inventory, mut observed) = hide(false);
    lose(&inventory, &mut observed, 2);
    assert_eq!(
        problem_lines(&inventory, &observed),
        "weak No.2: does not run, and /var/lib/dkc has none of dkc's files → check the mounts on 10.77.0.13: \
         mount the disk of /var/lib/dkc, or unmount a disk that covers it; \
         if the disk was replaced: explain DKC-E0428"
    );
}

#[test]
fn servers_that_exited_below_a_mount_are_not_called_lost() {
    for covers_only_the_node in [false, true] {
        let (inventory, mut observed) = well();
        for number in 0..3 {
            *view(&inventory, &mut observed, &server(number)) =
                NodeView { exists: covers_only_the_node, ..NodeView::default() };
            let facts = lab::facts_mut(&mut observed, &format!("10.77.0.1{}", number + 1));
            facts.root_has_marker = covers_only_the_node;
            facts.listening.clear();
        }
        let refusals = [
            planning::deploy(&inventory, &observed, &lab::deploy_request()).unwrap_err(),
            planning::survivors(&inventory, &observed, server(0).cluster(), &[].into(), true).unwrap_err(),
        ];
        let texts = refusals.iter().map(|refused| format!("{:?}", refused.problem("verb")));
        for text in texts.chain([problem_lines(&inventory, &observed)]) {
            assert!(text.contains("unmount a disk that covers it"), "{text}");
            assert!(
                !["lost", "destroy", "rescue", "recover"].iter().any(|word| text.contains(word)),
                "{text}"
            );
        }
    }
}
