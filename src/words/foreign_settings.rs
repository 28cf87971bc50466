//! Answers a setting of Redis or memcached, such as `maxmemory`, with one sentence and the dkc line to type.
//!
//! *Invariant:* a typed value appears in an answer only after it was parsed as a number, an address or a
//! known word, so no answer repeats a password.

mod table;
#[cfg(test)]
mod tests;

use dkc_base::ids::{ClusterName, Namespace, SlaveId};
use dkc_base::units::parse_size;
use dkc_cluster::config::PARAMETERS;
use dkc_cluster::config::{Pair, Parameter, Protocol};
use dkc_inventory::model::Inventory;
use dkc_inventory::names::nearest;
use dkc_kv::events::KeyEvents;
use dkc_kv::quota::{self, Policy, Quota};

use self::table::{Equivalent, SETTINGS, TUNING};
use crate::errors::CommandError;
use crate::words::arguments::ConfigTarget;

const EXAMPLE_QUOTA_BYTES: u64 = 1 << 30;

/// The thing whose settings the operator wants to change.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub inventory: &'a Inventory,
    /// It is `None` for a cluster or group that does not exist yet.
    pub target: Option<&'a ConfigTarget>,
    /// The namespace in which a `CONFIG SET` was typed.
    pub namespace: Option<&'a Namespace>,
}

/// A setting as it was typed, with its row of the table.
struct Typed {
    name: String,
    value: String,
    sentence: &'static str,
    equivalent: Equivalent,
}

impl Typed {
    fn find(name: &str, value: &str) -> Option<Typed> {
        let has_redis_spelling = name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'-');
        let name = name.to_lowercase().replace('_', "-");
        let row = SETTINGS.iter().find(|(names, ..)| names.split(' ').any(|known| known == name));
        // Patterns such as `log-*` also match dkc's own parameters and their misspellings.
        let is_tuning = || {
            let parameters = PARAMETERS.iter().map(|parameter| parameter.name.replace('_', "-"));
            has_redis_spelling
                && dkcd::container::is_tuning_directive(&name)
                && nearest(&name, parameters).is_empty()
                && crate::words::legacy_commands::advice(std::slice::from_ref(&name)).is_none()
        };
        let (sentence, equivalent) =
            row.map(|row| (row.1, row.2)).or_else(|| is_tuning().then_some(TUNING))?;
        Some(Typed { name, value: value.to_owned(), sentence, equivalent })
    }
}

/// Returns the help for a setting of Redis or memcached, or `None` if the name is not one.
pub(crate) fn explanation(name: &str, inventory: &Inventory) -> Option<String> {
    let typed = [Typed::find(name, "")?];
    let only = inventory.clusters.keys().next().filter(|_| inventory.clusters.len() == 1);
    let target = only.cloned().map(ConfigTarget::Cluster);
    let line = Subject { inventory, target: target.as_ref(), namespace: None }.line(&typed[0], &typed);
    Some(format!("{}: {}.\n\n  {line}\n", typed[0].name, typed[0].sentence))
}

/// Returns whether a Redis pair accepts the setting in `CONFIG SET`.
pub(crate) fn is_forwarded(name: &str) -> bool {
    Typed::find(name, "").is_some_and(|typed| matches!(typed.equivalent, Equivalent::Forwarded(_)))
}

/// Returns dkc's `KEY=VALUE` for a setting, if one parameter does the same and accepts the value.
pub(crate) fn as_parameter(name: &str, value: &str) -> Option<String> {
    let Equivalent::Parameter(name, _, translate) = Typed::find(name, value)?.equivalent else { return None };
    let parameter = Parameter::named(name).expect("the table names only parameters");
    let value =
        translate(&value.to_lowercase())?.parse().ok().filter(|value| parameter.check(value).is_ok())?;
    Some(format!("{name}={}", parameter.spell(&parameter.normalized(value))))
}

