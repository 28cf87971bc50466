//! The role of a cluster (state formats 9 and 10) on real servers: a kept directory opens whole, and the
//! change feed starts only after the last server is upgraded. To keep another directory:
//!
//! ```text
//! KEEP=fenced-11 cargo test -p dkcd --test cluster -- --ignored keeps_a_fenced
//! KEEP=standby-11 cargo test -p dkcd --test cluster -- --ignored keeps_a_standby
//! ```

use dkc_base::ids::{ClusterId, NodeUuid};
use dkc_cluster::control::{ControlReply, ControlRequest, DataRequest};
use dkc_cluster::feed::{ClusterRole, FeedReply, FeedRequest, Order, Pairing, RoleView, link_token_id};
use dkc_cluster::meta::TOKEN_USES_UNLIMITED;
use dkc_cluster::promotion::OrderStage;
use dkc_cluster::token::{JoinToken, Secret, TokenId};
use dkc_kv::{Command, Expiry, Key, Reply, StoreMode, Write};
use uuid::Uuid;

use crate::enrolment::issue;
use crate::formats::{ADDRESS, keep, kept, reserve_address, server_of};
use crate::lab::{Lab, Server, set_at, wait_for};
use crate::redis_client::Client;
use crate::stored_collections::restart;
use crate::two_slots::Sources;

/// Allows a longer pause, so that a change of layout can switch on a busy machine.
pub const ROUND_TRIP_MS: u64 = 100;
const PARTNER: ClusterId = ClusterId(Uuid::from_u128(7));

fn ask(server: &Server, request: &FeedRequest) -> FeedReply {
    FeedReply::of_control(server.ask(&request.to_control()))
}

/// Returns the order that records a partner. A primary never connects to it.
fn pair(number: u64) -> FeedRequest {
    let (id, servers) = (TokenId(PARTNER.0), vec![ADDRESS.parse().unwrap()]);
    let token = JoinToken {
        cluster: PARTNER,
        id,
        secret: Secret(Default::default()),
        authorities: vec![[1; 32]],
        servers,
    };
    FeedRequest::Order(number, Order::Pair(Pairing { name: "c1".parse().unwrap(), token, accepts: id }))
}

#[test]
#[ignore = "writes into the project; see the head of the file"]
fn keeps_a_fenced_cluster_of_the_current_format_as_a_fixture() {
    let to = kept(&std::env::var("KEEP").expect("KEEP=NAME names it"));
    assert!(!to.exists(), "{} exists, and a kept directory never changes", to.display());
    let ids = (ClusterId(Uuid::new_v4()), NodeUuid(Uuid::new_v4()));
    let mut lab = Lab::of_one(ids, ADDRESS, |_| {});
    lab.start_all();
    assert_eq!(lab.servers[0].ask(&ControlRequest::Found), ControlReply::Ok);
    lab.wait_for_leaders();
    Client::of(&lab).run("set k v");
    assert_eq!(ask(&lab.servers[0], &pair(1)), FeedReply::Done);
    restart(&mut lab);
    assert_eq!(ask(&lab.servers[0], &FeedRequest::Order(2, Order::Fence(3))), FeedReply::Done);
    lab.kill_all();
    keep(&lab.servers[0], &ids.0.to_string(), &to);
}

#[test]
fn a_fenced_directory_stays_fenced_and_keeps_its_data() {
    let _address = reserve_address();
    let mut lab = server_of(&kept("fenced-9"));
    restart(&mut lab);
    let (partner, link) = (Some(PARTNER), Some(TokenId(PARTNER.0)));
    let fenced = FeedReply::Role(RoleView { role: ClusterRole::Fenced, generation: 3, partner, link });
    wait_for("the role", || ask(&lab.servers[0], &FeedRequest::Role) == fenced);
    assert_eq!(ask(&lab.servers[0], &FeedRequest::Order(3, Order::Unpair)), FeedReply::Done);
    assert_eq!(Client::of(&lab).run("get k"), b"$1\r\nv\r\n");
}

#[test]
fn the_staging_namespace_is_reserved_by_the_first_pairing_and_only_if_it_is_empty() {
    let lab = Lab::bootstrapped(1, 2, |_| {});
    lab.wait_for_leaders();
    let (server, staging) = (&lab.servers[0], dkc_kv::standby::staging());
    let key = || Key { namespace: staging.clone(), bytes: "k".into() };
    let write = |write| server.data(DataRequest::Command(Command::Write(write)));
    let store = || {
        write(Write::Store {
            key: key(),
            mode: StoreMode::Set,
            flags: 0,
            expiry: Expiry::Never,
            value: "v".into(),
        })
    };
    wait_for("a write", || matches!(store(), ControlReply::Data(Reply::Stored { .. })));
    assert_eq!(server.ask(&ControlRequest::Namespaces), ControlReply::Namespaces([staging.clone()].into()));

    let refusal = ask(server, &pair(1));
    assert!(matches!(&refusal, FeedReply::Refused(why) if why.contains("has keys in")), "{refusal:?}");

    write(Write::Delete { key: key(), version: None });
    assert_eq!(ask(server, &pair(2)), FeedReply::Done);
    let refusal = store();
    assert!(format!("{refusal:?}").contains("is reserved"), "{refusal:?}");
}

