//! The change feed of real servers across restarts and crashes.

use dkc_cluster::control::FeedHistoryId;
use dkc_cluster::feed::{ChangesRequest, ConsumerKind, ConsumerReport, FeedPosition, FeedReply, FeedRequest};
use dkc_kv::change::{Change, ChangeForm};

use crate::lab::{Lab, Server, set_at, wait_for};
use crate::redis_client::Client;

const JOURNAL: &str = "data/feed-journal";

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
    mark_for(server, None)
}

fn mark_for_backup(server: &Server) -> (FeedPosition, FeedHistoryId) {
    mark_for(
        server,
        Some(ConsumerReport { name: "backup".into(), kind: ConsumerKind::Backup, stored_ms: None }),
    )
}

fn mark_for(server: &Server, consumer: Option<ConsumerReport>) -> (FeedPosition, FeedHistoryId) {
    match ask(server, &FeedRequest::Mark(consumer), None) {
        (FeedReply::Marker(marker, _), Some(history)) => (marker.position, history),
        other => panic!("{other:?}"),
    }
}

/// Returns the keys that have changed since a marker, or `None` for a gap.
fn keys_since(server: &Server, (from, history): &(FeedPosition, FeedHistoryId)) -> Option<Vec<String>> {
    let request = ChangesRequest { from: from.clone(), to: mark(server).0, cursor: None, namespace: None };
    let entries = match ask(server, &FeedRequest::ChangesIn(ChangeForm::Full, request), Some(*history)).0 {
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
    assert!(!lab.servers[1].directory.join(JOURNAL).exists(), "only a backup needs the journal");
}

#[test]
fn a_backup_gets_each_change_once_after_all_servers_have_crashed() {
    let mut lab = Lab::bootstrapped(3, 1, |parameters| parameters.persist_interval_ms = 100);
    lab.wait_for_leaders();
    let start = mark_for_backup(&lab.servers[0]);
    let mut written = Vec::new();
    for _ in 0..2 {
        // After two more parts, an ingestion is complete, so the replay alone lacks some changes.
        let files =
            |server: &Server| std::fs::read_dir(server.directory.join(JOURNAL)).map_or(0, Iterator::count);
        let before: Vec<_> = lab.servers.iter().map(files).collect();
        wait_for("ingestions on all servers", || {
            let key = written.len().to_string();
            set(&lab.servers[0], &key);
            written.push(key);
            lab.servers.iter().zip(&before).all(|(server, before)| files(server) > before + 3)
        });
        lab.kill_all();
        lab.start_all();
        lab.wait_for_leaders();
    }
    assert_eq!(keys_since(&lab.servers[1], &start), Some(written));
}

#[test]
fn an_earlier_copy_of_a_running_server_is_a_gap_for_later_markers() {
    let mut lab = Lab::bootstrapped(1, 1, |_| {});
    lab.wait_for_leaders();
    let server = &mut lab.servers[0];
    let (data, copy) = (server.directory.join("data"), server.directory.join("copy"));
    let before = mark_for_backup(server);
    wait_for("the journal", || server.directory.join(JOURNAL).join("head").exists());
    server.pause();
    assert!(std::process::Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    server.signal(nix::sys::signal::Signal::SIGCONT);
    set(server, "undone");
    let after = mark_for_backup(server);
    server.kill();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(copy, data).unwrap();
    server.start();
    server.wait_until_responsive();
    let written: Vec<_> = (0..=after.0.0[0].index).map(|number| number.to_string()).collect();
    written.iter().for_each(|key| set(server, key));

    assert_eq!((keys_since(server, &before), keys_since(server, &after)), (Some(written), None));
    let request = ChangesRequest { from: after.0, to: mark(server).0, cursor: None, namespace: None };
    let as_standby = ask(server, &FeedRequest::ChangesIn(ChangeForm::Compact, request), None).0;
    assert_eq!(as_standby, FeedReply::Gap);
}

#[test]
fn a_large_rename_is_a_swap_in_the_feed_and_a_gap_for_a_consumer_that_needs_its_copy() {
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
    let reply = ask(server, &FeedRequest::ChangesIn(ChangeForm::Full, request), None).0;
    let FeedReply::Changes(entries, None) = reply else { panic!("{reply:?}") };
    assert!(entries[0].changes[0].gap_cause(ChangeForm::Full).is_some(), "{entries:?}");
}
