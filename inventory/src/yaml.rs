//! Parses, validates and writes the inventory file.
//!
//! Unknown fields, dangling references and invalid values are refused with file, line and column. They are
//! never repaired silently. Retired parameters from the previous release are the exception: the parser drops
//! them.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress, SlaveId};
use dkc_cluster::config::{Parameters, RetiredParameter};
use serde::de::DeserializeOwned;

use crate::document::Document;
use crate::edit::{self, EditError};
use crate::model::{Cluster, INVENTORY_VERSION, Inventory};
use crate::problem::{Problem, ProblemKind};
use crate::{comments, error_ids, yaml_limits};

/// Why a file is not a valid inventory. Lines and columns count from 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}:{column}: {message}")]
pub struct YamlError {
    /// The file name that was passed to [`parse`].
    pub file: String,
    /// The line number, counting from 1.
    pub line: usize,
    /// The column number, counting from 1.
    pub column: usize,
    /// The rule that was broken.
    pub message: String,
}

impl YamlError {
    /// Converts the error to the form that the shell prints.
    pub fn problem(&self) -> Problem {
        Problem {
            code: error_ids::INVENTORY_BROKEN,
            kind: ProblemKind::UnknownName,
            what: format!("{}:{}:{}: invalid inventory", self.file, self.line, self.column),
            cause: vec![self.message.clone()],
            advice: vec!["correct that line".into(), "history   (lists kept generations)".into()],
        }
    }
}

/// YAML's merge key, which copies fields from another part of the file.
const MERGE: &str = "<<:";
/// The first line of every file.
const HEAD: &str = "# dkc inventory. dkc rewrites this file; edit it by hand only while no dkc runs.\n";

/// Returns the text of the inventory file. The same inventory always gives the same bytes.
pub fn to_text(inventory: &Inventory) -> String {
    let value = serde_yaml::to_value(inventory).expect("an inventory is plain data");
    format!("{HEAD}{}", Document::from(value).file_text())
}

/// Like [`to_text`], but preserves the hand-written comments in `before`, the previous text of the file.
pub fn to_text_after(inventory: &Inventory, before: &str) -> String {
    let text = to_text(inventory);
    let has_comments = before.lines().any(|line| line.contains('#') && line.trim() != HEAD.trim());
    let kept = has_comments.then(|| comments::kept(before, &text, HEAD));
    // Drop the comments if inserting them would change the meaning of the file.
    kept.filter(|kept| parse(kept, "").is_ok_and(|read| read == *inventory)).unwrap_or(text)
}

/// Parses and validates a whole file. `file_name` is used only in error messages.
pub fn parse(text: &str, file_name: &str) -> Result<Inventory, YamlError> {
    let at = Source { text, file: file_name };
    let mut value = at.value()?;
    check_version(&at, &value)?;
    // Generators often write the version as "1" or 1.0.
    let is_respelled = value.get("version").is_some_and(|version| !version.is_u64());
    if let Some(version) = value.get_mut("version") {
        *version = INVENTORY_VERSION.into();
    }
    let mut inventory: Inventory = at.typed(value, is_respelled)?;
    // Retired parameters have no effect. Drop them, so that upgrading dkc does not make the inventory
    // unreadable.
    let of_clusters = inventory.clusters.values_mut().map(|cluster| &mut cluster.parameters);
    for set in of_clusters.chain(inventory.configs.values_mut()) {
        set.retain(|name, _| RetiredParameter::named(name).is_none());
        Parameters::normalize(set);
    }
    match find_fault(&inventory) {
        Some(fault) => Err(at.error(at.find(&fault.near), fault.message)),
        None => Ok(inventory),
    }
}

/// Returns the reason why [`parse`] would refuse this inventory, or `None` if it is valid.
pub fn fault_of(inventory: &Inventory) -> Option<String> {
    find_fault(inventory).map(|fault| fault.message)
}

/// Checks the format version. This comes first, because a newer format's fields would otherwise be reported
/// as mistakes.
fn check_version(at: &Source, value: &serde_yaml::Value) -> Result<(), YamlError> {
    let number =
        |version: &serde_yaml::Value| version.as_f64().or_else(|| version.as_str()?.trim().parse().ok());
    match value.get("version").map(number) {
        Some(Some(version)) if version == f64::from(INVENTORY_VERSION) => Ok(()),
        Some(Some(version)) => {
            let message = format!("unknown format version {version}; this dkc supports {INVENTORY_VERSION}");
            Err(at.error(at.find(&["version:"]), message))
        }
        found => Err(match at.odd_blank() {
            Some((place, what)) => at.error(place, what.into()),
            None if found.is_some() => at.error(
                at.find(&["version:"]),
                format!("the version is not a number; write 'version: {INVENTORY_VERSION}'"),
            ),
            None => at.error((1, 1), format!("'version: {INVENTORY_VERSION}' is missing")),
        }),
    }
}

/// The text of a YAML file that a person may have written, with its name for error messages.
pub(crate) struct Source<'a> {
    pub text: &'a str,
    pub file: &'a str,
}

