//! Tests every reason for refusing a plan, with the text that the operator sees.

use dkc_base::ids::{MemberNo, NodeUuid, SlaveId};
use dkc_cluster::config::paths;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{Exposure, HostFacts, NodeView, ObservedState, RunState};
use dkc_inventory::planning::{
    self, DestroyRequest, DestroyTarget, RestartRequest, Selection, StartRequest, Target,
};
use uuid::Uuid;

use crate::lab::{self, deploy_request, operation, refused, servers, slave, three_servers};
use crate::plans::{deployed, running, stop_request};

fn node(number: u32) -> NodeName {
    NodeName::Server("c0".parse().unwrap(), MemberNo(number))
}

/// Checks a deploy on empty hosts, after `change` has modified the host 10.77.0.11.
fn check_deploy(change: impl Fn(&mut HostFacts), want: &str) {
    let inventory = three_servers();
    let mut observed = lab::bare_hosts(&inventory);
    change(lab::facts_mut(&mut observed, "10.77.0.11"));
    assert_eq!(refused(planning::deploy(&inventory, &observed, &deploy_request())), want);
}

fn other_uuid() -> NodeUuid {
    NodeUuid(Uuid::from_u128(7))
}

#[test]
fn deploy_is_refused_on_an_unsuitable_host() {
    check_deploy(
        |host| host.architecture = "aarch64".into(),
        "Refused: 10.77.0.11 is aarch64, but this program was built for x86_64",
    );
    check_deploy(
        |host| host.disk_free_bytes = 100 * 1024 * 1024,
        "Refused: 10.77.0.11: /var/lib/dkc has 100 MiB free, but needs 348 MiB",
    );
    check_deploy(|host| host.clock_offset_ms = -45_000, "Refused: 10.77.0.11: clock is 45 s behind");
    check_deploy(
        |host| host.root_is_foreign = true,
        "Refused: 10.77.0.11: /var/lib/dkc contains files that are not dkc's",
    );
    check_deploy(
        |host| host.root_is_writable = false,
        "Refused: 10.77.0.11: dkc cannot write to /var/lib/dkc",
    );
    check_deploy(
        |host| host.obstacles.extend([dkc_inventory::observed::Obstacle::RootInMemory]),
        "Refused: 10.77.0.11: /var/lib/dkc is in memory",
    );
    let reason = "others may write there (drwxrwxrwx)";
    check_deploy(
        |host| host.root_exposure = Some(reason.into()),
        &format!("Refused: 10.77.0.11: /var/lib/dkc is not safe: {reason}"),
    );
    check_deploy(
        |host| host.runtime_exposure = Some(Exposure { dir: "/run/user/1000".into(), why: reason.into() }),
        &format!("Refused: 10.77.0.11: /run/user/1000 is not safe: {reason}"),
    );
    check_deploy(
        |host| host.root = format!("/{}", "x".repeat(90)),
        &format!(
            "Refused: 10.77.0.11: control socket path /{}/c0-0/run/control.sock exceeds 107 bytes",
            "x".repeat(90)
        ),
    );
}

#[test]
fn deploy_never_writes_into_a_foreign_directory() {
    let with_view =
        |view: NodeView| move |host: &mut HostFacts| drop(host.nodes.insert(node(0), view.clone()));
    check_deploy(
        with_view(NodeView { exists: true, marker: Some(other_uuid()), ..NodeView::default() }),
        "Refused: 10.77.0.11: /var/lib/dkc/c0-0 belongs to another node \
         (00000000-0000-0000-0000-000000000007)",
    );
    check_deploy(
        with_view(NodeView {
            exists: true,
            files: [("node.yaml".into(), "x".into())].into(),
            ..NodeView::default()
        }),
        "Refused: 10.77.0.11: /var/lib/dkc/c0-0 contains files but no dkc marker",
    );
    let uuid = three_servers().uuid_of(&node(0));
    check_deploy(
        with_view(NodeView {
            exists: true,
            marker: uuid,
            identity: Some(other_uuid()),
            ..NodeView::default()
        }),
        "Refused: 10.77.0.11: the data in /var/lib/dkc/c0-0 belongs to another node \
         (00000000-0000-0000-0000-000000000007)",
    );
}

