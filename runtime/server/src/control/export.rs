//! Produces the pages of an export, which lists keys and their contents tablet by tablet. Each key is read
//! atomically, but different keys are read at different moments.
//!
//! A collection that needs several pages is read from a snapshot of its tablet, so applications can keep
//! changing it. If that snapshot is lost, the collection is sent again from its beginning. If no snapshot can
//! be taken, the live collection is read, and each change starts it over.

use bytes::Bytes;
use dkc_base::ids::{Namespace, NodeId, TabletId};
use dkc_cluster::control::{Blob, ControlReply, ExportedContent, ExportedRecord};
use dkc_cluster::ring::upstream_marks;
use dkc_kv::change::Attributes;
use dkc_kv::decimal::score_text;
use dkc_kv::model::{FieldExpiries, PartReader, Position, ValuePart, field_expiries, field_times_act};
use dkc_kv::operation::{Act, Content, KeyAct};
use dkc_kv::{Command, Fault, Key, Operation, Operations, Read, Record, Reply, Value};
use dkc_raft::read::consistent_snapshot::FrozenTabletReader;
use dkc_router::{RouteError, Router};
use dkc_tablet::rows::data_row;
use futures::{StreamExt, TryStreamExt, stream};

use super::ServerControl;
use super::kv::{Cursor, DataRequestError, SCANS_MAX, error_reply, excerpt, invalid_cursor};
use crate::consistent_snapshot::snapshots::{SnapshotId, Snapshots};

/// The maximum number of keys in a page.
pub(super) const PAGE_KEYS_MAX: u32 = 1000;
/// A page ends with the record that brings it to this size.
const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// The number of concurrent key reads. This many values of maximum size can be in memory at once.
const READ_AT_ONCE: usize = 16;
/// The number of elements that are requested for one part of a collection. If the reply would be too large,
/// the read is repeated with a tenth as many.
const PART_ELEMENTS: u32 = 10_000;
/// The limit on attempts, including the first, to read one collection from its beginning. An attempt ends
/// when the collection changes or its snapshot is lost. After the last one, the export fails.
const ATTEMPTS_MAX: u32 = 20;

/// The position at which an export continues: after a key, or inside that key if it is a large collection.
/// Callers see it as an opaque cursor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ExportPosition {
    pub at: Cursor,
    pub within: Option<CollectionProgress>,
}

/// The progress within a collection that is exported in several parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CollectionProgress {
    pub key: Vec<u8>,
    version: u64,
    position: Position,
    attempts: u32,
    /// The single-tablet snapshot that the earlier parts came from, or `None` if they were read live.
    snapshot: Option<SnapshotId>,
}

/// The result of reading a key, or the next part of a collection.
pub(super) enum KeyReadResult {
    /// The exported key or part of a collection, and where the next part begins if more elements may follow.
    Record(ExportedRecord, Option<CollectionProgress>),
    /// The key does not exist.
    Missing,
    /// The collection must be read again from its beginning, because it changed between two reads or its
    /// snapshot was lost.
    Changed,
}

pub(super) type Page = (Vec<ExportedRecord>, Option<ExportPosition>);

fn exported_page((records, next): Page) -> ControlReply {
    ControlReply::Exported { records, next: next.map(|place| place.text()) }
}

impl ServerControl {
    pub(crate) async fn export(
        &self,
        namespace: Namespace,
        prefix: &Blob,
        cursor: Option<&str>,
    ) -> ControlReply {
        let page = async {
            let prefix = prefix.to_bytes().map_err(|error| DataRequestError::Bad(error.to_string()))?;
            let place = cursor.map_or(Ok(ExportPosition::default()), ExportPosition::parse)?;
            self.export_page(&namespace, &prefix, place).await
        };
        page.await.map_or_else(error_reply, exported_page)
    }

