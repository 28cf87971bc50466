//! Tests that `fetch` rebuilds a lost inventory from the hosts, and never changes existing entries.

use std::collections::BTreeMap;

use dkc_base::ids::{MemberNo, NodeId};
use dkc_cluster::control::MetaView;
use dkc_cluster::meta::{InitialMember, MetaCommand, MetaState, RemovedNode};
use dkc_inventory::edit::{self, DEPLOYED_UNSEEN, EditError, Fetch};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{HostView, ObservedState};
use dkc_inventory::planning::deploy;
use dkc_inventory::render;

use crate::lab::{bare_hosts, deploy_request, facts_mut, host, run, three_servers, with_parameters};
use crate::symbolic_executor::{apply, record};

/// Returns a deployed cluster that sets one parameter itself.
fn deployed() -> (Inventory, ObservedState) {
    let inventory = with_parameters(&three_servers(), &[("heartbeat_ms", 60)]);
    let observed = bare_hosts(&inventory);
    let plan = deploy(&inventory, &observed, &deploy_request()).unwrap();
    (record(&inventory, &plan), apply(&observed, &plan))
}

fn request(inventory: &Inventory, observed: &ObservedState) -> Fetch {
    let login = |host: &dkc_base::ids::HostAddress| (host.clone(), inventory.hosts[host].clone());
    Fetch { hosts: observed.hosts.keys().map(login).collect(), observed: observed.clone() }
}

fn only(observed: &ObservedState, addresses: &str) -> ObservedState {
    let hosts = addresses.split(' ').map(|word| (host(word), observed.hosts[&host(word)].clone()));
    ObservedState { hosts: hosts.collect() }
}

#[test]
fn a_lost_inventory_is_rebuilt_so_that_a_deploy_has_nothing_to_do() {
    let (lost, mut observed) = deployed();
    run(&lost, &mut observed, &lost.node_names()[0]);
    let fetched = edit::fetch(&Inventory::empty(), &request(&lost, &observed)).unwrap();
    let mut want = lost.clone();
    want.generation = fetched.inventory.generation;
    want.clusters.values_mut().for_each(|cluster| cluster.founded = true);
    assert_eq!(fetched.inventory, want);
    let plan = deploy(&fetched.inventory, &observed, &deploy_request()).unwrap();
    assert!(plan.is_empty(), "{}", plan.text());
    for node in lost.node_names() {
        assert_eq!(render::node_config(&fetched.inventory, &node), render::node_config(&lost, &node));
    }
    let again = edit::fetch(&fetched.inventory, &request(&lost, &observed)).unwrap();
    assert!(!again.is_changed);
}

#[test]
fn fetch_from_one_host_discovers_the_other_hosts_and_completes_the_inventory() {
    let (lost, observed) = deployed();
    let first = only(&observed, "10.77.0.12");
    let fetched = edit::fetch(&Inventory::empty(), &request(&lost, &first)).unwrap();
    let servers = &fetched.inventory.clusters.values().next().unwrap().servers;
    let known: Vec<&str> = servers.iter().map(|server| server.deployed.as_deref().unwrap()).collect();
    assert_eq!(servers.len(), 3);
    assert_eq!((known[0], known[2]), (DEPLOYED_UNSEEN, DEPLOYED_UNSEEN));
    let lines = fetched.lines.join("\n");
    assert!(
        lines.contains("10.77.0.11 was not asked") && lines.contains("10.77.0.13 was not asked"),
        "{lines}"
    );
    let rest = only(&observed, "10.77.0.11 10.77.0.13 10.77.0.21");
    let complete = edit::fetch(&fetched.inventory, &request(&lost, &rest)).unwrap().inventory;
    assert_eq!(
        complete.clusters.values().next().unwrap().servers,
        lost.clusters.values().next().unwrap().servers
    );
    assert_eq!(complete.slaves, lost.slaves);
}

/// Returns the ring of the cluster's servers, with one removed server.
fn ring_of(inventory: &Inventory) -> MetaView {
    let name = "c0".parse().unwrap();
    let nodes: Vec<InitialMember> = inventory.server_entries(&name).iter().map(InitialMember::from).collect();
    let mut meta = MetaState::default();
    let cluster = inventory.clusters[&name].id;
    meta.apply(&MetaCommand::Found { cluster, nodes, tablets: 6, replicas: 3 });
    let mut view = MetaView::of(&meta).unwrap();
    let removed =
        RemovedNode { node_id: NodeId(9), number: MemberNo(8), address: "10.77.0.19:8020".parse().unwrap() };
    view.removed = [("99999999-2222-4333-8444-555555555555".parse().unwrap(), removed)].into();
    view
}