#[test]
fn the_refusals_of_all_hosts_are_reported_together() {
    let inventory = three_servers();
    let mut observed = lab::bare_hosts(&inventory);
    lab::silence(&mut observed, "10.77.0.12");
    lab::facts_mut(&mut observed, "10.77.0.13").root_is_foreign = true;
    let message = planning::deploy(&inventory, &observed, &deploy_request()).unwrap_err();
    let problem = message.problem("deploy");
    assert_eq!(problem.what, "deploy: refused for 2 reasons");
    assert_eq!(
        problem.cause,
        [
            "10.77.0.12: no reply within 5 s",
            "10.77.0.13: /var/lib/dkc contains files that are not dkc's",
            "dkc writes and removes files only in directories that carry its marker"
        ]
    );
    assert_eq!(
        problem.advice,
        ["check host 10.77.0.12", "modify host --data-dir /another/directory 10.77.0.13"]
    );
    assert_eq!(problem.code, "DKC-E0420");
}

#[test]
fn unknown_names_are_reported_with_a_suggestion() {
    let inventory = three_servers();
    let check = |selection: Selection, text: &str, advice: &[&str]| {
        let request = changed!(deploy_request(), selection);
        let problem =
            planning::deploy(&inventory, &ObservedState::default(), &request).unwrap_err().problem("deploy");
        assert_eq!(
            (problem.what.as_str(), problem.advice),
            (text, advice.iter().map(|a| a.to_string()).collect())
        );
    };
    check(
        Selection { clusters: vec!["c1".parse().unwrap()], ..Selection::default() },
        "deploy: cluster c1 is not registered",
        &["did you mean c0?", "list cluster"],
    );
    check(
        Selection { groups: vec!["c9".into()], ..Selection::default() },
        "deploy: group c9 is not registered",
        &["known: c0"],
    );
    check(
        Selection { hosts: lab::hosts("10.77.0.31"), ..Selection::default() },
        "deploy: host 10.77.0.31 is not registered",
        &["did you mean 10.77.0.11, 10.77.0.13, 10.77.0.21?", "list host"],
    );
    assert_eq!(refused(slave(9).nodes(&inventory).map(|_| ())), "UnknownName: slave 9 is not registered");
    assert_eq!(
        refused(servers(&[0, 7]).nodes(&inventory).map(|_| ())),
        "UnknownName: server No. 7 is not registered"
    );
}

#[test]
fn a_member_that_lost_its_data_is_neither_deployed_nor_started() {
    let (inventory, mut observed) = running();
    *lab::facts_mut(&mut observed, "10.77.0.11").nodes.get_mut(&node(0)).unwrap() = NodeView::default();
    let want = "Refused: 10.77.0.11: server 0 of c0 has lost its data";
    let message = planning::deploy(&inventory, &observed, &deploy_request());
    let advice = message.as_ref().unwrap_err().problem("deploy").advice;
    assert_eq!(refused(message), want);
    assert_eq!(
        advice,
        [
            "restore its newest data (is a disk not mounted on 10.77.0.11?), then run the command again",
            "or, if it is lost: rescue -n c0 --no 0"
        ]
    );
    assert_eq!(refused(start(&inventory, &observed, servers(&[0]))), want);
}

#[test]
fn a_server_on_an_older_copy_of_its_data_is_not_started() {
    let (inventory, mut observed) = running();
    let view = lab::facts_mut(&mut observed, "10.77.0.11").nodes.get_mut(&node(0)).unwrap();
    view.put_back = Some("the data was put back, says 10.77.0.12:8020".into());
    (view.run, view.status) = (RunState::Stopped, None);
    let message = start(&inventory, &observed, servers(&[0]));
    let problem = message.as_ref().unwrap_err().problem("start");
    assert_eq!(refused(message), "Refused: 10.77.0.11: the data was put back, says 10.77.0.12:8020");
    assert_eq!(
        (problem.code, problem.advice),
        (
            "DKC-E0470",
            vec![
                "rescue -n c0 --no 0".to_owned(),
                "or, on another host: replace -n c0 --no 0 --address HOST:PORT".to_owned(),
                "if every server was restored from an older copy: explain DKC-E0470".to_owned()
            ]
        )
    );
    assert!(start(&inventory, &observed, servers(&[1])).is_ok());
}

