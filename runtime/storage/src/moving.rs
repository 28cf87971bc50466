//! Moves values that lie apart from their keys: the living ones of a stretch of keys are ingested again as
//! they are, side by side in a new file, so that the files that they were in have no living value left and
//! go.
//!
//! *Invariant:* nobody else ingests from reading the rows until they are registered (`Turn`): older rows
//! would lie over newer ones. Nothing but the place of the rows changes, so a crash at any point loses
//! nothing.

use bytes::Bytes;
use dkc_base::mutant;
use dkc_base::mutant::Mutant;

use crate::engine::{IngestedRow, Ingestion};
use crate::incarnation::PREFIX_BYTES;
use crate::ingest::Turn;
use crate::{Shared, Storage, StorageError};

/// Values from here on lie apart from their keys, in files that a compaction of the keys does not copy. With
/// values of 1,000 bytes over 5 M keys half as much is written as from 4096 bytes on, and a read takes half
/// the processor time; a scan takes 1.5 times as much. A store keeps the border that it was made with.
pub const SEPARATE_FROM_BYTES: u32 = if cfg!(feature = "simulation") { 1 } else { 512 };
/// Tests of space have a sixteenth of everything, so that they take seconds.
pub const SMALLER: u64 = if cfg!(test) { 16 } else { 1 };
/// Of one step. An ingestion of new rows waits for no more than this.
pub const STEP_BYTES: u64 = if cfg!(feature = "simulation") { 1 << 10 } else { (32 << 20) / SMALLER };
/// Rows that a step looks at, most of which may be small.
const STEP_ROWS: usize = 200_000;
/// What is handed to the engine at once.
const PIECE_BYTES: usize = 1 << 20;
/// Behind every key.
const END: [u8; PREFIX_BYTES] = [0xFF; PREFIX_BYTES];

/// What a step has written.
struct StepOutput {
    /// Not registered yet.
    ingestion: Option<Box<dyn Ingestion>>,
    bytes: u64,
    /// The next step goes on behind this key; `None` after the last one.
    last: Option<Vec<u8>>,
}

impl Storage {
    /// Moves some of the values behind the last that has moved. Gives the turn back, unless the runtime is
    /// shutting down.
    pub(super) async fn move_values(&self, turn: Option<Turn>) -> Result<Option<Turn>, StorageError> {
        let turn = turn.filter(|_| !mutant::is_active(Mutant::ValuesMovedOutOfTurn));
        let shared = self.shared.clone();
        // The turn goes with each step, which is not over when somebody drops this future.
        let writing = dkc_platform::task::spawn_blocking(move || (shared.write_again(), turn));
        let Ok((written, turn)) = writing.await else { return Ok(None) };
        let StepOutput { ingestion, bytes, last } = written?;
        let registering = dkc_platform::task::spawn_blocking(move || {
            let registered = ingestion.map_or(Ok(()), |ingestion| ingestion.finish());
            (registered, turn)
        });
        let Ok((registered, turn)) = registering.await else { return Ok(None) };
        registered?;
        self.shared.reclaiming.lock().moved(bytes, last);
        Ok(turn)
    }
}

impl Shared {
    fn write_again(&self) -> Result<StepOutput, StorageError> {
        // The smallest key behind another one is that with a zero byte.
        let from = self.reclaiming.lock().after().map_or_else(Vec::new, |after| [after, &[0]].concat());
        let (mut writer, mut bytes, mut looked_at, mut last) = (Writer::default(), 0, 0, Vec::new());
        let mut written = Ok(());
        let mut is_full = false;
        self.engine.scan(&from, &END, &mut |key, value| {
            is_full = bytes >= STEP_BYTES || looked_at >= STEP_ROWS;
            if is_full {
                return false;
            }
            looked_at += 1;
            last.clear();
            last.extend_from_slice(key);
            // What nobody keeps goes with the next compaction.
            if value.len() >= SEPARATE_FROM_BYTES as usize && self.incarnations.is_kept(key) {
                bytes += value.len() as u64;
                written = writer.add(self, key, value);
            }
            written.is_ok()
        })?;
        written?;
        Ok(StepOutput { ingestion: writer.end(self)?, bytes, last: is_full.then_some(last) })
    }
}

/// Begins an ingestion with the first rows that there are.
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
        if self.bytes < PIECE_BYTES { Ok(()) } else { self.hand_over(shared) }
    }

    fn hand_over(&mut self, shared: &Shared) -> Result<(), StorageError> {
        self.bytes = 0;
        let rows = std::mem::take(&mut self.rows);
        match &mut self.ingestion {
            Some(ingestion) => ingestion.write(rows),
            none => none.insert(shared.engine.begin()?).write(rows),
        }
    }

    fn end(mut self, shared: &Shared) -> Result<Option<Box<dyn Ingestion>>, StorageError> {
        if !self.rows.is_empty() {
            self.hand_over(shared)?;
        }
        Ok(self.ingestion)
    }
}
