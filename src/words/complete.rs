//! Provides tab completion for both the OS shells and the prompt, on top of `clap_complete`.
//!
//! *Invariant:* completion reads only the local inventory file. It opens no connection and takes no lock. If
//! the file is unreadable, it offers no candidates and prints no error. The one exception is the prompt,
//! which asks the cluster for keys, with a short timeout.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::sync::Arc;

use clap_complete::engine::{ArgValueCandidates, ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{Bash, EnvCompleter, Fish};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::PARAMETERS;
use dkc_cluster::config::{Parameter, Range};
use dkc_inventory::edit::App;
use dkc_inventory::model::Inventory;

use crate::local::store::{BACKUPS_DIRECTORY, Store};
use crate::ui::numbers;
use crate::words::applications;

/// The environment variable with which an OS shell's completion script asks `dkc` for candidates.
pub(crate) const COMPLETE_VARIABLE: &str = "DKC_COMPLETE";

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Returns the visible subcommands of a command, and their aliases.
pub(crate) fn subcommand_names(command: &clap::Command) -> impl Iterator<Item = &str> {
    let visible = command.get_subcommands().filter(|next| !next.is_hide_set());
    visible.flat_map(|next| std::iter::once(next.get_name()).chain(next.get_visible_aliases()))
}

/// Returns the subcommands that are most similar to a mistyped word.
pub(crate) fn similar_subcommands(command: &clap::Command, word: &str) -> Vec<String> {
    dkc_inventory::names::nearest(word, subcommand_names(command).map(str::to_owned))
}

/// A function that returns the keys with a given prefix.
pub(crate) type KeySource = Arc<dyn Fn(&str) -> Vec<String> + Send + Sync>;

/// The places in which completion looks for names and keys.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    /// The inventory's directory. If it is `None`, `DKC_INVENTORY` or the default directory applies.
    pub directory: Option<PathBuf>,
    /// The cluster's keys, which only the prompt has.
    pub keys: Option<KeySource>,
}

impl Sources {
    /// Loads the inventory. An unreadable one counts as empty.
    pub(crate) fn inventory(&self) -> Inventory {
        self.store().and_then(|store| store.load().ok()).unwrap_or_default()
    }

    fn store(&self) -> Option<Store> {
        let variable = || std::env::var_os("DKC_INVENTORY").filter(|dir| !dir.is_empty()).map(PathBuf::from);
        Store::choose(self.directory.clone().or_else(variable)).ok()
    }

    pub(crate) fn keys_with_prefix(&self, prefix: &str) -> Vec<String> {
        self.keys.as_ref().map(|find| find(prefix)).unwrap_or_default()
    }

    /// Makes every argument that has a [`Lookup`] complete from these sources.
    pub(crate) fn attach_to(&self, command: clap::Command) -> clap::Command {
        command.mut_args(|argument| self.attach(argument)).mut_subcommands(|next| self.attach_to(next))
    }

    fn attach(&self, argument: clap::Arg) -> clap::Arg {
        let Some(&lookup) = argument.get::<Lookup>() else { return argument };
        let sources = self.clone();
        argument.add(ArgValueCompleter::new(move |typed: &OsStr| {
            lookup.candidates(&sources, &typed.to_string_lossy())
        }))
    }
}

/// Says what an argument completes. `clap_complete` passes a completer only the typed word, so
/// [`Sources::attach_to`] makes the completer from this mark.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Lookup {
    /// Names and their descriptions, which the function takes from the inventory.
    Names(fn(&Inventory) -> Vec<(String, String)>),
    /// The same, and `KEY=VALUE` for the parameters of a cluster.
    NamesAndParameters(fn(&Inventory) -> Vec<(String, String)>),
    /// The backups in the default directory.
    Backups,
    Keys,
}

impl clap::builder::ArgExt for Lookup {}

impl Lookup {
    fn candidates(self, sources: &Sources, typed: &str) -> Vec<CompletionCandidate> {
        let names = |list: fn(&Inventory) -> Vec<(String, String)>| {
            let names = list(&sources.inventory()).into_iter();
            names.map(|(name, help)| CompletionCandidate::new(name).help(Some(help.into())))
        };
        let mut found: Vec<CompletionCandidate> = match self {
            Lookup::Names(list) => names(list).collect(),
            Lookup::NamesAndParameters(list) => {
                parameter_values(typed).unwrap_or_else(|| names(list).chain(parameter_candidates()).collect())
            }
            Lookup::Backups => backup_candidates(sources),
            Lookup::Keys => {
                sources.keys_with_prefix(typed).into_iter().map(CompletionCandidate::new).collect()
            }
        };
        found.retain(|candidate| candidate.get_value().to_string_lossy().starts_with(typed));
        found
    }
}

