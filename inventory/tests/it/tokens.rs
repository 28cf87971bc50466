//! Tests tokens and the slaves that join with them: the plans, and what is refused before any server is
//! asked.

use dkc_base::ids::{ClusterName, NodeUuid, SlaveId};
use dkc_cluster::config::{NodeConfig, Role};
use dkc_cluster::meta::{ENROLLED_ID_FIRST, MetaCommand, NewToken};
use dkc_cluster::token::{SecretHash, TokenId};
use dkc_inventory::check::{self, Grade};
use dkc_inventory::edit::{self, AdoptSlave};
use dkc_inventory::enrolled::unknown_slaves;
use dkc_inventory::generation::Generation;
use dkc_inventory::model::{NodeName, this_machine};
use dkc_inventory::observed::{HostView, ObservedState, RunState};
use dkc_inventory::planning::{
    self, IssueTokenRequest, JoinRequest, NamedSlave, Plan, RevokeRequest, RevokeTokenRequest, UNREGISTERED,
    inventory_of,
};
use dkc_inventory::status::joined_slaves;
use dkc_inventory::{certificates, render};
use uuid::Uuid;

use crate::change_members::Stage;
use crate::lab::{self, operation, refused};
use crate::plans::running;

const NOW_MS: u64 = 1_800_000_000_000;

fn cluster() -> ClusterName {
    "c0".parse().unwrap()
}

fn token() -> NewToken {
    NewToken {
        id: TokenId(Uuid::from_u128(7)),
        hash: SecretHash([9; 32]),
        namespaces: vec!["sessions".parse().unwrap()],
        uses: 2,
        ttl_ms: 3_600_000,
        label: "web".into(),
        by: "ann@admin1".into(),
    }
}

fn issue_request() -> IssueTokenRequest {
    IssueTokenRequest {
        operation: operation("token issue"),
        cluster: cluster(),
        token: token(),
        ttl: "1h".into(),
    }
}

fn revoke_request() -> RevokeTokenRequest {
    let holder = "ann@admin1".to_owned();
    RevokeTokenRequest { operation: operation("token revoke"), cluster: cluster(), id: token().id, holder }
}

fn steps(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(|step| format!("{} {}", step.phase, step.action.words())).collect()
}

fn slave() -> NodeUuid {
    NodeUuid(Uuid::from_u128(77))
}

/// Returns a cluster that has issued a token, with which one slave has joined.
fn joined() -> Stage {
    let mut stage = Stage::three();
    stage.submit(MetaCommand::IssueToken { token: token(), now_ms: NOW_MS });
    let NewToken { id, hash, .. } = token();
    stage.submit(MetaCommand::RedeemToken { id, hash, slave: slave(), now_ms: NOW_MS });
    stage
}

#[test]
fn a_token_is_issued_in_one_step_that_holds_no_secret() {
    let stage = Stage::three();
    let plan = planning::issue_token(&stage.inventory, &stage.observed, &issue_request()).unwrap();
    assert_eq!(steps(&plan), [format!("1 issue the token {}", token().id)]);
    assert!(plan.text().contains("ring:      version "), "{}", plan.text());
    assert_eq!(
        plan.impact[0],
        "anyone who has the token can add 2 slaves with access to namespace sessions, within 1h"
    );
    assert_eq!(plan.undo, format!("token revoke -n c0 {}", token().id));
    assert_eq!((plan.danger, plan.endpoints().len()), (planning::Danger::Reversible, 3));
    let (inventory, observed) = running();
    let silent = refused(planning::issue_token(&inventory, &observed, &issue_request()));
    assert_eq!(silent, "Refused: the ring of c0 is unreachable: no server that knows the ring answers");
}

#[test]
fn revoking_a_token_is_idempotent_and_an_unknown_token_is_refused() {
    let mut stage = Stage::three();
    let revoke = |stage: &Stage| planning::revoke_token(&stage.inventory, &stage.observed, &revoke_request());
    assert_eq!(refused(revoke(&stage)), format!("UnknownName: token {} is not registered", token().id));
    stage = joined();
    let plan = revoke(&stage).unwrap();
    assert_eq!(steps(&plan), [format!("1 revoke the token {}", token().id)]);
    assert_eq!(
        plan.impact[1],
        "1 slave that joined with it stays connected: tls revoke -n c0 --slave ID disconnects one"
    );
    stage.submit(MetaCommand::RevokeToken { id: token().id, by: "ann@admin1".into() });
    assert!(revoke(&stage).unwrap().is_empty());
}

