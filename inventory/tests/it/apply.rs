//! Tests the plans that apply parameters to running nodes: which nodes reload or restart, which health check
//! runs between two nodes, and what is refused.

use dkc_cluster::control::RunningProgram;
use dkc_cluster::versions::ProgramVersions;
use dkc_inventory::config_drift;
use dkc_inventory::edit::{self, RegisterPair, UnregisterPair};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{ObservedState, RunState, ServiceManager};
use dkc_inventory::planning::{self, ApplyRequest, Plan, PlanRefusals, RestartRequest};

use crate::change_members::Stage;
use crate::lab::{self, operation, refused, servers, with_parameters};
use crate::plans::mark_configs_in_use;
use crate::symbolic_executor::apply;

/// Returns a running cluster with its ring. Every node uses the configuration in its file.
fn running() -> (Inventory, ObservedState) {
    let mut stage = Stage::three();
    let slave = stage.inventory.node_names().pop().unwrap();
    let host = stage.inventory.host_of(&slave).unwrap();
    let view = lab::facts_mut(&mut stage.observed, host.as_str()).nodes.get_mut(&slave).unwrap();
    view.status = Some(Box::new(lab::slave_status(&stage.inventory, &slave)));
    mark_configs_in_use(&stage.inventory, &mut stage.observed);
    (stage.inventory, stage.observed)
}

fn planned(inventory: &Inventory, observed: &ObservedState) -> Result<Plan, PlanRefusals> {
    let request = ApplyRequest {
        operation: operation("apply config -c c0"),
        clusters: vec!["c0".parse().unwrap()],
        authorities: lab::authorities(),
        allow_silent: false,
        allow_no_quorum: false,
    };
    planning::apply(inventory, observed, &request, &lab::lock())
}

fn descriptions(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(|step| format!("{}: {}", step.phase, step.action.words())).collect()
}

fn view_mut<'a>(
    inventory: &Inventory,
    observed: &'a mut ObservedState,
    number: usize,
) -> &'a mut dkc_inventory::observed::NodeView {
    let node: NodeName = inventory.node_names()[number].clone();
    let host = inventory.host_of(&node).unwrap();
    lab::facts_mut(observed, host.as_str()).nodes.get_mut(&node).unwrap()
}

#[test]
fn reloadable_changes_are_applied_node_by_node_with_a_health_check() {
    let (inventory, observed) = running();
    assert!(planned(&inventory, &observed).unwrap().is_empty(), "everybody goes by it");
    let changed = with_parameters(&inventory, &[("merge_incoming_max", 3)]);
    let plan = planned(&changed, &observed).unwrap();
    let node_steps = |phase: usize, node: &str| {
        [
            format!("{phase}: replace /var/lib/dkc/{node}/node.yaml"),
            format!("{phase}: check the configuration in /var/lib/dkc/{node}"),
            format!("{phase}: reload the configuration of {node}"),
        ]
    };
    let gate = |phase: usize, through: &str| {
        [
            format!("{phase}: wait until every replica is complete and 1 failure is tolerated"),
            format!("{phase}: write and read back a key of every tablet through {through}"),
        ]
    };
    // The leader of the meta group, c0-0, is the last server. The health check after a slave runs on a
    // server.
    let want: Vec<String> = [
        node_steps(1, "c0-1").to_vec(),
        gate(1, "c0-1").to_vec(),
        node_steps(2, "c0-2").to_vec(),
        gate(2, "c0-2").to_vec(),
        node_steps(3, "c0-0").to_vec(),
        gate(3, "c0-0").to_vec(),
        node_steps(4, "c0-slave0").to_vec(),
        gate(5, "c0-0").to_vec(),
    ]
    .concat();
    assert_eq!(descriptions(&plan), want);
    assert_eq!(plan.impact, ["reload, no restart: merge_incoming_max on c0-0, c0-1, c0-2, c0-slave0"]);
    assert_eq!(plan.danger, planning::Danger::Reversible);

    // After any number of steps, the remaining plan leads to the same final state.
    for count in 0..plan.steps.len() {
        let partial = crate::symbolic_executor::apply_some(&observed, &plan, count);
        let rest = planned(&changed, &partial).unwrap();
        let end = apply(&partial, &rest);
        assert!(planned(&changed, &end).unwrap().is_empty(), "after {count} steps: {}", rest.text());
    }
}