fn start(
    inventory: &Inventory,
    observed: &ObservedState,
    target: Target,
) -> Result<planning::Plan, planning::PlanRefusals> {
    planning::start(
        inventory,
        observed,
        &StartRequest { operation: operation("start"), target },
        &Default::default(),
    )
}

#[test]
fn start_is_refused_where_it_could_not_succeed() {
    let inventory = three_servers();
    let bare = lab::bare_hosts(&inventory);
    assert_eq!(
        refused(start(&inventory, &bare, servers(&[]))),
        "Refused: 10.77.0.11: server 0 of c0 is not installed\n\
         10.77.0.12: server 1 of c0 is not installed\n\
         10.77.0.13: server 2 of c0 is not installed"
    );
    let (inventory, observed) = deployed();
    assert_eq!(
        refused(start(&inventory, &observed, servers(&[0, 1]))),
        "Refused: the first start of c0 needs all its initial servers; not included: c0-2"
    );
    let mut busy = observed.clone();
    lab::facts_mut(&mut busy, "10.77.0.12").listening =
        ["0.0.0.0:8020".into(), "127.0.0.1:8020".into()].into();
    assert_eq!(
        refused(start(&inventory, &busy, servers(&[]))),
        "Refused: 10.77.0.12: port 8020 is in use by another program (listening on 0.0.0.0:8020)"
    );
    let mut drifted = observed.clone();
    let view = lab::facts_mut(&mut drifted, "10.77.0.13").nodes.get_mut(&node(2)).unwrap();
    view.files.insert(paths::CONFIG.into(), "edited by hand".into());
    assert_eq!(
        refused(start(&inventory, &drifted, servers(&[]))),
        "Refused: 10.77.0.13: the configuration of server 2 of c0 differs from the inventory"
    );
    let mut silent = observed;
    lab::silence(&mut silent, "10.77.0.11");
    assert_eq!(
        refused(start(&inventory, &silent, servers(&[]))),
        "Unreachable: 10.77.0.11: no reply within 5 s"
    );
}

#[test]
fn the_same_port_on_another_address_of_the_host_is_not_a_conflict() {
    let (inventory, mut observed) = deployed();
    lab::facts_mut(&mut observed, "10.77.0.12").listening =
        ["127.0.0.1:8020".into(), "127.0.0.53%lo:8020".into(), "[::1]:8020".into()].into();
    assert!(start(&inventory, &observed, servers(&[])).is_ok());
}

#[test]
fn a_cluster_in_use_is_not_stopped() {
    let (inventory, mut observed) = running();
    let stop = |observed: &ObservedState| {
        planning::stop(&inventory, observed, &stop_request(servers(&[]), "stop cluster -n c0"))
    };
    assert_eq!(refused(stop(&observed)), "Refused: slave 0 still uses c0");
    assert_eq!(stop(&observed).unwrap_err().problem("stop").advice, ["stop slave --id 0"]);
    // It is unknown what runs on a host that does not answer.
    lab::silence(&mut observed, "10.77.0.21");
    assert_eq!(refused(stop(&observed)), "Unreachable: 10.77.0.21: no reply within 5 s");
    let advice = stop(&observed).unwrap_err().problem("stop").advice;
    assert_eq!(advice.last().unwrap(), "or without these hosts: stop cluster -n c0 --allow-silent");
    let request =
        planning::StopRequest { allow_silent: true, ..stop_request(servers(&[]), "stop cluster -n c0") };
    assert_eq!(planning::stop(&inventory, &observed, &request).unwrap().steps.len(), 3);
}

