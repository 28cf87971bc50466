//! Tests the text of plans. The expected text is what the operator sees on the screen.

use dkc_base::ids::{MemberNo, NodeUuid, SlaveId};
use dkc_cluster::meta::{MetaCommand, RevokedSlave};
use dkc_inventory::edit;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{ObservedState, ServiceManager};
use dkc_inventory::planning::{
    self, DestroyRequest, DestroyTarget, Detail, Plan, RestartRequest, Selection, StartRequest, StopRequest,
    Target,
};

use crate::lab::{self, deploy_request, operation, servers, slave, three_servers};
use crate::symbolic_executor::{apply, apply_some, record};

fn check(plan: &Plan, want: &str) {
    assert_eq!(plan.text(), want, "\n{}", plan.text());
}

fn start_request(target: Target, command: &str) -> StartRequest {
    StartRequest { operation: operation(command), target }
}

pub fn stop_request(target: Target, command: &str) -> StopRequest {
    StopRequest { operation: operation(command), target, allow_silent: false, allow_no_quorum: false }
}

/// Returns a cluster that is fully deployed but not started.
pub fn deployed() -> (Inventory, ObservedState) {
    let inventory = three_servers();
    let bare = lab::bare_hosts(&inventory);
    let plan = planning::deploy(&inventory, &bare, &deploy_request()).unwrap();
    (record(&inventory, &plan), apply(&bare, &plan))
}

/// Returns a cluster that is deployed, bootstrapped and running.
pub fn running() -> (Inventory, ObservedState) {
    let (inventory, mut observed) = deployed();
    let inventory = edit::record_founded(&inventory, &"c0".parse().unwrap()).inventory;
    for node in inventory.node_names() {
        lab::run(&inventory, &mut observed, &node);
    }
    (inventory, observed)
}

/// A new node runs as its cluster's own user if root access is available. A node that already runs as the
/// login user keeps that user, and so does a slave with a Unix socket. A directory that the login user cannot
/// read is left unchanged.
#[test]
fn a_node_gets_its_clusters_system_user_only_at_its_first_deploy() {
    let inventory = three_servers();
    let mut observed = lab::bare_hosts(&inventory);
    for host in ["10.77.0.11", "10.77.0.12", "10.77.0.13", "10.77.0.21"] {
        lab::facts_mut(&mut observed, host).service = ServiceManager::SystemdSystem;
    }
    lab::facts_mut(&mut observed, "10.77.0.12").login_user_only = Some("there is no useradd".into());
    let plan = planning::deploy(&inventory, &observed, &deploy_request()).unwrap();
    let user = dkc_inventory::system_user::system_user(
        &"c0".parse().unwrap(),
        inventory.clusters[&"c0".parse().unwrap()].id,
    );
    let (long, short) = (plan.text_in(Detail::Full), user.as_str());
    assert!(long.contains(&format!("create /var/lib/dkc/c0-0 for {short}\n")), "{long}");
    assert!(long.contains("create /var/lib/dkc/c0-1\n"), "{long}");
    assert_eq!(long.matches(&format!("create the system user {short}")).count(), 3, "{long}");
    let units = |plan: &Plan| -> Vec<String> {
        let text = |step: &planning::Step| match step.action.on_host() {
            Some(planning::HostAction::InstallService { text, .. }) => {
                text.lines().find_map(|line| line.strip_prefix("User=")).map(str::to_owned)
            }
            _ => None,
        };
        plan.steps.iter().filter_map(text).collect()
    };
    assert_eq!(units(&plan), [short, "dkc", short, short]);

    let after = apply(&observed, &plan);
    let again = planning::deploy(&record(&inventory, &plan), &after, &deploy_request()).unwrap();
    assert!(again.is_empty(), "{}", again.text());

    let first = NodeName::Server("c0".parse().unwrap(), MemberNo(0));
    let mut of_login_user = after.clone();
    lab::facts_mut(&mut of_login_user, "10.77.0.11").nodes.get_mut(&first).unwrap().owner =
        Some("dkc".into());
    let kept = planning::deploy(&record(&inventory, &plan), &of_login_user, &deploy_request()).unwrap();
    assert_eq!(units(&kept), ["dkc"]);
    assert!(!kept.text().contains("system user"), "{}", kept.text());

    let view = lab::facts_mut(&mut of_login_user, "10.77.0.11").nodes.get_mut(&first).unwrap();
    (view.is_closed, view.marker, view.owner) = (true, None, Some(user.clone()));
    let refused =
        planning::deploy(&record(&inventory, &plan), &of_login_user, &deploy_request()).unwrap_err();
    let text = refused.reasons[0].to_string();
    assert!(text.contains("the login user cannot read /var/lib/dkc/c0-0"), "{text}");
}