#[test]
fn other_changes_restart_one_node_at_a_time_and_stopped_nodes_only_get_their_file() {
    let (inventory, mut observed) = running();
    let changed = with_parameters(&inventory, &[("heartbeat_ms", 60), ("merge_incoming_max", 3)]);
    let view = view_mut(&inventory, &mut observed, 3);
    (view.run, view.status) = (RunState::Stopped, None);
    let plan = planned(&changed, &observed).unwrap();
    let steps = descriptions(&plan);
    assert_eq!(steps[0], "1: replace /var/lib/dkc/c0-slave0/node.yaml");
    let first: Vec<&str> = steps.iter().filter_map(|w| w.strip_prefix("2: ")).collect();
    assert_eq!(
        first,
        [
            "replace /var/lib/dkc/c0-1/node.yaml",
            "check the configuration in /var/lib/dkc/c0-1",
            "transfer leaderships away from c0-1",
            "stop c0-1 (dkcd's own supervisor)",
            "start c0-1 (dkcd's own supervisor)",
            "wait until c0-1 is ready",
            "wait until every replica is complete and 1 failure is tolerated",
            "write and read back a key of every tablet through c0-1",
        ]
    );
    assert_eq!(
        plan.impact,
        [
            "configuration written only on c0-slave0",
            "restart: heartbeat_ms on c0-0, c0-1, c0-2",
            "c0 keeps serving; it tolerates 0 failures while a server restarts",
        ]
    );
    assert_eq!(plan.danger, planning::Danger::Disruptive);
    // An earlier deploy wrote the file, but the node was never restarted.
    let text = dkc_inventory::render::config_text(
        &dkc_inventory::render::node_config(&changed, &inventory.node_names()[1]).unwrap(),
    );
    let view = view_mut(&inventory, &mut observed, 1);
    view.files.insert("node.yaml".into(), dkc_inventory::render::digest(&text));
    let plan = planned(&changed, &observed).unwrap();
    assert!(!plan.text().contains("replace /var/lib/dkc/c0-1/"), "{}", plan.text());
    assert!(plan.text().contains("start c0-1"), "{}", plan.text());
}

#[test]
fn changed_pairs_need_a_new_certificate_and_then_a_reload() {
    let (inventory, observed) = running();
    let namespace = Some("other".parse().unwrap());
    let new = RegisterPair { listen: Some("127.0.0.1:11212".into()), namespace, ..lab::pair_request(0) };
    let more = edit::register_pair(&inventory, &new).unwrap().inventory;
    let old = UnregisterPair { id: new.id, listen: Some("127.0.0.1:11211".into()) };
    let moved = edit::unregister_pair(&more, &old).unwrap().inventory;
    let steps = |plan: &Plan| -> Vec<String> { plan.steps.iter().map(|step| step.action.words()).collect() };
    let written = [
        "issue a slave certificate into /var/lib/dkc/c0-slave0/tls",
        "replace /var/lib/dkc/c0-slave0/node.yaml",
        "check the configuration in /var/lib/dkc/c0-slave0",
    ];
    let reloaded = "reload the configuration of c0-slave0";
    let taken = "reload, no restart: pairs on c0-slave0";
    let added = &moved.slaves[&new.id].pairs[0];
    let closed = format!(
        "connections to 127.0.0.1:11211 of c0-slave0 are closed: 127.0.0.1:11211 is removed, {} is added for {}",
        added.listen, added.namespace
    );
    let closed = closed.as_str();
    for (changed, impact) in [(&more, &[taken][..]), (&moved, &[taken, closed])] {
        let deploy = planning::deploy(changed, &observed, &lab::deploy_request()).unwrap();
        let apply_config = planned(changed, &observed).unwrap();
        assert_eq!(deploy.impact, impact);
        assert_eq!(apply_config.impact, impact);
        assert_eq!(steps(&deploy), [&written[..], &[reloaded]].concat());
        assert_eq!(steps(&apply_config)[..4], [&written[..], &[reloaded]].concat());
        assert!(planned(changed, &apply(&observed, &apply_config)).unwrap().is_empty());
    }
}

/// Like `running`, but each node has a systemd unit and the slave is stopped.
fn running_under_systemd() -> (Inventory, ObservedState) {
    let (inventory, mut observed) = running();
    for node in inventory.node_names() {
        let host = inventory.host_of(&node).unwrap();
        lab::facts_mut(&mut observed, host.as_str()).service = ServiceManager::SystemdSystem;
    }
    let units = planning::deploy(&inventory, &observed, &lab::deploy_request()).unwrap();
    let mut observed = apply(&observed, &units);
    let slave = view_mut(&inventory, &mut observed, 3);
    (slave.run, slave.status) = (RunState::Stopped, None);
    (inventory, observed)
}

