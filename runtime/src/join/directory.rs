//! Creates a slave's directory from a token. The directory is built under a temporary name and then renamed,
//! so it appears atomically.
//!
//! ```text
//! DIR.joining/   0700, until the join is complete: the key, then everything else
//! DIR/           a node's directory as a deploy makes it, without the link to the program
//! ```

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use dkc_cluster::certificate::shown;
use dkc_cluster::config::{NodeConfig, paths};
use dkc_net::{Identity, NodeRole, Tls};
use dkc_node::directory_lock::DirectoryLock;
use dkc_platform::durable_file::{self, PRIVATE_MODE, PUBLIC_MODE};

use super::{JoinError, NewSlave, StagedKey, WantedPair, enrol_somewhere, read_token};
use crate::start::initialise;

const PRIVATE_DIR_MODE: u32 = 0o700;
const CONFIG_MODE: u32 = 0o640;
/// The name of the key file in the temporary directory.
const KEY_FILE: &str = "join.key";
const JOINING_SUFFIX: &str = ".joining";

/// Enrols this machine and creates the slave's directory. Returns false, without reading the token, if the
/// directory already contains a configuration.
pub(crate) async fn join_directory(
    directory: &Path,
    token: &Path,
    wanted: &WantedPair,
) -> Result<bool, JoinError> {
    if directory.join(paths::CONFIG).exists() {
        return Ok(false);
    }
    check_free(directory)?;
    let token = read_token(token)?;
    let staging = staging_path(directory);
    make_directory(&staging)?;
    // The directory may have existed already, with another mode.
    fs::set_permissions(&staging, Permissions::from_mode(PRIVATE_DIR_MODE))
        .map_err(JoinError::file("protect", &staging))?;
    let _lock = DirectoryLock::take(&staging.join(paths::DAEMON_LOCK))?;
    let key_path = staging.join(KEY_FILE);
    let key = StagedKey::at(&key_path)?;
    let enrolled = enrol_somewhere(&token, &key).await?;
    let slave = NewSlave::of(&token, &key, enrolled, wanted)?;
    write(&staging, &slave)?;
    remove(&key_path)?;
    rename_into_place(&staging, directory)?;
    Ok(true)
}

fn staging_path(directory: &Path) -> PathBuf {
    let mut name = directory.as_os_str().to_owned();
    name.push(JOINING_SUFFIX);
    name.into()
}

/// Fails unless `directory` is missing or empty.
fn check_free(directory: &Path) -> Result<(), JoinError> {
    match fs::read_dir(directory).map(|mut entries| entries.next().is_none()) {
        Ok(true) => Ok(()),
        Ok(false) => Err(JoinError::Occupied { path: directory.to_owned() }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(JoinError::file("read", directory)(error)),
    }
}

fn make_directory(path: &Path) -> Result<(), JoinError> {
    durable_file::create_private_directory(path).map_err(JoinError::file("make", path))
}

/// Writes all files of a node except the link to the executable. Fails if the certificate, key and
/// configuration do not match.
fn write(directory: &Path, slave: &NewSlave) -> Result<(), JoinError> {
    let config = &slave.config;
    for name in [paths::TLS_DIR, paths::RUN_DIR, paths::LOG_DIR] {
        make_directory(&directory.join(name))?;
    }
    let text = format!("# Written by dkcd slave --join.\n{}", config.to_yaml());
    let files: [(&str, &str, u32); 5] = [
        (paths::NODE_MARKER, &format!("{}\n", config.node_uuid), CONFIG_MODE),
        (paths::TLS_CERT, &slave.node_pem, PRIVATE_MODE),
        (paths::TLS_CERT_SHOWN, &shown(&slave.node_pem), PUBLIC_MODE),
        (paths::TLS_CA, &slave.anchors_pem, PUBLIC_MODE),
        (paths::CONFIG, &text, CONFIG_MODE),
    ];
    for (name, content, mode) in files {
        let path = directory.join(name);
        durable_file::replace(&path, content.as_bytes(), mode).map_err(JoinError::file("write", &path))?;
    }
    initialise(directory, config.node_uuid)?;
    Tls::load(directory, identity(config))?;
    Ok(())
}

fn identity(config: &NodeConfig) -> Identity {
    Identity { cluster: config.cluster_id, role: NodeRole::Slave, node: config.node_uuid }
}

fn remove(path: &Path) -> Result<(), JoinError> {
    fs::remove_file(path).map_err(JoinError::file("remove", path))
}

/// Renames the directory and syncs its parent, which makes the join durable.
fn rename_into_place(staging: &Path, directory: &Path) -> Result<(), JoinError> {
    fs::rename(staging, directory).map_err(JoinError::file("rename to", directory))?;
    durable_file::sync_directory_of(directory).map_err(JoinError::file("sync", directory))
}

#[cfg(test)]
mod tests {
    use dkc_cluster::config::Protocol;

    use super::*;

    fn join(directory: &Path, token: &Path) -> Result<bool, JoinError> {
        let wanted =
            WantedPair { listen: None, protocol: Protocol::Memcache, namespace: None, socket_group: None };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(join_directory(directory, token, &wanted))
    }

    #[test]
    fn an_existing_directory_needs_no_token_and_a_foreign_one_is_not_touched() {
        let folder = tempfile::tempdir().expect("a folder");
        let (directory, token) = (folder.path().join("slave"), folder.path().join("no such token"));
        let error = join(&directory, &token).expect_err("no token").to_string();
        assert!(error.contains("cannot read") && error.contains("no such token"), "{error}");
        fs::create_dir(&directory).expect("a folder");
        fs::write(directory.join("precious"), "x").expect("written");
        let error = join(&directory, &token).expect_err("occupied").to_string();
        assert!(error.contains("not empty"), "{error}");
        assert_eq!(fs::read(directory.join("precious")).expect("still there"), b"x");
        fs::write(directory.join(paths::CONFIG), "").expect("written");
        assert!(!join(&directory, &token).expect("joined before"));
    }

    #[test]
    fn an_invalid_token_is_refused_before_any_file_is_created() {
        let folder = tempfile::tempdir().expect("a folder");
        let (directory, token) = (folder.path().join("slave"), folder.path().join("token"));
        for (text, want) in
            [("hunter2", "not a token"), ("dkc-token-1.AAAA", "damaged or incomplete"), ("", "not a token")]
        {
            fs::write(&token, text).expect("written");
            let error = join(&directory, &token).expect_err("refused");
            assert!(error.to_string().contains(want) && !error.to_string().contains("hunter2"), "{error}");
            assert_eq!(error.exit_status(), dkc_platform::fatal::EXIT_CONFIG);
        }
        assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 1, "only the token");
    }
}