impl Source<'_> {
    /// Parses the text into a plain value. Only this form of parsing detects duplicate keys.
    pub fn value(&self) -> Result<serde_yaml::Value, YamlError> {
        if self.text.trim().is_empty() {
            return Err(self.error((1, 1), "the file is empty".into()));
        }
        if let Some((place, message)) = yaml_limits::violation(self.text) {
            return Err(self.error(place, message));
        }
        serde_yaml::from_str(self.text).map_err(|error| self.yaml_error(&error))
    }

    /// Converts the result of [`Source::value`] to its type. Unless the value was edited or has merge keys,
    /// the text is parsed again, because only then do errors have a position.
    pub fn typed<T: DeserializeOwned>(
        &self,
        mut value: serde_yaml::Value,
        is_edited: bool,
    ) -> Result<T, YamlError> {
        let read = if is_edited || self.text.contains(MERGE) {
            value.apply_merge().and_then(|()| serde_yaml::from_value(value))
        } else {
            serde_yaml::from_str(self.text)
        };
        read.map_err(|error| self.yaml_error(&error))
    }

    /// Finds the first tab in an indentation, or non-ASCII space, outside comments. Returns its position and
    /// a message.
    fn odd_blank(&self) -> Option<((usize, usize), &'static str)> {
        self.text.lines().enumerate().find_map(|(index, line)| {
            let text = line.split(" #").next().filter(|text| !text.trim_start().starts_with('#'))?;
            let indent = text.len() - text.trim_start_matches([' ', '\t']).len();
            let tab = text[..indent].find('\t').map(|at| (at, "a tab in the indentation; YAML wants spaces"));
            let other = text.find(|c: char| c.is_whitespace() && !c.is_ascii());
            let (at, what) = tab.or(other.map(|at| (at, "a no-break space; YAML wants an ordinary one")))?;
            Some(((index + 1, text[..at].chars().count() + 1), what))
        })
    }

    pub fn error(&self, (line, column): (usize, usize), message: String) -> YamlError {
        YamlError { file: self.file.into(), line, column, message }
    }

    fn yaml_error(&self, error: &serde_yaml::Error) -> YamlError {
        if let Some((place, what)) = self.odd_blank() {
            return self.error(place, what.into());
        }
        let whole = error.to_string();
        // After merge keys are expanded, errors have no position. Search for the word that the message
        // quotes.
        let quoted = || self.find(&Vec::from_iter(whole.split(['`', '"']).nth(1)));
        let place = error.location().map_or_else(quoted, |l| (l.line(), l.column()));
        // Strip the position from the message, because `YamlError` already prints it.
        let message = whole.split(" at line ").next().unwrap_or(&whole);
        self.error(place, message.to_owned())
    }

    /// Searches for `words` in order, each on a later line, for example a section, a name and a value.
    /// Returns the line and column of the last word found.
    pub fn find(&self, words: &[impl AsRef<str>]) -> (usize, usize) {
        let mut found = (1, 1);
        let mut lines = self.text.lines().enumerate();
        for word in words {
            let word = word.as_ref();
            let Some((index, column)) = lines.find_map(|(i, line)| line.find(word).map(|c| (i, c))) else {
                return found;
            };
            found = (index + 1, column + 1);
        }
        found
    }
}

/// An inconsistency in the inventory, with the words that locate its line in the file.
pub(crate) struct Fault {
    near: Vec<String>,
    message: String,
}

fn fault<const N: usize>(near: [String; N], message: impl Into<String>) -> Fault {
    Fault { near: near.into(), message: message.into() }
}

/// Returns the first inconsistency, if any. Every edit must keep a valid inventory valid.
pub(crate) fn find_fault(inventory: &Inventory) -> Option<Fault> {
    host_fault(inventory)
        .or_else(|| config_fault(inventory))
        .or_else(|| {
            inventory.clusters.iter().find_map(|(name, cluster)| cluster_fault(inventory, name, cluster))
        })
        .or_else(|| address_fault(inventory))
        .or_else(|| inventory.slaves.keys().find_map(|id| slave_fault(inventory, *id)))
        .or_else(|| uuid_fault(inventory))
}

fn said(error: &EditError) -> String {
    let problem = error.problem();
    match problem.cause.first() {
        Some(cause) => format!("{}: {cause}", problem.what),
        None => problem.what,
    }
}

fn host_fault(inventory: &Inventory) -> Option<Fault> {
    inventory.hosts.iter().find_map(|(address, host)| {
        let error = edit::check_host(host).err()?;
        Some(fault(["hosts:".into(), address.to_string()], format!("host {address}: {}", said(&error))))
    })
}

fn config_fault(inventory: &Inventory) -> Option<Fault> {
    inventory.configs.iter().find_map(|(name, set)| {
        let error = edit::check_parameters(set).err()?;
        let message = format!("configuration group {name}: {}", said(&error));
        Some(fault(["configs:".into(), name.to_string()], message))
    })
}

