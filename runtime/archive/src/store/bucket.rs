//! Implements a [`Store`] under a prefix of an S3 bucket. Each file is the object `PREFIX/FILE`.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusty_s3::actions::ListObjectsV2;

use super::super::ArchiveError;
use super::access::Access;
use super::object::{ObjectReader, ObjectWriter};
use super::remote::{S3Client, unexpected_response};
use super::{Entry, NewFile, Store, join_path};

/// Maximum number of pages in one listing. A page has up to a thousand names.
const PAGES_MAX: usize = 10_000;

/// The storage classes whose objects must be brought back before they can be read.
const ARCHIVE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

pub(crate) struct BucketStore {
    remote: Arc<S3Client>,
    /// The key prefix, which is empty or ends with a slash.
    prefix: String,
    shown: PathBuf,
}

impl BucketStore {
    pub(crate) fn new(
        access: &Access,
        bucket: &str,
        prefix: &str,
        shown: &Path,
    ) -> Result<BucketStore, String> {
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(BucketStore { remote: Arc::new(S3Client::new(access, bucket)?), prefix, shown: shown.into() })
    }

    fn key(&self, file: &str) -> String {
        format!("{}{file}", self.prefix)
    }

    fn page(&self, token: Option<&str>) -> std::io::Result<(Vec<Entry>, Option<String>)> {
        let text = self.remote.list(&self.prefix, token)?;
        let page = ListObjectsV2::parse_response(&text).map_err(unexpected_response)?;
        let objects = page.contents.into_iter().map(|object| (object.key, object.size, object.storage_class));
        let folders = page.common_prefixes.into_iter().map(|common| (common.prefix, None, None));
        let entries = objects.chain(folders).filter_map(|(key, bytes, class)| {
            let name = key.strip_prefix(&self.prefix).filter(|name| !name.is_empty())?.to_owned();
            Some(Entry {
                name,
                bytes,
                is_archived: class.is_some_and(|class| ARCHIVE_CLASSES.contains(&&*class)),
            })
        });
        Ok((entries.collect(), page.next_continuation_token))
    }
}

impl Store for BucketStore {
    fn path(&self, file: &str) -> PathBuf {
        join_path(&self.shown, file)
    }

    fn read(&self, file: &str) -> Result<Option<Box<dyn Read + Send>>, ArchiveError> {
        let opened = ObjectReader::open(self.remote.clone(), self.key(file));
        let opened = opened.map_err(ArchiveError::file("read", &self.path(file)))?;
        Ok(opened.map(|reader| Box::new(reader) as Box<dyn Read + Send>))
    }

    fn create(&self, file: &str) -> Result<Box<dyn NewFile>, ArchiveError> {
        Ok(Box::new(ObjectWriter::new(self.remote.clone(), self.key(file))))
    }

    fn replace(&self, file: &str, bytes: &[u8]) -> Result<(), ArchiveError> {
        let mut writer = self.create(file)?;
        writer
            .write_all(bytes)
            .and_then(|()| writer.finish())
            .map_err(ArchiveError::file("write", &self.path(file)))
    }

    fn names(&self) -> Result<Vec<String>, ArchiveError> {
        Ok(self.sizes()?.into_iter().map(|(name, _)| name).collect())
    }

    fn sizes(&self) -> Result<Vec<(String, Option<u64>)>, ArchiveError> {
        Ok(self.entries(true)?.into_iter().map(|entry| (entry.name, entry.bytes)).collect())
    }

    fn entries(&self, _wants_sizes: bool) -> Result<Vec<Entry>, ArchiveError> {
        let failed = || ArchiveError::file("list", &self.shown);
        let (mut names, mut token) = (Vec::new(), None);
        for _ in 0..PAGES_MAX {
            let (page, next) = self.page(token.as_deref()).map_err(failed())?;
            names.extend(page);
            token = next;
            if token.is_none() {
                return Ok(names);
            }
        }
        Err(failed()(unexpected_response("the listing never ends")))
    }

    fn remove(&self, file: &str) -> Result<(), ArchiveError> {
        let deleted = self.remote.delete(&self.key(file)).map_err(std::io::Error::from);
        deleted.map_err(ArchiveError::file("remove", &self.path(file)))
    }

    /// An object is durable when its upload was acknowledged.
    fn sync(&self) -> Result<(), ArchiveError> {
        Ok(())
    }
}
