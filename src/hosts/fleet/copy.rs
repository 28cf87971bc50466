//! Copies files between this machine and a host, for `push` and `pull`. Files of any size are streamed in
//! pieces, so memory use is bounded.
//!
//! *Invariant:* a copy gets its final name only after it is complete, synced and matches the digest of the
//! source.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dkc_platform::with_digest;
use sha2::{Digest as _, Sha256};

use super::{Host, HostError, Input, OnBytes, STEP_LIMIT, Script};

/// Number of bytes to read from a host at a time.
const PIECE_BYTES: u64 = 4 * 1024 * 1024;
/// The slowest supported transfer rate. The timeout of a transfer is derived from it.
const SLOWEST_BYTES_PER_S: u64 = 25_000;
/// Timeout for hashing a file on a host. An hour is enough for half a terabyte.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(3600);
const MODE_BITS: u32 = 0o777;

const PUSH: &str = with_digest!(include_str!("scripts/push.sh"));
const STAT: &str = with_digest!(include_str!("scripts/file_info.sh"));

/// A script that prints one piece of a file. Arguments: $1 file, $2 index of the piece, $3 piece size in
/// bytes.
const PIECE: &str = r#"exec dd if="$1" bs="$3" skip="$2" count=1 2>/dev/null"#;

/// A file on this machine to push to hosts, with the size and digest that it had when it was first read.
#[derive(Debug, Clone)]
pub struct LocalFile {
    pub path: PathBuf,
    name: String,
    pub bytes: u64,
    mode: u32,
    digest: String,
}

impl LocalFile {
    /// Reads the whole file to compute its size and digest.
    pub fn read(path: &Path) -> std::io::Result<LocalFile> {
        let mut file = File::open(path)?;
        let found = file.metadata()?;
        let name = path.file_name().and_then(|name| name.to_str());
        if !found.is_file() {
            return Err(std::io::Error::other(
                "it is not a file; put a directory into an archive first: tar",
            ));
        }
        let mut digest = digest_io::IoWrapper(Sha256::new());
        let bytes = std::io::copy(&mut file, &mut digest)?;
        Ok(LocalFile {
            path: path.to_owned(),
            name: name.ok_or_else(|| std::io::Error::other("its name is not text"))?.to_owned(),
            bytes,
            mode: found.mode() & MODE_BITS,
            digest: hex::encode(digest.0.finalize()),
        })
    }
}

fn transfer_timeout(bytes: u64) -> Duration {
    STEP_LIMIT + Duration::from_secs(bytes / SLOWEST_BYTES_PER_S)
}

impl Host {
    /// Copies a file to a path on the host, or into a directory there. Returns the path.
    pub async fn push(&self, file: &LocalFile, to: &str, on_bytes: OnBytes<'_>) -> Result<String, HostError> {
        let input = Input::File { path: &file.path, bytes: file.bytes, on_bytes };
        self.push_or_stat(file, to, "push", input).await
    }

    /// Returns the path that `push` would write, after the same checks of the destination. It copies nothing.
    pub(crate) async fn push_place(&self, file: &LocalFile, to: &str) -> Result<String, HostError> {
        self.push_or_stat(file, to, "look", Input::Nothing).await
    }

    async fn push_or_stat(
        &self,
        file: &LocalFile,
        to: &str,
        push_mode: &str,
        input: Input<'_>,
    ) -> Result<String, HostError> {
        let mode = format!("{:o}", file.mode);
        let arguments = [to, file.name.as_str(), &mode, &file.digest, push_mode];
        let limit = transfer_timeout(file.bytes);
        let script = Script { what: "push", text: PUSH, arguments: &arguments, input, limit };
        Ok(self.must(script).await?.text())
    }

    /// Copies a file from the host into a directory on this machine, which is created if necessary. Returns
    /// the copy's path and size.
    pub async fn pull(
        &self,
        file: &str,
        into: &Path,
        on_bytes: OnBytes<'_>,
    ) -> Result<(PathBuf, u64), HostError> {
        let remote = self.stat(file).await?;
        let name = Path::new(file).file_name().unwrap_or_default();
        let path = into.join(name);
        let local_error = |what: &str| {
            let what = format!("{what} {}", path.display());
            move |source| HostError::Here { what, source }
        };
        DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(into)
            .map_err(local_error("make the directory of"))?;
        let mut part =
            PartialDownload::new(into, &self.address().to_string()).map_err(local_error("write"))?;
        let mut digest = Sha256::new();
        let mut received = 0;
        while received < remote.bytes {
            let piece = self.piece(file, received / PIECE_BYTES).await?;
            let wanted = piece
                .get(..(remote.bytes - received).min(PIECE_BYTES) as usize)
                .ok_or_else(|| self.changed_error(file))?;
            digest.update(wanted);
            part.file.write_all(wanted).map_err(local_error("write"))?;
            received += wanted.len() as u64;
            on_bytes(received as usize, remote.bytes as usize);
        }
        if hex::encode(digest.finalize()) != remote.digest {
            return Err(self.changed_error(file));
        }
        part.move_into_place(&path, remote.mode).map_err(local_error("write"))?;
        Ok((path, remote.bytes))
    }

    /// Returns the size of the file that `pull` would copy.
    pub(crate) async fn pull_bytes(&self, file: &str) -> Result<u64, HostError> {
        Ok(self.stat(file).await?.bytes)
    }

