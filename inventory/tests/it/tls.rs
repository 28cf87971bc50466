//! Tests the plans that change certificates on demand: the order of the steps across nodes, and the refusals.

use dkc_base::ids::{ClusterName, NodeUuid, SlaveId};
use dkc_cluster::config::{PasswordHash, Vocabulary};
use dkc_cluster::control::CertificateStatus;
use dkc_cluster::meta::MetaCommand;
use dkc_inventory::certificates::{self, CertificateRow};
use dkc_inventory::edit::{self, RegisterPair};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{CertificateView, ObservedState};
use dkc_inventory::planning::{self, NamedSlave, Plan, RevokeRequest, RotateRequest};
use uuid::Uuid;

use crate::change_members::Stage;
use crate::lab::{self, operation, refused};
use crate::plans::{deployed, running};
use crate::symbolic_executor::{apply, record};

fn cluster() -> ClusterName {
    "c0".parse().unwrap()
}

fn rotate_request(ca: bool) -> RotateRequest {
    let authorities = lab::authorities();
    RotateRequest { operation: operation("tls rotate"), cluster: cluster(), authorities, ca }
}

fn revoke_request(slave: u32) -> RevokeRequest {
    let (slave, holder) = (NamedSlave::Id(SlaveId(slave)), "ann@admin1".to_owned());
    let (operation, cluster) = (operation("tls revoke"), cluster());
    RevokeRequest { operation, cluster, slave, with_token: false, keeps_token: false, holder }
}

/// Returns the phase and the description of every step.
fn steps(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(|step| format!("{} {}", step.phase, step.action.words())).collect()
}

/// Returns the same step for every node, in the order of the plan.
fn on_all(phase: u32, servers: &str, slave: &str) -> Vec<String> {
    let server = |number: u32| format!("{phase} {}", servers.replace('%', &number.to_string()));
    (0..3).map(server).chain([format!("{phase} {slave}")]).collect()
}

fn reload(phase: u32) -> Vec<String> {
    let fragment = "use the certificates of c0-% for new connections";
    on_all(phase, fragment, "use the certificates of c0-slave0 for new connections")
}

fn issue(phase: u32) -> Vec<String> {
    let servers = "issue a server certificate into /var/lib/dkc/c0-%/tls";
    on_all(phase, servers, "issue a slave certificate into /var/lib/dkc/c0-slave0/tls")
}

#[test]
fn leaf_certificates_are_issued_on_all_nodes_before_they_are_used() {
    let (inventory, mut observed) = running();
    let plan = planning::rotate(&inventory, &observed, &rotate_request(false)).unwrap();
    assert_eq!(steps(&plan), [issue(1), reload(2)].concat());
    assert_eq!(plan.danger, planning::Danger::Reversible);
    assert_eq!(
        plan.impact,
        [
            "applications stay connected, while slaves replace their connections to the servers",
            "no server answers, so the slaves' old certificates stay valid too"
        ]
    );

    // A stopped node reads its files when it starts. A node that is not installed gets its files from a
    // deploy.
    let facts = lab::facts_mut(&mut observed, "10.77.0.13");
    facts.nodes.values_mut().for_each(|view| view.run = Default::default());
    lab::facts_mut(&mut observed, "10.77.0.21").nodes.clear();
    let plan = planning::rotate(&inventory, &observed, &rotate_request(false)).unwrap();
    assert_eq!(steps(&plan), [&issue(1)[..3], &reload(2)[..2]].concat());
    assert_eq!(plan.impact[1], "not installed, gets its certificate from deploy: c0-slave0");
}

#[test]
fn a_new_authority_is_trusted_first_then_used_and_then_the_old_one_is_dropped() {
    let (inventory, observed) = running();
    let plan = planning::rotate(&inventory, &observed, &rotate_request(true)).unwrap();
    let trust = |phase| {
        let servers = "write the trust anchors into /var/lib/dkc/c0-%/tls";
        on_all(phase, servers, "write the trust anchors into /var/lib/dkc/c0-slave0/tls")
    };
    let one = |fragment: &str| vec![fragment.to_owned()];
    let want = [
        one("1 create the next certificate authority of c0, on this machine next to the inventory"),
        trust(2),
        reload(3),
        one("4 sign with the next certificate authority of c0 from now on"),
        issue(5),
        reload(6),
        one("7 discard the previous certificate authority of c0"),
        trust(8),
        reload(9),
    ];
    assert_eq!(steps(&plan), want.concat());
    assert_eq!(plan.danger, planning::Danger::Disruptive);
}