#[test]
fn unit_parameters_reinstall_the_unit_even_after_an_interruption() {
    let (inventory, observed) = running_under_systemd();
    let installs = |steps: Vec<String>| -> Vec<String> {
        steps.into_iter().filter(|steps| steps.contains(": install ")).collect()
    };
    let non_unit_change = with_parameters(&inventory, &[("merge_incoming_max", 3)]);
    let plan = planned(&non_unit_change, &observed).unwrap();
    assert!(!plan.is_empty());
    assert_eq!(installs(descriptions(&plan)), Vec::<String>::new());

    let changed = with_parameters(&inventory, &[("stop_max_s", 90)]);
    let plan = planned(&changed, &observed).unwrap();
    let of_first: Vec<String> =
        descriptions(&plan).into_iter().filter(|steps| steps.starts_with("2: ")).collect();
    assert_eq!(
        of_first[..4],
        [
            "2: install dkcd@c0-1.service (systemd)",
            "2: replace /var/lib/dkc/c0-1/node.yaml",
            "2: check the configuration in /var/lib/dkc/c0-1",
            "2: reload the configuration of c0-1",
        ]
    );
    assert_eq!(
        installs(descriptions(&plan)),
        [
            "1: install dkcd@c0-slave0.service (systemd)",
            "2: install dkcd@c0-1.service (systemd)",
            "3: install dkcd@c0-2.service (systemd)",
            "4: install dkcd@c0-0.service (systemd)",
        ]
    );
    for count in 0..=plan.steps.len() {
        let partial = crate::symbolic_executor::apply_some(&observed, &plan, count);
        let end = apply(&partial, &planned(&changed, &partial).unwrap());
        let left = planning::deploy(&changed, &end, &lab::deploy_request()).unwrap();
        assert!(left.is_empty(), "after {count} steps: {}", left.text());
    }
}

#[test]
fn a_node_restarts_only_for_the_parameters_of_its_role() {
    let (inventory, mut observed) = running();
    let mut check = |name: &str, value: u64, [server, slave]: [&str; 2]| {
        for number in 0..4 {
            let versions = ProgramVersions::own("0.6.0");
            let status = view_mut(&inventory, &mut observed, number).status.as_mut().unwrap();
            status.program = Some(RunningProgram { digest: None, versions, disk: None });
        }
        let mut changed = inventory.clone();
        for cluster in changed.clusters.values_mut() {
            cluster.parameters.insert(name.to_owned(), value.into());
        }
        let rows = config_drift::rows(&changed, &observed, &changed.node_names());
        let actions: Vec<&str> = rows.iter().map(|row| row.takes).collect();
        assert_eq!(actions, [server, server, server, slave], "{name}");
    };
    check("heartbeat_ms", 60, ["restart", "reload"]);
    check("election_timeout_min_ms", 300, ["restart", "reload"]);
    check("election_timeout_max_ms", 500, ["restart", "reload"]);
    check("round_trip_ms", 50, ["restart", "reload"]);
    check("memory_bytes", 1 << 30, ["restart", "reload"]);
    check("worker_threads", 3, ["restart", "reload"]);
    check("slave_worker_threads", 3, ["reload", "restart"]);
    check("memcached_value_max_bytes", 2048, ["reload", "restart"]);
    check("value_max_bytes", 2 << 20, ["restart", "restart"]);
}

#[test]
fn changes_that_would_endanger_the_cluster_are_refused() {
    let (inventory, observed) = running();
    let faster = with_parameters(&inventory, &[("heartbeat_ms", 60)]);
    let mut down = observed.clone();
    let view = view_mut(&inventory, &mut down, 2);
    (view.run, view.status, view.meta) = (RunState::Stopped, None, None);
    let text = refused(planned(&faster, &down));
    assert_eq!(text, "Refused: c0 would lose its quorum: 2 of 3 servers down, it tolerates 1");
    let reloaded = with_parameters(&inventory, &[("merge_incoming_max", 3)]);
    planned(&reloaded, &down).expect("a reload costs no quorum");

    lab::silence(&mut down, "10.77.0.13");
    assert_eq!(refused(planned(&reloaded, &down)), "Unreachable: 10.77.0.13: no reply within 5 s");

    let bare = lab::bare_hosts(&inventory);
    assert!(refused(planned(&faster, &bare)).contains("server 0 of c0 is not installed"));

    // A leader with the new timeouts has a lease of 0.9 × 1000 ms, which exceeds the 450 ms of a follower
    // with the old ones. The same problem arises with an old leader and a new follower.
    let slow = [("election_timeout_min_ms", 1000), ("election_timeout_max_ms", 2000)];
    let text = refused(planned(&with_parameters(&inventory, &slow), &observed));
    assert!(text.contains("c0 cannot restart one server at a time with these timeouts"), "{text}");
    assert!(text.contains("election_timeout_min_ms (1000)") && text.contains("_max_ms (450)"), "{text}");
    planned(&with_parameters(&inventory, &slow[1..]), &observed).expect("the first of two changes");
    let short_timeouts =
        [("heartbeat_ms", 10), ("election_timeout_min_ms", 50), ("election_timeout_max_ms", 200)];
    let text = refused(planned(&with_parameters(&inventory, &short_timeouts), &observed));
    assert!(text.contains("election_timeout_min_ms (250)") && text.contains("_max_ms (200)"), "{text}");
}

