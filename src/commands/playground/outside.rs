//! Finds the nodes that an operator has put outside a playground, with `--data-dir` or on another machine.
//!
//! *Invariant:* only nodes of the playground's own clusters end with it. Its inventory may also describe a
//! real cluster, for example after `fetch`.

use std::path::{Path, PathBuf};

use dkc_cluster::config::paths;
use dkc_inventory::model::{Inventory, NodeName, node_dir};

use crate::hosts::observe::playground::data_dir;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct OutsideNodes {
    /// The directories of the nodes on this machine that are stopped with the playground. Their files stay.
    pub to_stop: Vec<PathBuf>,
    /// Descriptions of the nodes that are left as they are.
    pub left: Vec<String>,
}

impl OutsideNodes {
    pub(crate) fn of(inventory: &Inventory, playground: &Path) -> OutsideNodes {
        let local_dir = |node: &NodeName| {
            let host =
                inventory.host_of(node).filter(|host| inventory.host(host).is_some_and(|host| host.local))?;
            Some(PathBuf::from(node_dir(&data_dir(inventory, &host)?, node)))
        };
        let is_inside = |node: &NodeName| local_dir(node).is_some_and(|dir| dir.starts_with(playground));
        let mut outside = OutsideNodes::default();
        for node in inventory.node_names().iter().filter(|node| !is_inside(node)) {
            let is_own = inventory.servers_of(node.cluster()).first().is_some_and(is_inside);
            match local_dir(node) {
                Some(dir) if !is_installed(inventory, node, &dir) => {}
                Some(dir) if is_own => outside.to_stop.push(dir),
                _ => outside.left.extend(inventory.host_of(node).map(|host| format!("{node} on {host}"))),
            }
        }
        outside
    }
}

/// Returns whether the directory holds this node, rather than nothing or another node of the same name.
fn is_installed(inventory: &Inventory, node: &NodeName, dir: &Path) -> bool {
    let marker = std::fs::read_to_string(dir.join(paths::NODE_MARKER)).unwrap_or_default();
    inventory.uuid_of(node).is_some_and(|uuid| marker.lines().next() == Some(&uuid.to_string()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dkc_base::ids::SlaveId;
    use dkc_inventory::edit::{self, RegisterSlave};
    use dkc_inventory::model::{Host, this_machine};

    use super::super::{build_inventory, cluster_name};
    use super::*;
    use crate::hosts::observe::playground::MARKER;

    #[test]
    fn a_local_node_lives_in_the_playground_unless_its_host_names_another_directory() {
        let (playground, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (playground, other) = (playground.path(), other.path());
        let mut inventory =
            build_inventory(&Inventory::empty(), &playground.join("data"), &[18020], &[]).unwrap();
        assert_eq!(data_dir(&inventory, &this_machine()), None);
        fs::write(playground.join(MARKER), "").unwrap();
        assert!(Path::new(&data_dir(&inventory, &this_machine()).unwrap()).starts_with(playground));

        let elsewhere = Some(other.display().to_string());
        for (name, local, data_dir) in
            [("near", true, None), ("beside", true, elsewhere), ("far", false, None)]
        {
            inventory.hosts.insert(name.parse().unwrap(), Host { local, data_dir, ..Host::with_defaults() });
            let slave = RegisterSlave { cluster: cluster_name(), id: None, host: name.parse().ok() };
            inventory = edit::register_slave(&inventory, &slave, &mut uuid::Uuid::new_v4).unwrap().inventory;
        }
        let (dir, left) = (other.join("c0-slave1"), vec!["c0-slave2 on far".to_owned()]);
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join(paths::NODE_MARKER), "another node\n").unwrap();
        assert!(OutsideNodes::of(&inventory, playground).to_stop.is_empty());
        fs::write(dir.join(paths::NODE_MARKER), format!("{}\n", inventory.slaves[&SlaveId(1)].node_uuid))
            .unwrap();
        assert_eq!(OutsideNodes::of(&inventory, playground), OutsideNodes { to_stop: vec![dir], left });
    }
}
