//! Simulates 90 days of a backup node and its place, in a real directory with a simulated clock.
//!
//! The schedule, the writer of backups, the audit, the decisions of pruning and the restore are the real
//! ones. Faults remove and damage files, make the place fail, and kill jobs halfway.

use std::fs;
use std::path::PathBuf;

use dkc_archive::continuous::{Fold, Segment, Step, directory_name, has_moment, restore_window};
use dkc_archive::{
    Backup, BackupProgress, BlocksKey, ChunkOptions, Selection, TabletWriter, UnfinishedBackup,
};
use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::backup_node::Report;
use dkc_cluster::control::{ExportedRecord, SnapshotPage};
use dkc_cluster::feed::{EntryChanges, FeedPosition, Marker, TabletPosition};
use dkc_kv::Key;
use dkc_kv::change::{Attributes, Change, Edit, Slots};
use serde_json::json;

use super::*;
use crate::commands::backup::node::service::audit::Request;
use crate::commands::backup::node::service::schedule::tests::settings;
use crate::commands::backup::node::service::schedule::{Outcome, Schedule, Task};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const START_MS: u64 = 20_000 * DAY_MS;
/// Each step writes one key. Its change is stored a second after the step begins.
const STEP_MS: u64 = 6 * HOUR_MS;
const KEYS: u64 = 8;
const CLUSTER_ID: ClusterId = ClusterId(uuid::Uuid::from_u128(1));

type State = BTreeMap<String, String>;

/// Returns the keys after this many steps. Only the first key changes often, so increments reuse chunks.
fn state_after(steps: u64) -> State {
    (1..=steps).map(|step| (key_of(step), step.to_string())).gather()
}

fn key_of(step: u64) -> String {
    format!("k{}", if step <= KEYS || step.is_multiple_of(7) { step % KEYS } else { 0 })
}

fn marker(step: u64, time_ms: u64) -> Marker {
    let slots = Slots { first: 0, last: 16_383 };
    Marker {
        time_ms,
        position: FeedPosition(vec![TabletPosition { tablet: TabletId(0), slots, index: step }]),
    }
}

fn contents(backup: &Backup) -> Result<State, ArchiveError> {
    let mut state = State::new();
    for chunk in &backup.manifest.chunks {
        backup.read_each(chunk, Selection::default(), &mut |record| {
            let text = |field: &str| json!(record)[field]["text"].as_str().unwrap().to_owned();
            state.insert(text("key"), text("value"));
        })?;
    }
    Ok(state)
}

struct World {
    random: fastrand::Rng,
    home: tempfile::TempDir,
    place: BackupLocation,
    cluster: ClusterName,
    step: u64,
    schedule: Schedule,
    report: Report,
    accepted_ms: u64,
    loss: Option<String>,
    is_faulty: bool,
}

