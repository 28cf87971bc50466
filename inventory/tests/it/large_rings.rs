//! Plans for rings of many servers.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{HostAddress, NodeId, NodeUuid, SlaveId};
use dkc_cluster::config::ServerEntry;
use dkc_cluster::control::{MemberView, NodeStatus, RoleStatus};
use dkc_cluster::meta::{InitialMember, MetaCommand, MetaState, MetaView};
use dkc_inventory::check::{self, Finding, Grade};
use dkc_inventory::cross_check::{self, sides};
use dkc_inventory::live::{ClusterMonitor, ClusterSample};
use dkc_inventory::model::{Inventory, NodeName, Slave};
use dkc_inventory::observed::{NodeView, ObservedState, RunState};
use dkc_inventory::planning::{self, HostAction, Plan, RestartRequest};
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::status::{ClusterReport, InstanceReport, State};
use dkc_inventory::{edit, render};

use crate::lab;

const META_VOTERS: [NodeId; 3] = [NodeId(1), NodeId(4), NodeId(5)];

/// Returns running servers in three zones, with one tablet per server. Only the first server reports the
/// ring.
fn running(servers: u16, meta_voters: &[NodeId]) -> (Inventory, ObservedState, MetaView) {
    let name = "c0".parse().unwrap();
    let addresses = Vec::from_iter((0..servers).map(|number| format!("server-{number}:8020")));
    let request = lab::cluster_request("c0", &addresses.join(" "));
    let inventory =
        edit::register_cluster(&Inventory::empty(), &request, &mut lab::counter()).unwrap().inventory;
    let inventory = edit::record_founded(&inventory, &name).inventory;
    let zoned = |entry: &ServerEntry| InitialMember {
        zone: Some(format!("zone-{}", entry.number.0 % 3)),
        ..InitialMember::from(entry)
    };
    let nodes = inventory.server_entries(&name).iter().map(zoned).collect();
    let mut meta = MetaState::default();
    meta.apply(&MetaCommand::Found {
        cluster: inventory.clusters[&name].id,
        nodes,
        tablets: servers,
        replicas: 3,
    });
    let view = MetaView::of(&meta).unwrap();
    let mut observed = lab::bare_hosts(&inventory);
    for (at, node) in inventory.node_names().into_iter().enumerate() {
        let host = inventory.host_of(&node).unwrap();
        let found = lab::facts_mut(&mut observed, host.as_str()).nodes.entry(node.clone()).or_default();
        (found.exists, found.run) = (true, RunState::Running { pid: 100 });
        if at == 0 {
            let mut status = lab::server_status(&inventory, &node, &Vec::from_iter(0..servers.into()), 1);
            let RoleStatus::Server(server_status) = &mut status.role else { unreachable!() };
            server_status.meta_voters = meta_voters.into();
            (found.status, found.meta) = (Some(Box::new(status)), Some(Box::new(view.clone())));
        }
    }
    (inventory, observed, view)
}

/// Like `running`, but the servers answer as the current release does. The meta group's voters report all
/// members, and the other servers report only their peer set.
fn answering_briefly(servers: u16, down: &[u64]) -> (Inventory, ObservedState) {
    let (inventory, mut observed, view) = running(servers, &META_VOTERS);
    let names = inventory.node_names();
    let up = Vec::from_iter((0..servers.into()).filter(|number| !down.contains(&(u64::from(*number) + 1))));
    let mut full_status = lab::server_status(&inventory, &names[0], &up, 1);
    let RoleStatus::Server(all) = &mut full_status.role else { unreachable!() };
    let members = std::mem::take(&mut all.members);
    for (name, member) in names.iter().zip(&members) {
        let (host, id) = (inventory.host_of(name).unwrap(), member.node.node_id);
        let found = lab::facts_mut(&mut observed, host.as_str()).nodes.get_mut(name).unwrap();
        if !member.is_up {
            (found.run, found.status) = (RunState::Stopped, None);
            continue;
        }
        let own = view.ring.tablets.iter().filter(|place| place.voters.contains(&id));
        let circle = BTreeSet::from_iter(own.flat_map(|place| &place.voters).chain(&META_VOTERS));
        let mut status = NodeStatus { node_uuid: member.node.uuid, ..full_status.clone() };
        let RoleStatus::Server(server_status) = &mut status.role else { unreachable!() };
        (server_status.node_id, server_status.number, server_status.is_brief) =
            (id, member.node.number, !META_VOTERS.contains(&id));
        let is_named = |other: &&MemberView| !server_status.is_brief || circle.contains(&other.node.node_id);
        server_status.members = members.iter().filter(is_named).cloned().collect();
        server_status.meta_voters = META_VOTERS.into();
        found.meta = (!server_status.is_brief).then(|| Box::new(view.clone()));
        found.status = Some(Box::new(status));
    }
    (inventory, observed)
}

