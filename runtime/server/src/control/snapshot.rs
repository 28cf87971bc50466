//! Handles the control requests of a backup. They take a consistent snapshot, read pages of the tablets that
//! this server keeps, and drop the snapshot.

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::control::packed::{self, PackedString};
use dkc_cluster::control::{Blob, Cause, ControlReply, ExportedRecord, SnapshotPage};
use dkc_cluster::ring::slot_of;
use dkc_cluster::ring::upstream_marks::is_mark;
use dkc_cluster::salvage::SlotRange;
use dkc_kv::borrowed::RecordRef;
use dkc_kv::change::Attributes;
use dkc_kv::{Key, Read, Reply};
use dkc_raft::read::consistent_snapshot::FrozenTabletReader;
use dkc_tablet::rows::data_row;

use super::ServerControl;
use super::export::{ExportPosition, ExportSource, KeyReadResult, PAGE_KEYS_MAX, Page, ReadStop};
use super::kv::{Cursor, DataRequestError, SCANS_MAX, error_reply, invalid_cursor};
use crate::consistent_snapshot::ConsistentSnapshotError;

/// The scan for a packed page ends with the key that brings it to this size. No larger value is packed.
const PACKED_BYTES: usize = 2 * 1024 * 1024;

/// Whether a page has the marks of a migration from an upstream, which only a backup needs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Marks {
    Kept,
    Omitted,
}

impl From<ConsistentSnapshotError> for DataRequestError {
    fn from(error: ConsistentSnapshotError) -> DataRequestError {
        DataRequestError::Bad(error.to_string())
    }
}

impl ServerControl {
    pub(crate) async fn take_snapshot(&self, id: u64) -> ControlReply {
        match self.server.cuts().take(id).await {
            Ok((id, parts)) => ControlReply::Cut {
                id,
                parts,
                ring_version: self.server.ring().version(),
                taken_at_ms: self.server.meta().group().clock.now_ms(),
            },
            Err(error @ ConsistentSnapshotError::InUse) => {
                ControlReply::refusal_for(Cause::SnapshotInUse, error.to_string())
            }
            Err(error) => ControlReply::refusal(error.to_string()),
        }
    }

    pub(crate) async fn release_snapshot(&self, id: u64) -> ControlReply {
        self.server.cuts().end(id).await;
        ControlReply::Ok
    }

    pub(crate) async fn snapshot_page(
        &self,
        id: u64,
        tablet: TabletId,
        cursor: Option<&str>,
    ) -> ControlReply {
        let open = match self.server.cuts().open(id, tablet) {
            Ok(open) => open,
            Err(error) => return open_error_reply(error),
        };
        let cursor = cursor.map(str::to_owned);
        page_on_own_thread(async move { page_of((&open, false), tablet, cursor.as_deref()).await }).await
    }

    pub(crate) async fn snapshot_page_of(
        &self,
        id: u64,
        tablet: TabletId,
        namespace: Namespace,
        cursor: Option<String>,
        allows_runs: bool,
    ) -> ControlReply {
        let open = match self.server.cuts().open(id, tablet) {
            Ok(open) => open,
            Err(error) => return open_error_reply(error),
        };
        page_on_own_thread(async move {
            let place = cursor.as_deref().map_or(Ok(start_position(tablet)), ExportPosition::parse)?;
            let source = ExportSource::Frozen(&open);
            let (records, next) = if allows_runs && place.within.is_none() {
                read_packed_page(&open, &namespace, tablet, &place.at.after, Marks::Omitted).await?
            } else {
                let (records, next) = read_page(&source, &namespace, tablet, place).await?;
                (source.without_marks(&namespace, records).await?, next)
            };
            Ok(SnapshotPage { namespace, records, next: next.map(|place| place.text()) })
        })
        .await
    }
}

