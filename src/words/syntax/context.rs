//! Defines the context in which a line is read.

use dkc_base::ids::{ClusterName, Namespace};
use dkc_inventory::model::Inventory;

use crate::words::target::{Kind, Resolver};

/// Everything besides its words on which the meaning of a line depends.
#[derive(Debug, Clone, Default)]
pub(crate) struct Context {
    pub inventory: Inventory,
    /// The cluster that was chosen with `use`.
    pub cluster: Option<ClusterName>,
    /// The namespace that the prompt shows.
    pub namespace: Option<Namespace>,
    /// Whether a person reads the output on a terminal.
    pub is_terminal: bool,
    /// Whether a Redis transaction is open, so that `set` and `exec` belong to it.
    pub is_in_transaction: bool,
    /// Whether nobody reads a plan before it runs.
    pub is_script: bool,
    /// Whether `--yes` applies to all lines.
    pub is_confirmed: bool,
    /// Whether `--dry-run` applies to all lines.
    pub is_dry_run: bool,
    /// Whether a change needs its target and its full form.
    pub is_strict: bool,
    /// Whether the line is one that an error wants to offer. Its own errors then offer nothing.
    pub is_suggestion: bool,
}

impl Context {
    pub(crate) fn resolver(&self) -> Resolver<'_> {
        Resolver::new(&self.inventory, self.cluster.as_ref())
    }

    /// Returns the cluster that was chosen with `use`, or else the first registered one.
    pub(crate) fn likely_cluster(&self) -> Option<&ClusterName> {
        self.cluster.as_ref().or(self.inventory.clusters.keys().next())
    }

    /// Returns whether the word is the name of a registered configuration.
    pub(crate) fn is_config(&self, word: &str) -> bool {
        self.inventory.configs.keys().any(|name| name.as_str() == word)
    }

    /// Returns whether the word is a noun or a target, either of which may precede the verb.
    pub(crate) fn is_subject(&self, word: &str) -> bool {
        Kind::from_noun(word).is_some() || !self.resolver().meanings(word).is_empty()
    }
}
