//! Checks and creates a directory for backups on the host of a backup node.
//!
//! *Invariant:* a directory gets a new owner only if it is empty, or if dkc has made it for this cluster's
//! name.

use std::io;
use std::path::{Component, Path};

use dkc_inventory::model::{Inventory, NodeName, this_machine};
use dkc_inventory::system_user::runs_as;

use crate::errors::{Advice, CommandError, codes, remedy};
use crate::execution::operation::host_error;
use crate::hosts::fleet::{Fleet, STEP_LIMIT, Script};
use crate::hosts::observe::{self, Scope};

/// The file that shows that the directory's disk is mounted.
const MARKER: &str = ".dkc-place";
const CHECK: &str = include_str!("scripts/check_directory.sh");
const CREATE: &str = crate::with_root!(concat!(
    include_str!("scripts/check_directory.sh"),
    "[ \"$1\" = - ] || {\n",
    include_str!("../../../../execution/operation/steps/scripts/make_user.sh"),
    "}\n",
    include_str!("scripts/make_directory.sh")
));

/// Returns the plan's line.
pub(super) async fn check(
    fleet: &Fleet,
    inventory: &Inventory,
    node: &NodeName,
    path: &Path,
) -> Result<String, CommandError> {
    let is_plain = !path.components().any(|part| part == Component::ParentDir)
        && !path.to_string_lossy().contains(|c: char| c.is_control() || c == '\\');
    if !(path.is_absolute() && is_plain) {
        return Err(CommandError::usage(format!("{path:?} is not a plain absolute path"))
            .cause("the directory is on the host of the backup node")
            .next(other_directory(node)));
    }
    let place = run(fleet, inventory, node, path, CHECK).await.map_err(CommandError::now_unchanged)?;
    Ok(format!("the backups go to {place}, which stays if the node or the cluster is destroyed"))
}

pub(super) async fn create(
    fleet: &Fleet,
    inventory: &Inventory,
    node: &NodeName,
    path: &Path,
) -> Result<(), CommandError> {
    run(fleet, inventory, node, path, CREATE).await.map(drop)
}

/// Returns the directory and its host, for messages.
async fn run(
    fleet: &Fleet,
    inventory: &Inventory,
    node: &NodeName,
    path: &Path,
    script: &str,
) -> Result<String, CommandError> {
    let address = inventory.host_of(node).unwrap_or_else(this_machine);
    let path = path.display().to_string();
    let place = format!("{path} on {address}");
    let failure = |cause: &str| {
        CommandError::new(&codes::BACKUP_FILE, format!("the backup node cannot use {place}")).cause(cause)
    };
    let host = observe::open(fleet, inventory, &address).await.map_err(host_error)?;
    let scope = Scope { wants_manager: true, ..Scope::of([address.clone()], STEP_LIMIT) };
    let observed = observe::observe(fleet, inventory, &scope).await;
    let facts = observed.facts(&address).ok_or_else(|| failure("the host does not answer").next("check"))?;
    let user = runs_as(inventory, facts, node);
    let arguments =
        [user.as_deref().unwrap_or("-"), path.as_str(), facts.root.as_str(), node.cluster().as_str()];
    let script = Script::new("prepare the place", script, &arguments, STEP_LIMIT);
    let output = host.run(script).await.map_err(host_error)?;
    if output.status != 0 {
        return Err(failure(String::from_utf8_lossy(&output.stderr).trim()).next(other_directory(node)));
    }
    Ok(place)
}

fn other_directory(node: &NodeName) -> Advice {
    remedy::set("--to", format!("/var/backups/dkc/{}", node.cluster()), "name another directory")
}

pub(super) fn check_mounted(path: &Path) -> io::Result<()> {
    let marker = path.join(MARKER);
    marker.metadata().map(drop).map_err(|error| {
        let text =
            format!("cannot find {}: {error}; mount its disk, or run backup enable again", marker.display());
        io::Error::new(error.kind(), text)
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_directory_must_be_mounted_and_outside_the_nodes_and_not_in_other_use() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        let at = |name: &str| top.join(name).display().to_string();
        for name in ["root", "used/photos", "empty/lost+found", "theirs", "ours/one"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        std::os::unix::fs::symlink(at("root"), at("link")).unwrap();
        fs::write(at("theirs/.dkc-shared"), "c1\n").unwrap();
        fs::write(at("ours/.dkc-shared"), "c0\n").unwrap();
        fs::write(at("fstab"), format!("#/dev/a {} ext4\n/dev/b {}/ ext4\n", at("new"), at("disk"))).unwrap();
        let script = CHECK.replace("/etc/fstab", &at("fstab"));
        for (user, name, refusal) in [
            ("dkc-c0", "new/c0", ""),
            ("dkc-c0", "empty", ""),
            ("dkc-c0", "ours/", ""),
            ("-", "used", ""),
            ("-", "root2", ""),
            ("dkc-c0", "used", "not empty"),
            ("dkc-c0", "theirs", "cluster c1"),
            ("-", "root/c0-slave1/backups", "directory of the nodes"),
            ("-", "link/backups", "directory of the nodes"),
            ("-", "disk/backups", "not mounted"),
            ("-", "fstab/backups", "not a directory"),
        ] {
            let output = Command::new("sh")
                .args(["-c", &script, "dkc", user, &at(name), &at("root"), "c0"])
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success() == refusal.is_empty() && text.contains(refusal),
                "{name}: {text}"
            );
        }
    }
}
