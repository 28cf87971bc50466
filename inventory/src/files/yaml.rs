//! Parses, validates and writes the inventory file.
//!
//! Unknown fields, dangling references and invalid values are refused with file, line and column. They are
//! never repaired silently. Retired parameters are the exception: the parser drops them.

mod apps;
mod file;
mod lenient;
mod tree;

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress, SlaveId};
use dkc_cluster::config::{Parameters, RetiredParameter};
pub(crate) use file::File;
pub use file::FileVersion;
pub(crate) use lenient::parse_bool;
use serde::de::DeserializeOwned;
use tree::Node;

pub(crate) use self::tree::Expand;
use crate::edit::{
    EditError, {self},
};
use crate::files::{comments, yaml_limits};
use crate::wanted::model::{Cluster, Inventory};
use crate::wording::document::Document;
use crate::wording::error_ids;
use crate::wording::problem::{Problem, ProblemKind};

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

/// The first line of every file.
const HEAD: &str = "# dkc inventory. dkc rewrites this file; edit it by hand only while no dkc runs.\n";

/// Returns the text of a new inventory file. The same inventory always gives the same bytes.
pub fn to_text(inventory: &Inventory) -> String {
    to_text_after(inventory, FileVersion::Two, "")
}

/// Returns the text of the file in this version. It keeps the hand-written comments of `before`, the previous
/// text of the file.
pub fn to_text_after(inventory: &Inventory, version: FileVersion, before: &str) -> String {
    let value =
        serde_yaml::to_value(File::new(inventory.clone(), version)).expect("an inventory is plain data");
    let text = format!("{HEAD}{}", Document::from(value).file_text());
    let has_comments = before.lines().any(|line| line.contains('#') && line.trim() != HEAD.trim());
    let kept = has_comments.then(|| comments::copy_comments(before, &text, HEAD));
    // Drop the comments if inserting them would change the meaning of the file.
    kept.filter(|kept| parse(kept, "").is_ok_and(|read| read == *inventory)).unwrap_or(text)
}

/// Parses and validates a whole file. `file_name` is used only in error messages.
pub fn parse(text: &str, file_name: &str) -> Result<Inventory, YamlError> {
    parse_with_version(text, file_name).map(|(inventory, _)| inventory)
}

/// Parses a file as [`parse`] does, and also returns its version.
pub fn parse_with_version(text: &str, file_name: &str) -> Result<(Inventory, FileVersion), YamlError> {
    let at = Source::new(text, file_name);
    let value = at.value()?;
    let version = check_version(&at, &value)?;
    // Generators often write the version as "1" or 1.0.
    let is_respelled = value.get("version").is_some_and(|version| !version.is_u64());
    // The library's own conversion is faster, and suffices for the files that dkc writes.
    let file: File = if is_respelled || text.contains(tree::MERGE) {
        at.tree(value)?.deserialize()?
    } else {
        serde_yaml::from_str(at.text).map_err(|error| at.yaml_error(&error))?
    };
    let (mut inventory, apps) = file.into_parts();
    // Retired parameters have no effect. Drop them, so that upgrading dkc does not make the inventory
    // unreadable.
    let of_clusters = inventory.clusters.values_mut().map(|cluster| &mut cluster.parameters);
    for set in of_clusters.chain(inventory.configs.values_mut()) {
        set.retain(|name, _| RetiredParameter::named(name).is_none());
        Parameters::normalize(set);
    }
    let locate = |fault: Fault| at.error(at.find(&fault.search_terms), fault.message);
    let check = |inventory: &Inventory| find_fault(inventory).map_or(Ok(()), |fault| Err(locate(fault)));
    check(&inventory)?;
    if !apps.apps.is_empty() {
        apps.add_to(&mut inventory).map_err(locate)?;
        check(&inventory)?;
    }
    Ok((inventory, version))
}

/// Returns the reason why [`parse`] would refuse this inventory, or `None` if it is valid.
pub fn fault_of(inventory: &Inventory) -> Option<String> {
    find_fault(inventory).map(|fault| fault.message)
}

/// Checks the format version. This comes first, because a newer format's fields would otherwise be reported
/// as mistakes.
fn check_version(at: &Source, value: &serde_yaml::Value) -> Result<FileVersion, YamlError> {
    let number =
        |version: &serde_yaml::Value| version.as_f64().or_else(|| version.as_str()?.trim().parse().ok());
    match value.get("version").map(number) {
        Some(Some(1.0)) => Ok(FileVersion::One),
        Some(Some(2.0)) => Ok(FileVersion::Two),
        Some(Some(version)) => {
            let message = format!("unknown format version {version}; this dkc supports 1 and 2");
            Err(at.error(at.find(&["version:"]), message))
        }
        found => Err(match at.non_ascii_space() {
            Some(error) => error,
            None if found.is_some() => {
                at.error(at.find(&["version:"]), "the version is not a number; write 'version: 2'".into())
            }
            None => at.error((1, 1), "'version: 2' is missing".into()),
        }),
    }
}