impl Subject<'_> {
    /// Fails if one of the `KEY=VALUE` words, or a word without a value, is a setting of Redis or memcached.
    pub(crate) fn check_parameters(&self, words: &[String]) -> Result<(), CommandError> {
        let typed = words.iter().enumerate().filter_map(|(at, word)| match word.split_once('=') {
            Some((name, value)) => Typed::find(name, value),
            None if at == 0 => Typed::find(word, words.get(1).map_or("", String::as_str)),
            None => None,
        });
        let typed: Vec<Typed> = typed.collect();
        let Some(first) = typed.first() else { return Ok(()) };
        Err(self.advise(CommandError::usage(format!("'{}' is not a parameter of dkc", first.name)), &typed))
    }

    /// Adds the equivalents to the error of a `CONFIG SET` with these names and values.
    pub(crate) fn explain_config_set(&self, error: CommandError, arguments: &[String]) -> CommandError {
        let typed = arguments.as_chunks().0.iter().filter_map(|[name, value]| Typed::find(name, value));
        let typed: Vec<Typed> =
            typed.filter(|typed| !matches!(typed.equivalent, Equivalent::Forwarded(_))).collect();
        if typed.is_empty() { error } else { self.advise(error, &typed) }
    }

    /// Returns a note for a setting whose value in `CONFIG GET` means something else than in Redis.
    pub(crate) fn explain_config_get(&self, name: &str) -> Option<String> {
        let typed = [Typed::find(name, "").filter(|_| !is_forwarded(name))?];
        Some(format!("note: {}\n  {}", typed[0].sentence, self.line(&typed[0], &typed)))
    }

    fn advise(&self, error: CommandError, all: &[Typed]) -> CommandError {
        let mut lines: Vec<String> = all.iter().map(|typed| self.line(typed, all)).collect();
        lines.dedup();
        error.causes(all.iter().map(|typed| typed.sentence.to_owned())).next(lines.join("\n"))
    }

    /// Returns the line for one setting. A quota combines several of `all`.
    fn line(&self, typed: &Typed, all: &[Typed]) -> String {
        let value = typed.value.to_lowercase();
        match typed.equivalent {
            Equivalent::Parameter(name, example, _) => match as_parameter(&typed.name, &value) {
                Some(assignment) => self.parameter_line(&assignment, false),
                None => self.parameter_line(&format!("{name}={example}"), true),
            },
            Equivalent::Quota(protocol) => self.quota_line(protocol, all),
            Equivalent::Pair(protocol, options) => match self.pair(protocol) {
                Some((id, Pair { listen, .. })) => {
                    let options = options(listen, &value);
                    format!("modify pair --id {id} --listen {} {options}     (then deploy)", quote(listen))
                }
                None => "help register pair".into(),
            },
            Equivalent::Forwarded(example) => {
                let is_valid = match example.parse::<u32>() {
                    Ok(_) => value.parse::<i64>().is_ok(),
                    Err(_) => !value.is_empty() && KeyEvents::parse(typed.value.as_bytes(), 0).is_some(),
                };
                let value = quote(if is_valid { &typed.value } else { example });
                let cluster = self.cluster().map(|name| format!(" -n {name}")).unwrap_or_default();
                let namespace = quote(self.namespace_of(Protocol::Redis).as_str());
                format!("data run{cluster} --namespace {namespace} CONFIG SET {} {value}", typed.name)
            }
            Equivalent::Command(line) => line.into(),
        }
    }

    fn parameter_line(&self, assignment: &str, is_example: bool) -> String {
        let assignment = if assignment.contains('{') { quote(assignment) } else { assignment.to_owned() };
        let remark = if is_example { "with your own value, then apply config" } else { "then apply config" };
        match self.target {
            Some(ConfigTarget::Cluster(name)) => {
                format!("modify config -c {name} {assignment}     ({remark})")
            }
            Some(ConfigTarget::Config(name)) => {
                format!("modify config -n {name} {assignment}     ({remark})")
            }
            None => format!("help modify config     (the parameter is written as {assignment})"),
        }
    }

    /// Returns the line that changes one quota. It repeats the others, because one parameter lists them all.
    fn quota_line(&self, protocol: Protocol, all: &[Typed]) -> String {
        let (inventory, namespace) = (self.inventory, self.namespace_of(protocol));
        let quotas = self.target.and_then(|target| match target {
            ConfigTarget::Cluster(name) => {
                inventory.parameters_of(inventory.clusters.get(name)?).ok()?.quotas().ok()
            }
            ConfigTarget::Config(name) => {
                quota::parse(&inventory.configs.get(name)?.get("quotas")?.to_string()).ok()
            }
        });
        let mut quotas = quotas.unwrap_or_default();
        let present = quotas.remove(&namespace);
        let default_policy = if protocol == Protocol::Redis { Policy::Refuse } else { Policy::Lru };
        let mut policy = present.map_or(default_policy, |quota| quota.policy);
        let mut bytes = present.map(|quota| quota.bytes_max);
        for typed in
            all.iter().filter(|typed| matches!(typed.equivalent, Equivalent::Quota(of) if of == protocol))
        {
            let value = typed.value.to_lowercase();
            match (typed.name.as_str(), value.split('-').next()) {
                ("maxmemory-policy", Some("allkeys" | "lru")) => policy = Policy::Lru,
                ("maxmemory-policy", Some("volatile" | "ttl")) => policy = Policy::Ttl,
                ("maxmemory-policy", Some("noeviction" | "refuse")) => policy = Policy::Refuse,
                ("maxmemory-policy", _) => {}
                (name, _) => bytes = quota_bytes(name, &value),
            }
        }
        if bytes != Some(0) {
            let owns_databases = |cluster: &dkc_base::ids::ClusterName| {
                let app = dkc_inventory::edit::App { cluster: cluster.clone(), namespace: namespace.clone() };
                app.owns_databases(inventory, &Default::default())
            };
            let all_databases =
                present.map_or_else(|| inventory.clusters.keys().any(owns_databases), |it| it.all_databases);
            let bytes_max = bytes.unwrap_or(EXAMPLE_QUOTA_BYTES);
            quotas.insert(namespace, Quota { bytes_max, policy, all_databases });
        }
        let list = dkc_kv::quota::spell(&quotas);
        self.parameter_line(&format!("quotas={list}"), bytes.is_none())
    }

    /// Returns the target, or the first cluster that uses the target group.
    fn cluster(&self) -> Option<&ClusterName> {
        match self.target? {
            ConfigTarget::Cluster(name) => Some(name),
            ConfigTarget::Config(group) => {
                let mut clusters = self.inventory.clusters.iter();
                clusters.find(|(_, cluster)| cluster.config.as_ref() == Some(group)).map(|(name, _)| name)
            }
        }
    }

    /// Returns the pair of this protocol that the operator most likely means.
    fn pair(&self, protocol: Protocol) -> Option<(SlaveId, &Pair)> {
        let slaves = self.inventory.slaves.iter().filter(|(_, slave)| Some(&slave.cluster) == self.cluster());
        let pairs = slaves.flat_map(|(id, slave)| slave.pairs.iter().map(|pair| (*id, pair)));
        pairs.filter(|(_, pair)| pair.protocol == protocol).min_by_key(|(_, pair)| {
            (Some(&pair.namespace) != self.namespace, pair.namespace.as_str() != "{default}")
        })
    }

    fn namespace_of(&self, protocol: Protocol) -> Namespace {
        match self.namespace.or(self.pair(protocol).map(|(_, pair)| &pair.namespace)) {
            Some(namespace) => namespace.clone(),
            // `launch` gives a new cluster's Redis pairs this namespace.
            None if self.target.is_none() && protocol == Protocol::Redis => {
                "{default}".parse().unwrap_or_default()
            }
            None => Namespace::default(),
        }
    }
}

/// Returns the size of a valid quota, or 0 for no limit.
fn quota_bytes(name: &str, value: &str) -> Option<u64> {
    let bytes = match (name, value.parse::<u32>()) {
        ("memory-limit" | "cache-memlimit", Ok(mebibytes)) => u64::from(mebibytes) << 20,
        _ => dkc_resp::units::size_bytes(value).or(parse_size(value).ok())?,
    };
    (bytes == 0 || quota::parse(&format!("default:{bytes}:lru")).is_ok()).then_some(bytes)
}

fn quote(word: &str) -> String {
    shlex::try_quote(word).unwrap_or_default().into_owned()
}
