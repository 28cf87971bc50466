//! Compares the configuration that a node uses with the configuration that the inventory specifies.
//!
//! *Invariant:* `diff config`, `apply config` and `deploy` all use this module, so the differences that dkc
//! shows are the differences that it acts on.

use dkc_cluster::config::{ConfigChange, NodeConfig, Parameter, paths};
use serde::Serialize;

use crate::deployment::divergence::foreign_author;
use crate::deployment::pair_changes::pair_changes;
use crate::deployment::render;
use crate::facts::observed::{HostView, NodeView, ObservedState};
use crate::wanted::model::{Inventory, NodeName};

/// The action that brings a node to its wanted configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigAction {
    /// The node already has the wanted configuration.
    Nothing,
    /// Only the file must be written. The node is not running, or already uses the wanted values.
    Write,
    /// The running node must reload its file, which is written first if necessary.
    Reload(ConfigChange),
    /// The change takes effect only after a restart. It is `None` if the running node does not report its
    /// configuration.
    Restart(Option<ConfigChange>),
    /// The node is not installed, so it needs a full deploy.
    NotInstalled,
}

impl ConfigAction {
    /// Chooses the action from the node's configuration file and reported status. `view` must be up to date.
    pub fn of(inventory: &Inventory, node: &NodeName, view: &NodeView) -> ConfigAction {
        let Some(wanted) = render::installed_config(inventory, node, view) else {
            return ConfigAction::NotInstalled;
        };
        if view.identity.is_none() || !view.files.contains_key(paths::CONFIG) {
            return ConfigAction::NotInstalled;
        }
        let is_written = render::is_written(&wanted, view);
        match (change_in_use(view, &wanted), view.is_running()) {
            (Some(change), true) => match (change.restart_needed.is_empty(), change.dynamic.is_empty()) {
                (false, _) => ConfigAction::Restart(Some(change)),
                (true, false) => ConfigAction::Reload(change),
                (true, true) => ConfigAction::write_unless(is_written),
            },
            (None, true) if !is_written => ConfigAction::Restart(None),
            _ => ConfigAction::write_unless(is_written),
        }
    }

    fn write_unless(is_written: bool) -> ConfigAction {
        if is_written { ConfigAction::Nothing } else { ConfigAction::Write }
    }
}

/// Returns the configuration that a running node uses.
///
/// Returns `None` if the node is not running, does not report its configuration, or reports one that this
/// release cannot parse. In the last two cases only a restart is certain to apply a change.
pub fn in_use(view: &NodeView) -> Option<NodeConfig> {
    let text = view.status.as_ref().filter(|_| view.is_running())?.config_in_use.as_deref()?;
    NodeConfig::parse(text, paths::CONFIG).ok()
}

/// Returns the parameters that a running node must change, divided into those that its program can reload and
/// those that need a restart. Returns `None` whenever [`in_use`] does.
pub(crate) fn change_in_use(view: &NodeView, wanted: &NodeConfig) -> Option<ConfigChange> {
    Some(in_use(view)?.change_to(&render::as_read(wanted, view)))
}

/// Returns a warning that says which listeners a slave closes when it reloads, and why. Applications must
/// reconnect if their pair is changed or removed, or if their password is dropped.
pub(crate) fn closed_by_reload(inventory: &Inventory, node: &NodeName, view: &NodeView) -> Option<String> {
    let (in_use, wanted) = (in_use(view)?, render::node_config(inventory, node)?);
    let (mut closed, mut dropped) = (Vec::new(), Vec::new());
    // A pair stays open when it follows its namespace to a new name.
    let mut present = in_use.pairs().to_vec();
    present.iter_mut().for_each(|pair| inventory.follow_pair(node.cluster(), pair));
    for pair in &present {
        match wanted.pairs().iter().find(|wanted| pair.stays_open_as(wanted)) {
            None => closed.push(pair.listen.as_str()),
            Some(kept) if pair.passwords().any(|before| kept.passwords().all(|after| after != before)) => {
                dropped.push(pair.listen.as_str());
            }
            Some(_) => {}
        }
    }
    let warning = |(listeners, qualifier): (Vec<&str>, &str)| {
        (!listeners.is_empty())
            .then(|| format!("connections to {} of {node}{qualifier} are closed", listeners.join(", ")))
    };
    let warnings =
        [(closed, ""), (dropped, " that use the dropped password")].into_iter().filter_map(warning);
    let warnings = warnings.reduce(|first, second| format!("{first}; {second}"))?;
    Some(format!("{warnings}: {}", pair_changes(&present, wanted.pairs()).join(", ")))
}