fn restart(inventory: &Inventory, observed: &ObservedState, at_once: usize) -> Plan {
    let (operation, target) = (lab::operation("restart cluster -n c0 --rolling"), lab::servers(&[]));
    let request = RestartRequest { operation, target, rolling: true, at_once, allow_no_quorum: false };
    planning::restart(inventory, observed, &request).unwrap()
}

/// Returns the nodes that each phase stops, omitting the phases that stop none.
fn stopped_by_phase(plan: &Plan) -> BTreeMap<u32, Vec<NodeId>> {
    let mut phases: BTreeMap<u32, Vec<NodeId>> = BTreeMap::new();
    for step in
        plan.steps.iter().filter(|step| matches!(step.action.on_host(), Some(HostAction::StopNode { .. })))
    {
        let Some(NodeName::Server(_, number)) = &step.node else { unreachable!() };
        phases.entry(step.phase).or_default().push(NodeId(u64::from(number.0) + 1));
    }
    phases
}

#[test]
fn servers_restart_together_by_zone_and_no_group_loses_two_replicas() {
    let (inventory, observed, view) = running(300, &META_VOTERS);
    let plan = restart(&inventory, &observed, 16);
    let phases = stopped_by_phase(&plan);
    assert_eq!(BTreeSet::from_iter(phases.values().flatten()).len(), 300);
    assert_eq!(plan.impact[0], "21 rounds of up to 16 servers of one zone that share no tablet");
    let groups = view.ring.tablets.iter().map(|place| &place.voters[..]).chain([&META_VOTERS[..]]);
    for voters in groups {
        assert!(phases.values().all(|wave| voters.iter().filter(|voter| wave.contains(voter)).count() <= 1));
    }
    let mut zones =
        Vec::from_iter(phases.values().flatten().map(|node| &view.ring.node(*node).unwrap().zone));
    zones.dedup();
    assert_eq!(zones.len(), 3, "a zone is finished before the next one begins");
    assert!(phases.values().last().unwrap().contains(&NodeId(1)), "the meta group's leader is last");
    for (phase, _) in phases.iter().filter(|(_, wave)| wave.len() > 1) {
        let next = plan.steps.iter().find(|step| step.phase == phase + 1).unwrap();
        assert!(next.action.words().starts_with("wait until every replica is complete"));
    }
}

#[test]
fn servers_of_a_release_that_names_no_meta_voters_restart_one_by_one() {
    let (inventory, observed, _) = running(12, &[]);
    let plan = restart(&inventory, &observed, 16);
    assert!(stopped_by_phase(&plan).values().all(|wave| wave.len() == 1));
    assert!(plan.impact[0].starts_with("one server at a time"));
}

#[test]
fn brief_statuses_of_a_thousand_servers_show_which_are_down() {
    let (inventory, observed) = answering_briefly(1000, &[700]);
    let name = "c0".parse().unwrap();
    let facts = RingFacts::of(&inventory, &observed, &name).unwrap();
    assert_eq!((facts.statuses.len(), facts.speaker.node_id), (999, META_VOTERS[0]));
    assert_eq!(Vec::from_iter(facts.down().iter().map(|node| node.node_id)), [NodeId(700)]);
    assert_eq!((facts.tolerates(), facts.tablets_below_target()), (Some(0), 3));
    let report = ClusterReport::of(&inventory, &observed, &name).unwrap();
    assert_eq!(report.verdict(), "c0 is serving, and tolerates 0 more failures");
}

