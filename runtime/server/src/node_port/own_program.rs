//! Offers this server's executable for download to machines that have a join token but no dkc yet.
//!
//! The boot script that `userdata` generates names one executable by its digest. Cloud launch templates keep
//! that script after the cluster is upgraded, so the server also offers the earlier executables that its host
//! still keeps.
//!
//! *Invariant:* a download requires the id of a usable token and the executable's digest (for an earlier
//! executable, its first `DIRECTORY_DIGITS` digits). The id cannot be guessed, so a peer that was not given
//! it cannot make a server send megabytes.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dkc_cluster::config::paths;
use dkc_cluster::control::ProgramView;
use dkc_cluster::token::TokenId;
use dkc_net::Download;
use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;

use crate::state::meta_group::MetaGroup;

/// The path of the running executable. It stays valid after the file has been replaced on disk.
const OWN_PROGRAM: &str = "/proc/self/exe";
/// The host keeps each executable in a directory whose name is this many leading hex digits of its digest.
const DIRECTORY_DIGITS: usize = 16;
/// The buffer size for hashing the executable.
const READ_BYTES: usize = 256 * 1024;

pub struct OwnProgram {
    meta: Arc<MetaGroup>,
    /// The directory with the host's dkc executables, of the present release and of earlier releases.
    kept: PathBuf,
    /// The digest, size and architecture, computed on first use.
    view: OnceCell<ProgramView>,
}

impl OwnProgram {
    pub fn new(meta: Arc<MetaGroup>, node_directory: &Path) -> OwnProgram {
        OwnProgram { meta, kept: node_directory.join("..").join(paths::BIN_DIR), view: OnceCell::new() }
    }

    pub async fn view(&self) -> std::io::Result<ProgramView> {
        let reading = async {
            dkc_platform::task::spawn_blocking(read_view)
                .await
                .map_err(|_| std::io::Error::other("the node stops"))?
        };
        self.view.get_or_try_init(|| reading).await.cloned()
    }

    /// Returns the executable for a path of the form `/dkc/TOKEN/DIGEST`. Returns `None` unless `TOKEN` is
    /// the id of a usable token and `DIGEST` names the running executable or an earlier one on this host.
    pub async fn at(&self, path: &str) -> Option<Download> {
        let (token, digest) = path.strip_prefix("/dkc/")?.split_once('/')?;
        let token: TokenId = token.parse().ok()?;
        if !self.meta.state().is_token_alive(token, self.meta.agreed_now_ms()?) {
            return None;
        }
        let view =
            self.view().await.inspect_err(|error| tracing::warn!(%error, "cannot read own file")).ok()?;
        let file = if view.digest == digest {
            File::open(OWN_PROGRAM).ok()?
        } else {
            self.open_earlier_program(digest)?
        };
        tracing::info!(%token, "program fetched");
        Some(Download { bytes: file.metadata().ok()?.len(), file })
    }

    /// Opens an earlier executable that the host keeps. Only the start of `digest`, which names the
    /// directory, is compared here. The downloading script verifies the whole digest.
    fn open_earlier_program(&self, digest: &str) -> Option<File> {
        let is_digest =
            digest.len() == 2 * Sha256::output_size() && digest.bytes().all(|item| item.is_ascii_hexdigit());
        let name = digest.get(..DIRECTORY_DIGITS).filter(|_| is_digest)?;
        File::open(self.kept.join(name).join(paths::PROGRAM)).ok()
    }
}

fn read_view() -> std::io::Result<ProgramView> {
    let mut file = BufReader::with_capacity(READ_BYTES, File::open(OWN_PROGRAM)?);
    let mut hash = digest_io::IoWrapper(Sha256::new());
    let bytes = std::io::copy(&mut file, &mut hash)?;
    let architecture = std::env::consts::ARCH.to_owned();
    Ok(ProgramView { digest: hex::encode(hash.0.finalize()), bytes, architecture })
}
