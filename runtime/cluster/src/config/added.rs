//! Holds the values of the parameters that were added after 0.3.0, which [`Parameters`] has no fields for.
//!
//! Operators set them like all others, and `node.yaml` has them in the same section. [`NodeFile`] is the
//! whole content of that file.
//!
//! *Invariant:* an added parameter is written only while it differs from its default, because an earlier
//! release refuses a file with an unknown parameter.

use std::collections::BTreeMap;
use std::ops::Deref;

use dkc_base::ordering::Gather;
use dkc_kv::{VALUE_MAX_BYTES_DEFAULT, VALUE_MAX_BYTES_LIMIT};
use serde_yaml::Value;

use super::change::ConfigChange;
use super::hold::FormatHold;
use super::parameters::{ADDED_PARAMETERS, AddedValues, Parameter, Parameters};
use super::parse::BadConfig;
use super::setting::Setting;
use super::{NodeConfig, Pair, Protocol};

/// The added parameters, all with valid values. It dereferences to their typed [`AddedValues`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddedParameters {
    /// The values that differ from their defaults.
    changed: BTreeMap<&'static str, Setting>,
    values: AddedValues,
}

impl Default for AddedParameters {
    fn default() -> AddedParameters {
        AddedParameters::pick(|_| None)
    }
}

impl Deref for AddedParameters {
    type Target = AddedValues;

    fn deref(&self) -> &AddedValues {
        &self.values
    }
}

impl AddedParameters {
    /// The name of the parameter that limits the values of memcached pairs.
    pub const MEMCACHED_VALUE_MAX: &'static str = "memcached_value_max_bytes";
    /// The name of the parameter that records the backup node.
    pub const BACKUP_NODE: &'static str = "backup_node";
    /// The name of the parameter that records the namespaces that have changed their layout.
    pub const MOVED_NAMESPACES: &'static str = "moved_namespaces";
    /// The name of the parameter that lists the applications with a password but without TLS.
    pub const APPS_WITHOUT_TLS: &'static str = "apps_without_tls";
    /// The name of the parameter that lists the namespaces whose pipelines are ordered by slot.
    pub const PIPELINES_BY_SLOT: &'static str = "pipelines_by_slot";
    /// The name of the parameter for a server's threads.
    pub const WORKER_THREADS: &'static str = "worker_threads";
    /// The name of the parameter for a slave's threads.
    pub const SLAVE_WORKER_THREADS: &'static str = "slave_worker_threads";

    /// Picks the added parameters from `overrides`. [`Parameters::with_overrides`] reports invalid values.
    pub fn in_overrides(overrides: &BTreeMap<String, Setting>) -> AddedParameters {
        AddedParameters::pick(|name| overrides.get(name).cloned())
    }

    /// Picks the added parameters from the text of `node.yaml`. [`NodeConfig::parse`] reports invalid files.
    pub fn in_file(text: &str) -> AddedParameters {
        AddedParameters::in_yaml(text, Some("parameters"))
    }

    /// Picks the added parameters from the parameters that a joining slave has received.
    pub fn in_enrolment(text: &str) -> AddedParameters {
        AddedParameters::in_yaml(text, None)
    }

    /// Picks them from the section with this key, or from the top level.
    fn in_yaml(text: &str, key: Option<&str>) -> AddedParameters {
        // The shell reads the files of up to a thousand nodes, and few files have an added parameter.
        if !ADDED_PARAMETERS.iter().any(|row| text.contains(row.name)) {
            return AddedParameters::default();
        }
        let content: Value = serde_yaml::from_str(text).unwrap_or_default();
        let section = key.map_or(&content, |key| &content[key]);
        AddedParameters::pick(|name| serde_yaml::from_value(section.get(name)?.clone()).ok())
    }

    fn pick(find: impl Fn(&str) -> Option<Setting>) -> AddedParameters {
        let picked = ADDED_PARAMETERS.iter().filter_map(|row| {
            let value = row.normalized(find(row.name)?);
            (row.check(&value).is_ok() && value != row.default_value()).then_some((row.name, value))
        });
        let changed = picked.gather();
        AddedParameters { values: AddedValues::with(&changed), changed }
    }

    /// Returns the names and values of the parameters that differ from their defaults.
    pub fn overrides(&self) -> impl Iterator<Item = (String, Setting)> {
        self.changed.iter().map(|(name, value)| ((*name).to_owned(), value.clone()))
    }