#[test]
fn each_of_a_thousand_servers_and_a_thousand_slaves_has_its_report() {
    let (mut inventory, mut observed) = answering_briefly(1000, &[700]);
    let (name, mut fresh) = ("c0".parse().unwrap(), lab::counter());
    (0..2000).for_each(|_| _ = fresh());
    let request = lab::slave_request("c0", Some("server-3"));
    inventory = edit::register_slave(&inventory, &request, &mut fresh).unwrap().inventory;
    let first = inventory.slaves[&SlaveId(0)].clone();
    inventory
        .slaves
        .extend((1..1000).map(|id| (SlaveId(id), Slave { node_uuid: NodeUuid(fresh()), ..first.clone() })));
    let (ids, nodes) = (inventory.slaves_of(&name), inventory.node_names());
    let other_nodes = &mut lab::facts_mut(&mut observed, "server-3").nodes;
    other_nodes.extend(
        nodes.iter().filter(|node| !node.is_server()).map(|node| (node.clone(), NodeView::default())),
    );
    let slaves = lab::diagnosis(&inventory, &observed, &name).slaves;
    assert!(slaves.iter().map(|slave| slave.id).eq(ids));
    assert!(slaves.iter().all(|slave| slave.troubles[0].what == "is not installed"));
    let instances = InstanceReport::all(&inventory, &observed, &nodes);
    assert_eq!(instances.iter().filter(|instance| instance.status == State::Running).count(), 999);
}

#[test]
fn a_server_omitted_from_a_brief_status_is_not_missing_from_the_ring() {
    let (inventory, observed) = answering_briefly(40, &[30]);
    let sides = sides(&inventory, &observed, &"c0".parse().unwrap());
    assert_eq!(Vec::from_iter(sides.iter().filter(|side| !side.is_good).map(|side| side.number)), [29]);
}

#[test]
fn a_rolling_restart_of_a_thousand_servers_is_a_plan_of_a_few_megabytes() {
    let (inventory, observed) = answering_briefly(1000, &[]);
    let plan = restart(&inventory, &observed, 1);
    assert_eq!(stopped_by_phase(&plan).len(), 1000);
    let bytes = serde_json::to_vec(&plan).unwrap().len();
    assert!(bytes < 5_000_000, "{bytes} bytes");
}

#[test]
fn a_cluster_has_1024_servers_at_most() {
    let (inventory, ..) = running(1024, &META_VOTERS);
    let one_more = ["server-1024:8020".parse().unwrap()];
    let grown = edit::add_members(&inventory, &"c0".parse().unwrap(), &one_more, &mut lab::counter());
    let addresses = Vec::from_iter((0..1025).map(|number| format!("server-{number}:8020")));
    let request = lab::cluster_request("c0", &addresses.join(" "));
    for refused in [grown, edit::register_cluster(&Inventory::empty(), &request, &mut lab::counter())] {
        let message = refused.expect_err("it is refused").to_string();
        assert!(message.contains("number of servers '1025'"), "{message}");
    }
}

#[test]
fn each_of_many_hosts_probes_a_few_servers_and_each_server_is_probed() {
    let tried = |servers: u16| {
        let (inventory, ..) = running(servers, &META_VOTERS);
        Vec::from_iter(inventory.hosts.keys().map(|host| check::wanted_reaches(&inventory, host)))
    };
    assert!(tried(60).iter().all(|tried| tried.len() == 60));
    let mut tries = BTreeMap::new();
    for of_host in tried(300) {
        assert_eq!(of_host.len(), 64);
        of_host.into_iter().for_each(|server| *tries.entry(server).or_insert(0) += 1);
    }
    assert_eq!((tries.len(), BTreeSet::from_iter(tries.into_values())), (300, [64].into()));
}