#[test]
fn a_first_deploy_installs_every_node_on_every_host() {
    let inventory = three_servers();
    let mut observed = lab::bare_hosts(&inventory);
    lab::facts_mut(&mut observed, "10.77.0.21").service = ServiceManager::SystemdUser;
    let selection = Selection { hosts: lab::hosts("10.77.0.11 10.77.0.21"), ..Selection::default() };
    let request = changed!(deploy_request(), selection);
    check(
        &planning::deploy(&inventory, &observed, &request).unwrap(),
        "\
plan op-0000002a: deploy
  inventory: generation 4 → 5
  ring:      any version, or none yet
  class:     reversible

  phase 1 of 2
    10.77.0.11
       1. create /var/lib/dkc
       2. upload dkcd 0123456789abcdef to /var/lib/dkc/bin (29 MiB)
    10.77.0.21
       3. create /var/lib/dkc
       4. upload dkcd 0123456789abcdef to /var/lib/dkc/bin (29 MiB)

  phase 2 of 2
    10.77.0.11
       5. create /var/lib/dkc/c0-0
       6. issue a server certificate into /var/lib/dkc/c0-0/tls
       7. write /var/lib/dkc/c0-0/node.yaml
            (new, 62 lines)
       8. link /var/lib/dkc/c0-0/dkcd to 0123456789abcdef
       9. initialise /var/lib/dkc/c0-0/data
      10. check the configuration in /var/lib/dkc/c0-0
    10.77.0.21
      11. create /var/lib/dkc/c0-slave0
      12. issue a slave certificate into /var/lib/dkc/c0-slave0/tls
      13. write /var/lib/dkc/c0-slave0/node.yaml
            (new, 61 lines)
      14. link /var/lib/dkc/c0-slave0/dkcd to 0123456789abcdef
      15. initialise /var/lib/dkc/c0-slave0/data
      16. check the configuration in /var/lib/dkc/c0-slave0
      17. install dkcd@c0-slave0.service (user systemd)

  impact: running nodes are not touched
  undo:   destroy slave --id 0; destroy cluster -n c0
",
    );
}

