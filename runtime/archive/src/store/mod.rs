//! Abstracts over the locations of backups: a directory on this machine or on another host, or a prefix of an
//! S3 bucket.
//!
//! A [`BackupLocation`] names a location, and can be written as text and parsed again, for example in a plan.
//! Opening it returns a [`Store`], which reads and writes files by name.
//!
//! *Invariant:* a [`BackupLocation`] contains no secrets.

mod access;
#[cfg(test)]
mod access_tests;
mod aws_files;
mod bucket;
mod bucket_settings;
mod credential_process;
mod directory;
mod gate;
mod host;
mod instance_role;
mod object;
mod remote;
mod retry;
mod shared;
mod ssh;
pub(crate) mod usable;
#[cfg(test)]
#[path = "tests.rs"]
mod with_a_server;

use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use dkc_base::ordering::Order;

use self::access::Access;
use self::bucket::BucketStore;
use self::directory::DirectoryStore;
use self::host::HostStore;
pub use self::remote::https_config;
pub use self::ssh::set_second_login;
pub use self::{
    bucket_settings::BucketSettings,
    gate::{SSH_GATE_VARIABLE, gate_script},
    host::run_on_host,
    instance_role::{INSTANCE_ROLE_URL, INSTANCE_ROLE_VARIABLE},
    ssh::{SSH_CONFIG_VARIABLE, SSH_KEY_VARIABLE, SSH_KNOWN_HOSTS_VARIABLE},
    usable::remove_stale_marks,
};
use super::ArchiveError;

const S3_SCHEME: &str = "s3";
const SSH_SCHEME: &str = "ssh";
/// The accepted forms of a location, for error messages.
const LOCATION_FORMS: &str = "a directory, ssh://HOST/DIR or s3://BUCKET/PREFIX";
/// S3's limits on the length of a bucket's name.
const BUCKET_NAME_BYTES: std::ops::RangeInclusive<usize> = 3..=63;
/// Maximum length of a prefix. An S3 key has at most 1,024 bytes, and must also hold the names of the backup
/// and the file.
const PREFIX_MAX_BYTES: usize = 512;

/// The location of a set of backups or, after [`BackupLocation::join`], of one backup.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{}", self.shown().display())]
pub enum BackupLocation {
    Directory(PathBuf),
    /// A prefix of an S3 bucket. The prefix has no leading or trailing slash.
    Bucket {
        bucket: String,
        prefix: String,
    },
    /// A directory on another host, reached with the operator's own `ssh` configuration.
    Host {
        /// `[USER@]HOST[:PORT]`
        host: String,
        /// The absolute path on the host.
        path: PathBuf,
    },
}

impl BackupLocation {
    /// Parses a directory, `file:///DIR`, `ssh://[USER@]HOST[:PORT]/DIR`, `[USER@]HOST:/DIR` or
    /// `s3://BUCKET/PREFIX`.
    pub fn parse(word: &str) -> Result<BackupLocation, String> {
        match word.split_once("://") {
            None if word.is_empty() => Err(format!("a place for backups is {LOCATION_FORMS}")),
            None => Ok(parse_like_scp(word).unwrap_or_else(|| BackupLocation::Directory(word.into()))),
            Some(("file", path)) if path.starts_with('/') => {
                Ok(BackupLocation::Directory(PathBuf::from(path)))
            }
            Some((S3_SCHEME, rest)) => parse_bucket(rest),
            Some((SSH_SCHEME, rest)) => parse_host(rest),
            Some((scheme, _)) => {
                Err(format!("{scheme}:// is not a place for backups here; give {LOCATION_FORMS}"))
            }
        }
    }

    pub fn join(&self, name: &str) -> BackupLocation {
        match self {
            BackupLocation::Directory(path) => BackupLocation::Directory(path.join(name)),
            BackupLocation::Bucket { bucket, prefix } => {
                let prefix = if prefix.is_empty() { name.to_owned() } else { format!("{prefix}/{name}") };
                BackupLocation::Bucket { bucket: bucket.clone(), prefix }
            }
            BackupLocation::Host { host, path } => {
                BackupLocation::Host { host: host.clone(), path: path.join(name) }
            }
        }
    }

    /// Returns the location of another backup in the same parent location.
    pub fn beside(&self, name: &str) -> BackupLocation {
        match self {
            BackupLocation::Directory(path) => BackupLocation::Directory(path.with_file_name(name)),
            BackupLocation::Bucket { bucket, prefix } => {
                let parent = prefix.rsplit_once('/').map_or("", |(parent, _)| parent);
                BackupLocation::Bucket { bucket: bucket.clone(), prefix: parent.into() }.join(name)
            }
            BackupLocation::Host { host, path } => {
                BackupLocation::Host { host: host.clone(), path: path.with_file_name(name) }
            }
        }
    }

    /// Returns the location as errors and plans show it. [`BackupLocation::parse`] accepts this form.
    pub fn shown(&self) -> PathBuf {
        match self {
            BackupLocation::Directory(path) => path.clone(),
            BackupLocation::Bucket { bucket, prefix } => {
                let slash = if prefix.is_empty() { "" } else { "/" };
                PathBuf::from(format!("{S3_SCHEME}://{bucket}{slash}{prefix}"))
            }
            BackupLocation::Host { host, path } => {
                PathBuf::from(format!("{SSH_SCHEME}://{host}{}", path.display()))
            }
        }
    }

