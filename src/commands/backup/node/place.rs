//! Gives a backup node access to its *place*, which is a bucket, a directory on its host, or another host.
//!
//! The admin machine calls [`prepare`] before it shows a plan, [`grant`] before the node starts, and
//! [`withdraw`] once the node no longer needs the access. The node calls [`environment`] before each job.

mod bucket;
mod directory;
mod host;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

use dkc_archive::BackupLocation;
use dkc_base::ids::ClusterId;
use dkc_cluster::backup_node::{STATE_DIR, Secrets, Settings};
use dkc_inventory::model::{Inventory, NodeName, this_machine};
use dkc_platform::durable_file;
use nix::sys::statvfs::{FsFlags, statvfs};
use parking_lot::Mutex;

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::hosts::fleet::Fleet;

const SECRET_MODE: u32 = 0o600;
/// The variable in the secrets with the proxy for a bucket, the webhook and the heartbeat.
pub(crate) const PROXY_VARIABLE: &str = "ALL_PROXY";

/// How the node is to get access to its place.
#[derive(Default)]
pub(crate) struct Access {
    /// Whether to take this shell's credentials, even if the place is the same.
    pub is_renewed: bool,
    /// The URL of the metadata service, if the node is to use its host's instance role.
    pub role_url: Option<String>,
}

fn parse(to: &str) -> Result<BackupLocation, CommandError> {
    BackupLocation::parse(to).map_err(CommandError::usage)
}

/// Pins the key of a registered host that is to be the place, because only then can a location use its login.
/// This saves the inventory, so it comes before the command's own edit. Plain ssh may work even if it fails.
pub(crate) async fn meet_host(session: &Session, to: &str) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    if let Some(address) = inventory.host_of_place(to)
        && inventory.hosts.get(&address).is_some_and(|host| host.host_key.is_empty())
        && crate::hosts::observe::open(&session.fleet, &inventory, &address).await.is_ok()
    {
        crate::execution::operation::pin_learned(session)?;
    }
    Ok(())
}

/// Checks the place, puts the node's credentials into `secrets`, and returns lines for the plan. It changes
/// no host.
pub(crate) async fn prepare(
    session: &Session,
    inventory: &Inventory,
    node: &NodeName,
    to: &str,
    access: &Access,
    secrets: &mut Secrets,
) -> Result<Vec<String>, CommandError> {
    let proxy = secrets.environment.remove_entry(PROXY_VARIABLE);
    let line = match parse(to)? {
        BackupLocation::Bucket { bucket, .. } => bucket::prepare(&bucket, access, secrets)?,
        _ if access.role_url.is_some() => return Err(CommandError::usage("--instance-role needs a bucket")),
        BackupLocation::Directory(path) => {
            (secrets.environment, secrets.files, secrets.prepared_for) =
                (BTreeMap::new(), BTreeMap::new(), None);
            Box::pin(directory::check(&session.fleet, inventory, node, &path)).await?
        }
        BackupLocation::Host { host, path } => {
            Box::pin(host::prepare(session, inventory, node, &host, &path, secrets)).await?
        }
    };
    secrets.environment.extend(proxy);
    Ok(vec![line])
}

/// Returns whether the node's SSH key is not limited to the backups.
pub(crate) fn has_outdated_key(to: &str, secrets: &Secrets) -> bool {
    matches!(parse(to), Ok(BackupLocation::Host { .. }))
        && !secrets.environment.contains_key(dkc_archive::store::SSH_GATE_VARIABLE)
}

/// Returns whether the place is a bucket for which this shell has other keys than the node.
pub(crate) fn has_other_keys(to: &str, secrets: &Secrets) -> bool {
    matches!(parse(to), Ok(BackupLocation::Bucket { bucket, .. }) if bucket::has_other_keys(&bucket, secrets))
}

/// Creates the node's directory for backups, or authorises its key. It is idempotent.
pub(crate) async fn grant(
    fleet: &Fleet,
    inventory: &Inventory,
    node: &NodeName,
    to: &str,
    secrets: &Secrets,
) -> Result<(), CommandError> {
    match parse(to)? {
        BackupLocation::Bucket { .. } => Ok(()),
        BackupLocation::Directory(path) => Box::pin(directory::create(fleet, inventory, node, &path)).await,
        BackupLocation::Host { host, .. } => host::authorise(&host, secrets).await,
    }
}

/// Removes the keys of the cluster's backup nodes from another host, except for the key in `kept`.
pub(crate) async fn withdraw(
    cluster: ClusterId,
    old_to: &str,
    kept: Option<&Secrets>,
) -> Result<(), CommandError> {
    match parse(old_to)? {
        BackupLocation::Host { host, .. } => host::withdraw(&host, cluster, kept).await,
        BackupLocation::Bucket { .. } | BackupLocation::Directory(_) => Ok(()),
    }
}

