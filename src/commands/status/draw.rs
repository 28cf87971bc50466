//! Formats status reports as table rows and as YAML or JSON documents, and maps a state to an exit status.

use std::collections::BTreeMap;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Order;
use dkc_cluster::control::{NodeStatus, QuotaStatus};
use dkc_inventory::LISTED_MAX;
use dkc_inventory::enrolled::UnknownSlave;
use dkc_inventory::model::NodeName;
use dkc_inventory::observed::{HostFacts, HostView, NodeView};
use dkc_inventory::status::{ClusterReport, JoinedSlave, ServerReport, SlaveReport, State, state_of};
use dkc_inventory::troubles::{RESTARTED_LATELY_S, Severity, screen};
use serde::Serialize;

use crate::errors::Exit;
use crate::ui::Listing;
use crate::ui::numbers::{self, duration};

/// The columns of the table of clusters, servers and slaves.
pub(crate) const COLUMNS: [&str; 10] = [
    "name",
    "status",
    "address",
    "ring",
    "leads/replicas",
    "records",
    DISK_COLUMN,
    "memory",
    "uptime",
    "what",
];
/// Only a terminal gets this column, because scripts may count the others.
pub(crate) const DISK_COLUMN: &str = "disk free";

/// Minimum terminal width for all table columns. A narrower terminal omits some, so that each node fits on
/// one line.
const ALL_COLUMNS_MIN: u16 = 120;
const STATUS_COLUMN: usize = 1;
const RING_COLUMN: usize = 3;
const DETAILS_COLUMN: usize = 9;
/// Words in a member's ring state that are normal, or that the `status` column already conveys.
const NORMAL_STATES: [&str; 6] = ["SERVICE IN", "UP", "DOWN", "n/a", "Nothing", "NoSuspend"];

/// Trims the table for a terminal that is `columns` wide. Drops the [`NORMAL_STATES`] words, and on a narrow
/// terminal some columns.
pub(crate) fn trim_for_terminal(listing: &mut Listing, columns: u16) {
    for state in listing.rows.iter_mut().filter_map(|row| row.get_mut(RING_COLUMN)) {
        *state = unusual_states(state);
    }
    if columns < ALL_COLUMNS_MIN {
        // The summary above the table already describes the problems.
        listing.clear(&["records", "memory", "what"]);
    }
}

fn unusual_states(state: &str) -> String {
    let text =
        state.split(['[', ']']).filter(|word| !word.trim().is_empty() && !NORMAL_STATES.contains(word));
    text.collect::<Vec<_>>().join(" ")
}

/// Returns whether the row of a server or a registered slave shows a running node with nothing to report.
pub(crate) fn is_normal(row: &[String]) -> bool {
    row[STATUS_COLUMN] == State::Running.to_string()
        && unusual_states(&row[RING_COLUMN]).is_empty()
        && row[DETAILS_COLUMN].is_empty()
}

/// Shortens a long list of rows. Unusual rows are kept, and the rest are counted by status, as in `997
/// servers running`.
pub(crate) fn collapse_rows(
    rows: Vec<Vec<String>>,
    noun: &str,
    is_normal: fn(&[String]) -> bool,
) -> Vec<Vec<String>> {
    if rows.len() <= LISTED_MAX {
        return rows;
    }
    let (normal, mut shown): (Vec<_>, Vec<_>) = rows.into_iter().partition(|row| is_normal(row));
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    normal.iter().for_each(|row| *counts.entry(&row[STATUS_COLUMN]).or_default() += 1);
    for (status, count) in counts {
        let mut row = vec![format!("{count} {noun}"), status.to_owned(), "(-o table lists them)".to_owned()];
        row.resize(COLUMNS.len(), String::new());
        shown.push(row);
    }
    shown
}

