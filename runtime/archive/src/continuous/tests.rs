//! Tests the files of a continuous backup, and the choice of changes for a moment.

use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::control::{FeedHistoryId, SnapshotPage};
use dkc_cluster::feed::{EntryChanges, FeedPosition, HoleCause, Marker, TabletPosition};
use dkc_kv::Key;
use dkc_kv::change::{Attributes, Change, Edit, Element, KeyValue, Kind, Slots};

use super::records::{edit_of, records_of};
use super::*;
use crate::seal::{Identities, make_identity};
use crate::{ArchiveError, Backup, BackupLocation, Manifest, Selection, UnfinishedBackup};

const CLUSTER_ID: &str = "11111111-2222-4333-8444-555555555555";
const EVERY_SLOT: Slots = Slots { first: 0, last: 16_383 };

/// The marker after this log entry. Entry N is written in second N.
fn marker(index: u64) -> Marker {
    let position = FeedPosition(vec![TabletPosition { tablet: TabletId(0), slots: EVERY_SLOT, index }]);
    Marker { time_ms: index * 1000, position }
}

fn key(name: &'static str) -> Key {
    Key { namespace: Namespace::default(), bytes: name.into() }
}

fn set(name: &'static str) -> Change {
    Change::Key(key(name), Edit::String(Attributes::default(), "v".into()))
}

fn push(index: u64) -> Change {
    let elements = vec![Element::Insert(index, "e".into())];
    Change::Key(
        key("list"),
        Edit::Collection { kind: Kind::List, is_new: index == 0, expires_at_ms: None, elements },
    )
}

fn segment(after: u64, changes: Vec<Change>) -> Segment {
    let step = |(index, change)| Step {
        marker: marker(index),
        entries: vec![EntryChanges { tablet: TabletId(0), index, changes: vec![change] }],
    };
    let steps = (after + 1..).zip(changes).map(step).collect();
    Segment { chain: 7, cluster_id: CLUSTER_ID.parse().unwrap(), start: marker(after), steps }
}