/// Returns the place as the admin machine reaches it.
pub(crate) fn for_admin(
    inventory: &Inventory,
    node: &NodeName,
    to: &str,
) -> Result<BackupLocation, CommandError> {
    on_host(inventory, &inventory.host_of(node).unwrap_or_else(this_machine), to)
}

/// Like [`for_admin`], for a node that is going to run on this host.
pub(crate) fn on_host(
    inventory: &Inventory,
    address: &dkc_base::ids::HostAddress,
    to: &str,
) -> Result<BackupLocation, CommandError> {
    Ok(match (parse(to)?, inventory.host(address)) {
        (BackupLocation::Directory(path), Some(host)) if !host.local => BackupLocation::Host {
            host: crate::execution::new_hosts::login_in_location(address, &host),
            path,
        },
        (place, _) => place,
    })
}

/// Writes the credentials that must be files below the node's directory `dir`, and returns the variables for
/// the node's commands. Fails while a directory for backups is not mounted.
pub(crate) fn environment(
    dir: &Path,
    settings: &Settings,
    secrets: &Secrets,
) -> io::Result<BTreeMap<String, String>> {
    // Jobs that start together would use the same temporary names.
    static WRITER: Mutex<()> = Mutex::new(());
    let _writing = WRITER.lock();
    if let Ok(BackupLocation::Directory(path)) = BackupLocation::parse(&settings.to) {
        directory::check_mounted(&path)?;
    }
    let files = std::path::absolute(dir)?.join(STATE_DIR).join("place");
    durable_file::create_private_directory(&files)?;
    for entry in fs::read_dir(&files)? {
        let entry = entry?;
        if !secrets.files.contains_key(&*entry.file_name().to_string_lossy()) {
            fs::remove_file(entry.path())?;
        }
    }
    let mut variables = secrets.environment.clone();
    // A node on the admin machine may have inherited other keys. An empty variable counts as unset.
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"] {
        variables.entry(name.to_owned()).or_default();
    }
    for (name, text) in &secrets.files {
        let path = files.join(name);
        // A full disk must not stop the backups to another place.
        if !fs::read(&path).is_ok_and(|present| dkc_base::saved_text::decode_lossy(&present) == *text) {
            durable_file::replace(&path, text.as_bytes(), SECRET_MODE)?;
        }
        variables.insert(name.clone(), path.display().to_string());
    }
    variables.extend(scratch_directory(dir)?.map(|path| ("TMPDIR".to_owned(), path)));
    Ok(variables)
}

/// Returns a directory for the scratch store of a backup test, if the host forbids programs in `/var/tmp`.
fn scratch_directory(dir: &Path) -> io::Result<Option<String>> {
    let is_usable = statvfs("/var/tmp").is_ok_and(|disk| !disk.flags().contains(FsFlags::ST_NOEXEC));
    if is_usable || std::env::var_os("TMPDIR").is_some() {
        return Ok(None);
    }
    // The name is short, because the path of the store's control socket is limited.
    let path = std::path::absolute(dir)?.join("data/tmp");
    durable_file::create_private_directory(&path)?;
    // The sandbox refuses a `chmod` that keeps an inherited setgid bit.
    fs::set_permissions(&path, fs::Permissions::from_mode(0o700))?;
    Ok(Some(path.display().to_string()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn a_node_keeps_only_its_present_credentials_and_waits_for_its_disk() {
        let dir = tempfile::tempdir().unwrap();
        let text = "{to: 's3://backups', encrypt_to: [], every_s: 60, keep_daily: 1, keep_weekly: 1, is_continuous: true}";
        let mut settings: Settings = serde_yaml::from_str(text).unwrap();
        let mut secrets = Secrets::default();
        secrets.environment.insert("AWS_REGION".into(), "eu-x".into());
        secrets.files.insert("AWS_CA_BUNDLE".into(), "text".into());
        let variables = environment(dir.path(), &settings, &secrets).unwrap();
        let file = Path::new(&variables["AWS_CA_BUNDLE"]);
        assert_eq!(variables["AWS_REGION"], "eu-x");
        assert_eq!(fs::read_to_string(file).unwrap(), "text");
        assert_eq!(file.metadata().unwrap().mode() & 0o777, SECRET_MODE);

        settings.to = dir.path().display().to_string();
        let error = environment(dir.path(), &settings, &Secrets::default()).unwrap_err();
        assert!(error.to_string().contains("mount its disk"), "{error}");
        fs::write(dir.path().join(".dkc-place"), "").unwrap();
        assert!(
            !environment(dir.path(), &settings, &Secrets::default()).unwrap().contains_key("AWS_CA_BUNDLE")
        );
        assert!(!file.exists());
    }
}
