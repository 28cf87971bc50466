//! An inventory that lacks another operator's changes: what `status` says, what plans refuse, and what
//! `fetch` adopts.

use dkc_base::ids::{ClusterName, MemberNo, SlaveId};
use dkc_cluster::config::{Role, Setting};
use dkc_cluster::meta::MetaCommand;
use dkc_inventory::edit::{self, Fetch};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::Author;
use dkc_inventory::observed::NodeView;
use dkc_inventory::status::{ClusterReport, State};
use dkc_inventory::{planning, render};

use crate::change_members::Stage;
use crate::lab::{self, deploy_request, facts_mut, refused, with_parameters};

fn c0() -> ClusterName {
    "c0".parse().unwrap()
}

fn view<'a>(stage: &'a mut Stage, node: &NodeName) -> &'a mut NodeView {
    let host = stage.inventory.host_of(node).unwrap();
    facts_mut(&mut stage.observed, host.as_str()).nodes.get_mut(node).unwrap()
}

/// Writes a node's file from another operator's inventory.
fn write_from(stage: &mut Stage, other: &Inventory, node: &NodeName) {
    let text = render::config_text(&render::node_config(other, node).unwrap());
    let (digest, view) = (render::digest(&text), view(stage, node));
    view.files.insert("node.yaml".into(), digest.clone());
    view.config_text = Some(text);
    let (who, time) = ("ann@admin1".into(), format!("2026-01-01T00:00:{:02}Z", other.generation.number()));
    view.config_written_at = Some(time.clone());
    view.other_author = Some(Author { digest, inventory: "theirs".into(), who, time });
}

fn problems(stage: &Stage) -> Vec<String> {
    let all = lab::problems_of(&stage.inventory, &stage.observed, &c0()).into_iter();
    all.map(|it| format!("{} {} → {}", it.subject, it.what, it.advice.unwrap_or_default())).collect()
}

fn fetched(stage: &Stage) -> Inventory {
    let request = Fetch { hosts: stage.inventory.hosts.clone(), observed: stage.observed.clone() };
    edit::fetch(&stage.inventory, &request).unwrap().inventory
}

fn deploy_refusal(stage: &Stage) -> String {
    refused(planning::deploy(&stage.inventory, &stage.observed, &deploy_request()))
}

#[test]
fn a_member_that_the_inventory_lacks_counts_and_is_adopted() {
    let mut stage = Stage::three();
    let mut uuids = lab::counter();
    (0..20).for_each(|_| _ = uuids());
    let theirs = edit::add_members(&stage.inventory, &c0(), &["10.77.0.15".parse().unwrap()], &mut uuids);
    stage.register(theirs.unwrap().inventory.server(&c0(), MemberNo(3)).unwrap().clone());
    let report = ClusterReport::of(&stage.inventory, &stage.observed, &c0()).unwrap();
    assert_eq!((report.status, report.server.len()), (State::Degraded, 4));
    assert!(deploy_refusal(&stage).contains("No.3 joined"), "{}", deploy_refusal(&stage));
    let want = " differs from this inventory: No.3 joined at 10.77.0.15:8020 → fetch -n c0";
    assert!(problems(&stage).contains(&want.to_owned()), "{:?}", problems(&stage));
    assert_eq!(fetched(&stage).servers_of(&c0()).len(), 4);
}

