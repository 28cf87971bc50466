//! Puts the program on a host before a test deploys, so that `deploy` has nothing to upload. Sending and
//! checking the large debug build is most of the cost of a new cluster. Tests of `deploy`, `upgrade` and
//! `grow` still upload it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use dkc::fleet::program::Program;

use super::shared;

/// Leaves a host's data directory as the first two steps of a deploy do. A directory that dkc already manages
/// stays unchanged.
pub fn preinstall(root: &Path) {
    let marker = root.join(".dkc-root");
    if marker.exists() {
        return;
    }
    let (stripped, digest) = stripped();
    let directory = root.join("bin").join(digest);
    let directories = [root.to_owned(), root.join("bin"), root.join("receipts"), directory.clone()];
    for path in &directories {
        fs::create_dir_all(path).expect("a directory");
        fs::set_permissions(path, Permissions::from_mode(0o755)).expect("its mode");
    }
    fs::write(&marker, "managed by dkc\n").expect("the marker");
    let program = directory.join("dkc");
    // A link only works within one file system.
    if fs::hard_link(&stripped, &program).is_err() {
        fs::copy(&stripped, &program).expect("a copy of the program");
    }
    let owner = fs::metadata(root).expect("the data directory");
    for path in directories.iter().chain([&marker, &program]) {
        chown(path, Some(owner.uid()), Some(owner.gid())).expect("its owner");
    }
}

/// Returns the file and the short digest of the program as `deploy` sends it. The file is made once for each
/// build.
fn stripped() -> (PathBuf, String) {
    let _lock = shared::lock("program");
    let built = Path::new(env!("CARGO_BIN_EXE_dkc"));
    let (file, note) = (shared::path("program"), shared::path("program.digest"));
    let metadata = fs::metadata(built).expect("the program is built");
    let build = format!("{}.{} {} ", metadata.mtime(), metadata.mtime_nsec(), metadata.len());
    let recorded = fs::read_to_string(&note).unwrap_or_default();
    if let Some(digest) = recorded.strip_prefix(&build).filter(|_| file.exists()) {
        return (file, digest.to_owned());
    }
    let program = Program::read(built).expect("the program is read");
    // Nodes of an earlier run may still use the old file, so it is replaced and not overwritten.
    for old in [&note, &file] {
        let _ = fs::remove_file(old);
    }
    fs::write(&file, &program.bytes).expect("the stripped program is written");
    fs::set_permissions(&file, Permissions::from_mode(0o755)).expect("its mode");
    fs::write(note, build + program.short_digest()).expect("its digest is written");
    (file, program.short_digest().to_owned())
}