/// Returns the summary of a cluster: whether it is serving, the problems of the cluster and its slaves, and
/// the commands that fix them.
pub(crate) fn answer(cluster: &ClusterReport, slaves: &[SlaveReport]) -> String {
    let of_slaves = slaves.iter().filter(|slave| slave.cluster == cluster.name);
    let mut problems = cluster.troubles.clone();
    problems.extend(of_slaves.flat_map(|slave| slave.troubles.clone()));
    // Skip notices without advice. They result from another problem and end when that is fixed.
    problems.retain(|problem| problem.severity < Severity::Notice || problem.advice.is_some());
    problems.order_by_key(|problem| problem.severity);
    let mut text = screen(&cluster.name, &cluster.verdict(), &problems);
    for QuotaStatus { namespace, quota, bytes, evicted } in &cluster.quotas {
        let (used, most) = (numbers::bytes(*bytes), numbers::bytes(quota.bytes_max));
        let databases = if quota.all_databases { " with its databases" } else { "" };
        text += &format!(
            "  namespace {namespace}{databases}: {used} of {most} ({}), {evicted} keys evicted\n",
            quota.policy
        );
    }
    text
}

/// Returns the summary of a slave that is shown without its cluster.
pub(crate) fn slave_summary(slave: &SlaveReport) -> String {
    let summary = match slave.status {
        State::Running if is_backup_node(slave) => format!("slave {} runs as the backup node", slave.id),
        State::Running => format!("slave {} serves its applications", slave.id),
        status => format!("slave {}: {status}", slave.id),
    };
    screen(&slave.cluster, &summary, &slave.troubles)
}

/// Recognises a healthy backup node. Any other slave without listeners is degraded.
fn is_backup_node(slave: &SlaveReport) -> bool {
    let status = slave.long.as_deref().and_then(NodeStatus::slave);
    slave.status == State::Running && status.is_some_and(|status| status.listeners.is_empty())
}

/// Maps a state to the exit status for scripts.
pub(crate) fn exit_of(state: State) -> Exit {
    match state {
        State::Running | State::Merging | State::Maintenance => Exit::Done,
        State::Degraded => Exit::Degraded,
        State::Unknown => Exit::StatusUnknown,
        State::Stopped | State::Error => Exit::NotServing,
    }
}

pub(crate) fn cluster_row(cluster: &ClusterReport) -> Vec<String> {
    let mut row = vec![cluster.name.clone(), cluster.status.to_string()];
    row.resize(COLUMNS.len() - 1, String::new());
    row.push(cluster.words());
    row
}

pub(crate) fn server_row(server: &ServerReport) -> Vec<String> {
    let load = server.leads.zip(server.replicas).map(|(led, held)| format!("{led}/{held}"));
    let records = server.said().map(|status| status.tablets.iter().map(|tablet| tablet.records).sum::<u64>());
    vec![
        format!("  {}", server.number),
        server.status.to_string(),
        server.address_and_port(),
        server.state.clone().unwrap_or_default(),
        load.unwrap_or_default(),
        records.map(|count| count.to_string()).unwrap_or_default(),
        server.said().map(|status| numbers::bytes(status.disk_free_bytes)).unwrap_or_default(),
        memory_cell(server.long.as_deref()),
        uptime_cell(server.long.as_deref()),
        details_cell(
            &server.why,
            &last_seen(server.silent_s).or(server.notice.clone()),
            recent_restarts(server.restarts, server.long.as_deref()),
        ),
    ]
}

/// Describes when the other servers last heard from a server.
fn last_seen(silent_s: Option<u64>) -> Option<String> {
    silent_s.map(|silent_s| format!("last seen {} ago", duration(silent_s)))
}

pub(crate) fn slave_row(slave: &SlaveReport) -> Vec<String> {
    let mut row = vec![format!("slave {}", slave.id), slave.status.to_string()];
    row.push(slave.address.clone().unwrap_or_default());
    row.resize(COLUMNS.len() - 3, String::new());
    row.push(memory_cell(slave.long.as_deref()));
    row.push(uptime_cell(slave.long.as_deref()));
    let why = slave.why.clone().or_else(|| is_backup_node(slave).then(|| "backup node".to_owned()));
    row.push(details_cell(&why, &slave.notice, recent_restarts(slave.restarts, slave.long.as_deref())));
    row
}