    /// Answers [`dkc_cluster::control::ControlRequest::ExportKeys`].
    pub(crate) async fn export_keys(
        &self,
        namespace: Namespace,
        keys: &[Blob],
        cursor: Option<&str>,
    ) -> ControlReply {
        let page = async {
            let ExportPosition { at, within } =
                cursor.map_or(Ok(ExportPosition::default()), ExportPosition::parse)?;
            let key_of = |bytes: Bytes| Key { namespace: namespace.clone(), bytes };
            if let Some(within) = within {
                return Ok(self.next_part(&key_of(within.key.clone().into()), within).await?.into_page(at));
            }
            let mut keys =
                keys.iter().map(|key| key.to_bytes().map(Bytes::from)).collect::<Result<Vec<_>, _>>()?;
            let done = keys.iter().position(|key| data_row(&key_of(key.clone()))[1..] == at.after);
            keys.drain(..done.map_or(0, |last| last + 1));
            let (records, end) =
                ExportSource::Now(&self.router).read_all(at.tablet, &namespace, keys).await?;
            match end {
                Some(end) => self.complete_stopped_page(records, end).await,
                None => Ok((records, None)),
            }
        };
        page.await.map_or_else(error_reply, exported_page)
    }

    /// Completes a page after `read_all` stopped early on the live cluster. If it stopped at a collection
    /// that it could not read in one step, the page ends with that collection's first part.
    async fn complete_stopped_page(
        &self,
        mut records: Vec<ExportedRecord>,
        ReadStop { at, large }: ReadStop,
    ) -> Result<Page, DataRequestError> {
        let Some((key, _)) = large else { return Ok((records, Some(ExportPosition { at, within: None }))) };
        // Discard the part that was just read from the live cluster, because all parts of a collection have
        // to come from the same snapshot.
        let (first, next) = self.first_part(&key, 0).await?.into_page(at);
        records.extend(first);
        Ok((records, next))
    }

    async fn export_page(
        &self,
        namespace: &Namespace,
        prefix: &[u8],
        ExportPosition { mut at, within }: ExportPosition,
    ) -> Result<Page, DataRequestError> {
        let keys = ExportSource::Now(&self.router);
        if let Some(within) = within {
            let key = Key { namespace: namespace.clone(), bytes: within.key.clone().into() };
            return Ok(self.next_part(&key, within).await?.into_page(at));
        }
        for _ in 0..SCANS_MAX {
            let Some(scanned) = self.scan(at, (namespace, prefix), PAGE_KEYS_MAX).await? else {
                return Ok((Vec::new(), None));
            };
            let wanted = scanned.keys.into_iter().filter(|key| key.starts_with(prefix)).collect();
            let (records, end) = keys.read_all(scanned.tablet, namespace, wanted).await?;
            let records = keys.without_marks(namespace, records).await?;
            if let Some(end) = end {
                return self.complete_stopped_page(records, end).await;
            }
            at = scanned.next;
            if !records.is_empty() {
                return Ok((records, Some(ExportPosition { at, within: None })));
            }
        }
        Ok((Vec::new(), Some(ExportPosition { at, within: None })))
    }

    /// Starts reading a collection that is large or changes quickly, from a snapshot of its tablet if
    /// possible. `attempts` is the number of attempts that have already failed, which count towards
    /// `ATTEMPTS_MAX`.
    async fn first_part(&self, key: &Key, attempts: u32) -> Result<KeyReadResult, DataRequestError> {
        for attempts in attempts..ATTEMPTS_MAX {
            let snapshot = match self.server.ring().map() {
                Some(ring) => self.server.cuts().snapshots().take(&ring, key).await,
                None => None,
            };
            match self.read_from(snapshot, attempts, key, None).await? {
                KeyReadResult::Changed => {}
                found => return Ok(found),
            }
        }
        Err(DataRequestError::Bad(format!(
            "{} changes faster than it can be read, and the leader of its tablet keeps no snapshot of it; \
             upgrade all servers, or make a backup instead",
            excerpt(&key.bytes)
        )))
    }

