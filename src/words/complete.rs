//! Provides tab completion for both the OS shells and the prompt, on top of `clap_complete`.
//!
//! *Invariant:* completion reads only the local inventory file. It opens no connection and takes no lock. If
//! the file is unreadable, it offers no candidates and prints no error. The one exception is the prompt,
//! which asks the cluster for keys, with a short timeout.

use std::cell::RefCell;
use std::ffi::OsString;
use std::path::PathBuf;

use clap_complete::engine::{ArgValueCandidates, ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{Bash, EnvCompleter, Fish};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::{Parameter, Range};
use dkc_inventory::model::Inventory;

use crate::local::store::{BACKUPS_DIRECTORY, Store};
use crate::ui::numbers;

/// The environment variable with which an OS shell's completion script asks `dkc` for candidates.
pub const COMPLETE_VARIABLE: &str = "DKC_COMPLETE";

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Returns the visible subcommands of a command, and their aliases.
pub fn subcommand_names(command: &clap::Command) -> impl Iterator<Item = &str> {
    let visible = command.get_subcommands().filter(|next| !next.is_hide_set());
    visible.flat_map(|next| std::iter::once(next.get_name()).chain(next.get_visible_aliases()))
}

/// Returns the subcommands that are most similar to a mistyped word.
pub fn similar_subcommands(command: &clap::Command, word: &str) -> Vec<String> {
    dkc_inventory::names::nearest(word, subcommand_names(command).map(str::to_owned))
}

thread_local! {
    /// The inventory directory to complete from on this thread. It is `None` when an OS shell asks for
    /// completions, and then `DKC_INVENTORY` or the default directory applies.
    static DIRECTORY: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// A function that returns the keys with a given prefix.
type KeySource = Box<dyn Fn(&str) -> Vec<String>>;

thread_local! {
    /// The source of key completions. Only the line editor's thread has one.
    static KEYS: RefCell<Option<KeySource>> = const { RefCell::new(None) };
}

/// Sets the source of key completions for this thread.
pub fn use_keys(source: impl Fn(&str) -> Vec<String> + 'static) {
    KEYS.with(|slot| *slot.borrow_mut() = Some(Box::new(source)));
}

/// Returns the cluster's keys that have a prefix. There are none outside the prompt.
pub fn keys_with_prefix(prefix: &str) -> Vec<String> {
    KEYS.with(|slot| slot.borrow().as_ref().map(|find| find(prefix)).unwrap_or_default())
}

pub fn keys() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &std::ffi::OsStr| {
        let found = keys_with_prefix(&typed.to_string_lossy());
        found.into_iter().map(CompletionCandidate::new).collect::<Vec<_>>()
    })
}

/// Sets the inventory directory that completions on this thread read.
pub fn use_directory(dir: PathBuf) {
    DIRECTORY.with(|slot| *slot.borrow_mut() = Some(dir));
}

/// Loads the inventory to complete from. Returns `None` if it is unreadable.
pub fn inventory() -> Option<Inventory> {
    store()?.load().ok()
}

fn store() -> Option<Store> {
    let given = DIRECTORY.with(|slot| slot.borrow().clone());
    let given =
        given.or_else(|| std::env::var_os("DKC_INVENTORY").filter(|dir| !dir.is_empty()).map(PathBuf::from));
    Store::choose(given).ok()
}

/// Builds a completer from `list`, which extracts candidates and their descriptions from the inventory.
fn from_inventory(list: fn(&Inventory) -> Vec<(String, String)>) -> ArgValueCandidates {
    ArgValueCandidates::new(move || {
        let found = inventory().map(|inventory| list(&inventory)).unwrap_or_default();
        found
            .into_iter()
            .map(|(value, help)| CompletionCandidate::new(value).help(Some(help.into())))
            .collect()
    })
}

pub fn hosts() -> ArgValueCandidates {
    from_inventory(list_hosts)
}

pub fn clusters() -> ArgValueCandidates {
    from_inventory(list_clusters)
}

pub fn configs() -> ArgValueCandidates {
    from_inventory(list_configs)
}

/// Completes the value of a cluster's `--config`: a configuration group, or a parameter's `KEY=`.
pub fn configs_and_parameters() -> ArgValueCompleter {
    with_values(|| {
        let configs = inventory().map(|inventory| list_configs(&inventory)).unwrap_or_default();
        let configs =
            configs.into_iter().map(|(name, help)| CompletionCandidate::new(name).help(Some(help.into())));
        configs.chain(parameter_candidates()).collect()
    })
}

