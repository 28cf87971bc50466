//! Keeps the nodes of a playground inside its directory, whichever command has registered them.

use std::path::Path;

use dkc_base::ids::HostAddress;
use dkc_inventory::model::Inventory;

/// The file that marks a directory as a playground. The shell that uses the playground holds a lock on it.
pub(crate) const MARKER: &str = ".dkc-playground";

/// Returns the playground's own host and its directory, if this is the inventory of a playground.
pub(crate) fn find(inventory: &Inventory) -> Option<(&HostAddress, &Path)> {
    inventory.hosts.iter().filter(|(_, host)| host.local).find_map(|(address, host)| {
        let dir = Path::new(host.data_dir.as_ref()?).parent()?;
        dir.join(MARKER).is_file().then_some((address, dir))
    })
}

/// Returns the root directory of a host's nodes, or `None` if the host chooses it. In a playground, a local
/// host gets a directory there instead of the system's.
pub(crate) fn data_dir(inventory: &Inventory, address: &HostAddress) -> Option<String> {
    let host = inventory.host(address)?;
    if host.data_dir.is_some() || !host.local {
        return host.data_dir.clone();
    }
    let (_, dir) = find(inventory)?;
    Some(format!("{}/on-{}", dir.display(), address.as_str().replace(':', "-")))
}