pub(crate) fn joined_row(slave: &JoinedSlave) -> Vec<String> {
    let mut row = vec![format!("slave {}", slave.id), slave.status.to_string()];
    row.push(slave.address.clone().unwrap_or_default());
    row.resize(COLUMNS.len() - 1, String::new());
    let connected = if slave.address.is_some() { "" } else { ", not connected to any server" };
    row.push(format!("joined {} with a token{connected}", slave.cluster));
    row
}

/// Returns the row of a connected slave that is in no inventory. Its UUID is too long for the name column, so
/// it appears with the advice in the last column.
pub(crate) fn unknown_row(slave: &UnknownSlave) -> Vec<String> {
    let mut row = vec!["slave ?".to_owned(), State::Running.to_string(), slave.address.clone()];
    row.resize(COLUMNS.len() - 1, String::new());
    row.push(slave.notice());
    row
}

/// Returns the restart count to show in the table. It is 0 once the node has run for a while, and the real
/// count then appears only in the document.
fn recent_restarts(restarts: u64, status: Option<&NodeStatus>) -> u64 {
    if status.is_none_or(|status| status.uptime_s < RESTARTED_LATELY_S) { restarts } else { 0 }
}

/// Builds the `what` column from the reason for the current state, any notice, and the restart count.
/// Restarts are shown because a healthy node may have crashed often before.
fn details_cell(reason: &Option<String>, notice: &Option<String>, restarts: u64) -> String {
    let times = match restarts {
        0 => None,
        1 => Some("restarted once".to_owned()),
        count => Some(format!("restarted {}", numbers::count(count, "time"))),
    };
    reason.iter().chain(notice).chain(&times).cloned().collect::<Vec<_>>().join("; ")
}

fn memory_cell(status: Option<&NodeStatus>) -> String {
    status.map(numbers::memory).unwrap_or_default()
}

fn uptime_cell(status: Option<&NodeStatus>) -> String {
    status.map(|status| duration(status.uptime_s)).unwrap_or_default()
}

/// Converts a report to a document. The daemon's raw status is omitted unless `is_long` is set.
pub(crate) fn document(report: &impl Serialize, is_long: bool) -> serde_yaml::Value {
    let mut value = serde_yaml::to_value(report).unwrap_or_default();
    change_mappings(&mut value, if is_long { &expand_configuration } else { &drop_long_field });
    value
}

/// Adds `leader_no` beside each `leader` and `meta_leader`. Those fields hold Raft ids, which differ from the
/// numbers that operators use. `numbers` maps the ids to the numbers.
pub(crate) fn with_leader_numbers(
    mut document: serde_yaml::Value,
    numbers: &BTreeMap<u64, u32>,
) -> serde_yaml::Value {
    change_mappings(&mut document, &|fields| {
        for name in ["leader", "meta_leader"] {
            if let Some(number) = fields.get(name).and_then(|id| numbers.get(&id.as_u64()?)) {
                fields.insert(format!("{name}_no").into(), (*number).into());
            }
        }
    });
    document
}

/// Applies `change` to every mapping of a document, outer mappings first.
fn change_mappings(value: &mut serde_yaml::Value, change: &dyn Fn(&mut serde_yaml::Mapping)) {
    match value {
        serde_yaml::Value::Mapping(fields) => {
            change(fields);
            fields.iter_mut().for_each(|(_, field)| change_mappings(field, change));
        }
        serde_yaml::Value::Sequence(items) => {
            items.iter_mut().for_each(|item| change_mappings(item, change));
        }
        serde_yaml::Value::Tagged(tagged) => change_mappings(&mut tagged.value, change),
        _ => {}
    }
}

/// Expands the configuration text that a node sends into fields, and removes password hashes.
fn expand_configuration(fields: &mut serde_yaml::Mapping) {
    fields.remove("password_sha256");
    fields.remove("old_password_sha256");
    if let Some(text) = fields.get_mut("config_in_use")
        && let Some(read) = text.as_str().and_then(|text| serde_yaml::from_str(text).ok())
    {
        *text = read;
    }
}