#[test]
fn identical_steps_on_many_hosts_are_shown_once() {
    let (mut fresh, empty) = (lab::counter(), Inventory::empty());
    let servers: Vec<String> = (11..=60).map(|last| format!("10.77.0.{last}")).collect();
    let request = lab::cluster_request("c0", &servers.join(" "));
    let inventory = edit::register_cluster(&empty, &request, &mut fresh).unwrap().inventory;
    let mut observed = lab::bare_hosts(&inventory);
    lab::facts_mut(&mut observed, "10.77.0.12").root_has_marker = true;
    let plan = planning::deploy(&inventory, &observed, &deploy_request()).unwrap();
    let text = plan.text_in(Detail::Grouped);
    let want = "\
  phase 1 of 2
    10.77.0.11, 10.77.0.13, 10.77.0.14 … 10.77.0.60     (each step: --long)
          on 49 hosts: create /var/lib/dkc
          on 49 hosts: upload dkcd 0123456789abcdef to /var/lib/dkc/bin (29 MiB)
    10.77.0.12
       3. upload dkcd 0123456789abcdef to /var/lib/dkc/bin (29 MiB)

  phase 2 of 2
    10.77.0.11, 10.77.0.12, 10.77.0.13 … 10.77.0.60     (each step: --long)
          on 50 hosts: create /var/lib/dkc/<node>
          on 50 hosts: issue a server certificate into /var/lib/dkc/<node>/tls
          on 50 hosts: write /var/lib/dkc/<node>/node.yaml
            (new, 250 lines)
";
    assert!(text.contains(want), "{text}");
    assert!(text.lines().count() < 30 && plan.text().lines().count() > 400, "{text}");
    // With few hosts, each host gets its own lines.
    let (inventory, observed) = (three_servers(), lab::bare_hosts(&three_servers()));
    let few = planning::deploy(&inventory, &observed, &deploy_request()).unwrap();
    assert_eq!(few.text_in(Detail::Grouped), few.text());
}

#[test]
fn a_repeated_deploy_does_nothing() {
    let (inventory, observed) = deployed();
    check(&planning::deploy(&inventory, &observed, &deploy_request()).unwrap(), "deploy: nothing to do\n");
}

#[test]
fn a_changed_parameter_is_shown_as_a_diff_and_restarts_nothing() {
    let (inventory, observed) = running();
    let inventory = lab::with_parameters(&inventory, &[("heartbeat_ms", 50)]);
    assert_eq!(inventory.undeployed().len(), 4);
    let selection = Selection { hosts: lab::hosts("10.77.0.12"), ..Selection::default() };
    let request = changed!(deploy_request(), selection);
    check(
        &planning::deploy(&inventory, &observed, &request).unwrap(),
        "\
plan op-0000002a: deploy
  inventory: generation 7 → 8
  ring:      version 7
  class:     reversible
    10.77.0.12
       1. replace /var/lib/dkc/c0-1/node.yaml
                 address: 10.77.0.13:8020
             parameters:
            -  heartbeat_ms: 75
            +  heartbeat_ms: 50
               election_timeout_min_ms: 250
               election_timeout_max_ms: 450
       2. check the configuration in /var/lib/dkc/c0-1

  impact: restart needed (restart cluster -n c0 --rolling); until then the old version is used by c0-1
  undo:   undo the inventory change, then deploy
",
    );
}

/// Makes every running node report that it uses the configuration in its file.
pub fn mark_configs_in_use(inventory: &Inventory, observed: &mut ObservedState) {
    for node in inventory.node_names() {
        let host = inventory.host_of(&node).unwrap();
        let view = lab::facts_mut(observed, host.as_str()).nodes.get_mut(&node).unwrap();
        let text = view.config_text.clone();
        if let Some(status) = &mut view.status {
            status.config_in_use = text;
        }
    }
}

#[test]
fn reloadable_parameters_are_reloaded_and_others_need_a_restart() {
    let (deployed, mut observed) = running();
    mark_configs_in_use(&deployed, &mut observed);
    let check = |set: &[(&str, u64)], want: &[&str]| {
        let inventory = lab::with_parameters(&deployed, set);
        let selection = Selection { hosts: lab::hosts("10.77.0.12 10.77.0.13"), ..Selection::default() };
        let request = changed!(deploy_request(), selection, config_only: true);
        let plan = planning::deploy(&inventory, &observed, &request).unwrap();
        let reload = |step: &planning::Step| {
            let steps = step.action.words();
            steps.starts_with("reload").then(|| format!("phase {}: {steps}", step.phase))
        };
        let descriptions: Vec<String> =
            plan.impact.iter().cloned().chain(plan.steps.iter().filter_map(reload)).collect();
        assert_eq!(descriptions, want, "{set:?}");
    };
    let old_in_use =
        "restart needed (restart cluster -n c0 --rolling); until then the old version is used by c0-1, c0-2";
    let reloads = ["phase 2: reload the configuration of c0-1", "phase 2: reload the configuration of c0-2"];
    check(
        &[("merge_incoming_max", 3), ("merge_bytes_per_s", 1 << 20)],
        &["reload, no restart: merge_bytes_per_s, merge_incoming_max on c0-1, c0-2", reloads[0], reloads[1]],
    );
    check(&[("heartbeat_ms", 50)], &[old_in_use]);
    check(&[("heartbeat_ms", 50), ("merge_incoming_max", 3)], &[old_in_use]);
}

