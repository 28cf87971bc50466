//! Defines the description of a cluster that people write and `apply FILE` reads.
//!
//! A description lists the desired hosts, servers, parameters, quotas, applications and slaves. It has no
//! ids, secrets or deployment state, so it can be kept in version control. [`match_spec`]
//! brings it into the inventory, and [`crate::planning::converge()`] brings the cluster in line with it.
//!
//! *Invariant:* applying the description that [`describe()`] prints changes nothing.

mod app;
mod backup;
mod describe;
mod describe_apps;
mod edit;
mod locate;
mod pair;
mod slaves;

use std::collections::{BTreeMap, BTreeSet};

pub use app::{AppSpec, PasswordSpec};
pub use backup::BackupSpec;
pub(crate) use backup::backup_fields;
pub use describe::describe;
use dkc_base::ids::{ClusterName, HostAddress, NodeAddress};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Parameter, Parameters, Range, Setting};
use dkc_cluster::ring::SERVERS_MAX;
pub use edit::{SpecEdit, match_spec, spec_hosts};
pub use locate::locate;
pub use pair::PairSpec;
use pair::one_or_many;
use serde::{Deserialize, Deserializer};

use crate::edit::{MisnamedQuota, parse_app_quota};
use crate::files::yaml::{Expand, Source, Tree, YamlError, parse_bool};
use crate::wanted::model::Overrides;
use crate::wanted::protection::owns_databases;
use crate::wording::error_ids;
use crate::wording::problem::{Problem, ProblemKind};

/// The largest description, in bytes.
pub const SPEC_MAX_BYTES: usize = 4 << 20;
/// The parameter that holds all quotas in one string.
const QUOTAS: &str = "quotas";
/// The start of the top-level fields that are ignored. As in Compose files, they hold anchors.
const EXTENSION: &str = "x-";

/// The description of one cluster.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a description with the fields cluster and servers")]
pub struct ClusterSpec {
    /// The cluster's name.
    #[serde(alias = "name")]
    pub cluster: ClusterName,
    /// The number of replicas. `None` keeps the number of a running cluster, and is 3 for a new one.
    pub replicas: Option<u32>,
    /// The initial number of tablets. It is used only at the launch.
    pub tablets: Option<u16>,
    /// The settings of hosts. A host that needs none can be left out.
    #[serde(default, deserialize_with = "or_empty")]
    pub hosts: BTreeMap<HostAddress, Option<HostSpec>>,
    /// The addresses of all servers.
    pub servers: Vec<NodeAddress>,
    /// The parameters that differ from their defaults. After [`parse`], they include the quotas.
    #[serde(default, deserialize_with = "or_empty")]
    pub parameters: Overrides,
    #[serde(default, deserialize_with = "or_empty")]
    quotas: BTreeMap<String, QuotaSpec>,
    /// The applications by their names. Each of their hosts gets a slave.
    #[serde(default, deserialize_with = "or_empty")]
    pub apps: BTreeMap<String, AppSpec>,
    /// The slaves with other pairs. Slaves that join with a token are not listed.
    #[serde(default, deserialize_with = "or_empty")]
    pub slaves: Vec<SlaveSpec>,
    /// The backup node.
    #[serde(default)]
    pub backup: BackupSpec,
}

/// A host's settings, with the meanings that [`crate::wanted::model::Host`] gives them. A setting that is
/// left out keeps the inventory's value, so that each operator can have their own login.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a host's settings, such as {user: admin, zone: a}")]
pub struct HostSpec {
    pub(crate) user: Option<String>,
    pub(crate) port: Option<u16>,
    pub(crate) zone: Option<String>,
    pub(crate) data_dir: Option<String>,
    #[serde(default, deserialize_with = "one_or_many")]
    pub(crate) host_key: Vec<String>,
    pub(crate) accept_new: Option<bool>,
    pub(crate) sudo_password: Option<bool>,
    pub(crate) local: Option<bool>,
    ssh_key: Option<String>,
    ssh_alias: Option<HostAddress>,
    ssh_address: Option<HostAddress>,
}