#[test]
fn a_slave_that_joined_is_shown_until_it_is_adopted_or_revoked_and_can_be_revoked_by_its_id() {
    let mut stage = joined();
    let shown = joined_slaves(&stage.inventory, &stage.observed, &cluster());
    assert_eq!((shown.len(), shown[0].id, shown[0].node_uuid), (1, ENROLLED_ID_FIRST, slave()));
    let request = RevokeRequest {
        operation: operation("tls revoke"),
        cluster: cluster(),
        slave: NamedSlave::Id(ENROLLED_ID_FIRST),
        with_token: false,
        keeps_token: true,
        holder: "ann@admin1".into(),
    };
    let undecided = RevokeRequest { keeps_token: false, ..request.clone() };
    let refused = planning::revoke(&stage.inventory, &stage.observed, &undecided).unwrap_err();
    assert!(format!("{refused:?}").contains("could join again with its token"), "{refused:?}");
    let plan = planning::revoke(&stage.inventory, &stage.observed, &request).unwrap();
    let fragment =
        format!("1 revoke the identity of slave {ENROLLED_ID_FIRST} ({}) at every server", slave());
    assert_eq!(steps(&plan), std::slice::from_ref(&fragment));
    let alive = format!(
        "its token {} is still valid (1 of 2 uses left): anyone who has it can join again; --with-token",
        token().id
    );
    assert!(plan.impact[2].starts_with(&alive), "{:?}", plan.impact);
    assert!(plan.undo.ends_with("join again with its token"), "{}", plan.undo);
    let both = RevokeRequest { with_token: true, ..request.clone() };
    let both = planning::revoke(&stage.inventory, &stage.observed, &both).unwrap();
    assert_eq!(steps(&both), [fragment, format!("1 revoke the token {}", token().id)]);
    assert_eq!(both.impact[2], format!("the token {} is permanently revoked", token().id));
    let mut used_up = joined();
    used_up.submit(MetaCommand::RevokeToken { id: token().id, by: "ann@admin1".into() });
    let plan = planning::revoke(&used_up.inventory, &used_up.observed, &request).unwrap();
    assert!(plan.impact.len() == 2 && plan.undo.ends_with("with another token"), "{:?}", plan.impact);

    let adopt = AdoptSlave {
        cluster: cluster(),
        id: ENROLLED_ID_FIRST,
        host: Some("10.77.0.21".parse().unwrap()),
        node_uuid: slave(),
        pairs: Vec::new(),
        deployed: "digest".into(),
    };
    let adopted = edit::adopt_slave(&stage.inventory, &adopt).unwrap();
    assert!(adopted.is_changed && joined_slaves(&adopted.inventory, &stage.observed, &cluster()).is_empty());
    assert!(!edit::adopt_slave(&adopted.inventory, &adopt).unwrap().is_changed, "the same again");
    let other = AdoptSlave { node_uuid: NodeUuid(Uuid::from_u128(78)), ..adopt };
    assert!(edit::adopt_slave(&adopted.inventory, &other).is_err(), "another slave under its id");
    stage.submit(MetaCommand::RevokeSlave { uuid: slave(), id: ENROLLED_ID_FIRST, by: "ann@admin1".into() });
    assert!(joined_slaves(&stage.inventory, &stage.observed, &cluster()).is_empty());
}