pub(crate) fn keys() -> Lookup {
    Lookup::Keys
}

pub(crate) fn hosts() -> Lookup {
    Lookup::Names(list_hosts)
}

pub(crate) fn clusters() -> Lookup {
    Lookup::Names(list_clusters)
}

pub(crate) fn configs() -> Lookup {
    Lookup::Names(list_configs)
}

/// Completes the value of a cluster's `--config`: a configuration group, or a parameter's `KEY=`.
pub(crate) fn configs_and_parameters() -> Lookup {
    Lookup::NamesAndParameters(list_configs)
}

pub(crate) fn slaves() -> Lookup {
    Lookup::Names(|inventory| {
        let text = |s: &dkc_inventory::model::Slave| {
            let host = s.host.as_ref().map_or_else(|| "this machine".to_owned(), |host| host.to_string());
            format!("slave of {} on {host}", s.cluster)
        };
        inventory.slaves.iter().map(|(id, slave)| (id.to_string(), text(slave))).collect()
    })
}

pub(crate) fn groups() -> Lookup {
    Lookup::Names(list_groups)
}

/// Completes the selectors `HOST`, `@GROUP`, `CLUSTER` and `CLUSTER/NO`.
pub(crate) fn selectors() -> Lookup {
    Lookup::Names(|inventory| {
        let groups = list_groups(inventory).into_iter().map(|(group, help)| (format!("@{group}"), help));
        let members = inventory.clusters.iter().flat_map(|(name, cluster)| {
            cluster
                .servers
                .iter()
                .map(move |server| (format!("{name}/{}", server.number), server.address.to_string()))
        });
        let mut all = list_hosts(inventory);
        all.extend(groups);
        all.extend(list_clusters(inventory));
        all.extend(members);
        all.extend(list_applications(inventory));
        all
    })
}

/// Completes `KEY=VALUE` for the parameters of a cluster.
pub(crate) fn parameters() -> Lookup {
    Lookup::NamesAndParameters(|_| Vec::new())
}

/// Returns the allowed words or the default value of a parameter, if `typed` begins with its `KEY=`.
fn parameter_values(typed: &str) -> Option<Vec<CompletionCandidate>> {
    let parameter = Parameter::named(typed.split_once('=')?.0)?;
    let values = match parameter.range {
        Range::Words(words) => words.iter().map(ToString::to_string).collect(),
        // `log_level` accepts any log filter. Offer the common ones.
        _ if parameter.name == "log_level" => ["error", "warn", "info", "debug"].map(String::from).into(),
        _ => vec![parameter.default_value().to_string()],
    };
    Some(values.iter().map(|value| CompletionCandidate::new(format!("{}={value}", parameter.name))).collect())
}

/// Completes member numbers. The description lists the server with that number in each cluster.
pub(crate) fn members() -> Lookup {
    Lookup::Names(|inventory| {
        let mut servers = std::collections::BTreeMap::<_, Vec<String>>::new();
        for (name, cluster) in &inventory.clusters {
            for server in &cluster.servers {
                servers.entry(server.number).or_default().push(format!("{name}: {}", server.address));
            }
        }
        servers.into_iter().map(|(number, addresses)| (number.to_string(), addresses.join(", "))).collect()
    })
}

fn parameter_candidates() -> impl Iterator<Item = CompletionCandidate> {
    let all = PARAMETERS.iter();
    all.map(|p| CompletionCandidate::new(format!("{}=", p.name)).help(Some(p.explanation.into())))
}

/// Adds the completion of namespaces and backups to every argument that takes one. All arguments then
/// complete from the default sources.
pub(crate) fn with_stored_names(command: clap::Command) -> clap::Command {
    let is_new_backup = command.get_name() == "create";
    let add = |argument: clap::Arg| match argument
        .get_value_names()
        .and_then(<[_]>::first)
        .map(|item| item.as_str())
    {
        Some("APP") => argument.add(Lookup::Names(list_applications)),
        Some("NS") => argument.add(Lookup::Names(list_namespaces)),
        Some("BACKUP") if !(is_new_backup && argument.get_long() == Some("name")) => {
            argument.add(Lookup::Backups)
        }
        _ => argument,
    };
    command.mut_args(|argument| Sources::default().attach(add(argument))).mut_subcommands(with_stored_names)
}

pub(crate) fn list_applications(inventory: &Inventory) -> Vec<(String, String)> {
    let describe =
        |app: App| (applications::name_of(&app.namespace).into(), format!("application of {}", app.cluster));
    applications::all(inventory).into_iter().map(describe).collect()
}