#[test]
fn restoring_the_file_that_a_node_runs_with_needs_no_restart() {
    let (inventory, mut observed) = running();
    let node = NodeName::Server("c0".parse().unwrap(), MemberNo(1));
    let view = lab::facts_mut(&mut observed, "10.77.0.12").nodes.get_mut(&node).unwrap();
    view.files.insert("node.yaml".into(), "changed by hand".into());
    let impact =
        |observed: &ObservedState| planning::deploy(&inventory, observed, &deploy_request()).unwrap().impact;
    assert!(impact(&observed)[0].starts_with("restart needed"), "nobody knows what it goes by");
    mark_configs_in_use(&inventory, &mut observed);
    assert_eq!(impact(&observed), ["running nodes are not touched"]);
}

#[test]
fn a_reload_that_an_interrupted_deploy_missed_is_planned_again() {
    let (inventory, mut observed) = running();
    mark_configs_in_use(&inventory, &mut observed);
    let node = NodeName::Server("c0".parse().unwrap(), MemberNo(1));
    let view = lab::facts_mut(&mut observed, "10.77.0.12").nodes.get_mut(&node).unwrap();
    let in_use = |view: &dkc_inventory::observed::NodeView| {
        view.status.as_ref().and_then(|status| status.config_in_use.clone()).unwrap()
    };
    let older = in_use(view).replace("merge_incoming_max: 2", "merge_incoming_max: 1");
    view.status.as_mut().unwrap().config_in_use = Some(older.clone());
    let steps = |observed: &ObservedState| -> Vec<String> {
        let plan = planning::deploy(&inventory, observed, &deploy_request()).unwrap();
        plan.steps.iter().map(|step| step.action.words()).collect()
    };
    assert_eq!(steps(&observed), ["reload the configuration of c0-1"]);
    // The daemon is from another release, so the shell cannot know how it would interpret the file.
    let view = lab::facts_mut(&mut observed, "10.77.0.12").nodes.get_mut(&node).unwrap();
    view.status.as_mut().unwrap().config_in_use = Some(format!("{older}  unheard_of: 1\n"));
    assert_eq!(steps(&observed), Vec::<String>::new());
}

#[test]
fn a_certificate_that_expires_soon_is_reissued() {
    let (inventory, mut observed) = deployed();
    let node = NodeName::Server("c0".parse().unwrap(), MemberNo(2));
    lab::facts_mut(&mut observed, "10.77.0.13").nodes.get_mut(&node).unwrap().certificate_days = Some(29);
    let plan = planning::deploy(&inventory, &observed, &deploy_request()).unwrap();
    let steps: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    assert_eq!(
        steps,
        [
            "issue a server certificate into /var/lib/dkc/c0-2/tls",
            "check the configuration in /var/lib/dkc/c0-2"
        ]
    );
}