#[test]
fn a_colleagues_parameter_is_reported_not_overwritten_and_adopted_by_fetch() {
    let mut stage = Stage::three();
    let theirs = with_parameters(&stage.inventory, &[("connections_max", 100)]);
    for node in theirs.nodes_of(&c0()) {
        write_from(&mut stage, &theirs, &node);
    }
    let problem_text = problems(&stage).join("\n");
    assert!(
        problem_text.contains("ann@admin1 set connections_max=100 → fetch -n c0")
            && !problem_text.contains("by hand"),
        "{problem_text}"
    );
    assert!(deploy_refusal(&stage).contains("ann@admin1 set connections_max=100"));
    stage.inventory = fetched(&stage);
    assert_eq!(stage.inventory.clusters[&c0()].parameters["connections_max"], Setting::Number(100));
    assert_eq!(fetched(&stage), stage.inventory, "a second fetch changes nothing");
    // From now on, a change of this inventory is the newer one.
    stage.inventory = with_parameters(&stage.inventory, &[("connections_max", 200)]);
    planning::deploy(&stage.inventory, &stage.observed, &deploy_request()).unwrap();
    assert_eq!(fetched(&stage), stage.inventory, "fetch keeps a change that is not deployed yet");
}

#[test]
fn a_stale_copy_is_refused_only_if_its_deploy_would_undo_a_change() {
    let mut stage = Stage::three();
    let base = stage.inventory.clone();
    let first_job = with_parameters(&base, &[("connections_max", 100)]);
    for node in base.nodes_of(&c0()) {
        view(&mut stage, &node).base_config_text = view(&mut stage, &node).config_text.clone();
        write_from(&mut stage, &first_job, &node);
    }
    let queue = ("tablet_queue_max", 500);
    for set in [&[("connections_max", 200)][..], &[("connections_max", 100), queue][..]] {
        assert!(
            !planning::deploy(&with_parameters(&base, set), &stage.observed, &deploy_request())
                .unwrap()
                .is_empty()
        );
    }
    stage.inventory = with_parameters(&base, &[queue]);
    let refusal = deploy_refusal(&stage);
    assert!(refusal.contains("set connections_max=100") && !refusal.contains(queue.0), "{refusal}");
    let both = with_parameters(&first_job, &[queue]);
    assert_eq!(fetched(&stage).clusters[&c0()].parameters, both.clusters[&c0()].parameters);
}

#[test]
fn only_the_pairs_are_adopted_from_a_slaves_file() {
    let mut stage = Stage::three();
    let mut theirs = with_parameters(&stage.inventory, &[("connections_max", 100)]);
    theirs.slaves.get_mut(&SlaveId(0)).unwrap().pairs[0].namespace = "app".parse().unwrap();
    let slave = theirs.slave_node(SlaveId(0)).unwrap();
    write_from(&mut stage, &theirs, &slave);
    let adopted = fetched(&stage);
    let Role::Slave(role) = render::node_config(&adopted, &slave).unwrap().role else { panic!("a slave") };
    assert_eq!(role.pairs[0].namespace.as_str(), "app");
    assert_eq!(adopted.clusters, stage.inventory.clusters);
}

#[test]
fn replicas_that_were_edited_by_hand_are_reported_until_they_are_applied() {
    let mut stage = Stage::three();
    stage.inventory.clusters.get_mut(&c0()).unwrap().replicas = 5;
    let want = " keeps 3 replicas, but this inventory asks for 5 → apply config -c c0";
    assert!(problems(&stage).contains(&want.to_owned()), "{:?}", problems(&stage));
    assert_eq!(fetched(&stage).clusters[&c0()].replicas, 5, "fetch keeps a change that is not applied yet");
}

#[test]
fn a_colleagues_replica_count_is_reported_not_overwritten_and_adopted_by_fetch() {
    let mut stage = Stage::three();
    let mut theirs = stage.inventory.clone();
    theirs.clusters.get_mut(&c0()).unwrap().replicas = 5;
    theirs.servers_of(&c0()).iter().for_each(|node| write_from(&mut stage, &theirs, node));
    stage.change(dkc_cluster::meta::MemberChange::SetReplicas { replicas: 5 });
    let problem_text = problems(&stage).join("\n");
    assert!(
        problem_text.contains("ann@admin1 set replicas=5 → fetch -n c0")
            && !problem_text.contains("apply config"),
        "{problem_text}"
    );
    assert!(deploy_refusal(&stage).contains("ann@admin1 set replicas=5"));
    assert_eq!(fetched(&stage).clusters[&c0()].replicas, 5);
}

