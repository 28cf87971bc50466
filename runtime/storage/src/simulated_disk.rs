//! Implements the engine on a simulated disk, as an ordered map that an ingestion changes in one step.
//! Freezing, ingesting, reading, installing and the catalog all use the daemon's real code on top of it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dkc_base::ids::GroupId;
use dkc_platform::simulation::disk::{Disk, StateDisk};
use dkc_platform::simulation::process::Process;
use dkc_platform::simulation::world;

use crate::catalog::{CatalogEntry, CatalogFile};
use crate::engine::{Engine, IngestedRow, Ingestion, Sizes, View, Visit};
use crate::incarnation::Incarnations;
use crate::row::APPLIED_ROW;
use crate::{StorageError, StorageOptions, incarnation};

const FREE_BYTES: u64 = 1 << 40;
/// Percentage of ingestions that are followed by a full compaction.
const COMPACTION_PERCENT: u64 = 30;

type RowsImage = Arc<BTreeMap<Vec<u8>, Bytes>>;

pub(crate) fn prepare(
    _: &Path,
    _: &StorageOptions,
    _: crate::MayLoseRows<'_>,
) -> Result<String, StorageError> {
    let process = Process::current().expect("a state store belongs to a process");
    let disk = world().disk(&process.host);
    let mut disk = disk.lock();
    Ok(disk.state.catalog.get_or_insert_with(|| CatalogFile::default().render()).clone())
}

pub(crate) fn open(
    _: &Path,
    _: &StorageOptions,
    incarnations: Arc<Incarnations>,
) -> Result<Arc<dyn Engine>, StorageError> {
    let process = Process::current().expect("a state store belongs to a process");
    let disk = world().disk(&process.host);
    Ok(Arc::new(SimulatedEngine { process, disk, incarnations, replaced_bytes: Arc::default() }))
}

/// Returns whether the disk has an ingested position for the group.
pub fn has_position_of(state: &StateDisk, group: GroupId) -> bool {
    let catalog = state.catalog.as_deref().map(|text| CatalogFile::parse(text, Path::new("catalog")));
    let Some(Ok(catalog)) = catalog else { return false };
    let key = |entry: &CatalogEntry| [&incarnation::prefix(entry.incarnation)[..], APPLIED_ROW].concat();
    catalog.groups.get(&group).is_some_and(|entry| state.rows.contains_key(&key(entry)))
}

#[derive(Clone)]
struct SimulatedEngine {
    process: Arc<Process>,
    disk: Arc<Disk>,
    incarnations: Arc<Incarnations>,
    /// The bytes of replaced values that a real engine would still have in its files.
    replaced_bytes: Arc<AtomicU64>,
}

impl SimulatedEngine {
    fn rows(&self) -> RowsImage {
        self.disk.lock().state.rows.clone()
    }
}

struct SimulatedSnapshot(RowsImage);

impl View for SimulatedSnapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        for (key, value) in self.0.range(from.to_vec()..to.to_vec()) {
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

impl View for SimulatedEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        SimulatedSnapshot(self.rows()).get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        SimulatedSnapshot(self.rows()).scan(from, to, visit)
    }
}

impl Engine for SimulatedEngine {
    fn view(&self) -> Box<dyn View> {
        Box::new(SimulatedSnapshot(self.rows()))
    }

    fn begin(&self) -> Result<Box<dyn Ingestion>, StorageError> {
        Ok(Box::new(SimulatedIngestion { engine: self.clone(), rows: Vec::new() }))
    }

    fn forget(&self, from: &[u8], to: &[u8]) -> Result<(), StorageError> {
        if self.process.is_alive() {
            let mut disk = self.disk.lock();
            Arc::make_mut(&mut disk.state.rows).retain(|key, _| key[..] < *from || key[..] >= *to);
        }
        Ok(())
    }

    fn write_catalog(&self, text: &str) -> Result<(), StorageError> {
        if self.process.is_alive() {
            self.disk.lock().state.catalog = Some(text.to_owned());
        }
        Ok(())
    }

    fn free_bytes(&self) -> Result<u64, StorageError> {
        Ok(FREE_BYTES)
    }

    fn sizes(&self) -> Result<Sizes, StorageError> {
        let rows = self.rows();
        let tables_bytes = rows.keys().map(|key| key.len() as u64).sum();
        let replaced_bytes = self.replaced_bytes.load(Ordering::Relaxed);
        let values_bytes = rows.values().map(|value| value.len() as u64).sum::<u64>() + replaced_bytes;
        Ok(Sizes { files_bytes: tables_bytes + values_bytes, tables_bytes, values_bytes })
    }

    fn is_pinned(&self) -> bool {
        false
    }

    /// Frees only half of the replaced bytes, so that the store also has to move values.
    fn merge(&self, _: bool) -> Result<(), StorageError> {
        if self.process.is_alive() {
            let mut disk = self.disk.lock();
            Arc::make_mut(&mut disk.state.rows).retain(|key, _| self.incarnations.is_kept(key));
            self.replaced_bytes.store(self.replaced_bytes.load(Ordering::Relaxed) / 2, Ordering::Relaxed);
        }
        Ok(())
    }

    fn release(&self) -> Result<(), StorageError> {
        Ok(())
    }
}

struct SimulatedIngestion {
    engine: SimulatedEngine,
    rows: Vec<IngestedRow>,
}

impl Ingestion for SimulatedIngestion {
    fn write(&mut self, rows: Vec<IngestedRow>) -> Result<(), StorageError> {
        for (key, value) in rows {
            let is_behind = self.rows.last().is_none_or(|(last, _)| *last < key);
            assert!(is_behind, "the engine ends the process when keys do not ascend");
            self.rows.push((key, value));
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<(), StorageError> {
        if !self.engine.process.is_alive() {
            return Ok(());
        }
        let is_compacted = world().chance(COMPACTION_PERCENT);
        let mut disk = self.engine.disk.lock();
        let rows = Arc::make_mut(&mut disk.state.rows);
        for (key, value) in self.rows {
            let replaced = match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
            let bytes = replaced.map_or(0, |value| value.len() as u64);
            self.engine.replaced_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        if is_compacted {
            rows.retain(|key, _| self.engine.incarnations.is_kept(key));
        }
        Ok(())
    }
}
