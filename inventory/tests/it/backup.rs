//! Tests the plans of `backup` and `restore`, and the cases in which a restore is refused.

use dkc_cluster::control::RoleStatus;
use dkc_inventory::observed::HostView;
use dkc_inventory::planning::{
    self, Action, BackupRequest, HostAction, PastPlan, Plan, PlanRefusals, Restoration, RestoreRequest,
};

use crate::change_members::Stage;
use crate::lab::{operation, refused};

fn backup(stage: &Stage) -> Result<Plan, PlanRefusals> {
    let request = BackupRequest {
        operation: operation("backup create -n c0"),
        cluster: "c0".parse().unwrap(),
        name: "one".into(),
        description: String::new(),
        directory: "/b/one".into(),
        encrypt_to: Vec::new(),
        parent: None,
        blocks_key: None,
    };
    planning::backup(&stage.inventory, &stage.observed, &request)
}

pub fn records(digest: &str) -> Restoration {
    Restoration {
        has_databases: false,
        directory: "/b/one".into(),
        digest: digest.into(),
        records: 5,
        namespace: None,
        prefixes: Vec::new(),
        identity: None,
    }
}

fn restore_after(stage: &Stage, cluster: &str, past: Vec<PastPlan>) -> Result<Plan, PlanRefusals> {
    let request = RestoreRequest::new(
        operation("restore -n c0 --backup one"),
        cluster.parse().unwrap(),
        records("d"),
        past,
    );
    planning::restore(&stage.inventory, &stage.observed, &request, Default::default())
}

fn restore(stage: &Stage, cluster: &str) -> Result<Plan, PlanRefusals> {
    restore_after(stage, cluster, Vec::new())
}

/// Makes every replica report this number of records.
fn with_records(mut stage: Stage, records: u64) -> Stage {
    for view in stage.observed.hosts.values_mut() {
        let HostView::Facts(facts) = view else { continue };
        for status in facts.nodes.values_mut().filter_map(|node| node.status.as_mut()) {
            let RoleStatus::Server(server) = &mut status.role else { continue };
            server.tablets.iter_mut().for_each(|tablet| tablet.records = records);
        }
    }
    stage
}

#[test]
fn backup_and_restore_plans_have_one_descriptive_step() {
    let stage = with_records(Stage::three(), 0);
    assert_eq!(
        backup(&stage).unwrap().text(),
        "\
plan op-0000002a: backup create -n c0
  inventory: generation 6 (unchanged)
  ring:      version 1
  class:     reversible
    10.77.0.11
       1. back up a consistent snapshot of c0 to /b/one

  impact: reads 11 MiB, and pauses writes briefly
  impact: the backup is not encrypted: anyone who can read its files can read the records
  undo:   backup delete one
"
    );
    assert_eq!(
        restore(&stage, "c0").unwrap().text(),
        "\
plan op-0000002a: restore -n c0 --backup one
  inventory: generation 6 (unchanged)
  ring:      version 1
  class:     disruptive
    10.77.0.11
       1. store and count the 5 records of /b/one

  impact: do not use c0 until all records are stored and counted
  undo:   destroy cluster -n c0, then deploy and start it: it is empty again
"
    );
}

#[test]
fn a_restore_never_mixes_its_records_with_existing_ones() {
    assert_eq!(refused(restore(&Stage::three(), "c0")), "Refused: c0 is not empty: it has 60 records");
    assert_eq!(refused(restore(&Stage::three(), "c9")), refused(backup_of_unknown()));
}

#[test]
fn an_interrupted_restore_restarts_only_if_the_existing_records_are_its_own() {
    let full = Stage::three();
    let plan = restore(&with_records(Stage::three(), 0), "c0").unwrap();
    let past = |is_done: bool| PastPlan::new(plan.clone(), (0..u32::from(is_done)).map(|n| n + 1).collect());
    let again = restore_after(&full, "c0", vec![past(false)]).unwrap();
    assert_eq!(again.steps, plan.steps);
    assert!(again.impact[0].contains("stored 60 records and was interrupted"), "{:?}", again.impact);

    let refuses = |past: Vec<PastPlan>| refused(restore_after(&full, "c0", past)).contains("is not empty");
    assert!(refuses(vec![past(true)]), "applications may have used it since");
    let mut other = past(false);
    let Action::Cluster { action: planning::ClusterAction::Restore(theirs), endpoints } =
        &mut other.plan.steps[0].action
    else {
        panic!("a restore is one step");
    };
    theirs.digest = "another".into();
    let dir = endpoints[0].dir.clone();
    assert!(refuses(vec![other.clone(), past(false)]), "the newest one counts");

    // The servers have been bootstrapped again since then.
    let mut bootstrapped = past(true);
    bootstrapped.plan.steps[0].action = HostAction::FoundCluster { dir }.into();
    assert!(refuses(vec![bootstrapped.clone(), past(false)]));
    bootstrapped.done.clear();
    assert!(!refuses(vec![bootstrapped, past(false)]), "that never happened");
}

fn backup_of_unknown() -> Result<Plan, PlanRefusals> {
    let stage = Stage::three();
    let request = BackupRequest {
        operation: operation("backup create"),
        cluster: "c9".parse().unwrap(),
        name: "one".into(),
        description: String::new(),
        directory: "/b/one".into(),
        encrypt_to: Vec::new(),
        parent: None,
        blocks_key: None,
    };
    planning::backup(&stage.inventory, &stage.observed, &request)
}

#[test]
fn a_ring_does_not_grow_onto_a_host_to_which_a_backup_node_has_a_key() {
    use dkc_inventory::{backup_node, edit};

    let (inventory, mut uuids) = (crate::lab::three_servers(), crate::lab::counter());
    let (name, host) = (inventory.clusters.keys().next().unwrap(), inventory.hosts.keys().next().unwrap());
    for (to, is_refused) in
        [("ssh://ann@nas:2222/b", true), ("nas:/b", true), ("ssh://nas2/b", false), ("s3://nas/b", false)]
    {
        let settings = backup_node::default_settings(to.into());
        let enabled = edit::set_backup_node(&inventory, name, host, settings, &mut uuids).unwrap().inventory;
        let grown = edit::add_members(&enabled, name, &["nas".parse().unwrap()], &mut uuids);
        assert_eq!(grown.is_err_and(|error| error.to_string().contains("SSH key")), is_refused, "{to}");
    }
}