pub fn slaves() -> ArgValueCandidates {
    from_inventory(|inventory| {
        let text = |s: &dkc_inventory::model::Slave| {
            let host = s.host.as_ref().map_or_else(|| "this machine".to_owned(), |host| host.to_string());
            format!("slave of {} on {host}", s.cluster)
        };
        inventory.slaves.iter().map(|(id, slave)| (id.to_string(), text(slave))).collect()
    })
}

pub fn groups() -> ArgValueCandidates {
    from_inventory(list_groups)
}

/// Completes the selectors `HOST`, `@GROUP`, `CLUSTER` and `CLUSTER/NO`.
pub fn selectors() -> ArgValueCandidates {
    from_inventory(|inventory| {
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
        all
    })
}

/// Completes `KEY=VALUE` for the parameters of a cluster.
pub fn parameters() -> ArgValueCompleter {
    with_values(|| parameter_candidates().collect())
}

/// Builds a completer that offers `keys` first. After `KEY=` it offers the parameter's allowed words, or its
/// default value.
fn with_values(keys: fn() -> Vec<CompletionCandidate>) -> ArgValueCompleter {
    ArgValueCompleter::new(move |typed: &std::ffi::OsStr| {
        let typed = typed.to_string_lossy();
        let parameter = typed.split_once('=').and_then(|(name, _)| Parameter::named(name));
        let mut found = parameter.map_or_else(keys, |parameter| {
            let values = match parameter.range {
                Range::Words(words) => words.iter().map(ToString::to_string).collect(),
                // `log_level` accepts any log filter. Offer the common ones.
                _ if parameter.name == "log_level" => {
                    ["error", "warn", "info", "debug"].map(String::from).into()
                }
                _ => vec![parameter.default_value().to_string()],
            };
            values
                .iter()
                .map(|value| CompletionCandidate::new(format!("{}={value}", parameter.name)))
                .collect()
        });
        found.retain(|candidate| candidate.get_value().to_string_lossy().starts_with(&*typed));
        found
    })
}

/// Completes member numbers. The description lists the server with that number in each cluster.
pub fn members() -> ArgValueCandidates {
    from_inventory(|inventory| {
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
    let all = Parameter::all();
    all.map(|p| CompletionCandidate::new(format!("{}=", p.name)).help(Some(p.explanation.into())))
}

/// Adds the completion of namespaces and backups to every argument that takes one.
pub fn with_stored_names(command: clap::Command) -> clap::Command {
    let is_new_backup = command.get_name() == "create";
    let add = |argument: clap::Arg| match argument
        .get_value_names()
        .and_then(<[_]>::first)
        .map(|item| item.as_str())
    {
        Some("NS") => argument.add(from_inventory(list_namespaces)),
        Some("BACKUP") if !(is_new_backup && argument.get_long() == Some("name")) => {
            argument.add(backup_candidates())
        }
        _ => argument,
    };
    command.mut_args(add).mut_subcommands(with_stored_names)
}

fn list_namespaces(inventory: &Inventory) -> Vec<(String, String)> {
    let pairs = inventory.slaves.values().flat_map(|slave| &slave.pairs);
    let of_pairs =
        pairs.map(|pair| (pair.namespace.to_string(), format!("{} on {}", pair.protocol, pair.listen)));
    let all: std::collections::BTreeMap<_, _> =
        [("default".into(), String::new())].into_iter().chain(of_pairs).gather();
    all.into_iter().collect()
}

/// Completes the backups in the default directory.
fn backup_candidates() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        let entries = store().and_then(|store| std::fs::read_dir(store.dir().join(BACKUPS_DIRECTORY)).ok());
        let directories = entries.into_iter().flatten().flatten().filter(|entry| entry.path().is_dir());
        let mut names: Vec<OsString> = directories.map(|entry| entry.file_name()).collect();
        names.retain(|name| !name.as_encoded_bytes().starts_with(b"."));
        names.order();
        names.into_iter().map(CompletionCandidate::new).collect()
    })
}

/// Completes error ids.
pub fn codes() -> ArgValueCandidates {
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
pub fn completion_script(shell: Shell) -> std::io::Result<String> {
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
pub struct Suggestion {
    pub word: String,
    pub help: String,
}

impl Suggestion {
    pub fn new(word: impl Into<String>, help: &str) -> Suggestion {
        Suggestion { word: word.into(), help: help.into() }
    }
}

/// Returns the candidates for `last`, the word being typed. `words` are the words before it.
pub fn line(mut grammar: clap::Command, words: &[String], last: &str) -> Vec<Suggestion> {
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
