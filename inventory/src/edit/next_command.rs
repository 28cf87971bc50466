//! Names the command that brings an edit of the inventory to the installed nodes.

use dkc_base::ids::{ClusterName, SlaveId};

use crate::wanted::model::{Inventory, Slave};

pub(super) struct NextCommand {
    subject: String,
    command: String,
}

impl NextCommand {
    /// Applies a change of parameters. Returns `None` if no server is installed.
    pub(crate) fn of_cluster(inventory: &Inventory, name: &ClusterName) -> Option<NextCommand> {
        let cluster = inventory.clusters.get(name)?;
        let is_installed = cluster.servers.iter().any(|server| server.deployed.is_some());
        let command = if cluster.founded { format!("apply config -c {name}") } else { "deploy".into() };
        is_installed.then(|| NextCommand { subject: format!("cluster {name}"), command })
    }

    /// Applies a change of pairs. Returns `None` if the slave is not installed.
    pub(crate) fn of_slave(slave: &Slave, id: SlaveId) -> Option<NextCommand> {
        slave
            .deployed
            .as_ref()
            .map(|_| NextCommand { subject: format!("slave {id}"), command: "deploy".into() })
    }

    pub(crate) fn note(&self) -> String {
        format!("{}: run {} to apply the change", self.subject, self.command)
    }
}

impl super::EditOutcome {
    /// Returns the commands that the edit's notes ask the operator to run.
    pub fn next_commands(&self) -> Vec<String> {
        let inventory = &self.inventory;
        let clusters = inventory.clusters.keys().filter_map(|name| NextCommand::of_cluster(inventory, name));
        let slaves = inventory.slaves.iter().filter_map(|(id, slave)| NextCommand::of_slave(slave, *id));
        clusters
            .chain(slaves)
            .filter(|next| self.lines.contains(&next.note()))
            .map(|next| next.command)
            .collect()
    }
}