impl World {
    fn now_ms(&self) -> u64 {
        START_MS + self.step * STEP_MS + 10 * 60_000
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn happens(&mut self, one_in: u32) -> bool {
        self.is_faulty && self.random.u32(..one_in) == 0
    }

    /// Stores the step's change, and the idle time until the next one.
    fn follow(&self) {
        let (step, store) = (self.step, self.place.join(&directory_name(&self.cluster)).open().unwrap());
        let (from_ms, key) =
            (START_MS + step * STEP_MS, Key { namespace: Namespace::default(), bytes: key_of(step).into() });
        let changes = vec![Change::Key(key, Edit::String(Attributes::default(), step.to_string().into()))];
        let entries = vec![EntryChanges { tablet: TabletId(0), index: step, changes }];
        let (changed, end) = (marker(step, from_ms + 1_000), marker(step, from_ms + STEP_MS));
        for (start, marker, entries) in
            [(marker(step - 1, from_ms), changed.clone(), entries), (changed, end, Vec::new())]
        {
            let segment =
                Segment { chain: 1, cluster_id: CLUSTER_ID, start, steps: vec![Step { marker, entries }] };
            segment.write(&*store, &[], None).unwrap();
        }
    }

    fn manifest(&self, name: &str, parent: Option<&str>) -> Manifest {
        let fields = json!({
            "format": 3, "name": name, "description": NODE_DESCRIPTION, "cluster": self.cluster, "cluster_id": CLUSTER_ID,
            "release": "0", "operation": format!("op-{name}"), "servers": 1, "ring_version": 1, "parent": parent,
            "taken_at_ms": self.now_ms(), "position": marker(self.step, 0).position.to_word(), "chunks": [],
        });
        serde_json::from_value(fields).unwrap()
    }

    fn back_up(&mut self) -> Result<Outcome, ArchiveError> {
        let time = dkc_inventory::calendar::to_the_second(self.now_ms()).replace(['-', ':'], "");
        let (name, found) = (format!("c0-{time}-{}", self.random.u16(..)), archive::list(&self.place)?);
        let is_full = self.schedule.needs_full(self.now_ms());
        let parent = Owners::new(&self.place, &found, None).newest_restorable(|_, _| !is_full)?;
        let mut manifest = self.manifest(&name, parent.map(|(name, _)| name));
        let parent = parent.map(|(name, _)| Backup::open(&self.place.join(name))).transpose()?;
        let unfinished = UnfinishedBackup::open(&self.place.join(&name), &manifest.operation)?.unwrap();
        unfinished.save(&BackupProgress {
            cut: 1,
            parts: Vec::new(),
            done: Vec::new(),
            manifest: manifest.clone(),
        })?;
        let key = BlocksKey::read_or_make(&self.path("blocks.key"))?;
        let options = ChunkOptions {
            cluster: &self.cluster,
            recipients: &[],
            key: Some(&key),
            parent: parent.as_ref(),
        };
        // The first key and the others are in two tablets.
        for tablet in 0..2 {
            let own = state_after(self.step).into_iter().filter(|(key, _)| (key == "k0") == (tablet == 0));
            let record = |(key, value)| json!({ "key": { "text": key }, "type": "string", "value": { "text": value } });
            let records =
                own.map(|pair| serde_json::from_value::<ExportedRecord>(record(pair)).unwrap()).collect();
            let mut writer = TabletWriter::begin(unfinished.store(), TabletId(tablet), options)?;
            writer.take(&SnapshotPage { namespace: Namespace::default(), records, next: None })?;
            manifest.chunks.extend(writer.finish()?);
        }
        if self.happens(10) {
            return Ok(Outcome::Failed("killed".into()));
        }
        unfinished.finish(&manifest).map(|()| Outcome::Done(Some(name)))
    }

    fn audit(&mut self) -> Outcome {
        let (place, cluster, ledger) = (self.place.to_string(), self.cluster.clone(), self.path(LEDGER_FILE));
        let request = Request {
            place,
            cluster,
            cluster_id: CLUSTER_ID,
            keep_daily: 7,
            ledger,
            accepted_ms: self.accepted_ms,
        };
        let verdict = request.run(self.now_ms()).unwrap();
        if verdict.lacks_newest_backup && verdict.losses.is_some() && self.loss.is_none() {
            self.schedule.make_full_backup_at_once();
        }
        self.loss = verdict.losses.map(|(_, text)| text);
        verdict.error.map_or(Outcome::Done(None), Outcome::Failed)
    }

    fn prune(&mut self) -> Result<Outcome, ArchiveError> {
        let keep_window = Some(Duration::from_millis(7 * DAY_MS));
        let keep =
            KeepArgs { keep_last: 3, keep_daily: 7, keep_weekly: 4, keep_window, ..KeepArgs::default() };
        let (of, at) = (ClusterNameFilter { name: None }, Location { from: None });
        let args = PruneArgs { of, at, keep, cluster_id: None, keep_none: false };
        let (place, mut found) = (self.place.clone(), archive::list(&self.place)?);
        let (unreadable, unfinished) = (take_unreadable(&mut found)?, archive::list_unfinished(&place)?);
        let (owners, scope) =
            (Owners::new(&place, &found, None), Scope::Latest { ids: [CLUSTER_ID].into(), only: None });
        let pruner = Pruner { args: &args, owners: &owners, scope: &scope, is_on_backup_node: true };
        let Decisions { finished, segments } =
            pruner.decide(&place, &found, &unreadable, &unfinished, &|_| {})?;
        let judged = finished.into_iter().chain(pruner.decide_unfinished(&unfinished));
        let removed =
            Vec::from_iter(judged.filter(|it| it.decision == REMOVE).map(|it| (it.backup, it.is_unfinished)));
        release(&self.path(LEDGER_FILE), &removed, &segments, self.now_ms()).unwrap();
        for (name, is_unfinished) in removed {
            let backup = place.join(&name);
            if !is_unfinished && self.happens(8) {
                let _ = backup.open()?.remove("00000-00000.jsonl.zst");
                return Ok(Outcome::Failed("killed".into()));
            }
            if is_unfinished { archive::remove_unfinished(&backup)? } else { archive::remove(&backup)? }
        }
        let store = place.join(&directory_name(&self.cluster)).open()?;
        for name in segments.iter().flat_map(|(_, names)| names) {
            if self.happens(40) {
                return Ok(Outcome::Failed("killed".into()));
            }
            store.remove(&name.to_string())?;
        }
        archive::store::remove_stale_marks(&*store).map(|()| Outcome::Done(None))
    }

    fn run_due_jobs(&mut self) {
        let settings = dkc_cluster::backup_node::Settings { test_every_s: None, ..settings() };
        while let Some(task) = self.schedule.next(&settings, &self.report, self.now_ms()) {
            let outcome = match task {
                Task::Backup => self.back_up(),
                Task::Audit => Ok(self.audit()),
                Task::Prune => self.prune(),
                Task::Test => unreachable!("tests are off"),
            };
            let (outcome, now_ms) =
                (outcome.unwrap_or_else(|error| Outcome::Failed(error.to_string())), self.now_ms());
            self.schedule.record(&mut self.report, task, outcome, now_ms, now_ms);
        }
    }

    fn files(&self) -> Vec<PathBuf> {
        let entries = |dir: PathBuf| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let mut files = Vec::from_iter(entries(self.path("place")).flat_map(entries));
        files.sort();
        files
    }

    /// Removes or damages a file that the offers need, and returns its name.
    fn harm_a_file(&mut self) -> String {
        // An older file may be pruned before the next audit, and is then no loss.
        let since_ms = self.now_ms() - 5 * DAY_MS;
        let is_recent = |path: &PathBuf| {
            let [folder, name] =
                [path.parent().unwrap(), path].map(|it| it.file_name().unwrap().to_str().unwrap());
            let of_backup = archive::time_in_name(folder)
                .filter(|_| !folder.ends_with(".part") && !name.ends_with(".blocks"));
            let of_segment = SegmentName::parse(name).filter(|it| !it.is_idle).map(|it| it.from_ms);
            of_backup.or(of_segment).is_some_and(|at_ms| at_ms > since_ms) && !name.ends_with(".damaged")
        };
        let offered = self.offered_backups();
        let is_whole = |path: &PathBuf| {
            let is_of = |name: &str| path.parent().unwrap().ends_with(name);
            (is_of("c0.changes") || offered.iter().any(|(name, _)| is_of(name)))
                && !path.with_added_extension("damaged").exists()
        };
        let files = Vec::from_iter(self.files().into_iter().filter(is_recent).filter(is_whole));
        let path = self.random.choice(files).unwrap();
        let mut bytes = fs::read(&path).unwrap();
        let at = bytes.len() - 5;
        bytes[at] ^= 1;
        if self.random.bool() { fs::write(&path, bytes) } else { fs::remove_file(&path) }.unwrap();
        path.display().to_string()
    }

    fn offered_backups(&self) -> Vec<(String, Manifest)> {
        let found = archive::list(&self.place).unwrap();
        let owners = Owners::new(&self.place, &found, None);
        let whole =
            owners.backups().iter().filter(|(name, manifest)| owners.has_all_files(name, manifest).unwrap());
        whole.map(|&(name, manifest)| (name.to_owned(), manifest.clone())).collect()
    }

    /// Restores every backup and one moment of every step that `backup list` offers. Returns the moments.
    fn check_offers(&self) -> usize {
        let state_at = |at_ms: u64| state_after((at_ms - START_MS) / STEP_MS);
        for (name, manifest) in self.offered_backups() {
            let restored = contents(&Backup::open(&self.place.join(&name)).unwrap());
            assert_eq!(restored.unwrap(), state_at(manifest.taken_at_ms), "{name}");
        }
        let store = self.place.join(&directory_name(&self.cluster)).open().unwrap();
        let mut runs = continuous::readable_runs(&*store, &archive::list(&self.place).unwrap()).unwrap().0;
        continuous::skip_incomplete_bases(&self.place, &mut runs).unwrap();
        let moments = (1..=self.step).map(|step| START_MS + step * STEP_MS + HOUR_MS);
        let offers = moments.flat_map(|at_ms| runs.iter().map(move |run| (run, at_ms)));
        let offers = Vec::from_iter(
            offers.filter(|(run, at_ms)| restore_window([*run]).is_some_and(|it| has_moment(&it, *at_ms))),
        );
        for &(run, at_ms) in &offers {
            let scratch = tempfile::tempdir_in(self.home.path()).unwrap();
            let base = &Backup::open(&self.place.join(&run.base_at(at_ms).unwrap().0)).unwrap();
            let selection = Selection::default();
            let fold = Fold {
                base,
                run,
                store: &*store,
                identities: None,
                selection,
                at_ms,
                on_progress: &|_, _| true,
            };
            let (place, manifest) =
                (BackupLocation::Directory(scratch.path().join("at")), self.manifest("at", None));
            let unfinished = UnfinishedBackup::open(&place, "at").unwrap().unwrap();
            let mut writer = unfinished.rewrite(&manifest).unwrap();
            fold.write(scratch.path(), &mut writer).unwrap();
            unfinished.finish(&Manifest { chunks: writer.finish().unwrap(), ..manifest.clone() }).unwrap();
            assert_eq!(contents(&Backup::open(&place).unwrap()).unwrap(), state_at(at_ms));
        }
        offers.len()
    }
}

fn simulate(seed: u64, is_faulty: bool) {
    println!("seed {seed}");
    // Syncs would take most of the time on a disk.
    let home = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let mut world = World {
        random: fastrand::Rng::with_seed(seed),
        place: BackupLocation::Directory(home.path().join("place")),
        home,
        cluster: "c0".parse().unwrap(),
        step: 0,
        schedule: Schedule::default(),
        report: Report::default(),
        accepted_ms: 0,
        loss: None,
        is_faulty,
    };
    let (mut harmed, mut losses, mut moments) = (None, 0, 0);
    for step in 1..=90 * DAY_MS / STEP_MS {
        world.step = step;
        world.follow();
        if world.happens(30) {
            // While a file stands for its directory, the node can neither read nor write changes.
            let (changes, away) = (world.path("place/c0.changes"), world.path("away"));
            fs::rename(&changes, &away).and_then(|()| fs::write(&changes, "")).unwrap();
            world.run_due_jobs();
            fs::remove_file(&changes).and_then(|()| fs::rename(&away, &changes)).unwrap();
            continue;
        }
        world.run_due_jobs();
        let loss = world.loss.take();
        assert_eq!(
            loss.is_some(),
            harmed.is_some(),
            "step {step}: {harmed:?} was harmed, and the loss is {loss:?}"
        );
        if harmed.take().is_some() || step.is_multiple_of(20) {
            moments += world.check_offers();
        }
        if loss.is_some() {
            (world.accepted_ms, losses) = (world.now_ms(), losses + 1);
        } else if step > 40 && world.happens(12) {
            harmed = Some(world.harm_a_file());
        }
        // Seven days and a chain of increments, four weeks, and the backups whose manifests are damaged.
        assert!(world.files().len() < 250 + 6 * losses, "step {step}: {:#?}", world.files());
    }
    assert!(moments > 100 && (losses > 10) == is_faulty, "{moments} moments and {losses} losses");
}

#[test]
fn a_healthy_place_has_no_loss_and_stays_bounded() {
    simulate(0, false);
}

#[test]
fn every_loss_is_reported_and_every_offer_restores_exactly() {
    for seed in 1..=3 {
        simulate(seed, true);
    }
}