fn cluster_fault(inventory: &Inventory, name: &ClusterName, cluster: &Cluster) -> Option<Fault> {
    let near = || ["clusters:".to_owned(), name.to_string()];
    if let Err(error) = edit::check_shape(cluster.replicas, cluster.tablets) {
        return Some(fault(near(), format!("cluster {name}: {}", said(&error))));
    }
    if let Some(config) = cluster.config.as_ref().filter(|config| !inventory.configs.contains_key(config)) {
        let message = format!("cluster {name}: configuration group {config} is not registered");
        return Some(fault(["clusters:".into(), name.to_string(), format!("config: {config}")], message));
    }
    if let Err(error) = edit::check_parameters(&inventory.overrides_of(cluster)) {
        return Some(fault(near(), format!("cluster {name}: {}", said(&error))));
    }
    let mut numbers: BTreeSet<MemberNo> = BTreeSet::new();
    let mut node_ids = BTreeSet::new();
    for server in &cluster.servers {
        let near = ["clusters:".into(), name.to_string(), server.address.to_string()];
        if !inventory.hosts.contains_key(&server.address.host) {
            let message = format!("cluster {name}: host {} is not registered", server.address.host);
            return Some(fault(near, message));
        }
        if !numbers.insert(server.number) {
            return Some(fault(near, format!("cluster {name}: duplicate server No. {}", server.number)));
        }
        if !node_ids.insert(server.node_id) || server.node_id >= cluster.next_node_id || server.node_id.0 == 0
        {
            let message = format!(
                "cluster {name}: node id {} is not unique and below {}",
                server.node_id, cluster.next_node_id
            );
            return Some(fault(near, message));
        }
    }
    None
}

fn address_fault(inventory: &Inventory) -> Option<Fault> {
    let mut owners: BTreeMap<&NodeAddress, &ClusterName> = BTreeMap::new();
    for (name, cluster) in &inventory.clusters {
        for server in &cluster.servers {
            if let Some(other) = owners.insert(&server.address, name) {
                let near = ["clusters:".into(), name.to_string(), server.address.to_string()];
                let message = format!("duplicate address {}: in {other} and in {name}", server.address);
                return Some(fault(near, message));
            }
        }
    }
    None
}

fn slave_fault(inventory: &Inventory, id: SlaveId) -> Option<Fault> {
    let slave = inventory.slaves.get(&id)?;
    let near = || ["slaves:".to_owned(), format!("{id}:")];
    if !inventory.clusters.contains_key(&slave.cluster) {
        let near = ["slaves:".into(), format!("{id}:"), slave.cluster.to_string()];
        return Some(fault(near, format!("slave {id}: cluster {} is not registered", slave.cluster)));
    }
    if let Some(host) = slave.host.as_ref().filter(|host| inventory.host(host).is_none()) {
        let near = ["slaves:".into(), format!("{id}:"), host.to_string()];
        return Some(fault(near, format!("slave {id}: host {host} is not registered")));
    }
    let listeners = slave
        .pairs
        .iter()
        .map(|pair| edit::check_listen(pair).and_then(|()| edit::check_free(inventory, id, &pair.listen)));
    let error = listeners.chain([edit::check_own(slave, id)]).find_map(Result::err)?;
    Some(fault(near(), format!("slave {id}: {}", said(&error))))
}

/// Finds a duplicate node UUID. A UUID identifies one data directory permanently, so two nodes that share one
/// could start on each other's data.
fn uuid_fault(inventory: &Inventory) -> Option<Fault> {
    let mut seen = BTreeSet::new();
    let mut nodes = inventory.node_names().into_iter();
    let twice = nodes.find(|node| inventory.uuid_of(node).is_some_and(|uuid| !seen.insert(uuid)))?;
    let uuid = inventory.uuid_of(&twice)?;
    Some(fault([uuid.to_string()], format!("{}: duplicate node_uuid {uuid}", twice.spoken())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_are_read_with_units_and_written_as_numbers() {
        let text = "version: 1\ngeneration: 3\nconfigs:\n  prod: {memory_bytes: 2 GiB, stop_max_s: 2m}\n";
        let written = to_text(&parse(text, "inventory.yaml").unwrap());
        assert!(written.contains("memory_bytes: 2147483648") && written.contains("stop_max_s: 120"));
        let refused = parse(&text.replace("2m", "2MiB"), "inventory.yaml").unwrap_err();
        assert!(refused.message.contains("stop_max_s cannot be 2MiB: this is a size"), "{refused}");
    }

    #[test]
    fn the_version_may_be_quoted_or_have_a_decimal_point() {
        let read = |version: &str| parse(&format!("version: {version}\ngeneration: 3\n"), "inventory.yaml");
        for version in ["\"1\"", "'1'", "1.0"] {
            assert_eq!(read(version).unwrap(), read("1").unwrap(), "{version}");
        }
        for (version, cause) in [("\"2\"", "version 2;"), ("1.5", "version 1.5;"), ("null", "not a number")] {
            assert!(read(version).unwrap_err().message.contains(cause), "{version}");
        }
    }
}
