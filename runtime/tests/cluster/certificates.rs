//! Tests certificate renewal without an operator. Under traffic, servers renew their own certificates and
//! those of slaves, and a node that was down can return. A request that a certificate does not allow is
//! refused.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, SlaveId};
use dkc_cluster::config::paths;
use dkc_cluster::control::{CertificateStatus, ControlReply, ControlRequest, RoleStatus, ServerLink};
use dkc_cluster::meta::MemberChange;
use dkc_cluster::wire::{Answer, CertifyOutcome, Kind};
use dkc_kv::operation::transaction::{AttemptId, Decision, TransactionStep};
use dkc_kv::operation::{Act, KeyAct};
use dkc_kv::{Command, Operation, Read, Reply, Write};
use dkc_net::{Client, NodeRole, Tls};
use rcgen::{CertificateParams, KeyPair};

use super::authority::Authority;
use super::lab::{Lab, Server, wait_for};
use super::slave::Application;
use crate::misbehaving_slaves::{ask, connect, request, try_connect};

/// The lifetime is long enough to start a cluster.
const LEAF_LIFETIME: Duration = Duration::from_secs(12);
const DAY_S: i64 = 86_400;

fn certificate(node: &Server) -> CertificateStatus {
    try_certificate(node).expect("a certificate")
}

fn try_certificate(node: &Server) -> Option<CertificateStatus> {
    node.try_node_status()?.certificate
}

fn wait_until_all_are_up(lab: &Lab) {
    wait_for("every server is up for every other", || {
        let is_up = |server: &Server| {
            server.try_status().is_some_and(|status| status.members.iter().all(|member| member.is_up))
        };
        lab.servers.iter().all(is_up)
    });
}

#[test]
fn short_lived_certificates_are_renewed_under_traffic_without_errors() {
    let mut lab = Lab::under(Authority::of(LEAF_LIFETIME, true), 3, 3, |_| {});
    lab.start_all();
    assert_eq!(lab.servers[0].ask(&ControlRequest::Found), ControlReply::Ok);
    lab.wait_for_leaders();
    let (slave, listen) = lab.slave(|_| {});
    let mut application = Application::connect(&listen);
    application.check("set n 0 0 1\r\n0\r\n", "STORED\r\n");
    let first_until_s = certificate(&slave).until_s;
    let mut count = 0;
    let mut is_done = || {
        count += 1;
        application.check("incr n 1\r\n", &format!("{count}\r\n"));
        // Both the leaf and the issuer have been renewed by an issuer that was itself renewed.
        let is_later = |node: &Server| {
            try_certificate(node).is_some_and(|now| {
                now.issuer.is_some() && now.from_s > first_until_s && now.trouble.is_none()
            })
        };
        lab.servers.iter().all(is_later) && is_later(&slave)
    };
    wait_for("certificates that began after the first ones had ended", &mut is_done);

    lab.servers[2].kill();
    lab.servers[2].start();
    lab.servers[2].wait_until_responsive();
    wait_until_all_are_up(&lab);
    application.check("get n\r\n", &format!("VALUE n 0 {}\r\n{count}\r\nEND\r\n", count.to_string().len()));
    assert_eq!(certificate(&slave).namespaces, [dkc_base::ids::Namespace::default()]);
}