/// Returns a primary, and makes `standby` follow it.
pub fn primary_of(standby: &Lab) -> Lab {
    let primary = Lab::bootstrapped(1, 2, |parameters| parameters.round_trip_ms = ROUND_TRIP_MS);
    primary.wait_for_leaders();
    let [to_primary, to_standby] = [&primary, standby].map(|lab| {
        issue(lab, |token| {
            (token.id, token.uses) = (link_token_id(token.id.0), TOKEN_USES_UNLIMITED);
            token.namespaces = vec![dkc_kv::standby::staging().clone()];
        })
    });
    let pairing = |name: &str, token: &JoinToken, accepts: &JoinToken| Pairing {
        name: name.parse().unwrap(),
        token: token.clone(),
        accepts: accepts.id,
    };
    let pair = FeedRequest::Order(1, Order::Pair(pairing("c1", &to_standby, &to_primary)));
    wait_for("the pairing", || ask(&primary.servers[0], &pair) == FeedReply::Done);
    let follow = FeedRequest::Order(1, Order::Follow(pairing("c0", &to_primary, &to_standby), 0));
    wait_for("the order to follow", || ask(&standby.servers[0], &follow) == FeedReply::Done);
    wait_for("the first copy", || {
        standby.servers[0].status().feed.standby.is_some_and(|status| status.moment_ms.is_some())
    });
    primary
}

/// Makes a standby follow the rename of a large list, and kills it. Its log then has the swap. Returns a
/// client of the standby.
fn follow_a_large_rename(standby: &mut Lab) -> Client {
    standby.start_all();
    standby.found();
    standby.wait_for_leaders();
    let primary = primary_of(standby);
    let (mut writer, mut reader) = (Client::of(&primary), Client::of(standby));
    let sources = Sources::create(&Default::default(), &|sent| writer.connect().finish(sent));
    for letter in ["a", "b", "c"] {
        writer.run(&format!("rpush {{t}}old {}", letter.repeat(25_000)));
    }
    wait_for("the list", || reader.run("llen {t}old") == b":3\r\n");
    sources.check(&|sent| reader.connect().finish(sent), ["-READONLY"; 4]);
    writer.run("rename {t}old {t}new");
    wait_for("the rename", || reader.run("llen {t}new") == b":3\r\n");
    standby.kill_all();
    reader
}

fn check_renamed_list(standby: &Lab, mut client: Client) {
    wait_for("the promotion", || {
        ask(&standby.servers[0], &FeedRequest::Order(2, Order::ForcePromote)) == FeedReply::Done
    });
    let element = |letter: &str| format!("$25000\r\n{}\r\n", letter.repeat(25_000));
    let want = format!("*3\r\n{}", ["a", "b", "c"].map(element).concat());
    assert!(client.run("lrange {t}new 0 -1") == want.as_bytes());
    assert_eq!(client.run("exists {t}old"), b":0\r\n");
}

#[test]
#[ignore = "writes into the project; see the head of the file"]
fn keeps_a_standby_of_the_current_format_as_a_fixture() {
    let to = kept(&std::env::var("KEEP").expect("KEEP=NAME names it"));
    assert!(!to.exists(), "{} exists, and a kept directory never changes", to.display());
    let ids = (ClusterId(Uuid::new_v4()), NodeUuid(Uuid::new_v4()));
    let mut lab = Lab::of_one(ids, ADDRESS, |_| {});
    follow_a_large_rename(&mut lab);
    keep(&lab.servers[0], &ids.0.to_string(), &to);
}

#[test]
fn only_the_rename_of_a_large_key_raises_the_format_of_a_standby() {
    let mut standby = Lab::new(1, 2, |_| {});
    let client = follow_a_large_rename(&mut standby);
    restart(&mut standby);
    check_renamed_list(&standby, client);
}

#[test]
fn the_standby_fixture_has_its_renamed_key() {
    let _address = reserve_address();
    let mut standby = server_of(&kept("standby-10"));
    restart(&mut standby);
    check_renamed_list(&standby, Client::of(&standby));
}

#[test]
fn a_paused_primary_resumes_writes_without_its_standby_and_refuses_the_late_fence() {
    let mut lab = Lab::bootstrapped(1, 2, |_| {});
    let order = |lab: &Lab, number, order| ask(&lab.servers[0], &FeedRequest::Order(number, order));
    let mark = |lab: &Lab| ask(&lab.servers[0], &FeedRequest::Mark(None));
    let state = |lab: &Lab| {
        let status = lab.servers[0].status().feed.standby?;
        Some((status.role, status.order.map(|order| order.stage)))
    };
    let wait_for_writes = |lab: &Lab| {
        for key in 0..16 {
            wait_for("a write", || set_at(&lab.servers[0].socket(), &format!("k{key}"), "v"));
        }
    };
    wait_for("the pairing", || ask(&lab.servers[0], &pair(1)) == FeedReply::Done);
    assert_eq!(order(&lab, 2, Order::Pause(1)), FeedReply::Done);
    assert_eq!(state(&lab), Some((ClusterRole::Fenced, Some(OrderStage::Paused))));
    assert!(matches!(mark(&lab), FeedReply::Unavailable(_)), "a continuous backup keeps trying");
    restart(&mut lab);
    wait_for_writes(&lab);
    assert!(matches!(order(&lab, 3, Order::Fence(1)), FeedReply::Refused(_)));
    assert!(matches!(order(&lab, 4, Order::Pause(1)), FeedReply::Refused(_)));
    wait_for_writes(&lab);

    assert_eq!(order(&lab, 5, Order::Pause(2)), FeedReply::Done);
    assert_eq!(order(&lab, 6, Order::Fence(2)), FeedReply::Done);
    wait_for("the permanent fence", || state(&lab) == Some((ClusterRole::Fenced, None)));
    assert!(matches!(mark(&lab), FeedReply::Refused(_)));
}