    /// Returns the lines to append to [`Parameters::for_joining_slave`]. They have only what a slave uses,
    /// because the `join` of an earlier release refuses an added parameter.
    pub fn for_joining_slave(&self) -> String {
        let name = AddedParameters::MEMCACHED_VALUE_MAX;
        self.changed.get(name).map(|value| format!("{name}: {value}\n")).unwrap_or_default()
    }

    /// Adds the parameters to the content of a `node.yaml`.
    pub fn add_to(&self, file: &mut Value) {
        let Some(Value::Mapping(parameters)) = file.get_mut("parameters") else { return };
        for (name, value) in self.overrides() {
            let value = match value {
                Setting::Number(number) => Value::from(number),
                Setting::Text(text) => Value::from(text),
            };
            parameters.insert(name.into(), value);
        }
    }

    /// Returns the disk formats that `hold_formats` holds, unless it is `off`.
    pub fn format_hold(&self) -> Option<FormatHold> {
        FormatHold::named(&self.hold_formats)
    }

    /// Returns whether a pair with a password accepts connections without TLS too.
    pub fn allows_no_tls(&self, pair: &Pair) -> bool {
        let listed =
            self.changed.contains_key(AddedParameters::APPS_WITHOUT_TLS).then_some(&self.apps_without_tls);
        listed.zip(pair.app_on_loopback()).is_some_and(|(all, own)| all.split(',').any(|it| it.trim() == own))
    }

    /// Returns whether a pair keeps a pipeline's order only within each slot. The list may name either layout
    /// of the namespace.
    pub fn orders_by_slot(&self, pair: &Pair) -> bool {
        pair.protocol == Protocol::Redis
            && self.changed.contains_key(AddedParameters::PIPELINES_BY_SLOT)
            && Self::names_in(&self.pipelines_by_slot).any(|name| Self::is_namespace_of(name, pair))
    }

    /// Returns the names in a value of `pipelines_by_slot`.
    pub fn names_in(list: &str) -> impl Iterator<Item = &str> {
        list.split([',', ' ', ';']).filter(|name| !name.is_empty())
    }

    /// Returns whether this name is the pair's namespace, in either layout.
    pub fn is_namespace_of(name: &str, pair: &Pair) -> bool {
        let bare = |name: &str| name.replace(['{', '}'], "");
        bare(name) == bare(pair.namespace.as_str())
    }

    /// Returns the number of a server's worker threads, if it is set.
    pub fn worker_threads(&self) -> Option<usize> {
        (self.worker_threads > 0).then_some(self.worker_threads as usize)
    }

    /// Returns the number of a slave's worker threads, if it is set.
    pub fn slave_worker_threads(&self) -> Option<usize> {
        (self.slave_worker_threads > 0).then_some(self.slave_worker_threads as usize)
    }

    /// Returns the size of the largest value that memcached pairs accept.
    pub fn memcached_value_max_bytes(&self, parameters: &Parameters) -> usize {
        let of_cluster = parameters.value_max_bytes as usize;
        match self.memcached_value_max_bytes {
            bytes @ 1.. => of_cluster.min(bytes as usize),
            _ if of_cluster == VALUE_MAX_BYTES_LIMIT => VALUE_MAX_BYTES_DEFAULT,
            _ => of_cluster,
        }
    }
}

/// The whole content of `node.yaml`. Code that writes or compares files needs this type, because a
/// [`NodeConfig`] lacks the added parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFile {
    /// The settings that 0.3.0 has.
    pub config: NodeConfig,
    /// The parameters of later releases.
    pub added: AddedParameters,
}

impl Deref for NodeFile {
    type Target = NodeConfig;

    fn deref(&self) -> &NodeConfig {
        &self.config
    }
}

/// Gives all added parameters their defaults.
impl From<NodeConfig> for NodeFile {
    fn from(config: NodeConfig) -> NodeFile {
        NodeFile { config, added: AddedParameters::default() }
    }
}

impl NodeFile {
    /// Parses and validates the text of a file. `file_name` is used only in errors.
    pub fn parse(text: &str, file_name: &str) -> Result<NodeFile, BadConfig> {
        Ok(NodeFile { config: NodeConfig::parse(text, file_name)?, added: AddedParameters::in_file(text) })
    }