#[test]
fn a_missing_authority_is_created_before_any_certificate_is_signed() {
    let inventory = three_servers();
    let bare = lab::bare_hosts(&inventory);
    let request = changed!(deploy_request(), authorities: Default::default());
    let plan = planning::deploy(&inventory, &bare, &request).unwrap();
    let steps: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    let creation = "create the certificate authority of c0, on this machine next to the inventory";
    assert_eq!(steps.iter().filter(|word| *word == creation).count(), 1, "{steps:?}");
    let phase = |part: &str| plan.steps.iter().find(|s| s.action.words().contains(part)).unwrap().phase;
    assert!(phase(creation) < phase("issue a server certificate"));
    // The cluster was deployed but never bootstrapped. Every certificate that the lost authority signed is
    // issued again.
    let (inventory, observed) = deployed();
    let plan = planning::deploy(&inventory, &observed, &request).unwrap();
    let issued = plan.steps.iter().filter(|step| step.action.words().starts_with("issue")).count();
    assert_eq!(issued, inventory.node_names().len());
}

#[test]
fn the_authority_of_a_bootstrapped_cluster_is_never_recreated() {
    let (inventory, mut observed) = running();
    let request = changed!(deploy_request(), authorities: Default::default());
    check(&planning::deploy(&inventory, &observed, &request).unwrap(), "deploy: nothing to do\n");
    let node = NodeName::Server("c0".parse().unwrap(), MemberNo(2));
    lab::facts_mut(&mut observed, "10.77.0.13").nodes.get_mut(&node).unwrap().certificate_days = Some(29);
    let refused =
        "Refused: cannot issue certificates: the certificate authority of c0 is not on this machine";
    assert_eq!(lab::refused(planning::deploy(&inventory, &observed, &request)), refused);
    // The inventory does not yet record that its cluster is bootstrapped, but the servers report it.
    let older = three_servers();
    assert_eq!(lab::refused(planning::deploy(&older, &observed, &request)), refused);
}

#[test]
fn a_deploy_of_configuration_renews_certificates_and_leaves_the_program() {
    let (inventory, mut observed) = deployed();
    let node = NodeName::Server("c0".parse().unwrap(), MemberNo(2));
    let facts = lab::facts_mut(&mut observed, "10.77.0.13");
    let view = facts.nodes.get_mut(&node).unwrap();
    (view.certificate_days, view.program) = (Some(29), Some("older".into()));
    let request = changed!(deploy_request(), config_only: true);
    let plan = planning::deploy(&inventory, &observed, &request).unwrap();
    let steps: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    let want = [
        "issue a server certificate into /var/lib/dkc/c0-2/tls",
        "check the configuration in /var/lib/dkc/c0-2",
    ];
    assert_eq!(steps, want);
}

