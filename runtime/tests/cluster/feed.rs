//! The change feed of real servers across restarts and crashes.

use dkc_cluster::control::FeedHistoryId;
use dkc_cluster::feed::{ChangesRequest, ConsumerKind, ConsumerReport, FeedPosition, FeedReply, FeedRequest};
use dkc_kv::change::{Change, ChangeForm};

use crate::lab::{Lab, Server, set_at, wait_for};
use crate::redis_client::Client;

/// Repeats a request until the server has a final reply.
fn ask(
    server: &Server,
    request: &FeedRequest,
    history: Option<FeedHistoryId>,
) -> (FeedReply, Option<FeedHistoryId>) {
    let request = history.map_or_else(|| request.to_control(), |id| request.to_control_with_history(id));
    let mut reply = (FeedReply::Done, None);
    wait_for("a reply of the feed", || {
        reply = FeedReply::of_control_with_history(server.ask(&request));
        !matches!(reply.0, FeedReply::Unavailable(_))
    });
    reply
}

fn mark(server: &Server) -> (FeedPosition, FeedHistoryId) {
    match ask(server, &FeedRequest::Mark(None), None) {
        (FeedReply::Marker(marker, _), Some(history)) => (marker.position, history),
        other => panic!("{other:?}"),
    }
}

/// Returns the keys that have changed since a marker, or `None` for a gap.
fn keys_since(server: &Server, (from, history): &(FeedPosition, FeedHistoryId)) -> Option<Vec<String>> {
    let request = ChangesRequest { from: from.clone(), to: mark(server).0, cursor: None, namespace: None };
    let entries = match ask(server, &FeedRequest::Changes(request), Some(*history)).0 {
        FeedReply::Changes(entries, None) => entries,
        FeedReply::Gap => return None,
        other => panic!("{other:?}"),
    };
    let key = |change: Change| match change {
        Change::Key(key, _) => String::from_utf8_lossy(&key.bytes).into_owned(),
        other => panic!("{other:?}"),
    };
    Some(entries.into_iter().flat_map(|entry| entry.changes).map(key).collect())
}

fn set(server: &Server, key: &str) {
    wait_for("a write", || set_at(&server.socket(), key, "v"));
}

#[test]
fn the_feed_survives_a_rolling_restart_and_one_crash_and_refuses_another_history() {
    let mut lab = Lab::bootstrapped(3, 1, |_| {});
    lab.wait_for_leaders();
    let start = mark(&lab.servers[0]);
    let mut written = Vec::new();
    for at in 0..3 {
        assert_eq!(lab.servers[at].stop(), 0);
        written.push(format!("while {at} was stopped"));
        set(&lab.servers[(at + 1) % 3], &written[at]);
        lab.servers[at].start();
        lab.servers[at].wait_until_responsive();
        lab.wait_for_leaders();
    }
    assert_eq!(keys_since(&lab.servers[1], &start).as_ref(), Some(&written));

    lab.servers[0].kill();
    lab.servers[0].start();
    lab.servers[0].wait_until_responsive();
    assert_eq!(keys_since(&lab.servers[0], &start), Some(written), "the other servers remember the history");
    assert_eq!(keys_since(&lab.servers[0], &(start.0, FeedHistoryId(!start.1.0))), None);
}

#[test]
fn every_server_records_the_copies_that_a_consumer_of_release_0_2_0_needs() {
    let mut lab = Lab::bootstrapped(3, 1, |_| {});
    lab.wait_for_leaders();
    let report = ConsumerReport { name: "old".into(), kind: ConsumerKind::Backup, stored_ms: None };
    let mark = |server: &Server| match ask(server, &FeedRequest::Mark(Some(report.clone())), None).0 {
        FeedReply::Marker(marker, _) => marker.position,
        other => panic!("{other:?}"),
    };
    let changes = |server: &Server, from| {
        let request = ChangesRequest { from, to: mark(server), cursor: None, namespace: None };
        ask(server, &FeedRequest::Changes(request), None).0
    };
    let (from, mut client) = (mark(&lab.servers[0]), Client::of(&lab));
    for _ in 0..3 {
        client.run(&format!("rpush {{t}}new {}", "v".repeat(30_000)));
    }
    assert!(matches!(changes(&lab.servers[0], from), FeedReply::Changes(..)));
    let from = mark(&lab.servers[0]);
    lab.servers[0].stop();
    client.run("rename {t}new {t}top");
    assert!(matches!(changes(&lab.servers[1], from), FeedReply::Changes(..)));
}

#[test]
fn a_large_rename_is_a_swap_in_the_feed_and_a_gap_for_consumers_of_release_0_2_0() {
    let lab = Lab::bootstrapped(1, 1, |parameters| parameters.feed_buffer_bytes = 1 << 20);
    lab.wait_for_leaders();
    let (server, mut client) = (&lab.servers[0], Client::of(&lab));
    for _ in 0..20 {
        client.run(&format!("rpush {{t}}new {}", "v".repeat(30_000)));
    }
    let from = mark(server).0;
    client.run("rename {t}new {t}top");
    let request = ChangesRequest { from, to: mark(server).0, cursor: None, namespace: None };
    let reply = ask(server, &FeedRequest::ChangesIn(ChangeForm::Compact, request.clone()), None).0;
    let FeedReply::Changes(entries, None) = reply else { panic!("{reply:?}") };
    assert!(entries[0].changes[0].is_swap(), "{entries:?}");
    assert_eq!(ask(server, &FeedRequest::Changes(request), None).0, FeedReply::Gap);
}