    async fn next_part(
        &self,
        key: &Key,
        within: CollectionProgress,
    ) -> Result<KeyReadResult, DataRequestError> {
        let CollectionProgress { snapshot, attempts, .. } = within;
        match self.read_from(snapshot, attempts, key, Some(&within)).await? {
            // Send the collection again from its beginning. If it no longer exists, fail, because the client
            // would mistake the parts already sent for the whole collection.
            KeyReadResult::Changed => match self.first_part(key, attempts + 1).await? {
                KeyReadResult::Missing => Err(DataRequestError::Bad(format!(
                    "{} was deleted after a part of it was exported; run the export again",
                    excerpt(&key.bytes)
                ))),
                found => Ok(found),
            },
            found => Ok(found),
        }
    }

    /// Reads one part from the snapshot, or from the live cluster if there is none. Releases the snapshot
    /// unless another part follows. A lost snapshot is reported as `Changed`. `attempts` is only stored in
    /// the returned progress.
    async fn read_from(
        &self,
        snapshot: Option<SnapshotId>,
        attempts: u32,
        key: &Key,
        from: Option<&CollectionProgress>,
    ) -> Result<KeyReadResult, DataRequestError> {
        let snapshots = self.server.cuts().snapshots();
        let keys =
            snapshot.map_or(ExportSource::Now(&self.router), |id| ExportSource::Snapshot(snapshots, id));
        let found = match from {
            None => keys.record(key).await,
            Some(_) => keys.part(key, from).await,
        };
        if let Ok(KeyReadResult::Record(record, Some(next))) = found {
            return Ok(KeyReadResult::Record(
                record,
                Some(CollectionProgress { snapshot, attempts, ..next }),
            ));
        }
        if let Some(id) = snapshot {
            snapshots.release(id).await;
        }
        match found {
            Err(DataRequestError::Route(RouteError::Unreachable { .. })) if snapshot.is_some() => {
                Ok(KeyReadResult::Changed)
            }
            found => found,
        }
    }
}

impl KeyReadResult {
    /// Builds a page from this result. `at` is the cursor after the key.
    pub(crate) fn into_page(self, at: Cursor) -> Page {
        match self {
            // Leave out empty parts. A list whose length is a multiple of the part size ends with one.
            KeyReadResult::Record(record, within) if !record.content.is_empty() => {
                (vec![record], Some(ExportPosition { at, within }))
            }
            _ => (Vec::new(), Some(ExportPosition { at, within: None })),
        }
    }
}