    /// Returns the content as a YAML value.
    pub fn to_value(&self) -> Value {
        let mut file = serde_yaml::to_value(&self.config).expect("a configuration is plain data");
        self.added.add_to(&mut file);
        file
    }

    /// Renders the content as YAML. Parsing the result gives the same content.
    pub fn to_yaml(&self) -> String {
        serde_yaml::to_string(&self.to_value()).expect("a configuration is numbers and words")
    }

    /// Returns the value of any parameter.
    pub fn value_of(&self, parameter: &Parameter) -> Setting {
        let added = self.added.changed.get(parameter.name).cloned();
        added.unwrap_or_else(|| parameter.value_in(&self.config.parameters))
    }

    /// Returns the settings that change when a node that runs with `self` is given `wanted`.
    pub fn change_to(&self, wanted: &NodeFile) -> ConfigChange {
        let mut change = self.config.change_to(&wanted.config);
        for parameter in ADDED_PARAMETERS.iter().filter(|row| self.value_of(row) != wanted.value_of(row)) {
            change.add(parameter, &self.config.role);
        }
        change
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "\
version: 1
cluster: c0
cluster_id: 11111111-1111-4111-8111-111111111111
node_uuid: 33333333-3333-4333-8333-333333333331
role:
  slave:
    id: 0
    pairs: []
servers:
- {number: 1, node_id: 1, node_uuid: 22222222-2222-4222-8222-222222222221, address: 10.77.0.11:8020}
parameters:
  heartbeat_ms: 75
";

    fn with(lines: &str) -> Result<NodeFile, BadConfig> {
        NodeFile::parse(&format!("{FILE}{lines}"), "node.yaml")
    }

    #[test]
    fn added_parameters_are_read_written_and_compared_like_the_others() {
        let plain = with("  hold_formats: off\n").unwrap();
        assert_eq!(plain.to_yaml(), plain.config.to_yaml(), "a default is not written");
        let set = with("  hold_formats: 0.3.0\n  memcached_value_max_bytes: 2KiB\n").unwrap();
        assert_eq!(set.added.format_hold().map(FormatHold::release), Some("0.3.0"));
        assert_eq!((plain.added.memcached_value_max_bytes, set.added.memcached_value_max_bytes), (0, 2048));
        assert_eq!(NodeFile::parse(&set.to_yaml(), "node.yaml").unwrap(), set);
        let change = plain.change_to(&set);
        assert_eq!(change.dynamic, ["hold_formats"]);
        assert_eq!(change.restart_needed, ["memcached_value_max_bytes"]);
        let error = with("  hold_formats: always\n").unwrap_err();
        assert!(
            error.what.contains("hold_formats is off or 0.2.0 or 0.3.0 or 0.4.0 or 0.5.0, not always"),
            "{error}"
        );
    }

    #[test]
    fn a_joining_slave_gets_the_limit_of_memcached_and_not_the_hold() {
        let set = with("  hold_formats: 0.3.0\n  memcached_value_max_bytes: 2048\n").unwrap();
        let text = set.parameters.for_joining_slave() + set.added.for_joining_slave().as_str();
        assert_eq!(serde_yaml::from_str::<Parameters>(&text).unwrap(), set.parameters);
        let received = AddedParameters::in_enrolment(&text);
        assert_eq!(
            (received.memcached_value_max_bytes(&set.parameters), received.format_hold()),
            (2048, None)
        );
    }

    #[test]
    fn memcached_has_1_mib_in_a_new_cluster_and_otherwise_the_limit_of_the_cluster() {
        let limit_mib = |lines: &str| {
            let file = with(&format!("  log_segment_bytes: 65MiB\n{lines}")).unwrap();
            file.added.memcached_value_max_bytes(&file.parameters) >> 20
        };
        assert_eq!(limit_mib(""), 1);
        assert_eq!(limit_mib("  value_max_bytes: 8MiB\n"), 8);
        assert_eq!(limit_mib("  value_max_bytes: 64MiB\n"), 1);
        assert_eq!(limit_mib("  value_max_bytes: 64MiB\n  memcached_value_max_bytes: 64MiB\n"), 64);
        assert_eq!(limit_mib("  value_max_bytes: 8MiB\n  memcached_value_max_bytes: 64MiB\n"), 8);
    }
}