#[test]
fn a_partial_stop_that_costs_the_quorum_is_refused() {
    let (inventory, observed) = running();
    let request = stop_request(servers(&[0, 1]), "stop cluster -n c0 --no 0 --no 1");
    assert_eq!(
        refused(planning::stop(&inventory, &observed, &request)),
        "Refused: c0 would lose its quorum: 2 of 3 servers down, it tolerates 1"
    );
    let anyway = planning::StopRequest { allow_no_quorum: true, ..request };
    let plan = planning::stop(&inventory, &observed, &anyway).unwrap();
    assert_eq!(plan.warning(), "This operation makes keys unavailable.");
    assert!(plan.text().contains("class:     loses quorum\n"), "{}", plan.text());
    assert_eq!((plan.danger, plan.confirm), (planning::Danger::LosesData, Some("c0@g6".into())));
}

#[test]
fn a_rolling_restart_with_a_server_down_is_refused() {
    let (inventory, mut observed) = running();
    let view = lab::facts_mut(&mut observed, "10.77.0.11").nodes.get_mut(&node(0)).unwrap();
    view.run = RunState::Stopped;
    let request = RestartRequest {
        operation: operation("restart cluster -n c0 --rolling"),
        target: servers(&[]),
        rolling: true,
        at_once: 1,
        allow_no_quorum: false,
    };
    assert_eq!(
        refused(planning::restart(&inventory, &observed, &request)),
        "Refused: c0 would lose its quorum: 2 of 3 servers down, it tolerates 1"
    );
}

#[test]
fn a_directory_with_a_torn_marker_file_is_repairable_unless_it_belongs_to_another_node() {
    let (inventory, observed) = running();
    let uuid = inventory.uuid_of(&node(0)).unwrap();
    let check = |change: &dyn Fn(&mut NodeView), want: bool| {
        let mut view =
            NodeView { exists: true, torn: [".dkc-node".to_owned()].into(), ..NodeView::default() };
        change(&mut view);
        assert_eq!(view.is_torn_directory_of(uuid), want, "{view:?}");
    };
    let other: dkc_base::ids::NodeUuid = "11111111-2222-4333-8444-555555555555".parse().unwrap();
    check(&|_| {}, true);
    check(&|view| view.identity = Some(uuid), true);
    check(&|view| view.config_text = Some("\n".into()), true);
    check(&|view| view.config_text = Some(format!("node_uuid: {uuid}\n")), true);
    check(&|view| view.identity = Some(other), false);
    check(&|view| view.config_text = Some(format!("node_uuid: {other}\n")), false);
    check(&|view| view.torn.clear(), false);
    assert!(observed.node(&node(0)).unwrap().torn.is_empty());
}

#[test]
fn a_daemon_without_its_supervisor_is_taken_over_by_start() {
    let (inventory, mut observed) = running();
    let facts = lab::facts_mut(&mut observed, "10.77.0.11");
    facts.listening = ["*:8020".into()].into();
    facts.nodes.get_mut(&node(0)).unwrap().run = RunState::Orphaned { pid: 7 };
    let request =
        planning::StartRequest { operation: operation("start cluster -n c0"), target: servers(&[]) };
    let plan = planning::start(&inventory, &observed, &request, &Default::default()).unwrap();
    let steps: Vec<String> = plan.steps.iter().map(|step| step.action.words()).collect();
    assert_eq!(steps.len(), 3, "{steps:?}");
    assert!(plan.steps.iter().all(|step| step.node == Some(node(0))));
}

#[test]
fn destroy_spares_used_and_foreign_nodes() {
    let (inventory, mut observed) = running();
    let request = |with_slaves| DestroyRequest {
        operation: operation("destroy cluster -n c0"),
        target: DestroyTarget::Cluster { name: "c0".parse().unwrap(), with_slaves },
        with_roots: false,
    };
    assert_eq!(
        refused(planning::destroy(&inventory, &observed, &request(false), false)),
        "Refused: slave 0 of c0 is still installed"
    );
    let slave = NodeName::Slave("c0".parse().unwrap(), SlaveId(0));
    let without = dkc_inventory::edit::forget_deployed(&inventory, &[slave]).inventory;
    assert!(planning::destroy(&without, &observed, &request(false), false).is_ok());
    let view = lab::facts_mut(&mut observed, "10.77.0.13").nodes.get_mut(&node(2)).unwrap();
    view.marker = Some(other_uuid());
    assert_eq!(
        refused(planning::destroy(&inventory, &observed, &request(true), false)),
        "Refused: 10.77.0.13: /var/lib/dkc/c0-2 belongs to another node \
         (00000000-0000-0000-0000-000000000007)"
    );
}