/// Such a slave was unregistered while no server answered, belongs to another operator, or is a copy.
#[test]
fn a_slave_that_is_connected_and_in_no_inventory_is_shown_and_revoked_by_its_identity() {
    let mut stage = Stage::three();
    let unknown = |stage: &Stage| unknown_slaves(&stage.inventory, &stage.observed, &cluster());
    assert!(unknown(&stage).is_empty());
    connect(&mut stage, None);
    let shown = unknown(&stage);
    assert_eq!((shown.len(), shown[0].node_uuid, shown[0].address.as_str()), (1, slave(), "10.77.0.30"));
    let notice = format!(
        "not in this inventory; to adopt it: fetch -n c0; to disconnect it: tls revoke -n c0 --slave {}",
        slave()
    );
    let rows = certificates::rows(&stage.inventory, &stage.observed, &cluster(), None, 0);
    assert_eq!(rows.last().and_then(|row| row.notice.clone()), Some(notice));

    let request = RevokeRequest {
        operation: operation("tls revoke"),
        cluster: cluster(),
        slave: slave().to_string().parse().unwrap(),
        with_token: true,
        keeps_token: false,
        holder: "ann@admin1".into(),
    };
    let plan = planning::revoke(&stage.inventory, &stage.observed, &request).unwrap();
    assert_eq!(steps(&plan), [format!("1 revoke the identity {} at every server", slave())]);
    stage.submit(MetaCommand::RevokeSlave { uuid: slave(), id: UNREGISTERED, by: "ann@admin1".into() });
    assert!(unknown(&stage).is_empty());
    assert!("c0-slave7".parse::<NamedSlave>().is_err());
}

/// Returns the configuration that a cluster gives to a joining machine.
fn config() -> NodeConfig {
    let (inventory, _) = running();
    let mut config = render::node_config(&inventory, &NodeName::Slave(cluster(), SlaveId(0))).unwrap();
    config.node_uuid = slave();
    let Role::Slave(role) = &mut config.role else { panic!("a slave") };
    role.id = ENROLLED_ID_FIRST;
    config
}

fn join_request() -> JoinRequest {
    let program = lab::deploy_request().program;
    let staged = "/root/.config/dkc/joining/7".to_owned();
    JoinRequest {
        operation: operation("join"),
        generation: Generation::new(4),
        program,
        config: config(),
        staged,
    }
}

fn local_host() -> ObservedState {
    ObservedState { hosts: [(this_machine(), HostView::Facts(Box::new(lab::bare_host())))].into() }
}

#[test]
fn a_joining_machine_gets_the_same_layout_as_from_a_deploy() {
    let plan = planning::join(&local_host(), &join_request()).unwrap();
    let dir = format!("/var/lib/dkc/c0-slave{ENROLLED_ID_FIRST}");
    let all = steps(&plan);
    let position = |fragment: &str| {
        all.iter().position(|step| step.contains(fragment)).unwrap_or_else(|| panic!("{fragment}: {all:?}"))
    };
    let order = [
        "upload dkcd".to_owned(),
        format!("create {dir}"),
        format!("write the enrolled key and certificate into {dir}/tls"),
        format!("write {dir}/node.yaml"),
        format!("link {dir}/dkcd"),
        format!("initialise {dir}/data"),
        "check the configuration".to_owned(),
        "start c0-slave1000000".to_owned(),
        "wait until c0-slave1000000 is ready".to_owned(),
    ];
    let positions: Vec<usize> = order.iter().map(|fragment| position(fragment)).collect();
    assert!(positions.is_sorted(), "{all:?}");
    assert_eq!((plan.base, plan.target), (Generation::new(4), Generation::new(4)), "the inventory stays");

    let (_, node) = inventory_of(&config()).unwrap();
    let text = render::config_text(&config());
    let (inventory, _) = inventory_of(&config()).unwrap();
    let adopted = render::config_text(&render::node_config(&inventory, &node).unwrap());
    assert_eq!(text, adopted, "a deploy of the adopted slave has nothing to write");
}

#[test]
fn local_checks_refuse_a_join_before_the_token_is_sent() {
    let check = |change: &dyn Fn(&mut dkc_inventory::observed::HostFacts), want: &str| {
        let mut observed = local_host();
        change(lab::facts_mut(&mut observed, this_machine().as_str()));
        let got = refused(planning::join(&observed, &join_request()));
        assert!(got.contains(want), "{got}");
    };
    check(&|facts| facts.architecture = "riscv64".into(), "but this program was built for");
    check(&|facts| facts.root_is_foreign = true, "contains files that are not dkc's");
    check(&|facts| facts.disk_free_bytes = 1000, "free");
    let listening = "127.0.0.1:11211".to_owned();
    check(&|facts| facts.listening.extend([listening.clone()]), "11211");
}