/// Writes a backup whose position in the feed is the log entry `index`. The closure `fill` adds its records.
fn backup(place: &BackupLocation, index: u64, fill: impl FnOnce(&mut crate::TabletWriter<'_>)) -> Backup {
    let manifest = serde_json::json!({
        "format": 1, "name": "n", "cluster": "c0", "cluster_id": CLUSTER_ID, "release": "0.1.0", "operation": "op-1",
        "servers": 1, "ring_version": 1, "taken_at_ms": index * 1000, "position": marker(index).position.to_word(), "chunks": []
    });
    let manifest: Manifest = serde_json::from_value(manifest).unwrap();
    let unfinished = UnfinishedBackup::open(place, "op-1").unwrap().unwrap();
    let mut writer = unfinished.rewrite(&manifest).unwrap();
    fill(&mut writer);
    let chunks = writer.finish().unwrap();
    unfinished.finish(&Manifest { chunks, ..manifest }).unwrap();
    Backup::open(place).unwrap()
}

/// Lists the keys of a backup with their values.
fn contents(state: &Backup) -> String {
    let mut found = Vec::new();
    for chunk in &state.manifest.chunks {
        let mut reader = state.chunk(chunk, None).unwrap();
        while let Some((record, _)) = reader.next_record().unwrap() {
            let record = serde_json::json!(record);
            let value = record["value"].to_string().replace(r#"{"text":"#, "").replace('}', "");
            found.push(format!("{} {value}", record["key"]["text"].as_str().unwrap()));
        }
    }
    found.sort();
    found.join(", ")
}

#[test]
fn a_renamed_key_is_restored_even_if_its_old_name_is_not_selected() {
    let directory = tempfile::tempdir().unwrap();
    let place = BackupLocation::Directory(directory.path().into());
    let store = place.join("c0.changes").open().unwrap();
    let insert = |name: &'static str, is_new: bool, value: &'static str| {
        let elements = vec![Element::Insert(0, value.into())];
        Change::Key(key(name), Edit::Collection { kind: Kind::List, is_new, expires_at_ms: None, elements })
    };
    let rename = || {
        [Change::Key(key("{t}top"), Edit::Swap("{t}new".into())), Change::Key(key("{t}new"), Edit::Delete)]
    };
    let mut changes = vec![insert("{t}new", false, "b")];
    changes.extend(rename());
    changes.extend([insert("{t}top", false, "c"), insert("{t}new", true, "d")]);
    changes.extend(rename());
    let written = segment(1, changes);
    written.write(&*store, &[], None).unwrap();
    let file = std::fs::read(store.path(&written.name().to_string())).unwrap();
    assert!(file.starts_with(br#"{"format":2,"#), "release 0.2.0 must refuse the segment");
    let base = backup(&place.join("base"), 1, |writer| {
        for change in [insert("{t}new", true, "a"), insert("{t}top", true, "old")] {
            let Change::Key(Key { namespace, bytes }, edit) = change else { unreachable!() };
            writer
                .take(&SnapshotPage { namespace, records: records_of(&bytes, vec![edit]), next: None })
                .unwrap();
        }
    });
    let [run] = &readable_runs(&*store, &crate::list(&place).unwrap()).unwrap().0[..] else {
        panic!("one run")
    };
    let cases = [
        (2_000, "{t}top", r#"{t}top ["old"]"#),
        (4_000, "{t}top", r#"{t}top ["b","a"]"#),
        (4_000, "{t}new", ""),
        (6_000, "", r#"{t}new ["d"], {t}top ["c","b","a"]"#),
        (8_000, "", r#"{t}top ["d"]"#),
    ];
    for (number, (at_ms, prefix, want)) in cases.into_iter().enumerate() {
        let prefixes = [prefix.to_owned()];
        let selection = Selection::of_prefixes(&prefixes);
        let fold = Fold {
            base: &base,
            run,
            store: &*store,
            identities: None,
            selection,
            at_ms,
            on_progress: &|_, _| true,
        };
        let state = backup(&place.join(&number.to_string()), 0, |writer| {
            assert!(fold.write(directory.path(), writer).unwrap().misfits.is_empty());
        });
        assert_eq!(contents(&state), want, "{prefix} at {at_ms}");
    }
}

#[test]
fn a_point_in_time_includes_each_change_after_its_base_backup_once() {
    let directory = tempfile::tempdir().unwrap();
    let place = BackupLocation::Directory(directory.path().into());
    let store = place.join("c0.changes").open().unwrap();
    segment(1, vec![push(0), set("a"), push(1)]).write(&*store, &[], None).unwrap();
    segment(4, vec![set("b"), Change::Flush(Namespace::default(), EVERY_SLOT), set("c"), push(1)])
        .write(&*store, &[], None)
        .unwrap();
    // The first backup is older than the run, so it cannot serve as a base.
    backup(&place.join("old"), 0, |_| {});
    std::fs::write(store.path(&segment(8, vec![set("d")]).name().to_string()), "damaged").unwrap();
    let base = backup(&place.join("base"), 3, |writer| {
        for change in [push(0), set("a")] {
            let Change::Key(Key { namespace, bytes }, edit) = change else { unreachable!() };
            writer
                .take(&SnapshotPage { namespace, records: records_of(&bytes, vec![edit]), next: None })
                .unwrap();
        }
    });
    let [run] = &readable_runs(&*store, &crate::list(&place).unwrap()).unwrap().0[..] else {
        panic!("one run")
    };
    assert_eq!(run.window(), Some((3_000, 8_000)));
    for (at_ms, moment_ms, want, mismatches) in [
        (3_999, 3_000, r#"a "v", list ["e"]"#, 0),
        (4_000, 4_000, r#"a "v", list ["e","e"]"#, 0),
        (5_500, 5_000, r#"a "v", b "v", list ["e","e"]"#, 0),
        (6_000, 6_000, "", 0),
        (8_000, 8_000, r#"c "v""#, 1),
    ] {
        let selection = Selection::default();
        let fold = Fold {
            base: &base,
            run,
            store: &*store,
            identities: None,
            selection,
            at_ms,
            on_progress: &|_, _| true,
        };
        let state = backup(&place.join(&at_ms.to_string()), 0, |writer| {
            let folded = fold.write(directory.path(), writer).unwrap();
            assert_eq!((folded.moment_ms, folded.misfits.len()), (moment_ms, mismatches));
        });
        assert_eq!(contents(&state), want, "at {at_ms}");
    }
}

#[test]
fn a_backup_from_before_a_rebuild_is_not_used_as_a_base() {
    let directory = tempfile::tempdir().unwrap();
    let place = BackupLocation::Directory(directory.path().into());
    let store = place.join("c0.changes").open().unwrap();
    backup(&place.join("before"), 2, |_| {});
    // The rebuilt cluster has the same id, and reaches the same positions an hour later.
    let mut later = segment(1, vec![set("a"), set("b")]);
    later.start.time_ms += 3_600_000;
    later.steps.iter_mut().for_each(|step| step.marker.time_ms += 3_600_000);
    later.write(&*store, &[], None).unwrap();
    let [run] = &readable_runs(&*store, &crate::list(&place).unwrap()).unwrap().0[..] else {
        panic!("one run")
    };
    assert_eq!(run.window(), None);
}

#[test]
fn a_verification_finds_damaged_and_missing_segments_but_accepts_a_gap() {
    let directory = tempfile::tempdir().unwrap();
    let store = BackupLocation::Directory(directory.path().into()).open().unwrap();
    let segments: Vec<_> = (1..=20).map(|after| segment(after, vec![set("a")])).collect();
    segments.iter().for_each(|segment| segment.write(&*store, &[], None).unwrap());
    let recipients = [make_identity(&directory.path().join("key")).unwrap()];
    Segment { chain: 8, ..segment(30, vec![set("b")]) }.write(&*store, &recipients, None).unwrap();
    let check = || {
        let found = verify(&*store, None, &|_, _| true).unwrap().unwrap();
        (found.files, found.changes, found.locked_files, found.damage.len(), found.missing)
    };
    assert_eq!(check(), (21, 20, 1, 0, vec![]));
    store.remove(&segments[4].name().to_string()).unwrap();
    store.replace(&segments[19].name().to_string(), b"damaged").unwrap();
    assert_eq!(check(), (20, 18, 1, 1, vec![(5_000, 6_000)]));
}

#[test]
fn a_segment_needs_its_key_and_no_changed_byte_goes_unnoticed() {
    let directory = tempfile::tempdir().unwrap();
    let (store, key_file) =
        (BackupLocation::Directory(directory.path().into()).open().unwrap(), directory.path().join("key"));
    let written = segment(1, vec![set("secret")]);
    let (name, path) =
        (written.name(), directory.path().join("00000007-0000000001000-0000000002000.changes"));
    written.write(&*store, &[make_identity(&key_file).unwrap()], None).unwrap();
    assert!(matches!(name.read(&*store, None), Err(ArchiveError::Locked { .. })));
    let identities = Identities::read(&key_file).unwrap();
    assert_eq!(name.read(&*store, Some(&identities)).unwrap(), written);
    let original = std::fs::read(&path).unwrap();
    for at in 0..original.len() {
        let mut changed = original.clone();
        changed[at] ^= 0x10;
        for damaged in [&changed[..], &original[..at]] {
            std::fs::write(&path, damaged).unwrap();
            assert!(name.read(&*store, Some(&identities)).is_err(), "byte {at}");
        }
    }
}

#[test]
fn a_segment_of_format_1_stays_readable() {
    let store =
        BackupLocation::Directory(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/formats/changes-1").into())
            .open()
            .unwrap();
    let wanted = segment(1, vec![push(0), set("a"), Change::Flush(Namespace::default(), EVERY_SLOT)]);
    assert_eq!(wanted.name().read(&*store, None).unwrap(), wanted);
}

#[test]
fn every_field_of_a_large_hash_keeps_its_expiry_time() {
    let field = |number: u64| {
        let name = bytes::Bytes::from(format!("{number:0>width$}", width = 1_000 + number as usize % 97));
        [Element::Field(name.clone(), "v".into()), Element::FieldExpiry(name, Some(number + 1))]
    };
    let edits = Edit::of_elements(Kind::Hash, true, None, (0..2_000).flat_map(field));
    assert!(edits.iter().any(|edit| matches!(edit, Edit::Collection { elements, .. } if matches!(elements[0], Element::FieldExpiry(..)))));
    let mut value = KeyValue::default();
    records_of(b"k", edits.clone()).iter().for_each(|record| value.apply(edit_of(record).unwrap()).unwrap());
    assert!(value.into_edits() == edits);
}

/// Computes the state at a moment from the only run in a location and its first base.
fn state_at(directory: &std::path::Path, at_ms: u64) -> (Backup, u64) {
    let place = BackupLocation::Directory(directory.into());
    let store = place.join("c0.changes").open().unwrap();
    let [run] = &readable_runs(&*store, &crate::list(&place).unwrap()).unwrap().0[..] else {
        panic!("one run")
    };
    let fold = Fold {
        base: &Backup::open(&place.join(&run.bases[0].0)).unwrap(),
        run,
        store: &*store,
        identities: None,
        selection: Selection::default(),
        at_ms,
        on_progress: &|_, _| true,
    };
    let mut moment_ms = 0;
    let state = backup(&place.join(&at_ms.to_string()), 0, |writer| {
        moment_ms = fold.write(directory, writer).unwrap().moment_ms;
    });
    (state, moment_ms)
}

#[test]
fn a_point_in_time_needs_at_most_two_files_per_namespace() {
    let directory = tempfile::tempdir().unwrap();
    let place = BackupLocation::Directory(directory.path().into());
    let namespace = |number: u32| format!("default-{}", number % 16).parse::<Namespace>().unwrap();
    let value = || Edit::String(Attributes::default(), "v".into());
    let change = |number: u32| {
        Change::Key(Key { namespace: namespace(number), bytes: format!("new{number}").into() }, value())
    };
    let store = place.join("c0.changes").open().unwrap();
    segment(1, (0..3_200).map(change).collect()).write(&*store, &[], None).unwrap();
    // Like a backup of three tablets, the base has three files for each namespace.
    backup(&place.join("base"), 1, |writer| {
        for number in 0..48 {
            let records = records_of(format!("old{number}").as_bytes(), vec![value()]);
            writer.take(&SnapshotPage { namespace: namespace(number), records, next: None }).unwrap();
        }
    });
    let (state, _) = state_at(directory.path(), 3_201_000);
    assert_eq!((state.manifest.chunks.len(), state.manifest.records()), (32, 3_248));
    for chunk in &state.manifest.chunks {
        let mut reader = state.chunk(chunk, None).unwrap();
        while let Some((record, _)) = reader.next_record().unwrap() {
            let key = String::from_utf8_lossy(&record.key.to_bytes().unwrap()).into_owned();
            assert_eq!(namespace(key[3..].parse().unwrap()), chunk.namespace, "{key}");
        }
    }
}

/// A segment with a step for each pair of a second and a log entry. The first pair is its start.
fn timed_segment(chain: u32, markers: &[(u64, u64)]) -> Segment {
    let at = |&(second, index): &(u64, u64)| Marker { time_ms: second * 1000, ..marker(index) };
    let step = |pair: &[(u64, u64)]| {
        let entry = |index| EntryChanges { tablet: TabletId(0), index, changes: vec![set("a")] };
        Step { marker: at(&pair[1]), entries: (pair[0].1 + 1..=pair[1].1).map(entry).collect() }
    };
    let steps = markers.windows(2).map(step).collect();
    Segment { chain, cluster_id: CLUSTER_ID.parse().unwrap(), start: at(&markers[0]), steps }
}

/// Writes a backup of one key that was taken in this second, after this log entry.
fn timed_backup(place: &BackupLocation, second: u64, index: u64) -> Backup {
    let records = records_of(b"k", vec![Edit::String(Attributes::default(), "v".into())]);
    let page = SnapshotPage { namespace: Namespace::default(), records, next: None };
    let mut written = backup(place, index, |writer| writer.take(&page).unwrap());
    written.manifest.taken_at_ms = second * 1000;
    written.manifest.write(&*place.open().unwrap()).unwrap();
    written
}

/// The start, the end and the holes of a window, in seconds.
type WindowSeconds = (u64, u64, Vec<(u64, u64, HoleCause)>);

fn checked_window(checker: &mut Checker) -> Option<WindowSeconds> {
    let window = restore_window(&checker.check(None).unwrap())?;
    let holes = window.holes.iter().map(|hole| (hole.from_ms / 1000, hole.to_ms / 1000, hole.cause));
    Some((window.from_ms / 1000, window.to_ms / 1000, holes.collect()))
}

fn checker(place: &BackupLocation) -> Checker {
    Checker::new(place, &"c0".parse().unwrap(), CLUSTER_ID.parse().unwrap())
}

#[test]
fn a_long_time_between_markers_is_a_hole_in_the_backup_only_if_data_changed() {
    let directory = tempfile::tempdir().unwrap();
    let place = BackupLocation::Directory(directory.path().into());
    let store = place.join("c0.changes").open().unwrap();
    for markers in [&[(1, 1), (86, 1)][..], &[(86, 1), (90, 1), (91, 2)], &[(91, 2), (176, 3)]] {
        timed_segment(7, markers).write(&*store, &[], None).unwrap();
    }
    timed_backup(&place.join("base"), 1, 1);
    assert_eq!(checked_window(&mut checker(&place)), Some((1, 176, vec![(91, 176, HoleCause::NoMarkers)])));
    let moments = [50_000, 89_000, 172_000].map(|at_ms| state_at(directory.path(), at_ms).1);
    assert_eq!(moments, [50_000, 89_000, 91_000]);
}

#[test]
fn backups_just_before_and_after_a_cluster_is_recreated_stay_with_their_own_history() {
    let directory = tempfile::tempdir().unwrap();
    let place = BackupLocation::Directory(directory.path().into());
    let store = place.join("c0.changes").open().unwrap();
    timed_segment(7, &[(1, 1), (10, 5)]).write(&*store, &[], None).unwrap();
    timed_segment(8, &[(20, 1), (30, 5)]).write(&*store, &[], None).unwrap();
    timed_backup(&place.join("before"), 2, 3);
    assert_eq!(checked_window(&mut checker(&place)), Some((2, 10, vec![])));
    timed_backup(&place.join("after"), 21, 2);
    assert_eq!(checked_window(&mut checker(&place)), Some((2, 30, vec![(10, 21, HoleCause::Recreated)])));
}

#[test]
fn a_check_notices_lost_files_and_ignores_another_cluster_of_the_same_name() {
    let directory = tempfile::tempdir().unwrap();
    let place = BackupLocation::Directory(directory.path().into());
    let store = place.join("c0.changes").open().unwrap();
    let segments: Vec<_> = (1..=9).map(|after| segment(after, vec![set("a")])).collect();
    segments.iter().for_each(|segment| segment.write(&*store, &[], None).unwrap());
    let cluster_id = "99999999-2222-4333-8444-555555555555".parse().unwrap();
    Segment { cluster_id, ..timed_segment(8, &[(1, 1), (12, 2)]) }.write(&*store, &[], None).unwrap();
    let first = timed_backup(&place.join("first"), 1, 1);
    let (mut checker, newest) = (checker(&place), segments[8].name());
    let runs = checker.check(Some(newest)).unwrap();
    assert!(runs.len() == 1 && can_restore(&runs, newest) && checker.probe().unwrap());

    // Each check reads only four segments, so the second one finds this damage.
    store.replace(&segments[4].name().to_string(), b"damaged").unwrap();
    assert!(!can_restore(&checker.check(Some(newest)).unwrap(), newest));
    timed_backup(&place.join("second"), 8, 8);
    assert_eq!(checked_window(&mut checker), Some((1, 10, vec![(5, 8, HoleCause::MissingFiles)])));
    // A listing finds a damaged first line, and a damaged body shortly before a base.
    let path = store.path(&segments[4].name().to_string());
    segments[4].write(&*store, &[], None).unwrap();
    let original = std::fs::read(&path).unwrap();
    for damaged in [&original[..original.len() - 1], &original[..0]] {
        std::fs::write(&path, damaged).unwrap();
        let (runs, damage) = readable_runs(&*store, &crate::list(&place).unwrap()).unwrap();
        let windows: Vec<_> = runs.iter().filter_map(Run::window).collect();
        assert_eq!(windows, [(1_000, 5_000), (8_000, 10_000)]);
        assert!(matches!(&damage[..], [ArchiveError::Damaged { path: named, .. }] if *named == path));
    }
    store.remove(&segments[2].name().to_string()).unwrap();
    assert_eq!(checked_window(&mut checker), Some((1, 10, vec![(3, 8, HoleCause::MissingFiles)])));

    std::fs::remove_file(directory.path().join("first").join(&first.manifest.chunks[0].file)).unwrap();
    assert_eq!(checked_window(&mut checker), Some((8, 10, vec![])));
    std::fs::remove_dir_all(directory.path().join("c0.changes")).unwrap();
    assert!(!checker.probe().unwrap());
    assert_eq!(checked_window(&mut checker), None);
}

#[test]
fn a_segment_records_its_history_and_keeps_format_1() {
    let directory = tempfile::tempdir().unwrap();
    let store = BackupLocation::Directory(directory.path().into()).open().unwrap();
    let written = segment(1, vec![set("a")]);
    for history in [None, Some(FeedHistoryId(u64::MAX))] {
        written.write(&*store, &[], history).unwrap();
        assert_eq!(written.name().history(&*store).unwrap(), history);
        assert_eq!(written.name().read(&*store, None).unwrap(), written);
        let file = std::fs::read(store.path(&written.name().to_string())).unwrap();
        assert!(file.starts_with(br#"{"format":1,"#));
    }
}
