//! Writes the keys of a live restore.
//!
//! *Invariant:* a key is replaced only at the version that the undo has saved. A key that an application has
//! written or deleted since stays as it is, and the restore fails with the names of those keys.

use dkc_archive::live::{Batches, delete_at, execution, is_applied, size_in, store_at, version_request};
use dkc_base::ids::Namespace;
use dkc_cluster::control::{Blob, ControlReply, ControlRequest, ExportedRecord};
use dkc_inventory::planning::LiveRestoration;
use dkc_kv::{Command, Refusal};
use dkc_platform::retry::Retry;

use super::StepError;
use super::backup::{ATTEMPTS_MAX, BatchImporter, PAGE_TIMEOUT, RESTORE_RETRY_PAUSE, unexpected_reply};
use super::named_keys::NamedKeys;
use super::saved_versions::{KeyNumbers, KeyState, SavedVersions};
use super::servers::Servers;

/// A second round writes the keys that were removed during the first, or whose reply was lost.
const ROUNDS: usize = 2;

pub(super) struct Replacer<'s, 'a> {
    servers: &'s Servers<'a>,
    wanted: &'s LiveRestoration,
    versions: &'s SavedVersions,
    importer: BatchImporter<'s, 'a>,
    /// The keys that have changed since they were saved.
    changed: NamedKeys,
}

/// The records that one key has in a batch.
struct KeyWork<'r> {
    records: &'r [ExportedRecord],
    state: KeyState,
    /// The number of leading records that need no further write.
    written: usize,
}

impl<'s, 'a> Replacer<'s, 'a> {
    pub(crate) fn new(
        servers: &'s Servers<'a>,
        wanted: &'s LiveRestoration,
        versions: &'s SavedVersions,
    ) -> Self {
        let importer = BatchImporter::new(servers, wanted.from.records).beside_applications();
        Replacer { servers, wanted, versions, importer, changed: NamedKeys::default() }
    }

    /// Restores each key that an earlier attempt has not finished. It skips a key that has changed since the
    /// undo backup saved it, and returns the skipped keys.
    pub(crate) async fn run(mut self, mut batches: Batches<'_>) -> Result<NamedKeys, StepError> {
        let (mut numbers, mut next) = (KeyNumbers::default(), batches.next_batch()?);
        while let Some((namespace, records)) = next {
            next = batches.next_batch()?;
            let (first, groups) = numbers.group(&namespace, &records);
            let states = self.versions.read(first, groups.len())?;
            let mut keys = Vec::with_capacity(groups.len());
            for (records, state) in groups.into_iter().zip(states) {
                // Of a collection that starts again, only the last copy counts.
                let start = records.iter().rposition(|record| !record.continues).unwrap_or(0);
                keys.push(KeyWork { records: &records[start..], state, written: 0 });
            }
            let is_open = next.as_ref().is_some_and(|(name, records)| numbers.is_last(name, &records[0]));
            self.write_batch(&namespace, first, &mut keys, is_open).await?;
            self.importer.count_stored(records.len() as u64);
        }
        Ok(self.changed)
    }