#[test]
fn with_many_hosts_check_lists_unusual_findings_and_counts_the_rest() {
    let found = |number: usize| {
        let host: HostAddress = format!("server-{number}").parse().unwrap();
        let (grade, topic, text) = match number {
            7 => (Grade::Fail, "login", "refused"),
            10..20 => (Grade::Warn, "clock", "late"),
            _ => (Grade::Ok, "disk", "enough"),
        };
        let advice = (grade != Grade::Ok).then(|| format!("log in to {host} and look"));
        Finding { host, grade, topic, what: text.into(), advice }
    };
    let findings = Vec::from_iter((0..1000).map(found));
    let want = "1000 hosts: 989 ok, 10 warn, 1 fail     (--long lists every check)
server-7
  FAIL login        refused
                    → log in to server-7 and look
server-10, server-11 and 8 more
  warn clock        late
                    → log in to <host> and look
";
    assert_eq!(check::screen_text(&findings, &[]), want);
}

#[test]
fn each_of_many_servers_on_few_hosts_is_probed_from_another_host() {
    let addresses =
        Vec::from_iter((0..1000).map(|number| format!("10.0.0.{}:{}", number / 200 + 1, 8000 + number)));
    let request = lab::cluster_request("c0", &addresses.join(" "));
    let inventory =
        edit::register_cluster(&Inventory::empty(), &request, &mut lab::counter()).unwrap().inventory;
    let tried = inventory.hosts.keys().flat_map(|host| {
        check::wanted_reaches(&inventory, host).into_iter().filter(move |server| server.host != *host)
    });
    assert_eq!(BTreeSet::from_iter(tried).len(), 1000);
}

#[test]
fn among_many_servers_the_one_that_is_down_is_listed_first() {
    let (inventory, observed) = answering_briefly(100, &[30]);
    let name = "c0".parse().unwrap();
    let text = cross_check::brief_text(&name, &sides(&inventory, &observed, &name));
    let lines = Vec::from_iter(text.lines());
    assert_eq!(
        (lines.len(), lines[1], lines[5]),
        (6, "  NG  No.29 server-29:8020", "  OK  99 of 100 servers")
    );
    let mut live = ClusterMonitor::default();
    live.take(ClusterSample::of(
        &inventory,
        &observed,
        &name,
        lab::diagnosis(&inventory, &observed, &name),
        0,
    ));
    let first = Vec::from_iter(live.picture.unwrap().servers.iter().take(2).map(|server| server.number.0));
    assert_eq!(first, [29, 0]);
}

#[test]
fn configurations_list_sixteen_seed_servers_and_a_new_member_changes_few_files() {
    let (inventory, ..) = running(200, &META_VOTERS);
    let (name, mut fresh) = ("c0".parse().unwrap(), lab::counter());
    // These UUIDs are sequential. Choose one for the new server that sorts among those of the existing
    // servers, as a random UUID would.
    let new_member = std::iter::repeat_with(&mut fresh).nth(201).unwrap();
    (202..10_000).for_each(|_| _ = fresh());
    let mut before = inventory;
    for _ in 0..200 {
        before =
            edit::register_slave(&before, &lab::slave_request("c0", None), &mut fresh).unwrap().inventory;
    }
    let grown = edit::add_members(&before, &name, &["server-200:8020".parse().unwrap()], &mut || new_member);
    let after = grown.unwrap().inventory;
    let named =
        |inventory: &Inventory, node: &NodeName| render::node_config(inventory, node).unwrap().servers;
    assert_eq!(named(&after, after.servers_of(&name).last().unwrap()).len(), 16);
    let slaves = Vec::from_iter(after.node_names().into_iter().filter(|node| !node.is_server()));
    assert!(slaves.iter().all(|slave| named(&after, slave).len() == 16));
    let used = BTreeSet::from_iter(slaves.iter().flat_map(|slave| named(&after, slave)).map(|it| it.number));
    let changed = slaves.iter().filter(|slave| named(&before, slave) != named(&after, slave)).count();
    assert!(used.len() > 150 && changed < 40, "{} servers are used, {changed} files change", used.len());
}