/// The source from which keys are read.
pub(super) enum ExportSource<'a> {
    /// The live cluster.
    Now(&'a Router),
    /// One tablet of a backup's consistent snapshot, or of a salvaged server.
    Frozen(&'a FrozenTabletReader),
    /// A salvaged tablet that has lost rows.
    Remains(&'a FrozenTabletReader),
    /// A single-tablet snapshot on this or another server.
    Snapshot(&'a Snapshots, SnapshotId),
}

/// Why and where `ExportSource::read_all` stopped early.
pub(super) struct ReadStop {
    /// The cursor after the last key that was processed.
    pub at: Cursor,
    /// Set if the last key is a collection that could not be read in one step. It holds the key and either
    /// its first part or `Changed`.
    pub large: Option<(Key, KeyReadResult)>,
}

impl ExportSource<'_> {
    pub(crate) async fn read(&self, read: Read) -> Result<Reply, DataRequestError> {
        match self {
            ExportSource::Now(router) => Ok(router.execute(Command::Read(read)).await?),
            ExportSource::Frozen(snapshot) => {
                snapshot.read(&read).map_err(|error| DataRequestError::Bad(error.to_string()))
            }
            // A key may break any assumption of the tablet if some of its rows are missing.
            ExportSource::Remains(snapshot) => match dkc_platform::contain::catch(|| snapshot.read(&read)) {
                Ok(reply) => reply.map_err(|error| DataRequestError::Bad(error.to_string())),
                Err(failure) => Err(DataRequestError::Bad(failure)),
            },
            ExportSource::Snapshot(snapshots, id) => snapshots.read(*id, read).await.ok_or_else(|| {
                DataRequestError::Route(RouteError::Unreachable {
                    after_ms: 0,
                    why: dkc_router::Why::Other("the snapshot is lost".into()),
                })
            }),
        }
    }

    /// In a tablet that has lost rows, leaves out a key, or the rest of a collection, that cannot be read.
    pub(crate) fn skip_if_lost(
        &self,
        key: &Key,
        found: Result<KeyReadResult, DataRequestError>,
    ) -> Result<KeyReadResult, DataRequestError> {
        if matches!((self, &found), (ExportSource::Remains(_), Err(_) | Ok(KeyReadResult::Changed))) {
            tracing::warn!(key = excerpt(&key.bytes), "a damaged key is left out, wholly or in part");
            return Ok(KeyReadResult::Missing);
        }
        found
    }

    /// Removes the marks of a migration from an upstream, which only a backup needs.
    pub(crate) async fn without_marks(
        &self,
        namespace: &Namespace,
        records: Vec<ExportedRecord>,
    ) -> Result<Vec<ExportedRecord>, DataRequestError> {
        let mut kept = Vec::with_capacity(records.len());
        for exported in records {
            let name = exported.expires_at_ms.and_then(|_| exported.key.to_bytes().ok());
            if let Some(name) = name.filter(|name| upstream_marks::is_name(name, upstream_marks::MARK))
                && let key = (Key { namespace: namespace.clone(), bytes: name.into() })
                && let Reply::Record(record) = self.read(Read::Get { key: key.clone() }).await?
                && upstream_marks::is_mark_record(&key.bytes, &record)
            {
                continue;
            }
            kept.push(exported);
        }
        Ok(kept)
    }

    /// Reads these keys in order and skips missing ones. Stops early, with a `ReadStop`, when the page is
    /// full or a collection cannot be read in one step.
    pub(crate) async fn read_all(
        &self,
        tablet: TabletId,
        namespace: &Namespace,
        keys: Vec<Bytes>,
    ) -> Result<(Vec<ExportedRecord>, Option<ReadStop>), DataRequestError> {
        let key_of = |bytes| Key { namespace: namespace.clone(), bytes };
        let reads = keys.into_iter().map(|bytes| {
            let key = key_of(bytes);
            async move { self.skip_if_lost(&key, self.record(&key).await).map(|found| (key, found)) }
        });
        let mut found = stream::iter(reads).buffered(READ_AT_ONCE);
        let (mut records, mut bytes, mut last) = (Vec::new(), 0, None);
        let cursor_after = |key: &Key| Cursor { tablet, after: data_row(key)[1..].to_vec() };
        while let Some((key, found)) = found.try_next().await? {
            let size = match &found {
                KeyReadResult::Missing => continue,
                KeyReadResult::Record(record, _) => record.size_bytes(),
                KeyReadResult::Changed => 0,
            };
            // A very large record gets a page of its own, so that the reply stays within the control socket's
            // maximum line length.
            if let Some(last) = last.filter(|_| size > PAGE_BYTES) {
                return Ok((records, Some(ReadStop { at: cursor_after(&last), large: None })));
            }
            let KeyReadResult::Record(record, None) = found else {
                return Ok((records, Some(ReadStop { at: cursor_after(&key), large: Some((key, found)) })));
            };
            bytes += size;
            records.push(record);
            if bytes >= PAGE_BYTES {
                return Ok((records, Some(ReadStop { at: cursor_after(&key), large: None })));
            }
            last = Some(key);
        }
        Ok((records, None))
    }

    async fn record(&self, key: &Key) -> Result<KeyReadResult, DataRequestError> {
        match self.read(Read::Get { key: key.clone() }).await? {
            Reply::Record(Record { value, flags, expires_at_ms, recache, .. }) => {
                let (part, attributes) =
                    (Content::String(value).into(), Attributes { flags, expires_at_ms, recache });
                Ok(KeyReadResult::Record(to_record(key, &part, attributes, false), None))
            }
            Reply::NotFound => Ok(KeyReadResult::Missing),
            Reply::WrongType => self.part(key, None).await,
            other => Err(DataRequestError::Bad(format!("unexpected reply to a read: {other:?}"))),
        }
    }

    /// Reads elements of a collection, from its beginning or from where the previous part ended. Returns
    /// `Changed` if the collection is gone or was modified after the previous part.
    pub(crate) async fn part(
        &self,
        key: &Key,
        from: Option<&CollectionProgress>,
    ) -> Result<KeyReadResult, DataRequestError> {
        let Some(reader) = self.reader(key).await? else { return Ok(KeyReadResult::Changed) };
        let position = from.map(|within| within.position.clone()).unwrap_or_default();
        let read = self.read_part(key, reader, &position).await?;
        let Some(read) = read.filter(|read| from.is_none_or(|within| within.version == read.version)) else {
            return Ok(KeyReadResult::Changed);
        };
        let next = read.next.map(|position| CollectionProgress {
            key: key.bytes.to_vec(),
            version: read.version,
            position,
            attempts: 0,
            snapshot: None,
        });
        let attributes = Attributes { expires_at_ms: read.expires_at_ms, ..Attributes::default() };
        Ok(KeyReadResult::Record(to_record(key, &read.part, attributes, from.is_some()), next))
    }

    /// Returns `None` if the key is no longer a collection.
    async fn reader(&self, key: &Key) -> Result<Option<PartReader>, DataRequestError> {
        // Live keys and their snapshots may be on a server of an earlier release.
        if matches!(self, ExportSource::Frozen(_) | ExportSource::Remains(_)) {
            return Ok(Some(PartReader::GENERIC));
        }
        let answers = self.read_operations(key, vec![Act::Key(KeyAct::Type)]).await?;
        match &answers[..] {
            [Value::Word(word)] => Ok(PartReader::new(word, PART_ELEMENTS)),
            other => Err(unexpected_reply(key, other)),
        }
    }

    /// Reads the part that begins at `position`, with fewer elements if the reply would be too large. Returns
    /// `None` if the key was deleted or changed its type, or if the expiry times of a hash's fields could not
    /// be read from the same version as their values.
    async fn read_part(
        &self,
        key: &Key,
        mut reader: PartReader,
        position: &Position,
    ) -> Result<Option<PartRead>, DataRequestError> {
        let head = [KeyAct::Version, KeyAct::ExpiresAt { in_seconds: false }].map(Act::Key);
        let answers = loop {
            let acts = head.iter().cloned().chain([reader.act(position)]).collect();
            let answers = self.read_operations(key, acts).await?;
            if answers.last() != Some(&Value::Fault(Fault::AnswerTooLarge)) || !reader.shrink() {
                break answers;
            }
        };
        let [Value::Integer(version), Value::Integer(expires_at_ms), elements] = &answers[..] else {
            return Err(unexpected_reply(key, &answers));
        };
        if *version == 0 || *elements == Value::Fault(Fault::WrongType) {
            return Ok(None);
        }
        let (content, next) = reader
            .decode(position, elements)
            .ok_or_else(|| unexpected_reply(key, std::slice::from_ref(elements)))?;
        let mut part = ValuePart::from(content);
        if let Content::Hash(pairs) = &part.content {
            let Some(expiries) = self.field_times(key, *version, pairs).await? else { return Ok(None) };
            part.field_expiries = expiries;
        }
        let expires_at_ms = u64::try_from(*expires_at_ms).ok();
        Ok(Some(PartRead { version: *version as u64, expires_at_ms, part, next }))
    }

    /// Reads the expiry times of the hash fields in `pairs`. Returns `None` if the hash has changed since
    /// `version`, unless all these fields still exist and none has an expiry time.
    async fn field_times(
        &self,
        key: &Key,
        version: i64,
        pairs: &[(Bytes, Bytes)],
    ) -> Result<Option<FieldExpiries>, DataRequestError> {
        let acts = vec![Act::Key(KeyAct::Version), field_times_act(pairs)];
        let answers = self.read_operations(key, acts).await?;
        let [Value::Integer(now), Value::Array(times)] = &answers[..] else { return Ok(None) };
        let is_unchanged = *now == version || times.iter().all(|time| *time == Value::Integer(-1));
        Ok(is_unchanged.then(|| field_expiries(pairs, times)))
    }

    async fn read_operations(&self, key: &Key, acts: Vec<Act>) -> Result<Vec<Value>, DataRequestError> {
        let all = acts.into_iter().map(|act| Operation { key: key.bytes.clone(), act }).collect();
        let operations = Operations { key: key.clone(), watched: Some(Vec::new()), all };
        match self.read(Read::Operations(Box::new(operations))).await? {
            Reply::Value(Value::Array(answers)) => Ok(answers),
            other => Err(DataRequestError::Bad(format!("unexpected reply to a read: {other:?}"))),
        }
    }
}

struct PartRead {
    version: u64,
    expires_at_ms: Option<u64>,
    part: ValuePart,
    /// Where the next part begins, or `None` if this part is the last.
    next: Option<Position>,
}

fn to_record(key: &Key, part: &ValuePart, attributes: Attributes, continues: bool) -> ExportedRecord {
    let content = ExportedContent::encode(part, score_text);
    ExportedRecord::new(Blob::from_bytes(&key.bytes), content, attributes, continues)
}

fn unexpected_reply(key: &Key, answers: &[Value]) -> DataRequestError {
    let fault = answers.iter().find_map(|answer| match answer {
        Value::Fault(fault) => Some(fault.to_string()),
        _ => None,
    });
    DataRequestError::Bad(format!(
        "{}: {}",
        excerpt(&key.bytes),
        fault.as_deref().unwrap_or("unexpected reply")
    ))
}

impl ExportPosition {
    /// Formats the position as the key cursor, followed by the progress within a collection, if any.
    pub(crate) fn text(&self) -> String {
        let mut text = self.at.text();
        if let Some(CollectionProgress { key, version, position, attempts, snapshot }) = &self.within {
            text += &format!(":{}:{version}:{}:{attempts}", hex::encode(key), position.number);
            if !position.row.is_empty() {
                text += &format!("/{}", hex::encode(&position.row));
            }
            if let Some(SnapshotId { node, number }) = snapshot {
                text += &format!("@{}.{number}", node.0);
            }
        }
        text
    }

    pub(crate) fn parse(text: &str) -> Result<ExportPosition, DataRequestError> {
        let second_colon = text.match_indices(':').nth(1).map(|(at, _)| at);
        let (cursor, within) = text.split_at(second_colon.unwrap_or(text.len()));
        let within = match within.strip_prefix(':') {
            Some(within) => Some(CollectionProgress::parse(within).ok_or_else(|| invalid_cursor(text))?),
            None => None,
        };
        Ok(ExportPosition { at: Cursor::parse(cursor.as_bytes())?, within })
    }
}

impl CollectionProgress {
    fn parse(text: &str) -> Option<CollectionProgress> {
        let (text, snapshot) = match text.split_once('@') {
            Some((text, snapshot)) => {
                let (node, number) = snapshot.split_once('.')?;
                (text, Some(SnapshotId { node: NodeId(node.parse().ok()?), number: number.parse().ok()? }))
            }
            None => (text, None),
        };
        let (text, row) = text.split_once('/').unwrap_or((text, ""));
        let [key, version, position, attempts] = text.split(':').collect::<Vec<_>>()[..] else { return None };
        Some(CollectionProgress {
            key: hex::decode(key).ok()?,
            version: version.parse().ok()?,
            position: Position { number: position.parse().ok()?, row: hex::decode(row).ok()?.into() },
            attempts: attempts.parse().ok()?,
            snapshot,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_position_round_trips_and_malformed_ones_are_refused() {
        let within = |row: &'static str| CollectionProgress {
            key: vec![0, 255],
            version: 7,
            position: Position { number: 10_000, row: row.into() },
            attempts: 1,
            snapshot: (!row.is_empty()).then_some(SnapshotId { node: NodeId(2), number: u64::MAX }),
        };
        for within in [None, Some(within("")), Some(within("e1"))] {
            let place = ExportPosition { at: Cursor { tablet: TabletId(3), after: vec![1, 2] }, within };
            assert_eq!(ExportPosition::parse(&place.text()).ok(), Some(place));
        }
        for text in ["", "7", "x:00", "7:0", "7:00:00", "7:00:00:1:2", "7:00:zz:1:2:3", "7:00:00:-1:2:3"] {
            assert!(ExportPosition::parse(text).is_err(), "{text}");
        }
    }
}
