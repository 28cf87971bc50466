//! Locates a node's host and directory, for commands that do not need the full probe.

use std::time::Duration;

use dkc_base::ids::HostAddress;
use dkc_inventory::model::{Inventory, NodeName, node_dir, this_machine};
use dkc_inventory::observed::Silence;

use crate::world::{Host, Script, World, WorldError};

const ROOT_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens a host of the inventory.
pub async fn open(world: &World, inventory: &Inventory, address: &HostAddress) -> Result<Host, WorldError> {
    let unknown = || WorldError::Silent {
        host: address.clone(),
        kind: Silence::Other,
        message: "not in the inventory".into(),
    };
    let entry = inventory.host(address).ok_or_else(unknown)?;
    world.host(address, &entry).await
}

/// Opens a host and returns it with the root directory of its nodes.
pub async fn root_of(
    world: &World,
    inventory: &Inventory,
    address: &HostAddress,
) -> Result<(Host, String), WorldError> {
    let host = open(world, inventory, address).await?;
    if let Some(root) = super::playground::data_dir(inventory, address) {
        return Ok((host, root));
    }
    let text = concat!(include_str!("scripts/root.sh"), "printf '%s' \"$root\"\n");
    let root = host.must(Script::new("the probe", text, &["-"], ROOT_TIMEOUT)).await?.text();
    Ok((host, root))
}

/// Opens a node's host and returns it with the node's directory.
pub async fn home_of(
    world: &World,
    inventory: &Inventory,
    node: &NodeName,
) -> Result<(Host, String), WorldError> {
    let address = inventory.host_of(node).unwrap_or_else(this_machine);
    let (host, root) = root_of(world, inventory, &address).await?;
    Ok((host, node_dir(&root, node)))
}