#[test]
fn the_last_running_server_is_not_restarted_while_it_serves_keys() {
    let Stage { mut inventory, mut observed, .. } =
        Stage::three_with_replicas(1).with_server_down(1).with_server_down(2);
    inventory.clusters.values_mut().for_each(|cluster| cluster.replicas = 1);
    mark_configs_in_use(&inventory, &mut observed);
    let text = refused(planned(&with_parameters(&inventory, &[("heartbeat_ms", 60)]), &observed));
    assert!(text.contains("c0 would lose its quorum: 3 of 3 servers down"), "{text}");
}

#[test]
fn a_rolling_restart_checks_each_server_with_a_canary_and_refuses_incompatible_timeouts() {
    let (inventory, observed) = running();
    let request = RestartRequest {
        operation: operation("restart cluster -n c0 --rolling"),
        target: servers(&[]),
        rolling: true,
        at_once: 1,
        allow_no_quorum: false,
    };
    let plan = planning::restart(&inventory, &observed, &request).unwrap();
    let canaries = plan.steps.iter().filter(|step| step.action.words().starts_with("write and read back"));
    assert_eq!(canaries.map(|step| step.phase).collect::<Vec<_>>(), [1, 2, 3]);
    let slow = [("election_timeout_min_ms", 1000), ("election_timeout_max_ms", 2000)];
    let changed = with_parameters(&inventory, &slow);
    let mut written = observed.clone();
    for number in 0..3 {
        let node = &inventory.node_names()[number];
        let config = dkc_inventory::render::node_config(&changed, node).unwrap();
        view_mut(&inventory, &mut written, number).config_text =
            Some(dkc_inventory::render::config_text(&config));
    }
    assert!(refused(planning::restart(&changed, &written, &request)).contains("these timeouts"));
    // A deploy therefore refuses to write these timeouts while servers run.
    let text = refused(planning::deploy(&changed, &observed, &lab::deploy_request()));
    assert!(text.contains("c0 cannot restart one server at a time with these timeouts"), "{text}");
    let mut stopped = observed.clone();
    (0..3).for_each(|number| {
        let view = view_mut(&inventory, &mut stopped, number);
        (view.run, view.status, view.meta) = (RunState::Stopped, None, None);
    });
    planning::deploy(&changed, &stopped, &lab::deploy_request()).expect("they start all at once");
    planning::restart(&changed, &written, &RestartRequest { rolling: false, ..request })
        .expect("all at once");
}

#[test]
fn config_drift_shows_whether_a_reload_or_a_restart_applies_it() {
    let (inventory, mut observed) = running();
    let nodes = inventory.node_names();
    let rows = |inventory: &Inventory, observed: &ObservedState| -> Vec<String> {
        let rows = config_drift::rows(inventory, observed, &nodes);
        rows.iter()
            .map(|row| format!("{} {} {} → {}: {}", row.node, row.parameter, row.now, row.wanted, row.takes))
            .collect()
    };
    assert_eq!(rows(&inventory, &observed), Vec::<String>::new());
    let view = view_mut(&inventory, &mut observed, 2);
    (view.run, view.status) = (RunState::Stopped, None);
    view_mut(&inventory, &mut observed, 1).files.insert("node.yaml".into(), "by hand".into());
    lab::silence(&mut observed, "10.77.0.21");
    assert_eq!(
        rows(&inventory, &observed),
        [
            "c0-1  node.yaml was changed by hand → : writing it",
            "c0-slave0  unknown: no reply within 5 s → : a host that answers",
        ]
    );
    let changed = with_parameters(&inventory, &[("heartbeat_ms", 60), ("merge_incoming_max", 3)]);
    assert_eq!(
        rows(&changed, &observed)[..5],
        [
            "c0-0 merge_incoming_max 2 → 3: reload",
            "c0-0 heartbeat_ms 75 → 60: restart",
            "c0-1 merge_incoming_max 2 → 3: reload",
            "c0-1 heartbeat_ms 75 → 60: restart",
            "c0-2 merge_incoming_max 2 → 3: its next start",
        ]
    );
}