/// The text of a YAML file that a person may have written, with its name for error messages.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    text: &'a str,
    file: &'a str,
}

/// A parsed file that knows the lines of its values.
pub(crate) struct Tree<'a> {
    source: Source<'a>,
    shape: serde_yaml::Value,
    root: Node,
}

impl Tree<'_> {
    /// Removes the top-level fields whose names begin with `prefix`.
    pub(crate) fn remove_fields(&mut self, prefix: &str) {
        self.root.remove_fields(prefix);
    }

    /// Replaces each text at this path of keys with the texts that it stands for.
    ///
    /// The step `*` stands for any key.
    pub(crate) fn expand(&mut self, path: &[&str], expand: Expand<'_>) {
        self.root.expand(path, expand);
    }

    /// Converts the file to its type, and accepts the spellings that people use for its values.
    pub(crate) fn deserialize<T: DeserializeOwned>(&self) -> Result<T, YamlError> {
        lenient::deserialize(&self.root).map_err(|mismatch| {
            let exact = || self.error_at(mismatch.ordinal.unwrap_or_default(), mismatch.message);
            self.source.non_ascii_space().unwrap_or_else(exact)
        })
    }

    /// Returns an error at the value that these keys and list indexes lead to.
    pub(crate) fn error(&self, path: &[impl AsRef<str>], message: String) -> YamlError {
        self.error_at(self.root.find(path).ordinal, message)
    }

    fn error_at(&self, ordinal: usize, message: String) -> YamlError {
        self.source.error(tree::place(self.source.text, &self.shape, ordinal), message)
    }
}