#[test]
fn a_hundred_unattended_days_are_survived_even_by_a_server_that_was_off() {
    let mut lab = Lab::bootstrapped(3, 2, |_| {});
    lab.wait_for_leaders();
    let (slave, listen) = lab.slave(|_| {});
    let first = certificate(&slave);
    lab.servers[2].kill();
    for days in [20, 40, 60, 80, 100] {
        lab.set_days_ahead(days);
        let renewed = |node: &Server| {
            try_certificate(node).is_some_and(|now| now.until_s > first.from_s + (days + 30) * DAY_S)
        };
        wait_for(&format!("renewed by day {days}"), || {
            lab.servers[..2].iter().all(renewed) && renewed(&slave)
        });
    }
    // The slave's connections are older than its certificate, but the server that signed the certificate
    // knows when it expires.
    let token_list = |server: &Server| match server.ask(&ControlRequest::Tokens { is_brief: false }) {
        ControlReply::Tokens(view) => view.certificates_until_s.get(&slave.entry.node_uuid).copied(),
        other => panic!("{other:?}"),
    };
    wait_for("servers know when the slave's newest certificate ends", || {
        lab.servers[..2].iter().filter_map(token_list).max() == Some(certificate(&slave).until_s)
    });
    lab.servers[2].start();
    lab.servers[2].wait_until_responsive();
    wait_until_all_are_up(&lab);
    lab.servers[0].kill();
    lab.servers[0].start();
    lab.servers[0].wait_until_responsive();
    wait_until_all_are_up(&lab);
    let mut application = Application::connect(&listen);
    application.check("set k 0 0 1\r\nv\r\n", "STORED\r\n");
    assert_eq!(lab.servers[0].get("k").as_deref(), Some("v"));
}

/// A certificate that was signed while the clocks were ahead is not yet valid once they are corrected.
#[test]
fn clocks_that_were_ahead_for_a_while_keep_no_server_out() {
    let mut lab = Lab::bootstrapped(3, 2, |_| {});
    lab.wait_for_leaders();
    let first = certificate(&lab.servers[0]);
    let all = |lab: &Lab, is: &dyn Fn(&CertificateStatus) -> bool| {
        lab.servers.iter().all(|node| try_certificate(node).is_some_and(|now| is(&now)))
    };
    lab.set_days_ahead(60);
    wait_for("renewed by the wrong time", || all(&lab, &|now| now.from_s > first.from_s + 50 * DAY_S));
    let wrong = certificate(&lab.servers[0]);
    lab.set_days_ahead(0);
    wait_for("renewed by the right time", || all(&lab, &|now| now.from_s < wrong.from_s - 50 * DAY_S));
    assert!(all(&lab, &|now| now.serial != first.serial && now.trouble.is_none()));
    lab.servers[2].kill();
    lab.servers[2].start();
    lab.servers[2].wait_until_responsive();
    wait_until_all_are_up(&lab);
}

#[test]
fn a_slave_whose_issuer_has_left_is_served_and_renewed_by_the_others() {
    let lab = Lab::bootstrapped(3, 2, |_| {});
    lab.wait_for_leaders();
    let (mut slave, listen) = lab.slave(|_| {});
    lab.set_days_ahead(60);
    let issuer = || try_certificate(&slave).and_then(|now| now.issuer);
    wait_for("a server has signed for the slave", || issuer().is_some());
    let left = issuer().expect("a server");
    let gone = lab.servers.iter().position(|server| server.entry.node_uuid == left).expect("a member");
    let (at, node) = ((gone + 1) % 3, lab.servers[gone].entry.node_id);
    assert_eq!(lab.servers[at].change(MemberChange::ServiceOut { node }), ControlReply::Ok);
    wait_for("another server has signed", || issuer().is_some_and(|issuer| issuer != left));
    lab.wait_until_merged(at);
    assert_eq!(lab.servers[at].change(MemberChange::RemoveNode { node }), ControlReply::Ok);
    let second = certificate(&slave);
    slave.kill();
    slave.start();
    wait_for("the slave answers", || try_certificate(&slave).is_some());
    let mut application = Application::connect(&listen);
    application.check("set k 0 0 1\r\nv\r\n", "STORED\r\n");
    lab.set_days_ahead(130);
    wait_for("renewed once more", || {
        try_certificate(&slave).is_some_and(|now| {
            now.until_s > second.until_s && now.issuer.is_some_and(|issuer| issuer != left)
        })
    });
    application.check("get k\r\n", "VALUE k 0 1\r\nv\r\nEND\r\n");
}