    /// Opens the location. For a bucket, this resolves the AWS settings and credentials.
    pub fn open(&self) -> Result<Box<dyn Store>, ArchiveError> {
        match self {
            BackupLocation::Directory(path) => Ok(Box::new(DirectoryStore::new(path))),
            BackupLocation::Bucket { bucket, prefix } => {
                let access = Access::of_environment().map_err(|reason| self.unusable(reason))?;
                let store = BucketStore::new(&access, bucket, prefix, &self.shown());
                Ok(Box::new(store.map_err(|reason| self.unusable(reason))?))
            }
            BackupLocation::Host { host, path } => Ok(Box::new(HostStore::new(host, path, &self.shown()))),
        }
    }

    fn unusable(&self, why: String) -> ArchiveError {
        ArchiveError::NoAccess { path: self.shown(), why }
    }
}

fn parse_host(rest: &str) -> Result<BackupLocation, String> {
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let is_of_host = |byte: u8| byte.is_ascii_alphanumeric() || b".-_@:[]%".contains(&byte);
    let name = host.rsplit('@').next().unwrap_or_default();
    if name.is_empty() || host.starts_with('-') || name.starts_with('-') || !host.bytes().all(is_of_host) {
        return Err(format!("'{host}' is not a host; write {SSH_SCHEME}://[USER@]HOST[:PORT]/DIR"));
    }
    let path = path.trim_end_matches('/');
    let is_valid =
        |part: &str| !part.is_empty() && part != "." && part != ".." && !part.contains(char::is_control);
    match path.strip_prefix('/') {
        Some(parts) if parts.split('/').all(is_valid) => {
            Ok(BackupLocation::Host { host: host.into(), path: path.into() })
        }
        _ => Err(format!("'{path}' is not a directory for backups; use an absolute path other than /")),
    }
}

fn parse_bucket(rest: &str) -> Result<BackupLocation, String> {
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_of_bucket =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'.');
    let ends = [bucket.bytes().next(), bucket.bytes().last()];
    let is_end = |end: &Option<u8>| end.is_some_and(|byte| byte.is_ascii_alphanumeric());
    if !BUCKET_NAME_BYTES.contains(&bucket.len())
        || !bucket.bytes().all(is_of_bucket)
        || !ends.iter().all(is_end)
    {
        return Err(format!(
            "'{bucket}' is not a bucket name: {} to {} lower case letters, digits, dots and dashes",
            BUCKET_NAME_BYTES.start(),
            BUCKET_NAME_BYTES.end()
        ));
    }
    let prefix = prefix.trim_end_matches('/');
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let is_valid = |part: &str| !part.is_empty() && part.bytes().all(is_inner) && part != "." && part != "..";
    if !prefix.is_empty() && (prefix.len() > PREFIX_MAX_BYTES || !prefix.split('/').all(is_valid)) {
        return Err(format!(
            "'{prefix}' is not a prefix for backups: parts of letters, digits, '.', '_' and '-' with a slash between them, \
             at most {PREFIX_MAX_BYTES} bytes"
        ));
    }
    Ok(BackupLocation::Bucket { bucket: bucket.into(), prefix: prefix.into() })
}

/// A file that is being written. It is complete and durable once `finish` has returned. In a bucket, it is
/// invisible until then.
pub trait NewFile: Write + Send {
    fn finish(self: Box<Self>) -> std::io::Result<()>;
}

/// A name in a listing.
pub struct Entry {
    name: String,
    bytes: Option<u64>,
    /// Whether a bucket lists the object in an archive class, such as Glacier.
    is_archived: bool,
}

/// An opened location, which gives access to its files.
pub trait Store: Send + Sync {
    /// Returns the file's path for error messages.
    fn path(&self, file: &str) -> PathBuf;
    /// Opens a file for reading. Returns `None` if it does not exist.
    fn read(&self, file: &str) -> Result<Option<Box<dyn Read + Send>>, ArchiveError>;
    /// Creates a file, replacing any existing file with that name.
    fn create(&self, file: &str) -> Result<Box<dyn NewFile>, ArchiveError>;
    /// Atomically writes a small file. After a crash, it has either the old or the new content.
    fn replace(&self, file: &str, bytes: &[u8]) -> Result<(), ArchiveError>;
    /// Lists all entries, including those that dkc did not write. Directory names end with a slash. The list
    /// is empty if the location does not exist.
    fn names(&self) -> Result<Vec<String>, ArchiveError>;
    /// Like [`Store::names`], with the size of each file if it is known.
    fn sizes(&self) -> Result<Vec<(String, Option<u64>)>, ArchiveError> {
        Ok(self.names()?.into_iter().map(|name| (name, None)).collect())
    }
    /// Like [`Store::names`], with all that the listing says. Sizes may be slow to get.
    fn entries(&self, wants_sizes: bool) -> Result<Vec<Entry>, ArchiveError> {
        let all = if wants_sizes {
            self.sizes()?
        } else {
            self.names()?.into_iter().map(|name| (name, None)).collect()
        };
        Ok(all.into_iter().map(|(name, bytes)| Entry { name, bytes, is_archived: false }).collect())
    }
    fn remove(&self, file: &str) -> Result<(), ArchiveError>;
    /// Makes the names of all files created so far durable.
    fn sync(&self) -> Result<(), ArchiveError>;
}