#[test]
fn destroy_names_a_way_past_lost_hosts() {
    let (inventory, mut observed) = running();
    let request = DestroyRequest {
        operation: operation("destroy c0"),
        target: DestroyTarget::Cluster { name: "c0".parse().unwrap(), with_slaves: true },
        with_roots: false,
    };
    lab::silence(&mut observed, "10.77.0.13");
    let refusals = planning::destroy(&inventory, &observed, &request, false).unwrap_err();
    assert_eq!(refusals.instead, ["or without these hosts: destroy c0 --allow-silent"]);
    let plan = planning::destroy(&inventory, &observed, &request, true).unwrap();
    let forget = |target: &str| format!("if the host is lost for good: unregister {target} --forget");
    assert!(plan.confirm.is_some() && plan.impact.contains(&forget("cluster -n c0")), "{plan:?}");
    assert!(plan.nodes().contains(&node(1)) && !plan.nodes().contains(&node(2)));
    // A plan without steps would look like a success.
    for host in ["10.77.0.11", "10.77.0.12", "10.77.0.21"] {
        lab::silence(&mut observed, host);
    }
    let refusals = planning::destroy(&inventory, &observed, &request, true).unwrap_err();
    assert_eq!(refusals.instead, ["slave --id 0", "cluster -n c0"].map(forget));
}

#[test]
fn a_slave_without_a_pair_is_not_started() {
    let (inventory, observed) = deployed();
    let request = dkc_inventory::edit::UnregisterPair { id: SlaveId(0), listen: None };
    let inventory = dkc_inventory::edit::unregister_pair(&inventory, &request).unwrap().inventory;
    assert_eq!(refused(start(&inventory, &observed, slave(0))), "Refused: slave 0 has no pair to listen on");
}

#[test]
fn unregister_pair_needs_the_listen_address_if_a_slave_has_several_pairs() {
    use dkc_inventory::edit::{RegisterPair, UnregisterPair, register_pair, unregister_pair};
    let (inventory, _) = deployed();
    let second =
        RegisterPair { id: SlaveId(0), listen: Some("127.0.0.1:11999".into()), ..RegisterPair::default() };
    let inventory = register_pair(&inventory, &second).unwrap().inventory;
    let problem =
        unregister_pair(&inventory, &UnregisterPair { id: SlaveId(0), listen: None }).unwrap_err().problem();
    assert_eq!(problem.what, "slave 0 has 2 pairs: which one?");
    assert_eq!(problem.advice.last().map(String::as_str), Some("--listen 127.0.0.1:11999"));
}

/// After a power cut that permanently destroys one machine, the other servers must be able to start.
#[test]
fn reachable_members_start_without_the_unreachable_one() {
    let (inventory, mut observed) = deployed();
    let inventory = dkc_inventory::edit::record_founded(&inventory, &"c0".parse().unwrap()).inventory;
    lab::silence(&mut observed, "10.77.0.12");
    let problem = start(&inventory, &observed, servers(&[])).unwrap_err().problem("start cluster -n c0");
    assert_eq!(
        problem.advice,
        ["check host 10.77.0.12", "or start the reachable ones: start cluster -n c0 --no 0 --no 2"]
    );
    let descriptions = |numbers: &[u32]| {
        let plan = start(&inventory, &observed, servers(numbers)).unwrap();
        let steps = plan.steps.iter().map(|step| step.action.words());
        steps.chain(plan.impact).collect::<Vec<_>>()
    };
    assert_eq!(
        descriptions(&[0, 2]),
        [
            "start c0-0 (dkcd's own supervisor)",
            "start c0-2 (dkcd's own supervisor)",
            "wait until c0-0 is ready",
            "wait until c0-2 is ready"
        ]
    );
    assert_eq!(
        descriptions(&[0]),
        ["start c0-0 (dkcd's own supervisor)", "with 1 of 3 servers, some keys of c0 remain unavailable"]
    );
}