/// Shows how the renewal tests above would end if no certificate were renewed.
#[test]
fn without_issuers_certificates_expire_and_the_node_reports_the_cause() {
    let mut lab = Lab::under(Authority::of(Duration::from_secs(90 * 86_400), false), 2, 1, |_| {});
    lab.start_all();
    lab.set_days_ahead(60);
    let problem = || try_certificate(&lab.servers[0]).and_then(|now| now.trouble);
    wait_for("the renewal fails", || {
        problem().is_some_and(|reason| reason.contains("this server has no issuer"))
    });
    lab.set_days_ahead(91);
    lab.servers[1].kill();
    lab.servers[1].start();
    wait_for("both sides say that the certificate has expired", || {
        lab.servers.iter().all(|server| server.log().contains("certificate has expired"))
    });
}

#[test]
fn a_revoked_slave_is_disconnected_by_every_server_and_stays_out() {
    let mut lab = Lab::bootstrapped(3, 3, |_| {});
    lab.wait_for_leaders();
    // The deadline is ten times as long as an application of this test waits for an answer.
    let (slave, listen) = lab.slave(|parameters| parameters.request_deadline_ms = 600_000);
    let (revoked, other) = (lab.foreign_slave_tls(), lab.foreign_slave_tls());
    let mut application = Application::connect(&listen);
    application.check("set k 0 0 1\r\nv\r\n", "STORED\r\n");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let connect_all = |tls: &Arc<Tls>| -> Vec<Client> {
        lab.servers.iter().map(|server| runtime.block_on(connect(server, tls))).collect()
    };
    let (revoked_links, other_links) = (connect_all(&revoked), connect_all(&other));
    let revoke = |uuid| ControlRequest::RevokeSlave { uuid, id: SlaveId(7), by: "ann@admin1".into() };
    assert_eq!(lab.servers[1].ask(&revoke(revoked.identity().node)), ControlReply::Ok);
    assert_eq!(lab.servers[2].ask(&revoke(revoked.identity().node)), ControlReply::Ok);
    wait_for("every connection of the revoked slave is closed", || {
        !revoked_links.iter().any(Client::is_open)
    });
    assert!(other_links.iter().all(Client::is_open), "another slave was cut off too");
    let refused = |server: &Server| match runtime.block_on(try_connect(server, &revoked)) {
        Ok(_) => panic!("it was let in again"),
        Err(error) => assert!(error.to_string().contains("slave 7 was revoked by ann@admin1"), "{error}"),
    };
    lab.servers.iter().for_each(refused);
    application.check("get k\r\n", "VALUE k 0 1\r\nv\r\nEND\r\n");
    let ControlReply::Error { message, .. } = lab.servers[0].ask(&revoke(lab.servers[1].entry.node_uuid))
    else {
        panic!("a server was revoked")
    };
    assert!(message.contains("a server"), "{message}");

    // The revocation is stored in the cluster's state, so the servers still know it after a restart.
    lab.kill_all();
    lab.start_all();
    lab.wait_for_leaders();
    lab.servers.iter().for_each(refused);
    // A real slave reports why it is refused.
    assert_eq!(lab.servers[0].ask(&revoke(slave.entry.node_uuid)), ControlReply::Ok);
    wait_for("the slave says that it was revoked", || {
        let status = slave.try_node_status().map(|status| status.role);
        let Some(RoleStatus::Slave(status)) = status else { return false };
        let says = |link: &ServerLink| {
            link.error.as_ref().is_some_and(|reason| reason.contains("was revoked by ann"))
        };
        !status.servers.is_empty() && status.servers.iter().all(says)
    });
    // An answer shows that the slave refuses the request without waiting for its deadline.
    application.check("get k\r\n", "SERVER_ERROR no server executed it: the identity of slave ");
}

