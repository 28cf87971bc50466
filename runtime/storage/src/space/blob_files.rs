//! Collects garbage in blob files, which hold large values separately from their keys. Each step ingests the
//! live values of one key range again, unchanged, into new files. The old files then have no live value left
//! and can be deleted.
//!
//! *Invariant:* the ingestion lock ([`IngestionGuard`]) is held from reading the rows until they are
//! registered. Otherwise older rows could be written over newer ones. Only the location of rows changes, so a
//! crash at any point loses nothing.

use bytes::Bytes;
use dkc_base::mutant::Mutant;

use crate::engine::{IngestedRow, Ingestion, VisitEntry};
use crate::incarnation::Loss;
use crate::incarnation::PREFIX_BYTES;
use crate::ingest::IngestionGuard;
use crate::row_prefix::scan_repeatedly;
use crate::scale::scaled;
use crate::{Shared, Storage, StorageError};

/// Values of at least this size go into blob files, which a compaction of the keys does not copy. A store
/// keeps the threshold that it was created with.
///
/// With 5 million values of 1,000 bytes, separation halves both the bytes written and the processor time of a
/// read. A scan takes 1.5 times as much processor time.
pub(crate) const SEPARATE_FROM_BYTES: u32 = if cfg!(feature = "simulation") { 1 } else { 512 };
/// The bytes of values that one step moves. This bounds how long a step delays the ingestion of new rows.
pub(crate) fn step_bytes() -> u64 {
    if cfg!(feature = "simulation") { 1 << 10 } else { scaled(32 << 20) }
}

/// The most rows that one step examines. Many of them may be too small to be moved.
const STEP_ROWS: usize = 200_000;
/// The bytes of values that are passed to the engine in one write.
const PIECE_BYTES: usize = 1 << 20;
/// A key that sorts after every stored key.
const END: [u8; PREFIX_BYTES] = [0xFF; PREFIX_BYTES];

/// The result of writing one step's values.
struct StepOutput {
    /// The unfinished ingestion, or `None` if there was no value to move.
    ingestion: Option<Box<dyn Ingestion>>,
    bytes: u64,
    /// The key after which the next step continues, or `None` if this step reached the end.
    last: Option<Vec<u8>>,
}

impl Storage {
    /// Moves the next batch of values to new blob files. `guard` is the ingestion lock, which is handed back
    /// unless the runtime is shutting down.
    pub(crate) async fn move_values(
        &self,
        guard: Option<IngestionGuard>,
    ) -> Result<Option<IngestionGuard>, StorageError> {
        let guard = guard.filter(|_| !Mutant::ValuesMovedOutOfTurn.is_active());
        let shared = self.shared.clone();
        // The blocking task owns the lock, because the task keeps running if this future is dropped.
        let writing = dkc_platform::task::spawn_blocking(move || (shared.rewrite_values(), guard));
        let Ok((written, guard)) = writing.await else { return Ok(None) };
        let StepOutput { ingestion, bytes, last } = written?;
        let registering = dkc_platform::task::spawn_blocking(move || {
            let registered = ingestion.map_or(Ok(()), |ingestion| ingestion.finish());
            (registered, guard)
        });
        let Ok((registered, guard)) = registering.await else { return Ok(None) };
        registered?;
        self.shared.reclaiming.lock().record_move(bytes, last);
        Ok(guard)
    }
}

impl Shared {
    fn rewrite_values(&self) -> Result<StepOutput, StorageError> {
        // Appending a zero byte gives the next larger key.
        let after = |key: &[u8]| [key, &[0]].concat();
        let mut from = self.reclaiming.lock().after().map_or_else(Vec::new, after);
        let (mut writer, mut bytes, mut visited, mut last) = (Writer::default(), 0, 0, Vec::new());
        let mut written = Ok(());
        let mut is_full = false;
        let scan = |from: &[u8], visit: VisitEntry<'_>| {
            self.engine.scan(from, &END, &mut |key, value| visit(key, Some(value)))
        };
        while !is_full {
            let scanned = scan_repeatedly(&mut from, scan, &mut |key, value| {
                let Some(value) = value else { return true };
                is_full = bytes >= step_bytes() || visited >= STEP_ROWS;
                if is_full {
                    return false;
                }
                visited += 1;
                last.clear();
                last.extend_from_slice(key);
                // Skip abandoned rows, which the next compaction removes.
                if value.len() >= SEPARATE_FROM_BYTES as usize && self.incarnations.is_kept(key) {
                    bytes += value.len() as u64;
                    written = writer.add(self, key, value);
                }
                written.is_ok()
            });
            let Err(error) = scanned else { break };
            last = self.step_over_lost_value(&from, error)?;
            (from, visited) = (after(&last), visited + 1);
            is_full = visited >= STEP_ROWS;
        }
        written?;
        Ok(StepOutput { ingestion: writer.end(self)?, bytes, last: is_full.then_some(last) })
    }

    /// Handles the `error` of a scan that has reached `from`. If a value is lost, marks the groups that own
    /// it as unreadable and returns its key, so that the other groups' space is still reclaimed.
    fn step_over_lost_value(&self, from: &[u8], error: StorageError) -> Result<Vec<u8>, StorageError> {
        let key = if error.is_lost_data() { self.engine.first_key(from, &END)? } else { None };
        let Some(key) = key else { return Err(error) };
        let owners: Vec<_> = self.catalog.lock().owners_of(&key).collect();
        owners
            .iter()
            .for_each(|(_, number)| self.incarnations.mark_unreadable(*number, Loss::from_error(&error)));
        Ok(key)
    }
}

/// Buffers rows for an ingestion, which it starts only when there are rows to write.
#[derive(Default)]
struct Writer {
    ingestion: Option<Box<dyn Ingestion>>,
    rows: Vec<IngestedRow>,
    bytes: usize,
}

impl Writer {
    fn add(&mut self, shared: &Shared, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        self.rows.push((key.to_vec(), Some(Bytes::copy_from_slice(value))));
        self.bytes += value.len();
        if self.bytes < PIECE_BYTES { Ok(()) } else { self.flush_rows(shared) }
    }

    fn flush_rows(&mut self, shared: &Shared) -> Result<(), StorageError> {
        self.bytes = 0;
        let rows = std::mem::take(&mut self.rows);
        match &mut self.ingestion {
            Some(ingestion) => ingestion.write(rows),
            none => none.insert(shared.engine.begin()?).write(rows),
        }
    }

    fn end(mut self, shared: &Shared) -> Result<Option<Box<dyn Ingestion>>, StorageError> {
        if !self.rows.is_empty() {
            self.flush_rows(shared)?;
        }
        Ok(self.ingestion)
    }
}
