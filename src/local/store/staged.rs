//! Stores staged membership changes, in one file per cluster next to the inventory.
//!
//! *Invariant:* every addition increments the version, and discarding does not reset it. A version therefore
//! always denotes the same change.

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress};
use serde::{Deserialize, Serialize};

use super::{InventoryGuard, Store, files};
use crate::errors::{CommandError, codes};

const STAGED_DIR: &str = "staged";

/// A staged membership change: the servers to add (`come`) and the members to remove (`leave`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StagedChange {
    pub version: u64,
    #[serde(default)]
    pub come: Vec<NodeAddress>,
    #[serde(default)]
    pub leave: Vec<MemberNo>,
}

impl StagedChange {
    pub fn is_empty(&self) -> bool {
        self.come.is_empty() && self.leave.is_empty()
    }

    /// Describes the change in terms of `grow` and `shrink`.
    pub fn words(&self) -> String {
        let joining: Vec<String> = self.come.iter().map(|address| address.to_string()).collect();
        let leave: Vec<String> = self.leave.iter().map(|number| format!("No.{number}")).collect();
        match (joining.is_empty(), leave.is_empty()) {
            (false, true) => format!("grow by {}", joining.join(" ")),
            (true, false) => format!("shrink by {}", leave.join(" ")),
            _ => format!("grow by {}, shrink by {}", joining.join(" "), leave.join(" ")),
        }
    }
}

impl Store {
    fn staged_file(&self, cluster: &ClusterName) -> std::path::PathBuf {
        self.dir().join(STAGED_DIR).join(format!("{cluster}.yaml"))
    }

    pub fn staged(&self, cluster: &ClusterName) -> Result<Option<StagedChange>, CommandError> {
        let path = self.staged_file(cluster);
        let Some(text) = files::read(&path)? else { return Ok(None) };
        serde_yaml::from_str(&text).map(Some).map_err(|error| {
            CommandError::unchanged(&codes::INVENTORY_BROKEN, format!("{}: {error}", path.display()))
                .next(format!("plan discard -n {cluster}"))
        })
    }
}

impl InventoryGuard {
    /// Adds to the staged change and returns the result, which has a new version.
    pub fn stage(
        &self,
        cluster: &ClusterName,
        joining: &[NodeAddress],
        leave: &[MemberNo],
    ) -> Result<StagedChange, CommandError> {
        let present = self.store().staged(cluster)?;
        let mut staged = present.unwrap_or(StagedChange { version: 0, come: Vec::new(), leave: Vec::new() });
        staged.version += 1;
        staged
            .come
            .extend(joining.iter().filter(|new| !staged.come.contains(new)).cloned().collect::<Vec<_>>());
        staged
            .leave
            .extend(leave.iter().filter(|new| !staged.leave.contains(new)).copied().collect::<Vec<_>>());
        let path = self.store().staged_file(cluster);
        files::make_private_dir(&self.store().dir().join(STAGED_DIR))?;
        write(&path, &staged)?;
        Ok(staged)
    }

    /// Discards the staged change but keeps its version. Succeeds if nothing is staged.
    pub(crate) fn discard_staged(&self, cluster: &ClusterName) -> Result<(), CommandError> {
        let path = self.store().staged_file(cluster);
        let version = match self.store().staged(cluster) {
            Ok(None) => return Ok(()),
            Ok(Some(staged)) => staged.version,
            // Discarding must also work for an unreadable file.
            Err(_) => 0,
        };
        write(&path, &StagedChange { version, come: Vec::new(), leave: Vec::new() })
    }
}

fn write(path: &std::path::Path, staged: &StagedChange) -> Result<(), CommandError> {
    let text = serde_yaml::to_string(staged).map_err(|error| CommandError::bug(error.to_string()))?;
    files::replace(path, &text)
}