/// A page takes milliseconds and may wait for the disk, so it must not hold a thread that serves clients.
async fn page_on_own_thread(
    read: impl Future<Output = Result<SnapshotPage, DataRequestError>> + Send + 'static,
) -> ControlReply {
    match dkc_platform::task::spawn_long(read).await {
        Ok(page) => page.map_or_else(error_reply, |page| ControlReply::CutPage(Some(page))),
        Err(error) => ControlReply::refusal(error.to_string()),
    }
}

fn open_error_reply(error: ConsistentSnapshotError) -> ControlReply {
    match error {
        ConsistentSnapshotError::Gone => ControlReply::CutPage(None),
        error => error_reply(error.into()),
    }
}

/// Reads a page of a stopped server's tablet for a recovery. Only records in `slots` are returned.
/// The flag says whether the replica has lost rows.
pub(crate) async fn page_of_salvaged(
    open: (&FrozenTabletReader, bool),
    tablet: TabletId,
    slots: &[SlotRange],
    cursor: Option<&str>,
) -> ControlReply {
    let is_wanted = |namespace: &Namespace, record: &ExportedRecord| {
        // Decoding cannot fail, because this process has just encoded the key.
        let key = record.key.to_bytes().unwrap_or_default();
        slots.iter().any(|range| range.contains(slot_of(namespace, &key)))
    };
    // A run would hide its keys from the filter.
    if let Some(cursor) = cursor.filter(|cursor| packed::allows_runs(cursor)) {
        return error_reply(invalid_cursor(cursor));
    }
    match page_of(open, tablet, cursor).await {
        Ok(mut page) => {
            page.records.retain(|record| is_wanted(&page.namespace, record));
            ControlReply::CutPage(Some(page))
        }
        Err(error) => error_reply(error),
    }
}

async fn page_of(
    (open, is_damaged): (&FrozenTabletReader, bool),
    tablet: TabletId,
    cursor: Option<&str>,
) -> Result<SnapshotPage, DataRequestError> {
    let namespaces = open.namespaces();
    let (index, place) = parse_cursor(cursor, tablet)?;
    let Some(namespace) = namespaces.get(index) else { return Ok(SnapshotPage::default()) };
    let source = if is_damaged { ExportSource::Remains(open) } else { ExportSource::Frozen(open) };
    let (records, next) = if cursor.is_some_and(packed::allows_runs) && place.within.is_none() {
        read_packed_page(open, namespace, tablet, &place.at.after, Marks::Kept).await?
    } else {
        read_page(&source, namespace, tablet, place).await?
    };
    let next = match next {
        Some(place) => Some(format!("{index}/{}", place.text())),
        None => {
            (index + 1 < namespaces.len()).then(|| format!("{}/{}", index + 1, start_position(tablet).text()))
        }
    };
    Ok(SnapshotPage { namespace: namespace.clone(), records, next })
}

/// Parses a cursor into the index of a namespace and the position within it.
fn parse_cursor(cursor: Option<&str>, tablet: TabletId) -> Result<(usize, ExportPosition), DataRequestError> {
    let Some(cursor) = cursor else { return Ok((0, start_position(tablet))) };
    let (index, place) = cursor.split_once('/').ok_or_else(|| invalid_cursor(cursor))?;
    Ok((index.parse().map_err(|_| invalid_cursor(cursor))?, ExportPosition::parse(place)?))
}

fn start_position(tablet: TabletId) -> ExportPosition {
    ExportPosition { at: Cursor { tablet, after: Vec::new() }, within: None }
}

