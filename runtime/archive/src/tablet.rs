//! Writes the records of one tablet into chunks as they arrive.

use dkc_base::ids::{ClusterName, Namespace, TabletId};
use dkc_cluster::control::SnapshotPage;

use super::blocks::{Block, BlocksKey, NEVER};
use super::increment::Reuse;
use super::pages::{Entry, MalformedPage, each_entry};
use super::store::Store;
use super::{ArchiveError, Backup, Chunk, ChunkWriter};

/// Target size of a chunk before compression. A chunk ends with the block that reaches it.
const CHUNK_BYTES: u64 = 64 * 1024 * 1024;

/// The options for writing the records of a backup.
#[derive(Clone, Copy)]
pub struct ChunkOptions<'f> {
    pub cluster: &'f ClusterName,
    /// The public keys to encrypt to. If the list is empty, nothing is encrypted.
    pub recipients: &'f [String],
    /// The key for block digests. Without it, no incremental backup can build on this one.
    pub key: Option<&'f BlocksKey>,
    /// The parent of an incremental backup. Only blocks that have changed since the parent are written.
    pub parent: Option<&'f Backup>,
}

pub struct TabletWriter<'a> {
    store: &'a dyn Store,
    tablet: TabletId,
    form: ChunkOptions<'a>,
    reuse: Option<Reuse>,
    parent_damage: Vec<ArchiveError>,
    namespace: Namespace,
    block: Block,
    writer: Option<ChunkWriter>,
    chunks: Vec<Chunk>,
}

impl<'a> TabletWriter<'a> {
    pub fn begin(
        store: &'a dyn Store,
        tablet: TabletId,
        form: ChunkOptions<'a>,
    ) -> Result<Self, ArchiveError> {
        let mut parent_damage = Vec::new();
        let reuse =
            form.parent.map(|parent| Reuse::from_parent(parent, tablet, &mut parent_damage)).transpose()?;
        let namespace = Namespace::default();
        let (block, writer, chunks) = (Block::default(), None, Vec::new());
        Ok(TabletWriter { store, tablet, form, reuse, parent_damage, namespace, block, writer, chunks })
    }

    /// Returns an error for each damaged file that the parent has of this tablet. No such file is reused.
    pub fn parent_damage(&self) -> &[ArchiveError] {
        &self.parent_damage
    }

    pub fn take(&mut self, page: &SnapshotPage) -> Result<(), ArchiveError> {
        for record in &page.records {
            self.block_for(&page.namespace, record.continues)?.push(record);
        }
        Ok(())
    }

    /// Like [`Self::take`], for a page that may have runs of packed strings. Returns the number of records.
    pub fn take_packed(&mut self, page: SnapshotPage) -> Result<u64, ArchiveError> {
        let (store, namespace, mut records) = (self.store, &page.namespace, 0);
        let malformed = || ArchiveError::file("write", &store.path(""))(std::io::Error::other(MalformedPage));
        each_entry(page.records, malformed, |entry| {
            match entry {
                Entry::Packed(string) => self.block_for(namespace, false)?.push_string(&string),
                Entry::Whole(record) => self.block_for(namespace, record.continues)?.push(&record),
            }
            records += 1;
            Ok(())
        })?;
        Ok(records)
    }

    /// Returns the block for the next record, after it has written the previous block if that is complete.
    fn block_for(&mut self, namespace: &Namespace, continues: bool) -> Result<&mut Block, ArchiveError> {
        if self.namespace != *namespace || self.block.is_full(continues) {
            self.end_block()?;
            self.namespace.clone_from(namespace);
        }
        Ok(&mut self.block)
    }

    fn end_block(&mut self) -> Result<(), ArchiveError> {
        let block = std::mem::take(&mut self.block);
        self.write_block(&block)?;
        self.block = block.cleared();
        Ok(())
    }

    fn write_block(&mut self, block: &Block) -> Result<(), ArchiveError> {
        if block.counted.records == 0 {
            return Ok(());
        }
        let digest = self.form.key.map_or(NEVER, |key| block.digest(key, &self.namespace));
        if self.reuse.as_mut().is_some_and(|reuse| reuse.take(&digest, block.counted)) {
            return Ok(());
        }
        let is_full =
            |writer: &ChunkWriter| writer.text_bytes >= CHUNK_BYTES || *writer.namespace() != self.namespace;
        if self.writer.as_ref().is_some_and(is_full) {
            self.end_chunk()?;
        }
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => {
                let ChunkOptions { cluster, recipients, .. } = self.form;
                let number = self.chunks.len();
                let new = ChunkWriter::create(
                    self.store,
                    self.tablet,
                    number,
                    cluster,
                    &self.namespace,
                    recipients,
                )?;
                self.writer.insert(new)
            }
        };
        writer.block(block, digest)
    }

    fn end_chunk(&mut self) -> Result<(), ArchiveError> {
        if let Some(writer) = self.writer.take() {
            let (chunk, blocks) = writer.finish()?;
            if self.form.key.is_some() {
                self.store.replace(&chunk.blocks_file(), &blocks.to_bytes(&chunk.sha256))?;
            }
            self.chunks.push(chunk);
        }
        Ok(())
    }

    pub fn finish(mut self) -> Result<Vec<Chunk>, ArchiveError> {
        self.end_block()?;
        self.end_chunk()?;
        if let Some(reuse) = self.reuse {
            let kept = reuse.finish(self.store, self.chunks.len())?;
            self.chunks.extend(kept);
        }
        Ok(self.chunks)
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::control::Blob;
    use dkc_cluster::control::packed::{self, PackedString};
    use dkc_cluster::control::{ExportedContent, ExportedRecord};
    use dkc_kv::change::Attributes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::BackupLocation;

    /// Returns the chunk that these records give, and its block digests.
    fn written(records: Vec<ExportedRecord>) -> Result<(Chunk, Vec<u8>), ArchiveError> {
        let directory = tempfile::tempdir().unwrap();
        let store = BackupLocation::Directory(directory.path().into()).open()?;
        std::fs::write(store.path("key"), [7_u8; 32]).unwrap();
        let (cluster, key) = ("c0".parse().unwrap(), BlocksKey::read_or_make(&store.path("key"))?);
        let form = ChunkOptions { cluster: &cluster, recipients: &[], key: Some(&key), parent: None };
        let mut writer = TabletWriter::begin(&*store, TabletId(0), form)?;
        let count = writer.take_packed(SnapshotPage { records, ..SnapshotPage::default() })?;
        let chunk = writer.finish()?.remove(0);
        assert_eq!(count, chunk.records);
        let digests = std::fs::read(store.path(&chunk.blocks_file())).unwrap();
        Ok((chunk, digests))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn a_run_gives_the_same_files_as_ordinary_records(
            strings in vec((vec(any::<u8>(), 0..4), vec(any::<u8>(), 0..40), any::<Option<u64>>()), 1..200),
        ) {
            let (mut records, mut run) = (Vec::new(), Vec::new());
            for (key, value, expires_at_ms) in &strings {
                let attributes = Attributes { expires_at_ms: *expires_at_ms, ..Attributes::default() };
                PackedString { key, value, attributes }.pack(&mut run);
                let content = ExportedContent::String(Blob::compact(value));
                records.push(ExportedRecord::new(Blob::from_bytes(key), content, attributes, false));
            }
            let of_run = |run: &[u8]| written(Vec::from_iter(packed::record_of_run(run)));
            prop_assert_eq!(of_run(&run).unwrap(), written(records).unwrap());
            prop_assert!(of_run(&run[..run.len() - 1]).is_err());
        }
    }
}
