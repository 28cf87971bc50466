//! Tests launching a cluster on free hosts: the choice of hosts, the refusals, and the plan from empty hosts
//! to a serving cluster.

use std::collections::BTreeSet;

use dkc_base::ids::{HostAddress, NodeUuid, SlaveId};
use dkc_cluster::meta::{InitialMember, MetaCommand, MetaState, MetaView, RevokedSlave};
use dkc_inventory::edit::{self, Change, EditError, EditOutcome, LaunchCluster, ModifyHost};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{
    self, ClusterAction, LaunchRequest, PastPlan, Plan, PlanRefusals, Restoration,
};

use crate::backup::records;
use crate::change_members::Stage;
use crate::lab::{self, bare_hosts, deploy_request, operation, refused, three_servers};
use crate::symbolic_executor::{apply, apply_some, record};

/// Returns the three servers of `c0` and some free hosts. The first two free hosts share a zone.
fn with_free_hosts() -> Inventory {
    let inventory = lab::register_hosts(&three_servers(), "10.77.1.1 10.77.1.2 10.77.1.3 10.77.1.4").unwrap();
    let (hosts, zone) = (lab::hosts("10.77.1.1 10.77.1.2"), Change::Set("east".into()));
    let zoned = ModifyHost { hosts, zone, ..ModifyHost::default() };
    edit::modify_host(&inventory.inventory, &zoned).unwrap().inventory
}

fn request(servers: usize, from: &str, slaves: &str) -> LaunchCluster {
    let set = |text: &str| -> BTreeSet<HostAddress> { lab::hosts(text).into_iter().collect() };
    LaunchCluster {
        name: "c1".parse().unwrap(),
        servers,
        from: set(from),
        port: 8020,
        replicas: None,
        tablets: None,
        config: None,
        parameters: Default::default(),
        slaves: set(slaves),
    }
}

fn launched(inventory: &Inventory, request: &LaunchCluster) -> Result<EditOutcome, EditError> {
    let mut next = 0x5000_u128;
    edit::launch_cluster(inventory, request, &mut || {
        next += 1;
        uuid::Uuid::from_u128(0x2000_0000_0000_4000_8000_0000_0000_0000 + next)
    })
}

fn planned(inventory: &Inventory, observed: &ObservedState) -> Result<Plan, PlanRefusals> {
    planned_with(inventory, observed, None, Vec::new())
}

fn planned_with(
    inventory: &Inventory,
    observed: &ObservedState,
    restore: Option<Restoration>,
    past: Vec<PastPlan>,
) -> Result<Plan, PlanRefusals> {
    planning::launch(
        inventory,
        observed,
        &changed!(launch_request(inventory), restore, past),
        Default::default(),
        &Default::default(),
    )
}

fn launch_request(inventory: &Inventory) -> LaunchRequest {
    LaunchRequest::new(
        operation("launch"),
        "c1".parse().unwrap(),
        inventory.generation,
        deploy_request().program,
        [("c1".parse().unwrap(), lab::authority())].into(),
    )
}

const ALL: &str = "10.77.0.11 10.77.0.12 10.77.0.13 10.77.1.1 10.77.1.2 10.77.1.3 10.77.1.4";

#[test]
fn free_hosts_are_chosen_zone_by_zone_and_those_with_a_node_are_left_out() {
    let inventory = with_free_hosts();
    let chosen = |servers: usize| -> Vec<String> {
        let after = launched(&inventory, &request(servers, ALL, "")).unwrap().inventory;
        let cluster = &after.clusters[&"c1".parse().unwrap()];
        cluster.servers.iter().map(|server| server.address.to_string()).collect()
    };
    assert_eq!(chosen(3), ["10.77.1.3:8020", "10.77.1.4:8020", "10.77.1.1:8020"]);
    assert_eq!(chosen(4).last().unwrap(), "10.77.1.2:8020", "the second one of its zone");
    let refusal_of = |request: &LaunchCluster| {
        let problem = launched(&inventory, request).unwrap_err().problem();
        format!("{} {}: {}", problem.code, problem.what, problem.cause.join("; "))
    };
    assert_eq!(
        refusal_of(&request(2, "10.77.0.11 10.77.1.1", "")),
        "DKC-E0409 too few free hosts: 2 wanted, 1 free: free: 10.77.1.1; 10.77.0.11 has c0-0"
    );
    assert!(refusal_of(&request(0, ALL, "")).starts_with("DKC-E0211"));
    assert!(
        refusal_of(&LaunchCluster { replicas: Some(9), ..request(3, ALL, "") })
            .contains("a number from 1 to 7")
    );
    assert!(
        refusal_of(&request(3, ALL, "10.77.0.21")).starts_with("DKC-E0404"),
        "a slave listens there already"
    );
    let nowhere = LaunchCluster { config: Some("nope".parse().unwrap()), ..request(3, ALL, "") };
    assert!(refusal_of(&nowhere).starts_with("DKC-E0306"));
}

