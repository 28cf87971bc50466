//! Remembers the clusters whose operator has chosen exactly the default number of tablets, so that their
//! first `deploy` keeps it. The inventory cannot record that, because earlier releases must read it.

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_inventory::sizing::has_default_tablets;

use super::{Store, files};
use crate::errors::CommandError;

const FILE: &str = "chosen-tablets";

impl Store {
    /// Records that the saved number of a cluster's tablets is a choice.
    pub(crate) fn note_chosen_tablets(&self, name: &ClusterName) -> Result<(), CommandError> {
        match self.load()?.clusters.get(name).filter(|it| !it.founded && has_default_tablets(it)) {
            Some(cluster) if !self.has_chosen_tablets(cluster.id)? => {
                files::append_line(&self.dir.join(FILE), &cluster.id.to_string())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn has_chosen_tablets(&self, cluster: ClusterId) -> Result<bool, CommandError> {
        Ok(files::read(&self.dir.join(FILE))?.is_some_and(|text| text.contains(&cluster.to_string())))
    }
}