#[test]
fn a_machine_that_has_joined_has_nothing_left_to_do() {
    let mut observed = local_host();
    let (_, node) = inventory_of(&config()).unwrap();
    let facts = lab::facts_mut(&mut observed, this_machine().as_str());
    let program = join_request().program;
    facts.root_has_marker = true;
    facts.programs.insert(program.digest.clone(), program.bytes);
    let deployed = running().1;
    let mut view = deployed.node(&NodeName::Slave(cluster(), SlaveId(0))).unwrap().clone();
    (view.marker, view.identity, view.program) = (Some(slave()), Some(slave()), Some(program.digest));
    view.files.insert("node.yaml".into(), render::digest(&render::config_text(&config())));
    view.run = RunState::Running { pid: 7 };
    let unit = render::unit_text(
        &node,
        &format!("/var/lib/dkc/{node}"),
        &facts.user,
        lab::unit_host((facts.service, true)),
        &config(),
    );
    if let Some(unit) = unit {
        view.files.insert("unit".into(), render::digest(&unit));
    }
    let registered = lab::three_servers();
    let any_slave = NodeName::Slave(node.cluster().clone(), *registered.slaves.keys().next().unwrap());
    view.status = Some(Box::new(lab::slave_status(&registered, &any_slave)));
    facts.nodes.insert(node, view);
    let plan = planning::join(&observed, &join_request()).unwrap();
    assert!(plan.is_empty(), "{:?}", steps(&plan));
}

/// Makes the servers report the slave as connected, with a certificate that expires at `until_s`.
fn connect(stage: &mut Stage, until_s: Option<i64>) {
    for host in ["10.77.0.11", "10.77.0.12", "10.77.0.13"] {
        for view in lab::facts_mut(&mut stage.observed, host).nodes.values_mut() {
            let Some(tokens) = &mut view.tokens else { continue };
            tokens.connected.insert(slave(), "10.77.0.30".into());
            tokens.certificates_until_s.extend(until_s.map(|until_s| (slave(), until_s)));
        }
    }
}

#[test]
fn the_plan_of_a_new_authority_counts_the_connected_slaves_outside_the_inventory() {
    let mut stage = joined();
    connect(&mut stage, None);
    for ca in [false, true] {
        let (operation, authorities) = (operation("tls rotate"), lab::authorities());
        let request = planning::RotateRequest { operation, cluster: cluster(), authorities, ca };
        let impact = planning::rotate(&stage.inventory, &stage.observed, &request).unwrap().impact.join("\n");
        assert_eq!(impact.contains("cuts off 1 connected slave outside this inventory"), ca, "{impact}");
    }
}

#[test]
fn the_certificate_of_a_slave_that_joined_and_is_not_adopted_is_shown_and_checked() {
    const NOW_S: i64 = 1_000_000_000;
    let mut stage = joined();
    let row = |stage: &Stage| {
        let rows = certificates::rows(&stage.inventory, &stage.observed, &cluster(), None, NOW_S);
        let row = rows.into_iter().last().expect("rows");
        (row.holder, row.host, row.days_left, row.namespaces.join(" "), row.notice.unwrap_or_default())
    };
    let checked = |stage: &Stage| {
        let found = check::joined(&stage.inventory, &stage.observed, &cluster(), NOW_S);
        found.into_iter().map(|found| (found.host.to_string(), found.grade, found.what)).next()
    };
    let holder = format!("c0-slave{ENROLLED_ID_FIRST}");
    let unknown = "joined with a token, not adopted; not connected".to_owned();
    assert_eq!(row(&stage), (holder.clone(), None, None, "sessions".into(), unknown));
    assert_eq!(checked(&stage), None);
    for (days, grade, fragment) in [
        (90, Grade::Ok, "its certificate expires in 90 days"),
        (29, Grade::Warn, "its certificate expires in 29 days"),
        (-1, Grade::Fail, "its certificate has expired: new connections fail"),
    ] {
        connect(&mut stage, Some(NOW_S + days * 86_400 + 7));
        let host = "10.77.0.30".to_owned();
        let notice = "joined with a token, not adopted".to_owned();
        assert_eq!(row(&stage), (holder.clone(), Some(host.clone()), Some(days), "sessions".into(), notice));
        assert_eq!(checked(&stage), Some((host, grade, format!("{holder}, not adopted: {fragment}"))));
    }
}