#[test]
fn a_repeated_launch_keeps_its_chosen_hosts_and_another_size_is_refused() {
    let inventory = with_free_hosts();
    let once = launched(&inventory, &request(3, ALL, "10.77.1.2 10.77.1.4")).unwrap();
    assert_eq!(once.inventory.generation, inventory.generation.next(), "one generation for all of it");
    let slaves = once.inventory.slaves_of(&"c1".parse().unwrap());
    assert_eq!(slaves.len(), 2);
    let listens = slaves.iter().map(|id| once.inventory.slaves[id].pairs.len());
    assert!(listens.eq([1, 1]), "each with its pair");
    let again = launched(&once.inventory, &request(3, ALL, "10.77.1.2 10.77.1.4")).unwrap();
    assert!(!again.is_changed && again.inventory == once.inventory);
    let problem = launched(&once.inventory, &request(2, ALL, "")).unwrap_err().problem();
    assert_eq!((problem.code, problem.cause), ("DKC-E0401", vec!["current number of servers: 3".to_owned()]));
}

#[test]
fn one_plan_leads_from_bare_hosts_to_a_cluster_that_serves_after_any_interruption() {
    let inventory = launched(&with_free_hosts(), &request(3, ALL, "10.77.1.2")).unwrap().inventory;
    let bare = bare_hosts(&inventory);
    let plan = planned(&inventory, &bare).unwrap();
    let text: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    let at = |want: &str| {
        text.iter().position(|text| text.starts_with(want)).unwrap_or_else(|| panic!("no {want}: {text:?}"))
    };
    let order = [
        at("upload dkcd"),
        at("create /var/lib/dkc/c1-0"),
        at("start c1-0"),
        at("wait until c1-0"),
        at("create the ring"),
        at("start c1-slave1"),
        at("wait until every replica is complete and 1 failure"),
        at("write and read back a key of every tablet"),
    ];
    assert!(order.is_sorted(), "{text:?}");
    assert_eq!(plan.impact, ["creates c1: 3 servers, 3 tablets, 3 replicas each; tolerates 1 failure"]);
    assert!(plan.target > plan.running, "its result is recorded");
    for count in 0..=plan.steps.len() {
        let partial = apply_some(&bare, &plan, count);
        let rest = planned(&inventory, &partial).unwrap();
        let end = apply(&partial, &rest);
        let recorded = record(&record(&inventory, &plan), &rest);
        assert!(recorded.clusters[&"c1".parse().unwrap()].founded);
        let left = planned(&recorded, &crate::lab::answering(&recorded, &end)).unwrap();
        assert!(left.is_empty(), "after {count} steps:\n{}", left.text());
    }
}

#[test]
fn a_launch_after_an_interrupted_bootstrap_restores_the_missing_revocations() {
    let mut stage = Stage::three();
    let [restored, missing] = [901, 902].map(|number| NodeUuid(uuid::Uuid::from_u128(number)));
    let (id, by) = (SlaveId(7), "ann@admin1".to_owned());
    stage.submit(MetaCommand::RevokeSlave { uuid: restored, id, by: by.clone() });
    stage.inventory.clusters.values_mut().for_each(|cluster| cluster.founded = false);
    let saved = [restored, missing].map(|uuid| (uuid, RevokedSlave { id, by: by.clone() }));
    let Stage { inventory, observed, .. } = &stage;
    let request = LaunchRequest::new(
        operation("launch"),
        "c0".parse().unwrap(),
        inventory.generation,
        deploy_request().program,
        lab::authorities(),
    );
    let plan = planning::launch(inventory, observed, &request, Default::default(), &saved.into());
    let steps = plan.unwrap().steps;
    let actions = steps.iter().filter_map(|step| step.action.on_cluster());
    let revoked: Vec<_> = actions.filter(|one| matches!(one, ClusterAction::RevokeSlave { .. })).collect();
    assert_eq!(revoked, [&ClusterAction::RevokeSlave { uuid: missing, id, by }]);
}