/// A row of `diff config`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DiffRow {
    /// The node's name, such as `c0-0`.
    pub node: String,
    /// The parameter that differs. It is empty if the row is about the whole node.
    pub parameter: String,
    /// The value that the node uses, or the value in its file if it is not running.
    pub now: String,
    /// The value that the inventory specifies.
    pub wanted: String,
    /// The action needed to apply the value, such as `reload` or `restart`.
    pub takes: &'static str,
    /// Whether the host failed to answer, so that the current value is unknown.
    #[serde(skip)]
    pub is_silent: bool,
}

/// Returns all differences on `nodes`, in the order given. A node that is up to date has no rows.
pub fn rows(inventory: &Inventory, observed: &ObservedState, nodes: &[NodeName]) -> Vec<DiffRow> {
    nodes.iter().flat_map(|node| rows_of(inventory, observed, node)).collect()
}

fn rows_of(inventory: &Inventory, observed: &ObservedState, node: &NodeName) -> Vec<DiffRow> {
    let file_row = |now: String, takes, is_silent| {
        let (node, parameter, wanted) = (node.to_string(), String::new(), String::new());
        vec![DiffRow { node, parameter, now, wanted, takes, is_silent }]
    };
    let host = inventory.host_of(node).and_then(|host| observed.hosts.get(&host));
    let facts = match host {
        Some(HostView::Facts(facts)) => facts,
        Some(HostView::Silent { message, .. }) => {
            return file_row(format!("unknown: {message}"), "a host that answers", true);
        }
        None => return file_row("unknown: not queried".into(), "a host that answers", true),
    };
    let view = facts.node(node);
    let wanted = render::installed_config(inventory, node, &view);
    match ConfigAction::of(inventory, node, &view) {
        ConfigAction::Nothing => Vec::new(),
        ConfigAction::NotInstalled => file_row("not installed".into(), "deploy", false),
        ConfigAction::Restart(None) => {
            file_row("runs and does not report its configuration".into(), "restart", false)
        }
        ConfigAction::Reload(change) => changed_rows(node, in_use(&view), wanted, &change),
        ConfigAction::Restart(Some(change)) => changed_rows(node, in_use(&view), wanted, &change),
        ConfigAction::Write => {
            let written = view.written_config();
            let change =
                written.as_ref().zip(wanted.as_ref()).map(|(written, wanted)| written.change_to(wanted));
            match change.filter(|change| !view.is_running() && *change != ConfigChange::default()) {
                Some(change) => {
                    let rows = changed_rows(node, written, wanted, &change);
                    rows.into_iter().map(|row| DiffRow { takes: "its next start", ..row }).collect()
                }
                None => {
                    let editor = foreign_author(inventory, node, &view).map_or("hand", |author| &author.who);
                    file_row(format!("{} was changed by {editor}", paths::CONFIG), "writing it", false)
                }
            }
        }
    }
}

/// Returns one row for each parameter or section, such as the pairs, that differs.
fn changed_rows(
    node: &NodeName,
    now: Option<NodeConfig>,
    wanted: Option<NodeConfig>,
    change: &ConfigChange,
) -> Vec<DiffRow> {
    let value = |config: &Option<NodeConfig>, name: &str| match (config, Parameter::named(name)) {
        (Some(config), Some(parameter)) => parameter.value_in(&config.parameters).to_string(),
        (Some(config), None) if name == "replicas" => config.replicas().unwrap_or_default().to_string(),
        _ => String::new(),
    };
    let row = |name: &&'static str, takes: &'static str| DiffRow {
        node: node.to_string(),
        parameter: (*name).to_owned(),
        now: value(&now, name),
        wanted: value(&wanted, name),
        takes,
        is_silent: false,
    };
    let dynamic = change.dynamic.iter().map(|name| row(name, "reload"));
    dynamic.chain(change.restart_needed.iter().map(|name| row(name, "restart"))).collect()
}
