//! Implements `SCAN`, `KEYS` and `RANDOMKEY` by scanning the tablets one after the other.
//!
//! *Invariant:* a scan returns every key that exists from its first to its last step, regardless of
//! concurrent writes and of which slaves serve the steps. A scan terminates however many keys a slot has.
//! It starts over if the namespace changes its layout, because that changes the order of the keys.

pub(super) mod collections;
mod format;
pub(super) mod positions;

use bytes::Bytes;
use dkc_cluster::ring::{SLOTS, SlotId, slot_of};
use dkc_kv::glob::{fixed_prefix, matches};
use dkc_kv::layout::twin_query;
use dkc_kv::operation::{Act, KeyAct, NamespaceAct};
use dkc_kv::{Command, Key, Operation, Operations, Read, Reply, Value};
use dkc_platform::random::unique_u64;
use dkc_resp::{Cursor, Scan};
use dkc_router::RouteError;
use dkc_tablet::ANSWER_MAX_BYTES;
use dkc_tablet::rows::data_row;
use futures::future::join_all;
use tokio::sync::OnceCell;

use super::Resp;
use super::repeats::Repeats;
use crate::keys::slot_of_row;
use format::CursorFormat;
use positions::ScanPosition;

/// The most tablet reads for one `SCAN` call. At the limit, the call returns the keys that it has found,
/// possibly none, and a cursor from which the client continues.
const REPLIES_MAX: usize = 64;
/// The most reads for the keys of a prefix. They skip many rows, and clients wait as little as a second.
const PREFIX_REPLIES_MAX: usize = 4;
/// The most keys that one `SCAN` call returns. A larger `COUNT` is reduced to it, because a tablet returns no
/// more keys at once. It is also the page size for `KEYS` and for the search for a cursor's position.
const COUNT_MAX: u32 = 10_000;
/// `RANDOMKEY` reads up to this many consecutive keys, and picks one of them.
const SAMPLE_KEYS: u32 = 1000;
/// `KEYS` fails only if it finds more than this many keys and they also exceed `ANSWER_MAX_BYTES`.
const KEYS_SOFT_MAX: usize = 100_000;
/// The overhead of a key in the reply to `KEYS`, in addition to its bytes.
const KEY_OVERHEAD_BYTES: usize = 16;

impl Resp {
    /// Executes a scan, and those that follow it in the input. Equal scans share their page.
    pub(super) async fn scan_series(&mut self, first: &Scan) -> Result<Value, RouteError> {
        let (later, has_twin) = (std::mem::take(&mut self.ahead.scans), OnceCell::new());
        let mut distinct = vec![first];
        for scan in &later {
            if !distinct.contains(&scan) {
                distinct.push(scan);
            }
        }
        let mut pages = join_all(distinct.iter().map(|scan| self.scan(scan, &has_twin))).await;
        // A scan that has failed runs again in its turn.
        let with_page = |scan: &Scan| {
            let page = pages[distinct.iter().position(|other| *other == scan)?].clone();
            Some((scan.clone(), page.ok()?))
        };
        self.repeats = Repeats::Scans(later.iter().map_while(with_page).collect());
        pages.swap_remove(0)
    }

    async fn scan(&self, scan: &Scan, has_twin: &OnceCell<bool>) -> Result<Value, RouteError> {
        let format = self.cursor_format(scan.cursor, has_twin).await?;
        let prefix = scan.pattern.as_deref().map_or(&[][..], fixed_prefix);
        let (mut keys, next) =
            self.step(format, format.parse(scan.cursor), scan.count.min(COUNT_MAX), prefix).await?;
        keys.retain(|key| scan.pattern.as_ref().is_none_or(|pattern| matches(pattern, key)));
        keys = self.service.without_hidden(&self.namespace, keys).await?;
        if let Some(kind) = &scan.kind {
            keys = self.of_kind(keys, kind).await?;
        }
        let next = next.map_or(0, |cursor| format.number(cursor)).to_string();
        Ok(Value::Array(vec![Value::Text(next.into()), Value::texts(keys)]))
    }

    /// Chooses the format for one step. A slave may not have seen the switch, so it asks a server unless it
    /// remembers the cursor under this name.
    async fn cursor_format(&self, number: u64, answer: &OnceCell<bool>) -> Result<CursorFormat, RouteError> {
        let position = self.service.common.scan_positions.get(&self.namespace, Cursor::of(number & !1));
        let has_twin = if position.is_some() {
            number % 2 == 1
        } else {
            let ask = || async {
                let query = Read::Channels(Box::new(twin_query(&self.namespace)));
                let reply = self.service.router.execute(Command::Read(query)).await;
                reply.map(|reply| reply == Reply::Value(Value::OKAY))
            };
            *answer.get_or_try_init(ask).await?
        };
        let is_spread = self.namespace.tag().is_none();
        Ok(if has_twin { CursorFormat::Twin { is_spread } } else { CursorFormat::Plain })
    }

