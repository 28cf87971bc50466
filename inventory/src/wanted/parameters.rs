//! Resolves parameter values. A value set for the cluster wins over a value from its configuration group,
//! which wins over the default.
//!
//! *Invariant:* only this module resolves parameters. Node configurations, checks and `show config` all use
//! it.

use dkc_base::ids::{ClusterName, ConfigName};
use dkc_cluster::config::PARAMETERS;
use dkc_cluster::config::{Parameter, Parameters, Setting};

use crate::wanted::model::{Cluster, Inventory, NodeName, Overrides};

/// The source of a parameter's value.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Origin {
    /// The parameter is not set and has its default value.
    #[display("default")]
    Default,
    /// The named configuration group sets the value.
    #[display("config {_0}")]
    Config(ConfigName),
    /// The value is set for the named cluster alone.
    #[display("cluster {_0}")]
    Cluster(ClusterName),
}

/// A parameter with its effective value and the source of that value.
pub struct ResolvedParameter {
    /// The parameter's definition in the parameter table.
    pub parameter: &'static Parameter,
    /// The value that nodes receive.
    pub value: Setting,
    /// The source of the value.
    pub origin: Origin,
}

impl Inventory {
    /// Returns the parameters that the cluster or its group sets. The cluster's own values win.
    pub fn overrides_of(&self, cluster: &Cluster) -> Overrides {
        let group = cluster.config.as_ref().and_then(|name| self.configs.get(name));
        let mut all = group.cloned().unwrap_or_default();
        all.extend(cluster.parameters.clone());
        all
    }

    /// Returns the effective parameters of a cluster's nodes. The error names an unknown or invalid
    /// parameter.
    pub fn parameters_of(&self, cluster: &Cluster) -> Result<Parameters, String> {
        Parameters::with_overrides(&self.overrides_of(cluster))
    }

    /// Returns the parameters in a node's file. Only servers get `moved_namespaces`, and only servers
    /// and the backup node get the parameter that records the backup node.
    pub(crate) fn parameters_of_node(&self, node: &NodeName) -> Option<Parameters> {
        let mut overrides = self.overrides_of(self.clusters.get(node.cluster())?);
        if !node.is_server() {
            overrides.remove(Parameters::MOVED_NAMESPACES);
        }
        if !node.is_server() && self.as_backup_node(node).is_none() {
            overrides.remove(Parameters::BACKUP_NODE);
        }
        self.keep_own_plain_apps(node, &mut overrides);
        Parameters::with_overrides(&overrides).ok()
    }

    /// Returns the clusters that are attached to a configuration group.
    pub fn attached_to(&self, config: &ConfigName) -> Vec<&ClusterName> {
        let is_attached = |cluster: &Cluster| cluster.config.as_ref() == Some(config);
        self.clusters.iter().filter(|(_, cluster)| is_attached(cluster)).map(|(name, _)| name).collect()
    }

    /// Resolves every parameter for a cluster. The list is empty if the cluster is not registered.
    pub fn resolved_of_cluster(&self, name: &ClusterName) -> Vec<ResolvedParameter> {
        let Some(cluster) = self.clusters.get(name) else { return Vec::new() };
        let of_group = cluster.config.as_ref().and_then(|config| Some((config, self.configs.get(config)?)));
        let resolve = |parameter: &'static Parameter| {
            let by_cluster = cluster.parameters.get(parameter.name);
            let own = by_cluster.map(|value| (value.clone(), Origin::Cluster(name.clone())));
            own.or_else(|| of_group.and_then(|(config, set)| from_group(parameter, config, set)))
                .unwrap_or_else(|| (parameter.default_value(), Origin::Default))
        };
        resolve_all(resolve)
    }

    /// Resolves every parameter for a configuration group. The list is empty if the group is not registered.
    pub fn resolved_of_config(&self, name: &ConfigName) -> Vec<ResolvedParameter> {
        let Some(set) = self.configs.get(name) else { return Vec::new() };
        resolve_all(|parameter| {
            from_group(parameter, name, set).unwrap_or_else(|| (parameter.default_value(), Origin::Default))
        })
    }
}

fn from_group(parameter: &Parameter, name: &ConfigName, set: &Overrides) -> Option<(Setting, Origin)> {
    Some((set.get(parameter.name)?.clone(), Origin::Config(name.clone())))
}

fn resolve_all(resolve: impl Fn(&'static Parameter) -> (Setting, Origin)) -> Vec<ResolvedParameter> {
    let resolve_one = |parameter| {
        let (value, origin) = resolve(parameter);
        ResolvedParameter { parameter, value, origin }
    };
    PARAMETERS.iter().map(resolve_one).collect()
}
