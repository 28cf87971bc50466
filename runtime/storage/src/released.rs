//! Keeps the public items of earlier releases that live code no longer uses.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use dkc_base::ids::GroupId;
use dkc_kv::Feature;

use crate::catalog::{CatalogEntry, CatalogFile};
use crate::{StorageError, TabletStore};

/// A catalog in a format of release 0.3.0, for programs that were written against that release.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    pub groups: BTreeMap<GroupId, CatalogEntry>,
    /// The vote floors of the groups that this server has left.
    pub vote_floors: BTreeMap<GroupId, Bytes>,
    /// The last incarnation number that was allocated.
    pub incarnations: u64,
    /// The newest feature that a write has used.
    pub feature: Feature,
}

impl Catalog {
    fn file(&self) -> CatalogFile {
        let Catalog { groups, vote_floors, incarnations, feature } = self.clone();
        CatalogFile { groups, vote_floors, incarnations, capability: feature.capability() }
    }

    /// Returns the lowest format that can represent this state.
    pub fn format_version(&self) -> u32 {
        self.file().format_version()
    }

    /// Returns the text of the file.
    pub fn render(&self) -> String {
        self.file().render()
    }

    /// Parses a catalog of formats 2 to 11. `path` is only used in errors.
    pub fn parse(text: &str, path: &Path) -> Result<Catalog, StorageError> {
        let CatalogFile { groups, vote_floors, incarnations, capability } = CatalogFile::parse(text, path)?;
        let feature = capability.feature();
        if feature.capability() != capability {
            let found = capability.state_format().to_string();
            return Err(StorageError::Version { path: path.into(), found, known: feature.state_format() });
        }
        Ok(Catalog { groups, vote_floors, incarnations, feature })
    }
}

#[doc(hidden)]
impl TabletStore {
    #[deprecated = "use `note_capability`"]
    pub fn note_feature(&self, feature: Feature) -> Result<(), StorageError> {
        self.note_capability(feature.capability())
    }
}