fn drop_long_field(fields: &mut serde_yaml::Mapping) {
    fields.remove("long");
}

#[derive(Debug, Serialize)]
pub(crate) struct HostDocument {
    hostname: String,
    status: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    facts: Option<serde_yaml::Value>,
}
impl HostDocument {
    pub(crate) fn new(address: &HostAddress, facts: &HostFacts) -> Self {
        let mut short = facts.clone();
        short.nodes.clear();
        let fields = serde_yaml::to_value(short).ok();
        HostDocument { hostname: address.to_string(), status: "running".into(), facts: fields }
    }
    pub(crate) fn silent(address: &HostAddress, text: &str) -> Self {
        HostDocument { hostname: address.to_string(), status: text.to_owned(), facts: None }
    }
}

/// Describes a node by name and state, such as `c0-0 running`.
pub(crate) fn describe_node((name, view): (&NodeName, &NodeView)) -> String {
    if view.is_removed { format!("{name} removed") } else { format!("{name} {}", state_of(view)) }
}

/// Summarises a host's reply in one line.
pub(crate) fn describe_view(view: &HostView) -> String {
    match view {
        HostView::Facts(facts) if facts.nodes.is_empty() => "answered".into(),
        HostView::Facts(facts) => facts.nodes.iter().map(describe_node).collect::<Vec<_>>().join(", "),
        HostView::Silent { message, .. } => format!("unknown ({message})"),
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::observed::RunState;

    use super::*;

    #[test]
    fn among_many_servers_unusual_ones_are_listed_and_the_rest_are_counted() {
        let row = |number: usize| {
            let (status, ring, details_text) = match number {
                3 => ("stopped", "[SERVICE IN][DOWN]", ""),
                5 => ("running", "[SERVICE OUT][UP]", ""),
                7 => ("running", "[SERVICE IN][UP]", "restarted once"),
                _ => ("running", "[SERVICE IN][UP][n/a]", ""),
            };
            [&number.to_string(), status, "", ring, "", "", "", "", "", details_text]
                .map(str::to_owned)
                .to_vec()
        };
        let names = |count: usize| {
            let rows = collapse_rows((0..count).map(row).collect(), "servers", is_normal);
            Vec::from_iter(rows.iter().map(|row| format!("{} {}", row[0], row[STATUS_COLUMN])))
        };
        assert_eq!(names(1000), ["3 stopped", "5 running", "7 running", "997 servers running"]);
        assert_eq!(names(LISTED_MAX).len(), LISTED_MAX);
    }

    #[test]
    fn a_removed_server_is_no_error_of_its_host() {
        let name = "c0-1".parse().unwrap();
        let run = RunState::failed("this node was removed");
        let mut view = NodeView { exists: true, run, ..NodeView::default() };
        assert_eq!(describe_node((&name, &view)), "c0-1 error");
        view.is_removed = true;
        assert_eq!(describe_node((&name, &view)), "c0-1 removed");
    }

    #[test]
    fn the_long_form_shows_the_configuration_as_fields_and_no_password() {
        let text = "pairs:\n- listen: 10.0.0.5:11211\n  password_sha256: 5e88\n";
        let report = serde_json::json!({"id": 0, "long": {"config_in_use": text}});
        let shown = serde_yaml::to_string(&document(&report, true)).unwrap();
        assert_eq!(shown, "id: 0\nlong:\n  config_in_use:\n    pairs:\n    - listen: 10.0.0.5:11211\n");
        assert_eq!(serde_yaml::to_string(&document(&report, false)).unwrap(), "id: 0\n");
    }

    #[test]
    fn the_exit_status_reflects_the_worst_state() {
        let check = |states: &[State], want: Exit| {
            let worst = states.iter().copied().max();
            assert_eq!(worst.map(exit_of), Some(want));
        };
        check(&[State::Running, State::Running], Exit::Done);
        check(&[State::Running, State::Degraded], Exit::Degraded);
        check(&[State::Unknown, State::Degraded], Exit::StatusUnknown);
        check(&[State::Unknown, State::Stopped], Exit::NotServing);
    }
}