#[test]
fn a_slave_that_is_revoked_before_the_bootstrap_reaches_no_server() {
    let mut lab = Lab::new(2, 1, |_| {});
    lab.start_all();
    let (revoked, other) = (lab.foreign_slave_tls(), lab.foreign_slave_tls());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let early = runtime.block_on(connect(&lab.servers[1], &revoked));
    let revoke =
        ControlRequest::RevokeSlave { uuid: revoked.identity().node, id: SlaveId(7), by: "ann".into() };
    assert_eq!(lab.servers[0].ask(&revoke), dkc_cluster::meta::MetaRefusal::NotFounded.into());
    lab.found();
    wait_for("its connection is closed", || !early.is_open());
    for server in &lab.servers {
        let Err(error) = runtime.block_on(try_connect(server, &revoked)) else { panic!("it was admitted") };
        assert!(error.to_string().contains("was revoked before"), "{error}");
        runtime.block_on(connect(server, &other));
    }
}

/// The slave has since received another certificate.
#[test]
fn a_certificate_with_revoked_access_is_refused_and_cannot_be_renewed() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let (before, other, server) = (lab.foreign_slave_tls(), lab.foreign_slave_tls(), &lab.servers[0]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = runtime.block_on(connect(server, &before));
    let access = before.own().and_then(|own| own.access()).expect("bound to namespaces");
    let revoke = ControlRequest::RevokeSlave { uuid: access, id: SlaveId(7), by: "op-1".into() };
    assert_eq!(server.ask(&revoke), ControlReply::Ok);
    wait_for("its connection is closed", || !client.is_open());
    match runtime.block_on(try_connect(server, &before)) {
        Ok(_) => panic!("it was let in again"),
        Err(error) => assert!(error.to_string().contains("one for fewer namespaces (op-1)"), "{error}"),
    }
    runtime.block_on(connect(server, &other));
}

fn read(namespace: &str, read: impl FnOnce(dkc_base::ids::Namespace) -> Read) -> Command {
    Command::Read(read(namespace.parse().expect("a namespace")))
}

#[test]
fn a_slave_reaches_only_the_namespaces_of_its_certificate() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let tls = lab.foreign_slave_tls();
    let server = &lab.servers[0];
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = connect(server, &tls).await;
        let check = async |command: Command, is_refused: bool| {
            let answer = format!("{:?}", ask(&client, request(server, command)).await);
            let wanted = "this slave's certificate is not for namespace sessions";
            assert_eq!(answer.contains(wanted), is_refused, "{answer}");
        };
        for (namespace, is_refused) in [("default", false), ("sessions", true)] {
            let key = |namespace| dkc_kv::Key { namespace, bytes: Bytes::from_static(b"k") };
            check(read(namespace, |namespace| Read::Get { key: key(namespace) }), is_refused).await;
            check(read(namespace, |namespace| Read::Count { namespace }), is_refused).await;
            let scan =
                |namespace| Read::Scan { namespace, prefix: Bytes::new(), after: Bytes::new(), limit: 9 };
            check(read(namespace, scan), is_refused).await;
            let namespace: dkc_base::ids::Namespace = namespace.parse().expect("a namespace");
            let delete = Write::Delete { key: key(namespace.clone()), version: None };
            check(Command::Write(delete), is_refused).await;
            check(Command::Write(Write::Flush { namespace, after_ms: 0 }), is_refused).await;
        }
        check_transaction_steps(&client, server).await;
    });
}

/// Checks that a slave may send no step of the commit protocol, except `InNamespace` for its own namespaces.
async fn check_transaction_steps(client: &Client, server: &Server) {
    let key = |namespace: &str| dkc_kv::Key {
        namespace: namespace.parse().expect("a namespace"),
        bytes: Bytes::from_static(b"k"),
    };
    let check = async |namespace: &str, step: TransactionStep, wanted: &str| {
        let mut part = Box::new(step.at(key(namespace)));
        let act = Act::Key(KeyAct::Exists { others: Vec::new() });
        part.all.insert(0, Operation { key: Bytes::from_static(b"k"), act });
        let as_read = (!part.is_write()).then(|| Command::Read(Read::Operations(part.clone())));
        for command in as_read.into_iter().chain([Command::Write(Write::Operations(part.clone()))]) {
            let answer = ask(client, request(server, command)).await;
            assert!(
                matches!(&answer, Answer::Refused(reason) if reason.contains(wanted)),
                "{part:?}: {answer:?}"
            );
        }
    };
    let id = AttemptId::default();
    for step in [
        TransactionStep::Read,
        TransactionStep::Prepare { id, decider: key("default"), holds_locks: false },
        TransactionStep::Decide(Decision::default()),
        TransactionStep::Conclude(None),
        TransactionStep::Resolve { id, is_committed: true },
        TransactionStep::Inquire(id),
        TransactionStep::Forget(id),
    ] {
        check("default", step, "only servers may send the steps of a transaction").await;
    }
    for (from, to) in [("default", "sessions"), ("sessions", "default")] {
        let step = TransactionStep::InNamespace { namespace: key(to).namespace, must_be_absent: false };
        check(from, step, "this slave's certificate is not for namespace sessions").await;
    }
}