#[test]
fn an_unreachable_node_or_a_missing_authority_prevents_the_rotation() {
    let (inventory, mut observed) = running();
    let check = |observed: &ObservedState, request: &RotateRequest, want: &str| {
        let got = refused(planning::rotate(&inventory, observed, request));
        assert_eq!(got, want);
    };
    let nowhere = RotateRequest { authorities: Default::default(), ..rotate_request(false) };
    let lost = "cannot issue certificates: the certificate authority of c0 is not on this machine";
    check(&observed, &nowhere, &format!("Refused: {lost}"));
    let replacement =
        planning::rotate(&inventory, &observed, &RotateRequest { ca: true, ..nowhere.clone() }).unwrap();
    assert_eq!(replacement.danger, planning::Danger::LosesData);
    assert!(replacement.confirm.is_some() && replacement.warning().contains("authority"));
    let unknown = RotateRequest { cluster: "c1".parse().unwrap(), ..rotate_request(false) };
    check(&observed, &unknown, "UnknownName: cluster c1 is not registered");
    let not_installed = "Refused: 10.77.0.11: server 0 of c0 is not installed\n10.77.0.12: server 1 of c0 is not installed\n\
                   10.77.0.13: server 2 of c0 is not installed\n10.77.0.21: slave 0 is not installed";
    check(&lab::bare_hosts(&inventory), &nowhere, not_installed);
    lab::silence(&mut observed, "10.77.0.12");
    for ca in [false, true] {
        check(&observed, &rotate_request(ca), "Unreachable: 10.77.0.12: no reply within 5 s");
    }
}

#[test]
fn a_lost_authority_is_not_replaced_if_no_server_has_its_certificate() {
    let (inventory, mut observed) = running();
    for host in ["10.77.0.11", "10.77.0.12", "10.77.0.13"] {
        for view in lab::facts_mut(&mut observed, host).nodes.values_mut() {
            view.files.remove(dkc_cluster::config::paths::TLS_CA);
        }
    }
    let request = RotateRequest { authorities: Default::default(), ..rotate_request(true) };
    let advice =
        planning::rotate(&inventory, &observed, &request).unwrap_err().problem("tls").advice.join("\n");
    assert!(advice.contains("copy tls/ca.pem") && !advice.contains("tls rotate"), "{advice}");
}

/// These programs read the key from a separate file, which still holds the previous key.
#[test]
fn programs_that_would_not_find_their_new_key_get_no_certificate() {
    let (inventory, mut observed) = running();
    lab::facts_mut(&mut observed, "10.77.0.13")
        .nodes
        .values_mut()
        .for_each(|view| view.reads = Some(Vocabulary::UNREPORTED));
    for ca in [false, true] {
        let refusal = planning::rotate(&inventory, &observed, &rotate_request(ca)).unwrap_err();
        let text = "certificates from this release";
        assert_eq!(
            refusal.to_string(),
            format!("10.77.0.13: the program of server 2 of c0 does not support {text}")
        );
        assert_eq!(refusal.problem("tls rotate").advice, ["upgrade -n c0"]);
    }
}

/// Returns the certificate of a slave that may use these namespaces.
fn certificate(access: u128, namespaces: &[&str]) -> CertificateView {
    CertificateView {
        serial: String::new(),
        fingerprint: String::new(),
        issuer: None,
        authority: String::new(),
        from_s: 0,
        until_s: i64::MAX,
        namespaces: Some(namespaces.iter().map(|name| name.parse().unwrap()).collect()),
        access: Some(NodeUuid(Uuid::from_u128(access))),
        addresses: Default::default(),
    }
}

#[test]
fn access_that_a_deploy_removes_is_also_revoked_for_earlier_certificates() {
    let mut stage = Stage::three();
    let deploy = |stage: &Stage| {
        let plan = planning::deploy(&stage.inventory, &stage.observed, &lab::deploy_request()).unwrap();
        let taken = steps(&plan).into_iter().filter(|step| step.contains("revoke access to "));
        taken.collect::<Vec<_>>()
    };
    for (had, want) in [
        (&["default"][..], &[][..]),
        (
            &["default", "sessions", "web"],
            &["revoke access to sessions, web for earlier certificates of slave 0"],
        ),
    ] {
        let slave = NodeName::Slave(cluster(), SlaveId(0));
        let view = lab::facts_mut(&mut stage.observed, "10.77.0.21").nodes.get_mut(&slave).unwrap();
        view.certificate = Some(certificate(5, had));
        let taken = deploy(&stage);
        assert!(
            taken.len() == want.len() && taken.iter().zip(want).all(|(got, want)| got.ends_with(want)),
            "{taken:?}"
        );
    }
}