async fn read_page(
    keys: &ExportSource<'_>,
    namespace: &Namespace,
    tablet: TabletId,
    ExportPosition { mut at, within }: ExportPosition,
) -> Result<Page, DataRequestError> {
    if let Some(within) = within {
        let key = Key { namespace: namespace.clone(), bytes: within.key.clone().into() };
        return page_of_part(Vec::new(), keys.skip_if_lost(&key, keys.part(&key, Some(&within)).await)?, at);
    }
    for _ in 0..SCANS_MAX {
        let after = std::mem::take(&mut at.after).into();
        let scan =
            Read::Scan { namespace: namespace.clone(), prefix: Bytes::new(), after, limit: PAGE_KEYS_MAX };
        let Reply::Keys { keys: found, next } = keys.read(scan).await? else {
            return Err(DataRequestError::Bad("unexpected reply to a scan".into()));
        };
        let (records, end) = keys.read_all(tablet, namespace, found).await?;
        match end {
            Some(ReadStop { at, large: Some((_, first)) }) => return page_of_part(records, first, at),
            Some(ReadStop { at, large: None }) => {
                return Ok((records, Some(ExportPosition { at, within: None })));
            }
            None => {}
        }
        let Some(next) = next else { return Ok((records, None)) };
        at = Cursor { tablet, after: next.to_vec() };
        if !records.is_empty() {
            return Ok((records, Some(ExportPosition { at, within: None })));
        }
    }
    Ok((Vec::new(), Some(ExportPosition { at, within: None })))
}

/// Like [`read_page`], but packs strings straight from the scan. Only the other keys are looked up.
async fn read_packed_page(
    open: &FrozenTabletReader,
    namespace: &Namespace,
    tablet: TabletId,
    after: &[u8],
    marks: Marks,
) -> Result<Page, DataRequestError> {
    // Each key that needs a lookup, with the run of strings before it.
    let mut others: Vec<(Vec<u8>, Bytes)> = Vec::new();
    let (mut run, mut page_bytes) = (Vec::new(), 0);
    let mut next: Option<Bytes> = None;
    // A scan may find only the rows of other namespaces.
    for _ in 0..SCANS_MAX {
        let scanned = open.scan_records(namespace, next.as_deref().unwrap_or(after), |key, string| {
            page_bytes += 1 + key.len() + string.map_or(0, |string| string.value.len());
            match string {
                Some(RecordRef { value, modified_at_ms, expires_at_ms, .. })
                    if marks == Marks::Omitted
                        && is_mark(key, value.len() as u64, modified_at_ms, expires_at_ms) => {}
                Some(RecordRef { value, flags, expires_at_ms, recache, .. })
                    if value.len() <= PACKED_BYTES =>
                {
                    PackedString { key, value, attributes: Attributes { flags, expires_at_ms, recache } }
                        .pack(&mut run);
                }
                _ => others.push((std::mem::take(&mut run), Bytes::copy_from_slice(key))),
            }
            page_bytes < PACKED_BYTES && others.len() < PAGE_KEYS_MAX as usize
        });
        next = scanned.map_err(|error| DataRequestError::Bad(error.to_string()))?;
        if next.is_none() || page_bytes > 0 {
            break;
        }
    }
    let keys: Vec<Bytes> = others.iter().map(|(_, key)| key.clone()).collect();
    let (found, stop) = ExportSource::Frozen(open).read_all(tablet, namespace, keys).await?;
    let (mut found, mut records) = (found.into_iter().peekable(), Vec::new());
    for (run_before, bytes) in others {
        records.extend(packed::record_of_run(&run_before));
        records.extend(found.next_if(|record| record.key == Blob::from_bytes(&bytes)));
        let key = Key { namespace: namespace.clone(), bytes };
        if stop.as_ref().is_some_and(|stop| data_row(&key)[1..] == stop.at.after) {
            break;
        }
    }
    let next = match stop {
        Some(ReadStop { at, large: Some((_, first)) }) => return page_of_part(records, first, at),
        Some(ReadStop { at, large: None }) => Some(at),
        None => {
            records.extend(packed::record_of_run(&run));
            next.map(|next| Cursor { tablet, after: next.to_vec() })
        }
    };
    Ok((records, next.map(|at| ExportPosition { at, within: None })))
}

/// Ends a page with a part of a collection.
fn page_of_part(
    mut records: Vec<ExportedRecord>,
    part: KeyReadResult,
    at: Cursor,
) -> Result<Page, DataRequestError> {
    if let KeyReadResult::Changed = part {
        return Err(DataRequestError::Bad(
            "a collection changed although the backup reads a snapshot".into(),
        ));
    }
    let (part, next) = part.into_page(at);
    records.extend(part);
    Ok((records, next))
}