#[test]
fn a_signing_request_renews_the_same_identity_and_nothing_else() {
    let lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let tls = lab.foreign_slave_tls();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = connect(&lab.servers[0], &tls).await;
        let certify = async |request: &[u8]| {
            let limit = Duration::from_secs(60);
            let answer =
                client.request(Kind::Certify, GroupId::META, request, limit).await.expect("an answer");
            CertifyOutcome::decode(&answer.body).expect("an answer")
        };
        // The request asks for the role of a server, for CA rights and for every namespace.
        let mut wanted = CertificateParams::new(vec!["dkc".to_owned()]).expect("names");
        let uri = tls.identity().to_string().replace("slave", "server");
        wanted.subject_alt_names.push(rcgen::SanType::URI(uri.as_str().try_into().expect("a URI")));
        let other = rcgen::SanType::URI("dkc-namespace:other".try_into().expect("a URI"));
        wanted.subject_alt_names.push(other);
        let key = KeyPair::generate().expect("a key");
        let signed = certify(wanted.serialize_request(&key).expect("a request").der()).await;
        let CertifyOutcome::Chain(chain) = signed else { panic!("{signed:?}") };
        let chain: Vec<_> = dkc_net::tls::certificates(chain.as_bytes()).expect("certificates");
        let own = tls.check_own(&chain).expect("good for the slave that asked");
        assert_eq!(own.namespaces.as_deref(), Some(&[dkc_base::ids::Namespace::default()][..]));
        assert_eq!(own.issuer, Some(lab.servers[0].entry.node_uuid));

        let check = async |request: &[u8], want: &str| match certify(request).await {
            CertifyOutcome::Refused(reason) => assert!(reason.contains(want), "{reason}"),
            CertifyOutcome::Chain(_) => panic!("signed"),
        };
        check(b"", "Could not parse").await;
        check(&[0x30; 5000], "a signing request of 5000 bytes").await;
        let mut forged = wanted.serialize_request(&key).expect("a request").der().to_vec();
        *forged.last_mut().expect("bytes") ^= 1;
        check(&forged, "ignature").await;

        // In the middle of a rotation, the server trusts both authorities and has an issuer of the new one.
        let server = &lab.servers[0];
        let anchors = server.directory.join(paths::TLS_CA);
        let old = std::fs::read_to_string(&anchors).expect("the old anchor");
        let next = tempfile::tempdir().expect("a directory");
        let mut authority = Authority::new();
        authority.cluster = tls.identity().cluster;
        authority.write(next.path(), NodeRole::Server, server.entry.node_uuid, &[]);
        let new = std::fs::read_to_string(next.path().join(paths::TLS_CA)).expect("the new anchor");
        std::fs::write(&anchors, old + &new).expect("written");
        std::fs::copy(next.path().join(paths::TLS_ISSUER), server.directory.join(paths::TLS_ISSUER))
            .expect("copied");
        assert!(matches!(server.ask(&ControlRequest::ReloadCertificates), ControlReply::Ok));
        check(wanted.serialize_request(&key).expect("a request").der(), "different authorities").await;
    });
    assert!(matches!(lab.servers[0].set("k", "v"), ControlReply::Data(Reply::Stored { .. })));
}
