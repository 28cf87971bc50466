//! Defines the typed facts about a cluster that dkc itself maintains, such as its backup node.
//!
//! A record is stored among the cluster's parameters. So it reaches the files of the servers, where `fetch`
//! finds it, and a change makes those files outdated like any other change.

use crate::wanted::model::Overrides;

/// A fact that is stored with a cluster. A cluster without it has the type's empty value.
pub(crate) trait Record {
    /// The name under which the inventory and `show config` list the record.
    const NAME: &str;

    fn read(own: &Overrides) -> Self;

    /// Replaces the record. An empty one is removed, because earlier releases cannot read its name.
    fn store(&self, own: &mut Overrides);
}