    async fn stat(&self, file: &str) -> Result<RemoteFileInfo, HostError> {
        let output = self.must(Script::new("pull", STAT, &[file], DIGEST_TIMEOUT)).await?.text();
        let fields: Vec<&str> = output.split_whitespace().collect();
        let parsed = || {
            let [bytes, mode, digest] = fields.as_slice() else { return None };
            let mode = u32::from_str_radix(mode, 8).ok()? & MODE_BITS;
            Some(RemoteFileInfo { bytes: bytes.parse().ok()?, mode, digest: (*digest).to_owned() })
        };
        parsed().ok_or_else(|| self.script_error("pull", 0, b"invalid reply"))
    }

    async fn piece(&self, file: &str, number: u64) -> Result<Vec<u8>, HostError> {
        let (number, bytes) = (number.to_string(), PIECE_BYTES.to_string());
        let arguments = [file, &number, &bytes];
        Ok(self.must(Script::new("pull", PIECE, &arguments, transfer_timeout(PIECE_BYTES))).await?.stdout)
    }

    fn changed_error(&self, file: &str) -> HostError {
        self.script_error("pull", 0, format!("{file} changed while it was read").as_bytes())
    }
}

struct RemoteFileInfo {
    bytes: u64,
    mode: u32,
    digest: String,
}

/// A partly downloaded file. Dropping it removes the file, unless `move_into_place` has renamed it.
struct PartialDownload {
    path: PathBuf,
    file: File,
    is_settled: bool,
}

impl PartialDownload {
    fn new(dir: &Path, label: &str) -> std::io::Result<PartialDownload> {
        let path = dir.join(format!(".dkc-pull-{label}-{}", std::process::id()));
        let _ = std::fs::remove_file(&path);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        Ok(PartialDownload { path, file, is_settled: false })
    }

    fn move_into_place(&mut self, to: &Path, mode: u32) -> std::io::Result<()> {
        self.file.set_permissions(Permissions::from_mode(mode))?;
        self.file.sync_all()?;
        std::fs::rename(&self.path, to)?;
        self.is_settled = true;
        dkc_platform::durable_file::sync_directory_of(to)
    }
}

impl Drop for PartialDownload {
    fn drop(&mut self) {
        if !self.is_settled {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::hosts::fleet::local::LocalHost;

    fn host() -> Host {
        Host::Local(Arc::new(LocalHost::new("127.0.0.1".parse().unwrap())))
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> =
            std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Writes a file whose size is not a multiple of the piece size, and whose pieces all differ.
    fn large(path: &Path) -> Vec<u8> {
        let bytes: Vec<u8> = (0..PIECE_BYTES as u32 * 2 + 77).map(|n| (n ^ (n >> 9)) as u8).collect();
        std::fs::write(path, &bytes).unwrap();
        std::fs::set_permissions(path, Permissions::from_mode(0o750)).unwrap();
        bytes
    }

    #[tokio::test]
    async fn a_pushed_file_is_pulled_back_unchanged_with_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let (remote, local) = (dir.path().join("far"), dir.path().join("near"));
        std::fs::create_dir(&remote).unwrap();
        let bytes = large(&dir.path().join("data.bin"));
        let file = LocalFile::read(&dir.path().join("data.bin")).unwrap();
        let sent = AtomicUsize::new(0);
        let count = |now: usize, all: usize| {
            assert_eq!(all, bytes.len());
            assert!(now > sent.swap(now, Ordering::Relaxed));
        };
        let place = remote.join("data.bin").display().to_string();
        for to in [remote.display().to_string(), place.clone()] {
            sent.store(0, Ordering::Relaxed);
            assert_eq!(host().push_place(&file, &to).await.unwrap(), place);
            assert_eq!(host().push(&file, &to, &count).await.unwrap(), place);
            assert_eq!(sent.load(Ordering::Relaxed), bytes.len());
        }
        sent.store(0, Ordering::Relaxed);
        let (path, size) = host().pull(&place, &local, &count).await.unwrap();
        assert_eq!((path.clone(), size), (local.join("data.bin"), bytes.len() as u64));
        assert!(std::fs::read(&path).unwrap() == bytes);
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o750);
        assert_eq!((names(&remote), names(&local)), (vec!["data.bin".into()], vec!["data.bin".into()]));
    }

    #[tokio::test]
    async fn a_refused_copy_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        std::fs::write(path("file"), "new").unwrap();
        std::fs::write(path("there"), "old").unwrap();
        std::fs::create_dir_all(path("folder/file")).unwrap();
        let file = LocalFile::read(Path::new(&path("file"))).unwrap();
        let refused = async |to: &str, want: &str| {
            let error = host().push(&file, to, &|_, _| {}).await.unwrap_err().to_string();
            assert!(error.contains(want), "{error}");
        };
        refused(&path("folder"), "is a directory").await;
        refused(&path("missing/file"), "there is no directory").await;
        refused(&path("missing/"), "there is no directory").await;
        // Change the file after it has been read.
        std::fs::write(path("file"), "other").unwrap();
        refused(&path("there"), "digest mismatch").await;
        assert_eq!(std::fs::read_to_string(path("there")).unwrap(), "old");
        let pull = async |file: &str, want: &str| {
            let into = dir.path().join("into");
            let error = host().pull(file, &into, &|_, _| {}).await.unwrap_err().to_string();
            assert!(error.contains(want) && !into.exists(), "{error}");
        };
        pull(&path("missing"), "there is no").await;
        pull(&path("folder"), "is not a file").await;
        assert!(LocalFile::read(&dir.path().join("folder")).is_err());
        assert_eq!(names(dir.path()), ["file", "folder", "there"]);
    }
}