    async fn of_kind(&self, keys: Vec<Bytes>, kind: &Bytes) -> Result<Vec<Bytes>, RouteError> {
        let calls = keys.iter().map(|key| {
            let operation = Operation { key: key.clone(), act: Act::Key(KeyAct::Type) };
            Operations::one(self.namespace.clone(), operation).into_command().into()
        });
        let outcomes = self.service.router.execute_all(calls.collect()).await;
        let mut kept = Vec::new();
        for (key, outcome) in keys.into_iter().zip(outcomes) {
            if matches!(outcome?, Reply::Value(Value::Word(word)) if word == *kind) {
                kept.push(key);
            }
        }
        Ok(kept)
    }

    pub(super) async fn keys(&self, pattern: &Bytes) -> Result<Value, RouteError> {
        let (mut found, mut after, mut bytes) = (Vec::new(), Some(Bytes::new()), 0);
        while let Some(row) = after {
            let (mut keys, next) =
                self.service.keys_behind(&self.namespace, fixed_prefix(pattern), row, COUNT_MAX).await?;
            keys.retain(|key| matches(pattern, key));
            for key in self.service.without_hidden(&self.namespace, keys).await? {
                bytes += key.len() + KEY_OVERHEAD_BYTES;
                // Copy the key, because a slice would keep the tablet's whole reply alive.
                found.push(Bytes::copy_from_slice(&key));
            }
            if bytes > ANSWER_MAX_BYTES && found.len() > KEYS_SOFT_MAX {
                let reason = format!(
                    "the answer is too large: more than {KEYS_SOFT_MAX} keys of more than {ANSWER_MAX_BYTES} \
                     bytes match; use SCAN"
                );
                return Err(RouteError::Refused(reason));
            }
            after = next;
        }
        Ok(Value::texts(found))
    }