#[test]
fn a_revoked_slave_is_reported_and_fetch_drops_it_once_its_directory_is_gone() {
    let mut stage = Stage::three();
    let (id, slave) = (SlaveId(0), stage.inventory.slave_node(SlaveId(0)).unwrap());
    let uuid = stage.inventory.uuid_of(&slave).unwrap();
    stage.submit(MetaCommand::RevokeSlave { uuid, id, by: "ann@admin1".into() });
    let want = "slave 0 was revoked by ann@admin1, and can never connect again → destroy slave --id 0";
    assert!(problems(&stage).contains(&want.to_owned()), "{:?}", problems(&stage));
    assert!(fetched(&stage).slaves.contains_key(&id));
    *view(&mut stage, &slave) = NodeView::default();
    assert!(deploy_refusal(&stage).contains("ann@admin1 removed slave 0"));
    assert!(fetched(&stage).slaves.is_empty());
}

#[test]
fn the_value_limit_is_never_lowered() {
    let mut stage = Stage::three();
    // An `undo` or an editor can lower the value without passing the check of `modify`.
    let parameters = &mut stage.inventory.clusters.get_mut(&c0()).unwrap().parameters;
    parameters.insert("value_max_bytes".into(), Setting::Number(4096));
    assert!(deploy_refusal(&stage).contains("cannot be lowered from 1MiB"));
}

#[test]
fn a_server_that_missed_a_rollout_does_not_bring_back_older_settings() {
    let mut stage = Stage::three();
    let older = with_parameters(&stage.inventory, &[("connections_max", 100)]);
    let newer = with_parameters(&older, &[("connections_max", 200)]);
    let servers = newer.servers_of(&c0());
    servers[..2].iter().for_each(|node| write_from(&mut stage, &newer, node));
    stage.inventory = fetched(&stage);
    write_from(&mut stage, &older, &servers[2]);
    assert_eq!(fetched(&stage).clusters[&c0()].parameters["connections_max"], Setting::Number(200));
    planning::deploy(&stage.inventory, &stage.observed, &deploy_request()).unwrap();
}

#[test]
fn a_revoked_slave_and_the_remains_of_a_recovered_cluster_are_not_adopted() {
    let mut stage = Stage::three();
    let slave = stage.inventory.slave_node(SlaveId(0)).unwrap();
    let uuid = stage.inventory.uuid_of(&slave).unwrap();
    stage.submit(MetaCommand::RevokeSlave { uuid, id: SlaveId(0), by: "ann@admin1".into() });
    let (old, id) = (stage.inventory.servers_of(&c0()).remove(0), stage.inventory.clusters[&c0()].id);
    let remains = view(&mut stage, &old);
    let other_id = uuid::Uuid::from_u128(99).to_string();
    remains.config_text = remains.config_text.as_ref().map(|text| text.replace(&id.to_string(), &other_id));
    remains.is_removed = true;
    stage.inventory = Inventory { hosts: stage.inventory.hosts.clone(), ..Inventory::empty() };
    let adopted = fetched(&stage);
    assert_eq!((adopted.clusters[&c0()].id, adopted.slaves.len()), (id, 0));
}

#[test]
fn an_authority_that_a_colleague_has_replaced_issues_nothing() {
    let mut stage = Stage::three();
    let servers = stage.inventory.servers_of(&c0());
    for node in &servers {
        // One damaged node is repaired as before.
        planning::deploy(&stage.inventory, &stage.observed, &deploy_request()).unwrap();
        let view = view(&mut stage, node);
        view.files.insert("tls/ca.pem".into(), "newer anchors".into());
        view.certificate.as_mut().unwrap().authority = "newer".into();
    }
    assert!(deploy_refusal(&stage).contains("use a newer certificate authority"));
}