#[test]
fn a_first_start_bootstraps_the_ring() {
    let (inventory, observed) = deployed();
    check(
        &planning::start(
            &inventory,
            &observed,
            &start_request(servers(&[]), "start cluster -n c0"),
            &Default::default(),
        )
        .unwrap(),
        "\
plan op-0000002a: start cluster -n c0
  inventory: generation 5 → 6
  ring:      any version, or none yet
  class:     disruptive

  phase 1 of 3
    10.77.0.11
       1. start c0-0 (dkcd's own supervisor)
    10.77.0.12
       2. start c0-1 (dkcd's own supervisor)
    10.77.0.13
       3. start c0-2 (dkcd's own supervisor)

  phase 2 of 3
    10.77.0.11
       4. wait until c0-0 is ready
    10.77.0.12
       5. wait until c0-1 is ready
    10.77.0.13
       6. wait until c0-2 is ready

  phase 3 of 3
    10.77.0.11
       7. create the ring through c0-0

  impact: creates c0: 3 servers, 3 tablets, 3 replicas each; tolerates 1 failure
  undo:   stop cluster -n c0
",
    );
}

#[test]
fn starting_running_nodes_does_nothing() {
    let (inventory, observed) = running();
    let plan = planning::start(
        &inventory,
        &observed,
        &start_request(servers(&[]), "start cluster -n c0"),
        &Default::default(),
    )
    .unwrap();
    check(&plan, "start cluster -n c0: nothing to do\n");
}

#[test]
fn a_start_after_an_interrupted_bootstrap_restores_the_missing_revocations() {
    let mut stage = crate::change_members::Stage::three();
    let [restored, missing] = [901, 902].map(|number| NodeUuid(uuid::Uuid::from_u128(number)));
    let (id, by) = (SlaveId(7), "ann@admin1".to_owned());
    stage.submit(MetaCommand::RevokeSlave { uuid: restored, id, by: by.clone() });
    stage.inventory.clusters.values_mut().for_each(|cluster| cluster.founded = false);
    let saved = [restored, missing].map(|uuid| (uuid, RevokedSlave { id, by: by.clone() }));
    let request = start_request(servers(&[]), "start cluster -n c0");
    let plan = planning::start(&stage.inventory, &stage.observed, &request, &saved.into()).unwrap();
    let actions: Vec<_> = plan.steps.iter().map(|step| step.action.on_cluster()).collect();
    assert_eq!(actions, [Some(&planning::ClusterAction::RevokeSlave { uuid: missing, id, by })]);
}

#[test]
fn a_start_waits_for_servers_that_do_not_answer_yet_and_then_bootstraps() {
    let (inventory, observed) = deployed();
    let start = |observed: &ObservedState| {
        planning::start(
            &inventory,
            observed,
            &start_request(servers(&[]), "start cluster -n c0"),
            &Default::default(),
        )
        .unwrap()
    };
    let steps = |plan: &Plan| -> Vec<String> { plan.steps.iter().map(|step| step.action.words()).collect() };
    // An earlier `start` was interrupted after its first two steps.
    let mut interrupted = apply_some(&observed, &start(&observed), 2);
    let first = NodeName::Server("c0".parse().unwrap(), MemberNo(0));
    lab::facts_mut(&mut interrupted, "10.77.0.11").nodes.get_mut(&first).unwrap().waits_for =
        Some("the pause before its start (60 s)".into());
    assert!(steps(&start(&interrupted)).contains(&"wait until c0-1 is ready".to_owned()));
    let second = NodeName::Server("c0".parse().unwrap(), MemberNo(1));
    let mut status = lab::server_status(&inventory, &second, &[], 1);
    let dkc_cluster::control::RoleStatus::Server(server) = &mut status.role else { unreachable!() };
    server.is_founded = false;
    lab::facts_mut(&mut interrupted, "10.77.0.12").nodes.get_mut(&second).unwrap().status =
        Some(status.into());
    let want = [
        "start c0-2 (dkcd's own supervisor)",
        "wait until c0-0 is ready",
        "wait until c0-2 is ready",
        "create the ring through c0-0",
    ];
    assert_eq!(steps(&start(&interrupted)), want);
}

#[test]
fn the_plans_of_stop_slave_and_stop_cluster_show_steps_impact_and_undo() {
    let (inventory, mut observed) = running();
    let stop = planning::stop(&inventory, &observed, &stop_request(slave(0), "stop slave --id 0")).unwrap();
    check(
        &stop,
        "\
plan op-0000002a: stop slave --id 0
  inventory: generation 6 (unchanged)
  ring:      not involved
  class:     disruptive
    10.77.0.21
       1. stop c0-slave0 (dkcd's own supervisor)

  impact: applications on these hosts lose their listener
  undo:   start slave --id 0
",
    );
    observed = apply(&observed, &stop);
    check(
        &planning::stop(&inventory, &observed, &stop_request(servers(&[]), "stop cluster -n c0")).unwrap(),
        "\
plan op-0000002a: stop cluster -n c0
  inventory: generation 6 (unchanged)
  ring:      version 7
  class:     disruptive
    10.77.0.11
       1. stop c0-0 (dkcd's own supervisor)
    10.77.0.12
       2. stop c0-1 (dkcd's own supervisor)
    10.77.0.13
       3. stop c0-2 (dkcd's own supervisor)

  impact: c0 becomes unavailable; its data stays on disk
  undo:   start cluster -n c0
",
    );
}

#[test]
fn a_single_server_transfers_its_leaderships_before_it_stops() {
    let (inventory, observed) = running();
    check(
        &planning::stop(&inventory, &observed, &stop_request(servers(&[1]), "stop cluster -n c0 --no 1"))
            .unwrap(),
        "\
plan op-0000002a: stop cluster -n c0 --no 1
  inventory: generation 6 (unchanged)
  ring:      version 7
  class:     disruptive

  phase 1 of 2
    10.77.0.12
       1. transfer leaderships away from c0-1

  phase 2 of 2
    10.77.0.12
       2. stop c0-1 (dkcd's own supervisor)

  impact: c0 keeps serving; it tolerates 0 failures until the servers are started again
  undo:   start cluster -n c0 --no 1
",
    );
}

#[test]
fn the_undo_command_of_a_plan_covers_only_the_nodes_that_it_changed() {
    let (inventory, observed) = running();
    let stop = |observed: &ObservedState, numbers: &[u32]| {
        planning::stop(&inventory, observed, &stop_request(servers(numbers), "stop")).unwrap()
    };
    let start = |observed: &ObservedState, numbers: &[u32]| {
        planning::start(&inventory, observed, &start_request(servers(numbers), "start"), &Default::default())
            .unwrap()
    };
    let without_one = apply(&observed, &stop(&observed, &[1]));
    for numbers in [&[1][..], &[]] {
        let plan = start(&without_one, numbers);
        assert_eq!(plan.undo, "stop cluster -n c0 --no 1");
        assert!(plan.text().contains("  ring:      version 7\n"), "{}", plan.text());
    }
    let request = |target| RestartRequest {
        operation: operation("restart"),
        target,
        rolling: false,
        at_once: 1,
        allow_no_quorum: false,
    };
    let undo_of_restart = |observed: &ObservedState| {
        planning::restart(&inventory, observed, &request(servers(&[]))).unwrap().undo
    };
    assert_eq!(undo_of_restart(&without_one), "stop cluster -n c0 --no 1   (stopped before)");
    assert!(undo_of_restart(&observed).starts_with("not needed"));
    let without_slave =
        apply(&observed, &planning::stop(&inventory, &observed, &stop_request(slave(0), "stop")).unwrap());
    let without_any = apply(&without_slave, &stop(&without_slave, &[]));
    assert_eq!(start(&without_any, &[]).undo, "stop cluster -n c0");
    assert_eq!(start(&without_any, &[0, 2]).undo, "stop cluster -n c0 --no 0 --no 2");
}

#[test]
fn a_rolling_restart_goes_node_by_node_with_the_meta_leader_last() {
    let (inventory, observed) = running();
    let request = RestartRequest {
        operation: operation("restart cluster -n c0 --rolling"),
        target: servers(&[0, 1]),
        rolling: true,
        at_once: 1,
        allow_no_quorum: false,
    };
    check(
        &planning::restart(&inventory, &observed, &request).unwrap(),
        "\
plan op-0000002a: restart cluster -n c0 --rolling
  inventory: generation 6 (unchanged)
  ring:      version 7
  class:     disruptive

  phase 1 of 2
    10.77.0.12
       1. transfer leaderships away from c0-1
       2. stop c0-1 (dkcd's own supervisor)
       3. start c0-1 (dkcd's own supervisor)
       4. wait until c0-1 is ready

  phase 2 of 2
    10.77.0.11
       5. transfer leaderships away from c0-0
       6. stop c0-0 (dkcd's own supervisor)
       7. start c0-0 (dkcd's own supervisor)
       8. wait until c0-0 is ready

  impact: c0 keeps serving; it tolerates 0 failures while a server restarts
  undo:   not needed: a restart changes no data and no configuration
",
    );
}

#[test]
fn a_slave_restarts_in_place() {
    let (inventory, observed) = running();
    let request = RestartRequest {
        operation: operation("restart slave --id 0"),
        target: Target::Slaves { ids: vec![SlaveId(0)] },
        rolling: false,
        at_once: 1,
        allow_no_quorum: false,
    };
    let plan = planning::restart(&inventory, &observed, &request).unwrap();
    let steps: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    assert_eq!(
        steps,
        [
            "stop c0-slave0 (dkcd's own supervisor)",
            "start c0-slave0 (dkcd's own supervisor)",
            "wait until c0-slave0 is ready"
        ]
    );
    let owes = [0, 1, 2].map(|last| plan.owes_listeners(&(1..=last).collect()));
    assert_eq!(owes, [false, true, false]);
    let text = plan.text();
    assert!(text.contains("1. restart c0-slave0 in place, or stop it if that is not possible\n"), "{text}");
    assert!(text.contains("2. start c0-slave0 (dkcd's own supervisor), if it was stopped\n"), "{text}");
    let brief = plan.text_on(planning::Screen { columns: 80, rows: 24 });
    assert!(brief.contains("\n    10.77.0.21  c0-slave0: restart\n\n"), "{brief}");
}

#[test]
fn destroy_asks_for_the_name_and_removes_slaves_first() {
    let (inventory, observed) = running();
    let request = DestroyRequest {
        operation: operation("destroy cluster -n c0"),
        target: DestroyTarget::Cluster { name: "c0".parse().unwrap(), with_slaves: true },
        with_roots: true,
    };
    let plan = planning::destroy(&inventory, &observed, &request, false).unwrap();
    assert_eq!(plan.warning(), "This operation loses data.");
    let text = plan.text();
    let lines: Vec<&str> =
        text.lines().filter(|l| !l.contains("10.77.0.12") && !l.contains("c0-1")).collect();
    assert_eq!(
        lines.join("\n"),
        "\
plan op-0000002a: destroy cluster -n c0
  inventory: generation 6 → 7
  ring:      version 7
  class:     loses data

  phase 1 of 5
    10.77.0.21
       1. stop c0-slave0 (dkcd's own supervisor)

  phase 2 of 5
    10.77.0.21
       2. remove the service and /var/lib/dkc/c0-slave0 with all its data

  phase 3 of 5
    10.77.0.11
       3. stop c0-0 (dkcd's own supervisor)
    10.77.0.13
       5. stop c0-2 (dkcd's own supervisor)

  phase 4 of 5
    10.77.0.11
       6. remove the service and /var/lib/dkc/c0-0 with all its data
    10.77.0.13
       8. remove the service and /var/lib/dkc/c0-2 with all its data

  phase 5 of 5
    10.77.0.11
       9. remove /var/lib/dkc with its programs
      10. remove /var/lib/dkc with its programs
    10.77.0.13
      11. remove /var/lib/dkc with its programs
    10.77.0.21
      12. remove /var/lib/dkc with its programs

  impact: all data in c0 is lost
  impact: c0 stays registered; deploy and start create it again, unregister cluster -n c0 --with-slaves removes the entry
  undo:   none
  to confirm: c0@g6"
    );
}

#[test]
fn a_plan_is_stale_once_the_inventory_or_the_ring_changes() {
    let (inventory, observed) = running();
    let plan = planning::stop(&inventory, &observed, &stop_request(servers(&[1]), "stop")).unwrap();
    let ring = plan.ring_version;
    assert!(plan.check_fresh(inventory.generation, ring).is_ok());
    let stale = plan.check_fresh(inventory.generation.next(), ring);
    assert_eq!(lab::refused(stale), "Stale: the inventory is at generation 7, the plan was made at 6");
    let stale = plan.check_fresh(inventory.generation, Some(dkc_base::ids::RingVersion(9)));
    assert_eq!(lab::refused(stale), "Stale: the ring is at version 9, the plan was made at 7");
    let other = planning::stop(&inventory, &observed, &stop_request(servers(&[2]), "stop")).unwrap();
    assert_ne!(plan.digest(), other.digest());
}