#[test]
fn a_repeated_deploy_revokes_the_access_that_a_killed_one_had_yet_to_revoke() {
    let mut stage = Stage::three();
    let slave = NodeName::Slave(cluster(), SlaveId(0));
    let has = |stage: &mut Stage, certificate| {
        let view = lab::facts_mut(&mut stage.observed, "10.77.0.21").nodes.get_mut(&slave).unwrap();
        view.certificate = Some(certificate);
    };
    has(&mut stage, certificate(5, &["default", "web"]));
    let killed = planning::deploy(&stage.inventory, &stage.observed, &lab::deploy_request()).unwrap();
    let last = killed.steps.last().unwrap().number;
    let deploy = |stage: &Stage, done: u32| {
        let past = vec![planning::PastPlan::new(killed.clone(), (1..=done).collect())];
        let request = changed!(lab::deploy_request(), past);
        let plan = planning::deploy(&stage.inventory, &stage.observed, &request).unwrap();
        steps(&plan).iter().filter(|step| step.contains("revoke access to web for")).count()
    };
    assert_eq!(deploy(&stage, 0), 1, "before the new certificate");
    has(&mut stage, certificate(6, &["default"]));
    assert_eq!((deploy(&stage, last - 1), deploy(&stage, last)), (1, 0));
    let uuid = NodeUuid(Uuid::from_u128(5));
    stage.submit(MetaCommand::RevokeSlave { uuid, id: SlaveId(0), by: "ann@admin1".into() });
    assert_eq!(deploy(&stage, last - 1), 0, "somebody has done it");
}

#[test]
fn a_slave_is_revoked_once_through_any_server_that_answers() {
    let mut stage = Stage::three();
    let plan = planning::revoke(&stage.inventory, &stage.observed, &revoke_request(0)).unwrap();
    let uuid = stage.inventory.slaves[&SlaveId(0)].node_uuid;
    assert_eq!(steps(&plan), [format!("1 revoke the identity of slave 0 ({uuid}) at every server")]);
    assert_eq!(plan.danger, planning::Danger::Disruptive);
    assert_eq!(plan.endpoints().len(), 3);
    let unknown = refused(planning::revoke(&stage.inventory, &stage.observed, &revoke_request(7)));
    assert_eq!(unknown, "UnknownName: slave 7 is not registered");
    let (inventory, observed) = running();
    let silent = refused(planning::revoke(&inventory, &observed, &revoke_request(0)));
    assert_eq!(silent, "Refused: the ring of c0 is unreachable: no server that knows the ring answers");

    stage.submit(MetaCommand::RevokeSlave { uuid, id: SlaveId(0), by: "ann@admin1".into() });
    let again = planning::revoke(&stage.inventory, &stage.observed, &revoke_request(0)).unwrap();
    assert!(again.is_empty());
    let rows = rows(&stage.inventory, &stage.observed);
    assert_eq!(rows[4].notice.as_deref(), Some("revoked"));
}

#[test]
fn the_certificate_of_a_slave_with_a_password_names_its_addresses_from_the_next_deploy_on() {
    let (inventory, observed) = deployed();
    let deploy = |inventory: &Inventory, observed: &ObservedState| {
        planning::deploy(inventory, observed, &lab::deploy_request()).unwrap()
    };
    assert!(deploy(&inventory, &observed).is_empty());
    let issued = |listen: &str| {
        let password = Some(PasswordHash::of(b"secret"));
        let pair = RegisterPair { listen: Some(listen.into()), password, ..lab::pair_request(0) };
        let inventory = edit::register_pair(&inventory, &pair).unwrap().inventory;
        let plan = deploy(&inventory, &observed);
        let after = apply(&observed, &plan);
        assert!(deploy(&record(&inventory, &plan), &after).is_empty());
        rows(&inventory, &after)[4].addresses.join(" ")
    };
    assert_eq!(issued("0.0.0.0:11311"), "10.77.0.21");
    assert_eq!(issued("192.168.0.5:11311"), "10.77.0.21 192.168.0.5");
    assert_eq!(issued("[fd00::5]:11311"), "10.77.0.21 fd00::5");
}