/// The settings of a description that the first login on a host needs.
#[derive(Debug)]
pub struct LoginSpec {
    /// The login user.
    pub user: Option<String>,
    /// The SSH port.
    pub port: Option<u16>,
    /// The path of a private key.
    pub ssh_key: Option<String>,
    /// The host's name in commands and in ssh's configuration.
    pub ssh_alias: Option<HostAddress>,
    /// Where SSH connects, if that is not the host's address.
    pub ssh_address: Option<HostAddress>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a quota, such as {size: 2GiB, policy: lru}")]
struct QuotaSpec {
    size: Setting,
    policy: String,
    #[serde(default)]
    all_databases: bool,
}

/// Slaves with the same pairs, one on each of the hosts.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a slave with the fields host and pairs")]
pub struct SlaveSpec {
    #[serde(rename = "host", alias = "hosts", deserialize_with = "one_or_many")]
    pub(crate) hosts: Vec<HostAddress>,
    pub(crate) pairs: Vec<PairSpec>,
}

impl ClusterSpec {
    /// Returns the login that the description gives a host.
    pub fn login_of(&self, host: &HostAddress) -> LoginSpec {
        let HostSpec { user, port, ssh_key, ssh_alias, ssh_address, .. } =
            self.hosts.get(host).cloned().flatten().unwrap_or_default();
        LoginSpec { user, port, ssh_key, ssh_alias, ssh_address }
    }

    /// Replaces the names of hosts with their addresses.
    pub fn rename_hosts(&mut self, addresses: &BTreeMap<HostAddress, HostAddress>) {
        let renamed = |host: &HostAddress| addresses.get(host).unwrap_or(host).clone();
        self.hosts = self.hosts.iter().map(|(host, settings)| (renamed(host), settings.clone())).gather();
        let of_apps = self.apps.values_mut().flat_map(|app| &mut app.hosts);
        let of_slaves = self.slaves.iter_mut().flat_map(|slave| &mut slave.hosts).chain(of_apps);
        for host in self.servers.iter_mut().map(|server| &mut server.host).chain(of_slaves) {
            *host = renamed(host);
        }
        if let BackupSpec::On { host, .. } = &mut self.backup {
            *host = renamed(host);
        }
    }

    /// Returns the hosts of all servers and slaves.
    pub fn node_hosts(&self) -> BTreeSet<HostAddress> {
        self.servers.iter().map(|server| &server.host).chain(self.slave_hosts()).cloned().gather()
    }

