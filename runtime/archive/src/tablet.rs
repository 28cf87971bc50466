//! Writes the records of one tablet into chunks as they arrive.

use dkc_base::ids::{ClusterName, Namespace, TabletId};
use dkc_cluster::control::SnapshotPage;

use super::blocks::{Block, BlocksKey, NEVER};
use super::increment::Reuse;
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
    #[doc(hidden)]
    pub fn parent_damage(&self) -> &[ArchiveError] {
        &self.parent_damage
    }

    pub fn take(&mut self, page: &SnapshotPage) -> Result<(), ArchiveError> {
        for record in &page.records {
            if self.namespace != page.namespace || self.block.is_full(record) {
                self.end_block()?;
                self.namespace.clone_from(&page.namespace);
            }
            self.block.push(record);
        }
        Ok(())
    }

    fn end_block(&mut self) -> Result<(), ArchiveError> {
        let block = std::mem::take(&mut self.block);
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
        writer.block(&block, digest)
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
