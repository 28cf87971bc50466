//! Locates a node's host and directory, for commands that do not need the full probe.

use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_base::text::join;
use dkc_inventory::model::{Inventory, NodeName, node_dir, this_machine};
use dkc_inventory::observed::Silence;

use crate::hosts::fleet::{Fleet, Host, HostError, Script};

const ROOT_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens a host of the inventory.
pub async fn open(fleet: &Fleet, inventory: &Inventory, address: &HostAddress) -> Result<Host, HostError> {
    let unknown = || HostError::Silent {
        host: address.clone(),
        kind: Silence::Other,
        message: "not in the inventory".into(),
    };
    let entry = inventory.host(address).ok_or_else(unknown)?;
    fleet.host(address, &entry).await
}

/// Opens a host and returns it with the root directory of its nodes.
pub(crate) async fn root_of(
    fleet: &Fleet,
    inventory: &Inventory,
    address: &HostAddress,
) -> Result<(Host, String), HostError> {
    let host = open(fleet, inventory, address).await?;
    if inventory.is_ring_view() {
        return Ok((host, String::new()));
    }
    if let Some(root) = super::playground::data_dir(inventory, address) {
        return Ok((host, root));
    }
    let text = concat!(include_str!("scripts/root.sh"), "printf '%s' \"$root\"\n");
    let deployed = deployed_names(inventory, address);
    let root = host.must(Script::new("the probe", text, &["-", &deployed], ROOT_TIMEOUT)).await?.text();
    Ok((host, root))
}

/// Lists the nodes that are deployed on a host, as `root.sh` expects them.
pub(super) fn deployed_names(inventory: &Inventory, address: &HostAddress) -> String {
    join(inventory.nodes_on(address).iter().filter(|node| inventory.deployed_of(node).is_some()), " ")
}

/// Opens a node's host and returns it with the node's directory.
pub(crate) async fn home_of(
    fleet: &Fleet,
    inventory: &Inventory,
    node: &NodeName,
) -> Result<(Host, String), HostError> {
    let address = inventory.host_of(node).unwrap_or_else(this_machine);
    let (host, root) = root_of(fleet, inventory, &address).await?;
    Ok((host, node_dir(&root, node)))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    #[test]
    fn a_directory_with_nodes_comes_before_a_writable_one() {
        let dir = tempfile::tempdir().unwrap();
        let [system, home] = ["dkc", ".local/share/dkc"].map(|path| dir.path().join(path));
        let script = include_str!("scripts/root.sh").replace("/var/lib", dir.path().to_str().unwrap());
        let found = |deployed: &str| {
            let arguments = ["-c", &format!("{script}printf %s \"$root\""), "dkc", "-", deployed];
            let output = Command::new("sh").args(arguments).env("HOME", dir.path()).output().unwrap();
            std::path::PathBuf::from(String::from_utf8(output.stdout).unwrap())
        };
        let install = |node: std::path::PathBuf| {
            std::fs::create_dir_all(&node).unwrap();
            std::fs::write(node.join(".dkc-node"), "").unwrap();
        };
        assert_eq!(found(""), system);
        install(home.join("c0-0"));
        std::fs::create_dir(&system).unwrap();
        assert_eq!(found(""), home);
        install(system.join("c1-0"));
        assert_eq!((found("c0-0"), found("c1-0")), (home, system));
    }
}