    /// Draws up to `count` keys for `RANDOMKEY`. The tablet of a one-slot namespace draws them. Otherwise
    /// this reads a page of keys, starting at a random slot, and draws from that page. If no key follows that
    /// slot, it starts over at the first slot.
    pub(super) async fn random_keys(&self, count: usize) -> Result<Vec<Value>, RouteError> {
        if self.namespace.tag().is_some() {
            let draw = |_| Operation {
                key: Bytes::new(),
                act: Act::Namespace(NamespaceAct::RandomKey { seed: unique_u64() }),
            };
            let key = Key { namespace: self.namespace.clone(), bytes: Bytes::new() };
            let draws = Operations { key, watched: Some(Vec::new()), all: (0..count).map(draw).collect() };
            // If the draws find no key, the namespace may have been spread meanwhile. The scan finds out.
            match self.service.router.execute(draws.into_command()).await {
                Ok(Reply::Value(Value::Array(drawn))) => {
                    let name = |drawn| if let Value::Text(key) = drawn { Some(key) } else { None };
                    let keys = drawn.into_iter().filter_map(name).collect();
                    let keys = self.service.without_hidden(&self.namespace, keys).await?;
                    if !keys.is_empty() {
                        return Ok(keys.into_iter().map(Value::Text).collect());
                    }
                }
                Ok(_) | Err(RouteError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let slot = (unique_u64() % u64::from(SLOTS)) as u32;
        for mut after in [Some(Cursor { slot, hash: 0 }.row()), Some(Bytes::new())] {
            while let Some(row) = after {
                let (keys, next) = self.service.keys_behind(&self.namespace, &[], row, SAMPLE_KEYS).await?;
                let keys = self.service.without_hidden(&self.namespace, keys).await?;
                if !keys.is_empty() {
                    let draw = |_| Value::Text(keys[(unique_u64() % keys.len() as u64) as usize].clone());
                    return Ok((0..count).map(draw).collect());
                }
                after = next;
            }
        }
        Ok(Vec::new())
    }

    /// Returns the keys after a cursor, and the next cursor.
    async fn step(
        &self,
        format: CursorFormat,
        from: Cursor,
        count: u32,
        prefix: &[u8],
    ) -> Result<(Vec<Bytes>, Option<Cursor>), RouteError> {
        let (mut found, mut scans) = (Vec::new(), 0);
        if from.slot >= SLOTS {
            return Ok((found, None));
        }
        let Some(mut after) = self.start_row(format, from, &mut scans).await? else {
            return Ok((found, Some(from)));
        };
        // Another slave may begin this slot again, so a step ends early only after it has left the slot.
        let (first_slot, enough_scans) = (slot_of_row(&after), scans + PREFIX_REPLIES_MAX);
        let ends_early = |scans: usize, after: &[u8]| {
            !prefix.is_empty() && scans >= enough_scans && slot_of_row(after) != first_slot
        };
        while scans < REPLIES_MAX && !ends_early(scans, &after) && (found.len() as u32) < count {
            scans += 1;
            let left = count - found.len() as u32;
            let (keys, next) = self.service.keys_behind(&self.namespace, prefix, after, left).await?;
            found.extend(keys);
            match next {
                Some(row) => after = row,
                None => return Ok((found, None)),
            }
        }
        // Scans with other patterns share the cursor of a key, so it must not lead past skipped keys.
        let last = found.last().filter(|key| prefix.is_empty() || self.position_of(key) == after);
        let next = self.cursor(format, after, last);
        Ok((found, Some(next)))
    }

    /// Returns the numeric cursor for continuing a scan after the row `after`. Unless that is the start of a
    /// slot, the slave remembers the row, which does not fit into the cursor.
    fn cursor(&self, format: CursorFormat, after: Bytes, last: Option<&Bytes>) -> Cursor {
        let slot = slot_of_row(&after);
        if after == (Cursor { slot: slot.0.into(), hash: 0 }).row() {
            return Cursor { slot: slot.0.into(), hash: 0 };
        }
        // The cursor holds a hash of the last returned key, by which another slave finds the position. If
        // this call returned no key, the hash matches none, and the other slave scans the slot from its
        // start.
        let cursor = last
            .map_or_else(|| self.cursor_after(slot, &after), |key| self.cursor_after(self.slot(key), key));
        let cursor = format.mark(cursor);
        self.service.common.scan_positions.note(&self.namespace, cursor, ScanPosition::After(after));
        cursor
    }

    fn cursor_after(&self, slot: SlotId, key: &[u8]) -> Cursor {
        if self.namespace.tag().is_some() {
            Cursor::behind_in_one_slot(key)
        } else {
            Cursor::behind(slot, key)
        }
    }

    /// Returns the start of the slot that holds the key after which a cursor continues.
    fn slot_start(&self, cursor: Cursor) -> Cursor {
        let is_one_slot = self.namespace.tag().is_some();
        Cursor { slot: if is_one_slot { self.slot(&Bytes::new()).0.into() } else { cursor.slot }, hash: 0 }
    }

    /// Returns the row after which a cursor continues. If this slave does not remember it, it searches the
    /// cursor's slot and counts the tablet reads in `scans`. `None` means that the search is unfinished, and
    /// the next `SCAN` with the same cursor resumes it.
    async fn start_row(
        &self,
        format: CursorFormat,
        cursor: Cursor,
        scans: &mut usize,
    ) -> Result<Option<Bytes>, RouteError> {
        let (positions, start) = (&self.service.common.scan_positions, self.slot_start(cursor));
        let mut after = match positions.get(&self.namespace, cursor) {
            // The slots before a one-slot namespace are empty.
            _ if cursor.hash == 0 => return Ok(Some(cursor.row().max(start.row()))),
            Some(ScanPosition::After(row)) => return Ok(Some(row)),
            Some(ScanPosition::Sought(row)) => row,
            None => start.row(),
        };
        while *scans < REPLIES_MAX {
            *scans += 1;
            let (keys, next) = self.service.keys_behind(&self.namespace, &[], after, COUNT_MAX).await?;
            let is_last = |key: &Bytes| format.mark(self.cursor_after(self.slot(key), key)) == cursor;
            if let Some(key) = keys.into_iter().find(is_last) {
                return Ok(Some(self.position_of(&key)));
            }
            match next.filter(|row| u32::from(slot_of_row(row).0) == start.slot) {
                Some(row) => after = row,
                // The cursor's key was deleted, so the scan repeats the slot.
                None => return Ok(Some(start.row())),
            }
        }
        positions.note(&self.namespace, cursor, ScanPosition::Sought(after));
        Ok(None)
    }

    fn position_of(&self, key: &Bytes) -> Bytes {
        data_row(&Key { namespace: self.namespace.clone(), bytes: key.clone() }).split_off(1).into()
    }

    fn slot(&self, key: &Bytes) -> SlotId {
        slot_of(&self.namespace, key)
    }
}