    fn slave_hosts(&self) -> impl Iterator<Item = &HostAddress> {
        let of_apps = self.apps.values().flat_map(|app| &app.hosts);
        self.slaves.iter().flat_map(|slave| &slave.hosts).chain(of_apps).chain(self.backup.host())
    }
}

/// Parses and validates a description. `file` is used only in error messages.
/// `names` returns the plain names for a word that stands for the hosts of servers or slaves.
pub fn parse(text: &str, file: &str, names: Expand<'_>) -> Result<ClusterSpec, Problem> {
    parse_source(&Source::new(text, file), names).map_err(|error| Problem {
        code: error_ids::SPEC_INVALID,
        kind: ProblemKind::Usage,
        what: format!("{}:{}:{}: invalid description", error.file, error.line, error.column),
        cause: vec![error.message],
        advice: vec!["correct that line     (help apply has an example)".into()],
    })
}

fn parse_source(at: &Source<'_>, names: Expand<'_>) -> Result<ClusterSpec, YamlError> {
    let value = at.value()?;
    let is_inventory = value.get("generation").is_some();
    let mut tree = at.tree(value)?;
    if is_inventory {
        let message = "this is an inventory; show cluster NAME --spec prints the description of a cluster";
        return Err(tree.error(&["generation"], message.into()));
    }
    tree.remove_fields(EXTENSION);
    tree.expand(&["servers"], names);
    for field in ["host", "hosts"] {
        tree.expand(&["slaves", field], names);
        tree.expand(&["apps", "*", field], names);
    }
    let mut spec: ClusterSpec = tree.deserialize()?;
    let refuse = |path: &[&str], message: String| Err(tree.error(path, message));
    if spec.servers.len() > SERVERS_MAX {
        return refuse(&["servers"], format!("a cluster has {SERVERS_MAX} servers at most"));
    }
    let mut seen = BTreeSet::new();
    if let Some((index, twice)) = spec.servers.iter().enumerate().find(|(_, address)| !seen.insert(*address))
    {
        return refuse(&["servers", &index.to_string()], format!("the server {twice} is listed twice"));
    }
    if spec.servers.is_empty() {
        return refuse(&["servers"], "a cluster needs a server; destroy cluster removes a cluster".into());
    }
    if let Some(index) = spec.slaves.iter().position(|slave| slave.pairs.is_empty() || slave.hosts.is_empty())
    {
        return refuse(&["slaves", &index.to_string()], "a slave needs a host and at least one pair".into());
    }
    for (name, app) in &spec.apps {
        app.open_pair(name).map_err(|message| tree.error(&["apps", name], message))?;
    }
    spec.parameters.iter_mut().for_each(|(name, value)| convert_setting_kind(name, value));
    if let Some(all) = joined_quotas(&tree, &spec)?
        && spec.parameters.insert(QUOTAS.into(), Setting::Text(all)).is_some()
    {
        return refuse(&[QUOTAS], "quotas are also set under parameters; keep one of the two".into());
    }
    let error_of = |all| Parameters::with_overrides(&all).and(Parameters::check_new(&all)).err();
    if let Some(message) = error_of(spec.parameters.clone()) {
        let is_cause = |name: &&String| {
            let mut others = spec.parameters.clone();
            others.remove(*name);
            error_of(others).as_ref() != Some(&message)
        };
        let anchor = spec.parameters.keys().find(is_cause).map_or(QUOTAS, String::as_str);
        let is_section = anchor == QUOTAS && !spec.quotas.is_empty();
        return if is_section {
            refuse(&[QUOTAS], message)
        } else {
            refuse(&["parameters", anchor], message)
        };
    }
    if let Some(quota) = quota_missed_by_one_slot(&spec) {
        let message = format!("{quota} because of one_slot; name the quota {}", quota.used);
        let section =
            if spec.quotas.is_empty() { ["parameters", QUOTAS] } else { [QUOTAS, quota.named.as_str()] };
        return refuse(&section, message);
    }
    Parameters::normalize(&mut spec.parameters);
    Ok(spec)
}

/// Finds a quota that has the name written in a pair, where `one_slot` gives the pair another namespace. The
/// quota is not moved silently, because it could then evict keys. Other misnamed quotas only get a note, so
/// that every description that [`describe()`] prints can be applied.
fn quota_missed_by_one_slot(spec: &ClusterSpec) -> Option<MisnamedQuota> {
    let limited = Parameters::with_overrides(&spec.parameters).ok()?.quotas().ok()?.into_keys().gather();
    let pairs = || spec.slaves.iter().flat_map(|slave| &slave.pairs);
    let used = all_pairs(spec).into_iter().map(|pair| pair.namespace).gather();
    let found = MisnamedQuota::among(&limited, &used);
    found.into_iter().find(|quota| pairs().any(|pair| pair.namespace == quota.named))
}

/// Returns the valid pairs of the slaves and the applications.
fn all_pairs(spec: &ClusterSpec) -> Vec<dkc_cluster::config::Pair> {
    let of_slaves = spec.slaves.iter().flat_map(|slave| &slave.pairs).filter_map(|pair| pair.pair().ok());
    of_slaves.chain(spec.apps.iter().filter_map(|(name, app)| app.open_pair(name).ok())).collect()
}

/// Converts a value to the kind that its parameter has. A parameter has no Rust type that could decide this
/// while the file is read.
fn convert_setting_kind(name: &str, value: &mut Setting) {
    let Some(parameter) = Parameter::named(name) else { return };
    *value = match (parameter.range, &*value) {
        (Range::Number { .. }, Setting::Text(text)) => text.parse().map_or(value.clone(), Setting::Number),
        (Range::Text { .. }, Setting::Number(number)) => Setting::Text(number.to_string()),
        (Range::Words(choices), Setting::Text(text)) => {
            let is_match = |word: &&&str| {
                word.eq_ignore_ascii_case(text)
                    || parse_bool(text).is_some_and(|flag| parse_bool(word) == Some(flag))
            };
            choices.iter().find(is_match).map_or(value.clone(), |word| Setting::Text((*word).to_owned()))
        }
        _ => return,
    };
}

/// Validates each entry under `quotas` and each application's quota, and returns them as the value of the
/// parameter.
fn joined_quotas(tree: &Tree<'_>, spec: &ClusterSpec) -> Result<Option<String>, YamlError> {
    let mut entries = Vec::new();
    for (name, quota) in &spec.quotas {
        let entry = format!(
            "{name}:{}:{}{}",
            quota.size,
            quota.policy,
            if quota.all_databases { ":all" } else { "" }
        );
        let single_entry = Overrides::from([(QUOTAS.to_owned(), Setting::Text(entry.clone()))]);
        Parameters::with_overrides(&single_entry)
            .map_err(|message| tree.error(&[QUOTAS, name.as_str()], message))?;
        entries.push(entry);
    }
    let pairs = all_pairs(spec);
    let pairs = Vec::from_iter(&pairs);
    for (name, app) in &spec.apps {
        let Some(written) = &app.quota else { continue };
        let error = |message| tree.error(&["apps", name, "quota"], message);
        let (mut quota, [namespace, _]) =
            (parse_app_quota(&written.to_string()).map_err(error)?, app.namespaces(name).map_err(error)?);
        if spec.quotas.contains_key(namespace.as_str()) {
            return Err(error(format!("{namespace} also has an entry under quotas; keep one of the two")));
        }
        quota.all_databases = owns_databases(&pairs, &namespace);
        entries.push(format!("{namespace}:{quota}"));
    }
    Ok((!entries.is_empty()).then(|| entries.join(",")))
}

/// Reads a section that has a heading but no entries as an empty one.
fn or_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}