#[test]
fn a_certificate_keeps_its_names_until_their_pair_or_their_host_changes() {
    let (mut inventory, mut observed) = deployed();
    for listen in ["0.0.0.0:11311", "192.168.0.5:11312"] {
        let password = Some(PasswordHash::of(b"secret"));
        let pair = RegisterPair { listen: Some(listen.into()), password, ..lab::pair_request(0) };
        inventory = edit::register_pair(&inventory, &pair).unwrap().inventory;
    }
    let mut names_after = |change: &dyn Fn(&mut Inventory)| {
        change(&mut inventory);
        let plan = planning::deploy(&inventory, &observed, &lab::deploy_request()).unwrap();
        (observed, inventory) = (apply(&observed, &plan), record(&inventory, &plan));
        assert!(planning::deploy(&inventory, &observed, &lab::deploy_request()).unwrap().is_empty());
        rows(&inventory, &observed)[4].addresses.join(" ")
    };
    let rename = |address: &'static str, name: &'static str| {
        move |inventory: &mut Inventory| {
            inventory.hosts.get_mut(&lab::host(address)).unwrap().ssh_alias = Some(lab::host(name));
        }
    };
    assert_eq!(names_after(&rename("10.77.0.21", "app")), "10.77.0.21 192.168.0.5 app");
    assert_eq!(names_after(&rename("10.77.0.21", "web")), "10.77.0.21 192.168.0.5 app web");
    assert_eq!(names_after(&rename("10.77.0.11", "app")), "10.77.0.21 192.168.0.5 web");
    let close = |inventory: &mut Inventory| {
        inventory.slaves.get_mut(&SlaveId(0)).unwrap().pairs.retain(|pair| !pair.listen.starts_with("192"));
    };
    assert_eq!(names_after(&close), "10.77.0.21 web");
}

fn rows(inventory: &Inventory, observed: &ObservedState) -> Vec<CertificateRow> {
    certificates::rows(inventory, observed, &cluster(), None, 10 * 86_400)
}

#[test]
fn certificate_rows_show_the_issuer_and_differences_on_running_nodes() {
    let (inventory, mut observed) = running();
    let all = rows(&inventory, &observed);
    let holders: Vec<&str> = all.iter().map(|row| row.holder.as_str()).collect();
    assert_eq!(holders, ["authority", "c0-0", "c0-1", "c0-2", "c0-slave0"]);
    assert_eq!(all[0].notice.as_deref(), Some("not on this machine: certificates cannot be issued here"));
    assert_eq!((all[1].days_left, all[1].issuer.as_deref()), (Some(80), Some("authority")));
    assert_eq!((all[1].issuer_days_left, all[4].issuer_days_left), (Some(1094), None));
    assert_eq!(all[4].namespaces, ["default"]);

    let mut check = |change: &dyn Fn(&mut CertificateStatus), want: Option<&str>| {
        let facts = lab::facts_mut(&mut observed, "10.77.0.11");
        let view = facts.nodes.values_mut().next().unwrap();
        let mut in_use = CertificateStatus {
            serial: "1".into(),
            issuer: None,
            from_s: 0,
            until_s: 90 * 86_400,
            namespaces: Vec::new(),
            trouble: None,
        };
        change(&mut in_use);
        view.status.as_mut().unwrap().certificate = Some(in_use);
        assert_eq!(rows(&inventory, &observed)[1].notice.as_deref(), want);
    };
    check(&|_| {}, None);
    check(&|in_use| in_use.serial = "0".into(), Some("the running node still uses another certificate"));
    check(&|in_use| in_use.trouble = Some("no".into()), Some("not renewed: no"));

    let issuer = inventory.uuid_of(&inventory.servers_of(&cluster())[1]);
    let facts = lab::facts_mut(&mut observed, "10.77.0.21");
    facts.nodes.values_mut().for_each(|view| view.certificate.as_mut().unwrap().issuer = issuer);
    assert_eq!(rows(&inventory, &observed)[4].issuer.as_deref(), Some("c0-1"));
    lab::silence(&mut observed, "10.77.0.13");
    let silent = &rows(&inventory, &observed)[3];
    assert_eq!((silent.notice.as_deref(), silent.is_silent), (Some("no reply within 5 s"), true));
}