/// Reads a whole file, or returns `None` if it does not exist. A file larger than `max_bytes` is reported as
/// damaged.
pub fn read_small(store: &dyn Store, file: &str, max_bytes: u64) -> Result<Option<Vec<u8>>, ArchiveError> {
    let Some(from) = store.read(file)? else { return Ok(None) };
    let mut bytes = Vec::new();
    let path = store.path(file);
    from.take(max_bytes + 1).read_to_end(&mut bytes).map_err(ArchiveError::file("read", &path))?;
    if bytes.len() as u64 <= max_bytes {
        Ok(Some(bytes))
    } else {
        Err(ArchiveError::Damaged { path, why: "it is too large".into() })
    }
}

/// Returns the sorted names of a store's immediate subdirectories.
pub fn folders(store: &dyn Store) -> Result<Vec<String>, ArchiveError> {
    let names = store.names()?;
    let mut names: Vec<String> =
        names.iter().filter_map(|name| name.strip_suffix('/')).map(str::to_owned).collect();
    names.order();
    Ok(names)
}

fn join_path(path: &Path, file: &str) -> PathBuf {
    if file.is_empty() { path.to_owned() } else { path.join(file) }
}

/// Parses `[USER@]HOST:/DIR`. Earlier releases made a local directory of that name, which keeps its meaning.
fn parse_like_scp(word: &str) -> Option<BackupLocation> {
    let (host, path) = word.split_once(":/")?;
    let is_host = !host.contains('/') && ![S3_SCHEME, SSH_SCHEME, "file"].contains(&host);
    parse_host(&format!("{host}/{path}")).ok().filter(|_| is_host && !Path::new(word).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_locations_are_parsed_and_displayed() {
        let bucket = |bucket: &str, prefix: &str| BackupLocation::Bucket {
            bucket: bucket.into(),
            prefix: prefix.into(),
        };
        let host = |host: &str, path: &str| BackupLocation::Host { host: host.into(), path: path.into() };
        for (word, place, shown) in [
            ("b/c", BackupLocation::Directory("b/c".into()), "b/c"),
            ("file:///b", BackupLocation::Directory("/b".into()), "/b"),
            ("s3://backups", bucket("backups", ""), "s3://backups"),
            ("s3://my.backups/", bucket("my.backups", ""), "s3://my.backups"),
            ("s3://backups/dkc/c0/", bucket("backups", "dkc/c0"), "s3://backups/dkc/c0"),
            ("ssh://nas/srv/my backups/", host("nas", "/srv/my backups"), "ssh://nas/srv/my backups"),
            ("ann@nas:/b", host("ann@nas", "/b"), "ssh://ann@nas/b"),
            ("a/nas:/b", BackupLocation::Directory("a/nas:/b".into()), "a/nas:/b"),
            ("ssh://ann@[fd00::1]:2222/b", host("ann@[fd00::1]:2222", "/b"), "ssh://ann@[fd00::1]:2222/b"),
        ] {
            assert_eq!(BackupLocation::parse(word), Ok(place.clone()));
            assert_eq!(place.to_string(), shown);
            assert_eq!(BackupLocation::parse(shown), Ok(place));
        }
        assert_eq!(
            BackupLocation::parse("s3://backups").unwrap().join("one").to_string(),
            "s3://backups/one"
        );
        assert_eq!(
            BackupLocation::parse("s3://backups/a").unwrap().join("one").to_string(),
            "s3://backups/a/one"
        );
        for (word, sibling) in [
            ("/b/one", "/b/two"),
            ("s3://backups/one", "s3://backups/two"),
            ("s3://backups/a/one", "s3://backups/a/two"),
            ("ssh://nas/b/one", "ssh://nas/b/two"),
        ] {
            assert_eq!(BackupLocation::parse(word).unwrap().beside("two").to_string(), sibling);
        }
        for bad in [
            "",
            "file://b",
            "http://b",
            "s3://",
            "s3://b",
            "s3://Bucket",
            "s3://-ab",
            "s3://a_b/c",
            "s3://abc//d",
            "s3://abc/../d",
            "s3://abc/d?x",
            "s3://user@abc/d",
            "ssh://",
            "ssh://nas",
            "ssh://nas/",
            "ssh:///srv",
            "ssh://-oProxyCommand=x/srv",
            "ssh://ann@-x/srv",
            "ssh://nas;x/srv",
            "ssh://nas/srv/../etc",
            "ssh://nas/srv\n",
        ] {
            assert!(BackupLocation::parse(bad).is_err(), "{bad}");
        }
        assert!(BackupLocation::parse(&format!("s3://abc/{}", "a".repeat(513))).is_err());
    }
}