impl<'a> Source<'a> {
    /// Leaves out a last line `---`. Templates end with it, and YAML takes it for a second document.
    pub(crate) fn new(text: &'a str, file: &'a str) -> Source<'a> {
        let (mut start, mut end) = (text.len(), text.len());
        for line in text.split_inclusive('\n').rev() {
            start -= line.len();
            match line.split('#').next().unwrap_or_default().trim_end() {
                "---" => end = start,
                "" | "..." => {}
                _ => break,
            }
        }
        Source { text: &text[..end], file }
    }

    /// Parses the text into a plain value. Only this form of parsing detects duplicate keys.
    pub(crate) fn value(&self) -> Result<serde_yaml::Value, YamlError> {
        if self.text.trim().is_empty() {
            return Err(self.error((1, 1), "the file is empty".into()));
        }
        if let Some((place, message)) = yaml_limits::violation(self.text) {
            return Err(self.error(place, message));
        }
        serde_yaml::from_str(self.text).map_err(|error| {
            let tab = error.location().and_then(|at| self.indenting_tab(at.line()));
            tab.unwrap_or_else(|| self.yaml_error(&error))
        })
    }

    /// Reads the text again, given the result of [`Source::value`].
    pub(crate) fn tree(&self, shape: serde_yaml::Value) -> Result<Tree<'a>, YamlError> {
        let root = Node::read(self.text, &shape).map_err(|error| self.yaml_error(&error))?;
        Ok(Tree { source: *self, shape, root })
    }

    /// Reports a tab in the indentation of a line that has a syntax error. JSON may be indented with tabs.
    fn indenting_tab(&self, number: usize) -> Option<YamlError> {
        let is_json = self.text.trim_start().starts_with('{');
        let line = self.text.lines().nth(number.checked_sub(1)?).filter(|_| !is_json)?;
        let at = line.chars().take_while(|c| matches!(c, ' ' | '\t')).position(|c| c == '\t')?;
        Some(self.error((number, at + 1), "a tab in the indentation; YAML wants spaces".into()))
    }

    /// Reports the first non-ASCII space outside comments.
    fn non_ascii_space(&self) -> Option<YamlError> {
        self.text.lines().enumerate().find_map(|(index, line)| {
            let text = line.split(" #").next().filter(|text| !text.trim_start().starts_with('#'))?;
            let at = text.chars().position(|c| c.is_whitespace() && !c.is_ascii())?;
            Some(self.error((index + 1, at + 1), "a no-break space; YAML wants an ordinary one".into()))
        })
    }

    fn error(&self, (line, column): (usize, usize), message: String) -> YamlError {
        YamlError { file: self.file.into(), line, column, message }
    }

    fn yaml_error(&self, error: &serde_yaml::Error) -> YamlError {
        let full_text = error.to_string();
        // The error about a second document has no position.
        let separator = || self.text.lines().skip(1).position(|line| line.starts_with("---"));
        let place = error.location().map(|at| (at.line(), at.column()));
        let place = place.or_else(|| Some((separator()? + 2, 1))).unwrap_or((1, 1));
        // Strip the position from the message, because `YamlError` already prints it.
        let message = full_text.split(" at line ").next().unwrap_or(&full_text);
        self.non_ascii_space().unwrap_or_else(|| self.error(place, message.to_owned()))
    }

    /// Searches for `terms` in order, each on a later line, for example a section, a name and a value.
    /// Returns the line and column of the last word found.
    fn find(&self, terms: &[impl AsRef<str>]) -> (usize, usize) {
        let mut found = (1, 1);
        let mut lines = self.text.lines().enumerate();
        for word in terms {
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
    search_terms: Vec<String>,
    message: String,
}

fn fault<const N: usize>(search_terms: [String; N], message: impl Into<String>) -> Fault {
    Fault { search_terms: search_terms.into(), message: message.into() }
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

fn error_message(error: &EditError) -> String {
    let problem = error.problem();
    match problem.cause.first() {
        Some(cause) => format!("{}: {cause}", problem.what),
        None => problem.what,
    }
}

fn host_fault(inventory: &Inventory) -> Option<Fault> {
    inventory.hosts.iter().find_map(|(address, host)| {
        let error = edit::check_host(host).err()?;
        Some(fault(
            ["hosts:".into(), address.to_string()],
            format!("host {address}: {}", error_message(&error)),
        ))
    })
}

fn config_fault(inventory: &Inventory) -> Option<Fault> {
    inventory.configs.iter().find_map(|(name, set)| {
        let error = edit::check_parameters(set).err()?;
        let message = format!("configuration group {name}: {}", error_message(&error));
        Some(fault(["configs:".into(), name.to_string()], message))
    })
}

fn cluster_fault(inventory: &Inventory, name: &ClusterName, cluster: &Cluster) -> Option<Fault> {
    let search_terms = || ["clusters:".to_owned(), name.to_string()];
    if let Err(error) = edit::check_replicas_and_tablets(cluster.replicas, cluster.tablets) {
        return Some(fault(search_terms(), format!("cluster {name}: {}", error_message(&error))));
    }
    if let Some(config) = cluster.config.as_ref().filter(|config| !inventory.configs.contains_key(config)) {
        let message = format!("cluster {name}: configuration group {config} is not registered");
        return Some(fault(["clusters:".into(), name.to_string(), format!("config: {config}")], message));
    }
    if let Err(error) = edit::check_parameters(&inventory.overrides_of(cluster)) {
        return Some(fault(search_terms(), format!("cluster {name}: {}", error_message(&error))));
    }
    let mut numbers: BTreeSet<MemberNo> = BTreeSet::new();
    let mut node_ids = BTreeSet::new();
    for server in &cluster.servers {
        let search_terms = ["clusters:".into(), name.to_string(), server.address.to_string()];
        if !inventory.hosts.contains_key(&server.address.host) {
            let message = format!("cluster {name}: host {} is not registered", server.address.host);
            return Some(fault(search_terms, message));
        }
        if !numbers.insert(server.number) {
            return Some(fault(
                search_terms,
                format!("cluster {name}: duplicate server No. {}", server.number),
            ));
        }
        if !node_ids.insert(server.node_id) || server.node_id >= cluster.next_node_id || server.node_id.0 == 0
        {
            let message = format!(
                "cluster {name}: node id {} is not unique and below {}",
                server.node_id, cluster.next_node_id
            );
            return Some(fault(search_terms, message));
        }
    }
    None
}

fn address_fault(inventory: &Inventory) -> Option<Fault> {
    let mut owners: BTreeMap<&NodeAddress, &ClusterName> = BTreeMap::new();
    for (name, cluster) in &inventory.clusters {
        for server in &cluster.servers {
            if let Some(other) = owners.insert(&server.address, name) {
                let search_terms = ["clusters:".into(), name.to_string(), server.address.to_string()];
                let message = format!("duplicate address {}: in {other} and in {name}", server.address);
                return Some(fault(search_terms, message));
            }
        }
    }
    None
}

fn slave_fault(inventory: &Inventory, id: SlaveId) -> Option<Fault> {
    let slave = inventory.slaves.get(&id)?;
    let search_terms = || ["slaves:".to_owned(), format!("{id}:")];
    if !inventory.clusters.contains_key(&slave.cluster) {
        let search_terms = ["slaves:".into(), format!("{id}:"), slave.cluster.to_string()];
        return Some(fault(search_terms, format!("slave {id}: cluster {} is not registered", slave.cluster)));
    }
    if let Some(host) = slave.host.as_ref().filter(|host| inventory.host(host).is_none()) {
        let search_terms = ["slaves:".into(), format!("{id}:"), host.to_string()];
        return Some(fault(search_terms, format!("slave {id}: host {host} is not registered")));
    }
    let listeners = slave
        .pairs
        .iter()
        .map(|pair| edit::check_listen(pair).and_then(|()| edit::check_free(inventory, id, &pair.listen)));
    let error = listeners.chain([edit::validate_pairs(slave, id)]).find_map(Result::err)?;
    Some(fault(search_terms(), format!("slave {id}: {}", error_message(&error))))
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
        for (version, cause) in [("\"3\"", "version 3;"), ("1.5", "version 1.5;"), ("null", "not a number")] {
            assert!(read(version).unwrap_err().message.contains(cause), "{version}");
        }
    }
}