#[test]
fn a_removed_member_keeps_its_number_and_its_id_for_ever() {
    let (lost, mut observed) = deployed();
    let node = lost.node_names()[0].clone();
    run(&lost, &mut observed, &node);
    let view = facts_mut(&mut observed, "10.77.0.11").nodes.get_mut(&node).unwrap();
    view.meta = Some(Box::new(ring_of(&lost)));
    let fetched = edit::fetch(&Inventory::empty(), &request(&lost, &observed)).unwrap().inventory;
    let cluster = fetched.clusters.values().next().unwrap();
    assert_eq!(cluster.removed.len(), 1);
    assert_eq!((cluster.next_number().0, cluster.next_node_id.0), (9, 10));
    assert!(cluster.founded);

    // If no server runs, `fetch` learns of the removal from the marker in the server's directory.
    let (lost, mut observed) = deployed();
    let gone = lost.node_names()[2].clone();
    facts_mut(&mut observed, "10.77.0.13").nodes.get_mut(&gone).unwrap().is_removed = true;
    let fetched = edit::fetch(&Inventory::empty(), &request(&lost, &observed)).unwrap().inventory;
    let cluster = fetched.clusters.values().next().unwrap();
    let numbers = |servers: &[dkc_inventory::model::Server]| -> Vec<u32> {
        servers.iter().map(|server| server.number.0).collect()
    };
    assert_eq!((numbers(&cluster.servers), numbers(&cluster.removed)), (vec![0, 1], vec![2]));
}

#[test]
fn inconsistent_node_files_are_refused_or_skipped() {
    let (lost, observed) = deployed();
    let mut other = lost.clone();
    other.clusters.values_mut().for_each(|cluster| {
        cluster.id = "99999999-2222-4333-8444-555555555555".parse().unwrap();
    });
    let refused = edit::fetch(&other, &request(&lost, &observed)).unwrap_err();
    assert!(matches!(&refused, EditError::Different { what, .. } if what == "cluster c0"), "{refused}");

    let check = |change: &dyn Fn(&mut dkc_inventory::observed::NodeView), want: &str| {
        let mut observed = only(&observed, "10.77.0.11");
        change(facts_mut(&mut observed, "10.77.0.11").nodes.values_mut().next().unwrap());
        let fetched = edit::fetch(&Inventory::empty(), &request(&lost, &observed)).unwrap();
        assert!(fetched.inventory.clusters.is_empty());
        assert!(fetched.lines[0].contains(want), "{:?}", fetched.lines);
    };
    check(&|view| view.is_closed = true, "the login user cannot read its directory");
    check(&|view| view.config_text = None, "no node.yaml");
    check(&|view| view.config_text = Some("version: 1\nclu".into()), "node.yaml");
    check(&|view| view.marker = None, "marker belongs to another node");
    let text = |view: &mut dkc_inventory::observed::NodeView| {
        view.config_text = view.config_text.take().map(|text| text.replace("number: 0", "number: 7"));
    };
    check(&text, "its node.yaml belongs to c0-7");
}

#[test]
fn a_bare_host_yields_nothing_to_fetch() {
    let observed = ObservedState {
        hosts: [(host("10.77.0.11"), HostView::Facts(Box::new(crate::lab::bare_host())))].into(),
    };
    let fetched = edit::fetch(&Inventory::empty(), &Fetch { hosts: BTreeMap::new(), observed }).unwrap();
    assert_eq!((fetched.is_changed, fetched.lines), (false, vec!["no node was found".to_owned()]));
}

#[test]
fn node_names_round_trip() {
    for word in ["c0-0", "c0-slave1", "a-b-12", "a-b-slave3"] {
        assert_eq!(word.parse::<NodeName>().unwrap().to_string(), word);
    }
    for word in ["", "c0", "c0-", "c0-x", "c0-slave", "-1", "bin"] {
        assert!(word.parse::<NodeName>().is_err(), "{word}");
    }
}