fn list_namespaces(inventory: &Inventory) -> Vec<(String, String)> {
    let pairs = inventory.slaves.values().flat_map(|slave| &slave.pairs);
    let of_pairs =
        pairs.map(|pair| (pair.namespace.to_string(), format!("{} on {}", pair.protocol, pair.listen)));
    let all: std::collections::BTreeMap<_, _> =
        [("default".into(), String::new())].into_iter().chain(of_pairs).gather();
    all.into_iter().collect()
}

fn backup_candidates(sources: &Sources) -> Vec<CompletionCandidate> {
    let entries =
        sources.store().and_then(|store| std::fs::read_dir(store.dir().join(BACKUPS_DIRECTORY)).ok());
    let directories = entries.into_iter().flatten().flatten().filter(|entry| entry.path().is_dir());
    let mut names: Vec<OsString> = directories.map(|entry| entry.file_name()).collect();
    names.retain(|name| !name.as_encoded_bytes().starts_with(b"."));
    names.order();
    names.into_iter().map(CompletionCandidate::new).collect()
}

/// Completes error ids.
pub(crate) fn codes() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        let all = crate::errors::codes::ALL.iter();
        all.map(|code| CompletionCandidate::new(code.to_string())).collect()
    })
}

fn list_hosts(inventory: &Inventory) -> Vec<(String, String)> {
    inventory
        .hosts
        .iter()
        .map(|(address, host)| (address.to_string(), format!("user {}", host.user)))
        .collect()
}

fn list_clusters(inventory: &Inventory) -> Vec<(String, String)> {
    let text = |c: &dkc_inventory::model::Cluster| {
        let state = if c.founded { "founded" } else { "not started yet" };
        format!("{}, {state}", numbers::count(c.servers.len(), "server"))
    };
    inventory.clusters.iter().map(|(name, cluster)| (name.to_string(), text(cluster))).collect()
}

fn list_configs(inventory: &Inventory) -> Vec<(String, String)> {
    let text = |name: &dkc_base::ids::ConfigName, set: &dkc_inventory::model::Overrides| {
        format!(
            "{} set, {}",
            numbers::count(set.len(), "parameter"),
            numbers::count(inventory.attached_to(name).len(), "cluster")
        )
    };
    inventory.configs.iter().map(|(name, set)| (name.to_string(), text(name, set))).collect()
}

fn list_groups(inventory: &Inventory) -> Vec<(String, String)> {
    let mut count = std::collections::BTreeMap::<&String, usize>::new();
    for group in inventory.hosts.values().flat_map(|host| &host.group) {
        *count.entry(group).or_default() += 1;
    }
    count.into_iter().map(|(group, hosts)| (group.clone(), numbers::count(hosts, "host"))).collect()
}

/// Returns the script that registers the completion of `dkc` with an OS shell.
pub(crate) fn completion_script(shell: Shell) -> std::io::Result<String> {
    let mut script = Vec::new();
    let completer: &dyn EnvCompleter = match shell {
        Shell::Bash => &Bash,
        Shell::Zsh => return Ok(include_str!("complete.zsh").into()),
        Shell::Fish => &Fish,
    };
    completer.write_registration(COMPLETE_VARIABLE, "dkc", "dkc", "dkc", &mut script)?;
    String::from_utf8(script).map_err(std::io::Error::other)
}

/// A candidate for the last word of a line, with its description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Suggestion {
    pub word: String,
    pub help: String,
}

impl Suggestion {
    pub(crate) fn new(word: impl Into<String>, help: &str) -> Suggestion {
        Suggestion { word: word.into(), help: help.into() }
    }
}

/// Returns the candidates for `last`, the word being typed. `words` are the words before it.
pub(crate) fn line(mut grammar: clap::Command, words: &[String], last: &str) -> Vec<Suggestion> {
    let mut arguments: Vec<OsString> = words.iter().map(OsString::from).collect();
    arguments.push(last.into());
    let index = arguments.len() - 1;
    let found = clap_complete::engine::complete(&mut grammar, arguments, index, None);
    let mut suggestions: Vec<Suggestion> = found
        .unwrap_or_default()
        .into_iter()
        .filter(|candidate| !candidate.is_hide_set())
        .map(|candidate| Suggestion {
            word: candidate.get_value().to_string_lossy().into_owned(),
            help: candidate.get_help().map(|help| help.to_string()).unwrap_or_default(),
        })
        .collect();
    // Offer flags only after a dash is typed, because operators usually look for names.
    if !last.starts_with('-') && suggestions.iter().any(|s| !s.word.starts_with('-')) {
        suggestions.retain(|s| !s.word.starts_with('-'));
    }
    suggestions
}