    /// With `is_open`, the last key continues in the next batch.
    async fn write_batch(
        &mut self,
        namespace: &Namespace,
        first: u64,
        keys: &mut [KeyWork<'_>],
        is_open: bool,
    ) -> Result<(), StepError> {
        let versions = self.versions;
        let save =
            |keys: &[KeyWork<'_>]| versions.write(first, &Vec::from_iter(keys.iter().map(|key| key.state)));
        let outcome = self.take_over(namespace, keys, is_open, &save).await;
        save(keys).and(outcome)?;
        let begun = keys.iter().filter(|key| key.state == KeyState::Begun);
        let rest = begun.flat_map(|key| &key.records[key.written..]).cloned().collect();
        self.importer.store(namespace, rest, &|| ()).await?;
        let (recreated, count) = (self.importer.take_kept(), keys.len());
        for (place, key) in keys.iter_mut().enumerate() {
            let head = &key.records[0];
            if key.state == KeyState::Begun && recreated.contains(&head.key) {
                key.state = KeyState::ABSENT;
            }
            match key.state {
                KeyState::Begun if !is_open || place + 1 < count => key.state = KeyState::Done,
                state if state.is_saved() && !head.continues => self.changed.add(namespace, &head.key),
                _ => {}
            }
        }
        save(keys)
    }

    /// Replaces the saved value of each key that begins in this batch. A key whose first record needs several
    /// writes is only deleted. Keys that have changed keep the state `Saved`.
    async fn take_over(
        &self,
        namespace: &Namespace,
        keys: &mut [KeyWork<'_>],
        is_open: bool,
        save: &dyn Fn(&[KeyWork<'_>]) -> Result<(), StepError>,
    ) -> Result<(), StepError> {
        let (count, begins) =
            (keys.len(), |key: &KeyWork<'_>| key.state != KeyState::Done && !key.records[0].continues);
        let is_whole =
            |place: usize, key: &KeyWork<'_>| key.records.len() == 1 && (!is_open || place + 1 < count);
        let mut left: Vec<usize> = (0..count).filter(|place| begins(&keys[*place])).collect();
        for _ in 0..ROUNDS {
            let present = self
                .servers
                .versions_of(namespace, left.iter().map(|place| &keys[*place].records[0].key))
                .await?;
            let (mut sent, mut commands) = (Vec::new(), Vec::new());
            for (place, version) in left.iter().zip(present) {
                let key = &mut keys[*place];
                if key.state.allows(version) {
                    let (command, written) = self.first_write(namespace, &key.records[0], version)?;
                    let is_deleted = written == 0 || self.wanted.has_expired(key.records[0].expires_at_ms);
                    key.state = match key.state {
                        KeyState::Saved { vanishes_at_ms, .. } if !is_deleted => {
                            KeyState::Saved { version, vanishes_at_ms }
                        }
                        _ => KeyState::saved_or_absent(version),
                    };
                    sent.push((*place, written));
                    commands.push(command);
                }
            }
            save(keys)?;
            let (replies, mut refusal) = (self.servers.execute(execution(commands.into_iter())).await?, None);
            for ((place, written), reply) in sent.into_iter().zip(replies) {
                match is_applied(reply) {
                    Ok(true) if written == 1 && is_whole(place, &keys[place]) => {
                        keys[place].state = KeyState::Done
                    }
                    Ok(true) => (keys[place].state, keys[place].written) = (KeyState::Begun, written),
                    Ok(false) => {}
                    Err(reason) => refusal = Some(reason),
                }
            }
            if let Some(message) = refusal {
                return Err(StepError::Server { cause: Refusal::of(&message).into(), message });
            }
            left.retain(|place| keys[*place].state.is_saved());
        }
        // A key may already have the backup's value, as after a write whose reply was lost.
        left.retain(|place| is_whole(*place, &keys[*place]));
        let records = Vec::from_iter(left.iter().map(|place| &keys[*place].records[0]));
        for (place, is_present) in left.into_iter().zip(self.servers.are_present(namespace, &records).await?)
        {
            keys[place].state = if is_present { KeyState::Done } else { keys[place].state };
        }
        Ok(())
    }

    /// Returns the write for a key that has this version, and the number of records that it stores.
    fn first_write(
        &self,
        namespace: &Namespace,
        record: &ExportedRecord,
        version: u64,
    ) -> Result<(Command, usize), StepError> {
        let delete = || delete_at(namespace, &record.key, version);
        if self.wanted.has_expired(record.expires_at_ms) {
            return Ok((delete(), 1));
        }
        let store = store_at(namespace, record, version).map_err(StepError::Refused)?;
        Ok(store.map_or_else(|| (delete(), 0), |store| (store, 1)))
    }
}

impl Servers<'_> {
    /// Returns the version of each key, which is 0 for an absent one.
    pub(super) async fn versions_of<'k>(
        &self,
        namespace: &Namespace,
        keys: impl Iterator<Item = &'k Blob>,
    ) -> Result<Vec<u64>, StepError> {
        let replies = self.execute(version_request(namespace, keys)).await?;
        replies.into_iter().map(size_in).collect::<Result<_, _>>().map_err(StepError::Refused)
    }

    /// Executes commands that may be repeated, and returns their replies.
    pub(super) async fn execute(
        &self,
        request: ControlRequest,
    ) -> Result<Vec<Result<Blob, String>>, StepError> {
        if matches!(&request, ControlRequest::Execute { commands } if commands.is_empty()) {
            return Ok(Vec::new());
        }
        let (mut retry, mut last) = (Retry::times(ATTEMPTS_MAX, RESTORE_RETRY_PAUSE), String::new());
        while retry.next_attempt().await.is_some() {
            self.stop_if_requested()?;
            for endpoint in self.endpoints {
                last = match self.request(endpoint, &request, PAGE_TIMEOUT).await {
                    Ok(ControlReply::Executed(replies)) => return Ok(replies),
                    Ok(ControlReply::Error { message, is_outcome_unknown: true, .. }) => message,
                    Ok(other) => return Err(unexpected_reply("commands on keys", &other)),
                    Err(error) => error.to_string(),
                };
            }
        }
        Err(StepError::Refused(last))
    }
}