/// Returns the running `c0`, and a `c1` whose launch created the ring but recorded nothing.
fn after_an_unrecorded_launch() -> (Inventory, ObservedState) {
    let (stage, name, host) = (Stage::three(), "c1".parse().unwrap(), "10.77.1.1");
    let inventory = lab::register_hosts(&stage.inventory, host).unwrap().inventory;
    let inventory = launched(&inventory, &request(1, host, "")).unwrap().inventory;
    let bare = bare_hosts(&inventory);
    let mut observed = apply(&bare, &planned(&inventory, &bare).unwrap());
    observed.hosts.extend(stage.observed.hosts);
    let (node, mut meta) = (inventory.servers_of(&name).remove(0), MetaState::default());
    let nodes = inventory.server_entries(&name).iter().map(InitialMember::from).collect();
    meta.apply(&MetaCommand::Found { cluster: inventory.clusters[&name].id, nodes, tablets: 1, replicas: 1 });
    let view = lab::facts_mut(&mut observed, host).nodes.get_mut(&node).unwrap();
    view.status = Some(Box::new(lab::server_status(&inventory, &node, &[0], 1)));
    view.meta = MetaView::of(&meta).map(Box::new);
    (inventory, observed)
}

#[test]
fn a_repeated_launch_plans_to_record_the_earlier_bootstrap() {
    let (inventory, observed) = after_an_unrecorded_launch();
    let plan = planned(&inventory, &observed).unwrap();
    assert!(plan.steps.iter().all(|step| step.records().is_none()), "{}", plan.text());
    assert_eq!(plan.target, inventory.generation.next());
}

#[test]
fn a_repeated_standby_create_restores_the_missing_revocations_before_it_pairs() {
    let (inventory, observed) = after_an_unrecorded_launch();
    let mut request = planning::StandbyRequest::new(
        operation("standby create"),
        "c0".parse().unwrap(),
        "c1".parse().unwrap(),
        String::new(),
        ClusterAction::Canary,
    );
    request.launch = Some(launch_request(&inventory));
    let (uuid, id, by) = (NodeUuid(uuid::Uuid::from_u128(901)), SlaveId(7), "ann@admin1".to_owned());
    let saved = [(uuid, RevokedSlave { id, by: by.clone() })].into();
    let plan = planning::create_standby(&inventory, &observed, &request, &saved).unwrap();
    let first = plan.steps.iter().find_map(|step| step.action.on_cluster());
    assert_eq!(first, Some(&ClusterAction::RevokeSlave { uuid, id, by }));
}

#[test]
fn a_backup_is_restored_before_any_slave_starts_and_only_once() {
    let inventory = launched(&with_free_hosts(), &request(3, ALL, "10.77.1.2")).unwrap().inventory;
    let bare = bare_hosts(&inventory);
    let launch =
        |inventory, observed, digest, past| planned_with(inventory, observed, Some(records(digest)), past);
    let plan = launch(&inventory, &bare, "d", Vec::new()).unwrap();
    let text: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    let at = |want: &str| text.iter().position(|text| text.starts_with(want)).expect(want);
    let restore = at("store and count the 5 records of /b/one");
    let order = [at("create the ring"), at("wait until every replica"), restore, at("start c1-slave1")];
    assert!(order.is_sorted(), "{text:?}");
    assert_eq!(plan.impact[1], "c1 begins with 5 records of /b/one");

    let (after, partial) = (record(&inventory, &plan), apply(&bare, &plan));
    let past = |done: usize| vec![PastPlan::new(plan.clone(), (1..=done as u32).collect())];
    let serving = crate::lab::answering(&after, &partial);
    assert!(launch(&after, &serving, "d", past(plan.steps.len())).unwrap().is_empty());
    let rest = launch(&after, &serving, "d", past(restore)).unwrap();
    let left: Vec<String> = rest.steps.iter().map(|step| step.action.words()).collect();
    assert_eq!(left[..2], text[restore - 1..=restore]);
    assert_eq!(left.len(), 4, "and a look at the whole: {left:?}");
    // The cluster was already bootstrapped, by another operator or for another backup. Its servers would have
    // to confirm that it is empty.
    for (digest, past) in [("d", Vec::new()), ("other", past(plan.steps.len()))] {
        let message = refused(launch(&after, &partial, digest, past));
        assert!(message.contains("no server reports whether it has records"), "{message}");
    }
}

#[test]
fn a_launch_runs_the_checks_of_deploy_and_start_before_any_change() {
    let inventory = launched(&with_free_hosts(), &request(3, ALL, "")).unwrap().inventory;
    let bare = bare_hosts(&inventory);
    let check = |spoil: &dyn Fn(&mut ObservedState), want: &str| {
        let mut observed = bare.clone();
        spoil(&mut observed);
        assert!(refused(planned(&inventory, &observed)).contains(want), "{want}");
    };
    let first = "10.77.1.3";
    check(&|observed| lab::silence(observed, first), "no reply within 5 s");
    let port = |observed: &mut ObservedState| {
        lab::facts_mut(observed, first).listening.insert("0.0.0.0:8020".into());
    };
    check(&port, "port 8020 is in use by another program");
    check(&|observed| lab::facts_mut(observed, first).root_is_foreign = true, "files that are not dkc's");
    check(&|observed| lab::facts_mut(observed, first).disk_free_bytes = 1, "free, but needs");
}
