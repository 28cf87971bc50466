//! `status` reports the state of clusters, slaves and hosts. It queries hosts and daemons concurrently, each
//! with a timeout.

mod backups;
mod clients;
mod compaction;
mod draw;
mod drift;
mod since;
mod wait;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dkc_base::ids::{ClusterName, HostAddress, MemberNo, SlaveId};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::control::ControlRequest;
use dkc_inventory::enrolled::{UnknownSlave, unknown_slaves};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{HostView, ObservedState};
use dkc_inventory::planning::Target;
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::rollback::RollbackReport;
use dkc_inventory::status::{ClusterReport, Diagnosis, JoinedSlave, SlaveReport, State, joined_slaves};
use dkc_inventory::troubles::{Details, Problem};

pub(crate) use self::clients::connections;
pub(crate) use self::clients::{client_address, is_host_only};
use self::workers::NodeWorkers;
use super::top;
use crate::commands::backup::node::access::NodeAccess;
use crate::errors::{CommandError, Exit};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::observe::{DOWN_TIMEOUT, OnView, Scope};
use crate::ui::{Format, Listing, numbers};
use crate::words::arguments::{ClusterNameFilter, Noun, OptionalCluster};
use crate::words::shared_forms;
use crate::words::syntax::{Context, Mark, Owner, Syntax};
use crate::words::target::{Resolver, SelectorMatches};

/// How long [`summary_line`] waits for every tablet to have a leader. It allows for several elections.
const LEADERS_SPREAD_MAX: Duration = Duration::from_secs(20);

/// Show the state of clusters, slaves and hosts, what is wrong and what to type
///
/// Shows for each cluster whether it is serving and how many more failures it tolerates, counting only
/// servers that can accept a write now. Problems follow, worst first, each with a remedy or a next step. With
/// -o json and -o yaml they are in the field troubles, each with a kind and a stable id.
///
/// States: running, merging, maintenance, degraded, stopped, error, unknown (no answer before the timeout).
/// With --drift, shows instead each file that a deploy would change, with its diff, and whether it was edited
/// by hand or the inventory is newer. With --exit-code or --quiet, drift gives exit status 10.
///
/// In a cluster of more than 16 servers, status learns about most servers from the others, so it does not
/// notice a host that only refuses your login. --long and check log in to every host.
///
/// With --watch on a terminal, one cluster fills the screen as in top: q or Ctrl-C exits, and ? lists the
/// keys. All other output (several clusters, hosts, single members, --short, --long, -o, or no terminal) is
/// printed again at each refresh.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  status\n  status cluster --short\n  status cluster -n c0 --long\n  status slave --id 0\n  status cluster -n c0 --watch=2s\n  status --short --watch=10s\n  status --short --wait=2m\n  status --since 3h\n  status --drift\n  status cluster -n c0 --drift --exit-code"
)]
#[command(add = syntax())]
pub struct Args {
    /// host, cluster or slave (default: clusters and slaves)
    #[arg(value_name = "NOUN")]
    pub noun: Option<Noun>,
    /// Only these: hosts, groups, clusters, servers or slaves
    #[arg(value_name = "SELECTOR", add = crate::words::complete::selectors())]
    pub selectors: Vec<String>,
    #[command(flatten)]
    pub of: ClusterNameFilter,
    /// Only this member of the cluster
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members())]
    pub no: Vec<MemberNo>,
    /// Only this slave
    #[arg(long, value_name = "ID", add = crate::words::complete::slaves())]
    pub id: Vec<SlaveId>,
    /// One line per cluster or slave: `c0: running`
    #[arg(long, conflicts_with_all = ["quiet", "long"])]
    pub short: bool,
    /// Print nothing; only set the exit status
    #[arg(short = 'q', long, conflicts_with = "long")]
    pub quiet: bool,
    /// Include tablets, leaders, memory, log positions and background workers
    #[arg(long)]
    pub long: bool,
    /// Show node files that differ from the ones a deploy would write
    #[arg(long, conflicts_with_all = ["short", "long", "watch"])]
    pub drift: bool,
    /// Show the history of the last TIME, minute by minute; nodes keep at least a day
    #[arg(long, value_name = "TIME", value_parser = crate::words::arguments::parse_duration)]
    #[arg(conflicts_with_all = ["short", "quiet", "drift", "watch"])]
    pub since: Option<Duration>,
    /// Refresh every TIME (default: 2s) until Ctrl-C; on a terminal, one cluster fills the screen as in top
    #[arg(long, value_name = "TIME", value_parser = crate::words::arguments::parse_duration, num_args = 0..=1,
        default_missing_value = "2s", require_equals = true)]
    pub watch: Option<Duration>,
    /// First wait up to TIME (default: --timeout, or 5m) until all is healthy; exit as with --quiet
    #[arg(long, value_name = "TIME", value_parser = crate::words::arguments::parse_duration, num_args = 0..=1, require_equals = true,
        conflicts_with_all = ["drift", "since", "watch"])]
    pub wait: Option<Option<std::time::Duration>>,
    #[arg(from_global)]
    pub timeout: Option<std::time::Duration>,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("ps health info state stat stats overview whoami")
        .verbs("wait")
        .adding("--wait")
        .prepare(wait::with_time)
        .nouns("status")
        .implied_options("all a A no-pager no-stream")
        .shares("info wait", owner)
        .cannot("compact vacuum defrag", "compact on request; servers reclaim space automatically")
        .mark(Mark::AnswersName)
        .mark(Mark::Table)
        .topic(
            "#status healthy unhealthy ok okay up down alive ready running active failed degraded wrong \
             problem issue alarm alert quorum uptime df disk space free capacity memory mem ram lag \
             replication state summary stats healthz readyz",
            "everything anything left available full size",
            "",
        )
        .idiom("#pair health|status --cluster?", "")
        .refuse(
            "show|check? replication|replica|follower? lag",
            "dkc cannot tell which lag you mean; top lists it for each tablet, and standby status for a standby",
            "top\nstandby status",
        )
        .at_prompt()
        .idiom("health check", "")
        .idiom("df|free -h", "")
        .idiom("is-active", "--short")
        .idiom("rollout|maintenance|rebalance|repair status|list|progress", "")
        .idiom("#show #cluster|#server status|health", "")
        .idiom("get all|everything", "")
        .at_prompt()
        .idiom("watch status|health", "--watch")
        .at_prompt()
        .refuse(
            "alarm|alarms disarm|clear",
            "a problem disappears from the status once its cause is fixed",
            "status",
        )
        .refuse(
            "compaction|defragment|gc ...",
            "dkc cannot compact on request; servers reclaim space automatically",
            "status",
        )
}

/// The clusters, slaves and hosts that the arguments select.
#[derive(Default)]
struct StatusScope {
    clusters: Vec<ClusterName>,
    /// The member numbers of the servers to show. Empty means all.
    numbers: Vec<MemberNo>,
    slaves: Vec<SlaveId>,
    /// The clusters whose slaves that joined with a token are also shown.
    joined: Vec<ClusterName>,
    /// The backup nodes of `clusters` that are not among `slaves`. Their problems count as their cluster's.
    backup_nodes: Vec<SlaveId>,
    hosts: BTreeSet<HostAddress>,
}

/// The reports that one `status` run prints.
struct Reports {
    clusters: Vec<ClusterReport>,
    slaves: Vec<SlaveReport>,
    /// See [`StatusScope::backup_nodes`].
    backup_nodes: Vec<SlaveReport>,
    joined: Vec<JoinedSlave>,
    /// Slaves that are connected but in no inventory.
    unknown: Vec<UnknownSlave>,
    /// The clusters that were upgraded or hold their formats, by name.
    rollbacks: BTreeMap<String, RollbackReport>,
    /// The problems of each cluster and its slaves. They are in the order of their severity.
    problems: BTreeMap<ClusterName, Vec<Problem>>,
    details: Details,
    /// Empty without `--long`.
    workers: NodeWorkers,
}

impl Reports {
    /// Returns the problems of the cluster, its servers and its backup node.
    fn troubles(&self, cluster: &str) -> serde_yaml::Value {
        let of_cluster = self.problems.iter().filter(|(name, _)| name.as_str() == cluster);
        let own = of_cluster.flat_map(|(name, all)| {
            all.iter().filter(|problem| match problem.node(name) {
                Some(NodeName::Slave(_, id)) => self.backup_nodes.iter().any(|it| it.id == id),
                _ => true,
            })
        });
        serde_yaml::to_value(Vec::from_iter(own)).unwrap_or_default()
    }
}

impl StatusScope {
    /// Returns whether the output shows this node.
    fn shows(&self, node: &NodeName) -> bool {
        match node {
            NodeName::Server(name, number) => {
                self.clusters.contains(name) && (self.numbers.is_empty() || self.numbers.contains(number))
            }
            NodeName::Slave(_, id) => self.slaves.contains(id),
        }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let StatusScope { clusters, slaves, joined, hosts, .. } = requested_scope(&session.inventory()?, &args)?;
    let is_unfiltered = args.selectors.is_empty() && args.of.name.is_none();
    if clusters.is_empty()
        && slaves.is_empty()
        && joined.is_empty()
        && hosts.is_empty()
        && (is_unfiltered || args.quiet)
    {
        let noun = if is_unfiltered { args.noun.map_or("cluster", Noun::word) } else { "such node" };
        return Err(session.nothing_to_check("status", noun));
    }
    if let Some(limit) = args.wait {
        return wait::run(session, args, limit).await;
    }
    if args.drift {
        return drift::run(session, &args).await;
    }
    if let Some(since) = args.since {
        return since::run(session, &args, since).await;
    }
    let Some(interval) = args.watch else { return report_once(session, &args).await };
    if let Some(name) = in_full_screen(session, &args)? {
        return top::run(
            session,
            top::Args { of: OptionalCluster { name: Some(name) }, interval, count: None },
        )
        .await;
    }
    let interrupt = session.interrupt.clone();
    let watching = async {
        loop {
            match report_once(session, &args).await {
                Err(error) if !error.is_silent => return Err(error),
                _ => session.ui.data_line(""),
            }
            tokio::time::sleep(interval).await;
        }
    };
    interrupt.until_ctrl_c(watching).await?
}

/// Returns the cluster that `--watch` shows in full screen. That requires exactly one whole cluster, a
/// terminal, and no other output form.
fn in_full_screen(session: &Session, args: &Args) -> Result<Option<ClusterName>, CommandError> {
    let is_other_form = args.short || args.quiet || args.long || session.settings.output.is_some();
    let is_part = !args.no.is_empty() || !args.id.is_empty() || args.noun.is_some_and(|n| n != Noun::Cluster);
    if is_other_form || is_part || !session.ui.is_full_screen() {
        return Ok(None);
    }
    let mut clusters = requested_scope(&session.inventory()?, args)?.clusters;
    Ok(if clusters.len() == 1 { clusters.pop() } else { None })
}

/// Returns a cluster's state in one line, such as `c0: running, 3 servers; every tablet has 3 of 3 replicas;
/// tolerates 1 failure`.
pub(crate) async fn summary_line(session: &mut Session, name: &ClusterName) -> Result<String, CommandError> {
    let hosts = operation::cluster_hosts("status", &session.inventory()?, name)?;
    // After a change, leaderships may still be moving to the new members, so wait for them.
    let until = Instant::now() + LEADERS_SPREAD_MAX;
    let (inventory, observed) = loop {
        let (inventory, observed) =
            operation::observe_scope(session, observation_scope(session, hosts.clone())).await?;
        let lacks_leader = RingFacts::of(&inventory, &observed, name).is_some_and(|ring| ring.lacks_leader());
        if !lacks_leader || Instant::now() >= until {
            break (inventory, observed);
        }
    };
    let Some(mut report) = ClusterReport::of(&inventory, &observed, name) else { return Ok(String::new()) };
    if session.brief_screen().is_some() {
        report.take_continuous_backups();
    }
    let servers = numbers::count(report.server.len(), "server");
    Ok(format!("{name}: {}, {servers}; {}", report.status, report.words()))
}

/// Returns the scope of an observation for `status`. It gives up early on hosts that are DOWN in the ring,
/// unless the operator set a timeout. It does not ask which service manager could run a node, so that a
/// refresh does not try sudo.
fn observation_scope(session: &Session, hosts: BTreeSet<HostAddress>) -> Scope {
    let down_limit = Some(session.settings.timeout.unwrap_or(DOWN_TIMEOUT));
    Scope { down_limit, may_call_roll: true, ..Scope::of(hosts, session.timeout()) }
}

async fn report_once(session: &mut Session, args: &Args) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let wanted = requested_scope(&inventory, args)?;
    let requested = hosts_of(&inventory, &wanted);
    let waiting =
        (!args.quiet).then(|| Arc::new(session.ui.waiting(requested.iter().map(HostAddress::to_string))));
    let on_view = waiting.clone().map(|waiting| -> OnView {
        Arc::new(move |address, view| waiting.answered(address.as_str(), &draw::describe_view(view)))
    });
    let may_call_roll = !args.long && wanted.hosts.is_empty();
    let wants_exact_clock = !wanted.hosts.is_empty();
    let of_old_servers =
        wanted.clusters.iter().flat_map(|name| inventory.hosts_of(inventory.old_servers_of(name)));
    let requested = requested.into_iter().chain(of_old_servers).gather();
    let scope = Scope {
        on_view,
        wants_all_members: args.long,
        may_call_roll,
        wants_exact_clock,
        ..observation_scope(session, requested)
    };
    let (inventory, observed) = operation::observe_scope(session, scope).await?;
    drop(waiting);
    let of_slaves = wanted.slaves.iter().filter_map(|id| Some(&inventory.slaves.get(id)?.cluster));
    let names = Vec::from_iter(wanted.clusters.iter().chain(of_slaves).cloned().gather::<BTreeSet<_>>());
    let details = operation::details(&session.fleet, &inventory, &observed, &names).await;
    let (mut clusters, mut slaves, mut problems) = (Vec::new(), Vec::new(), BTreeMap::new());
    let mut backup_nodes = Vec::new();
    for name in names {
        let Some(diagnosis) = Diagnosis::of(&inventory, &observed, &details, &name) else { continue };
        clusters.extend(wanted.clusters.contains(&name).then(|| diagnosis.cluster.only(&wanted.numbers)));
        backup_nodes
            .extend(diagnosis.slaves.iter().filter(|it| wanted.backup_nodes.contains(&it.id)).cloned());
        slaves.extend(diagnosis.slaves.into_iter().filter(|slave| wanted.slaves.contains(&slave.id)));
        problems.insert(name, diagnosis.problems);
    }
    slaves.order_by_key(|slave| slave.id);
    // Slaves that joined with a token come and go, so they affect the exit status only when named with
    // `--id`.
    let states =
        clusters.iter().map(|c| c.status).chain(slaves.iter().chain(&backup_nodes).map(|s| s.status));
    let mut worst = states.max();
    let joined = wanted.joined.iter().flat_map(|name| joined_slaves(&inventory, &observed, name)).collect();
    let unknown = wanted.joined.iter().flat_map(|name| unknown_slaves(&inventory, &observed, name)).collect();
    let nodes = inventory.node_names().into_iter().filter(|node| args.long && wanted.shows(node)).collect();
    let replies =
        operation::ask_running(&session.fleet, &inventory, &observed, nodes, &ControlRequest::Workers);
    let rollback =
        |name: &ClusterName| Some((name.to_string(), RollbackReport::of(&inventory, &observed, name)?));
    let rollbacks = wanted.clusters.iter().filter_map(rollback).gather();
    let mut reports = Reports {
        clusters,
        slaves,
        backup_nodes,
        joined,
        unknown,
        rollbacks,
        problems,
        details,
        workers: NodeWorkers::of(replies.await),
    };
    if !args.id.is_empty() {
        reports.unknown.clear();
        reports.joined.retain(|slave| args.id.contains(&slave.id));
        let mut ids = args.id.clone();
        ids.retain(|id| reports.joined.iter().all(|slave| slave.id != *id));
        if !ids.is_empty() {
            Target::Slaves { ids }.nodes(&inventory).map_err(operation::refused("status"))?;
        }
        worst = worst.max(reports.joined.iter().map(|slave| slave.status).max());
    }
    if args.quiet {
        let silent =
            wanted.hosts.iter().any(|host| matches!(observed.hosts.get(host), Some(HostView::Silent { .. })));
        let exit = if silent { Exit::StatusUnknown } else { worst.map_or(Exit::Done, draw::exit_of) };
        return if exit == Exit::Done { Ok(()) } else { Err(CommandError::silent(exit)) };
    }
    if args.watch.is_some() {
        session.ui.redraw();
    }
    if args.short {
        show_short(session, &reports, &observed, &wanted);
        return Ok(());
    }
    if args.noun == Some(Noun::Host) {
        show_hosts(session, &observed, &wanted);
    } else {
        show(session, args, &reports, &inventory);
    }
    Ok(())
}

fn requested_scope(inventory: &Inventory, args: &Args) -> Result<StatusScope, CommandError> {
    let selected = SelectorMatches::parse(
        Resolver::new(inventory, args.of.name.as_ref()),
        &args.selectors,
        args.noun.map(Noun::kind),
    )?;
    check_names(inventory, args)?;
    let selects_all = args.selectors.is_empty() && args.of.name.is_none() && args.id.is_empty();
    let wants = |noun: Noun| args.noun.is_none_or(|requested| requested == noun);
    let is_selected = |node: &NodeName| {
        let is_named = args.of.name.as_ref() == Some(node.cluster());
        let is_slave = matches!(node, NodeName::Slave(_, id) if args.id.contains(id));
        selects_all || is_named || is_slave || selected.means(inventory, node)
    };
    let nodes: Vec<NodeName> = inventory.node_names().into_iter().filter(is_selected).collect();
    let mut wanted = StatusScope { numbers: args.no.clone(), ..StatusScope::default() };
    let names_joined = args.id.iter().any(|id| may_have_joined(inventory, *id));
    if wants(Noun::Slave) && (args.id.is_empty() || names_joined) {
        let is_selected =
            |name: &&ClusterName| selects_all || names_joined || args.of.name.as_ref() == Some(name);
        wanted.joined = inventory.clusters.keys().filter(is_selected).cloned().collect();
    }
    for node in &nodes {
        match node {
            NodeName::Server(name, _) if wants(Noun::Cluster) && !wanted.clusters.contains(name) => {
                wanted.clusters.push(name.clone());
            }
            NodeName::Slave(_, id) if wants(Noun::Slave) => wanted.slaves.push(*id),
            _ => {}
        }
    }
    // A backup node that checks its cluster adds its own problems itself.
    let is_whole = args.no.is_empty() && !NodeAccess::is_given();
    let are_all_selected =
        |name: &&ClusterName| is_whole && inventory.servers_of(name).iter().all(|it| nodes.contains(it));
    let backup_nodes =
        wanted.clusters.iter().filter(are_all_selected).filter_map(|name| inventory.backup_node_of(name));
    wanted.backup_nodes = backup_nodes.map(|node| node.id).filter(|id| !wanted.slaves.contains(id)).collect();
    if args.noun == Some(Noun::Host) {
        wanted.hosts = selected.hosts;
        wanted.hosts.extend(nodes.iter().filter_map(|node| inventory.host_of(node)));
        wanted.hosts.extend(inventory.hosts.keys().filter(|_| selects_all).cloned());
    }
    Ok(wanted)
}

fn may_have_joined(inventory: &Inventory, id: SlaveId) -> bool {
    id >= dkc_cluster::meta::ENROLLED_ID_FIRST && !inventory.slaves.contains_key(&id)
}

/// Fails for names that are not registered, rather than letting the output be empty.
fn check_names(inventory: &Inventory, args: &Args) -> Result<(), CommandError> {
    let refused = operation::refused("status");
    if let Some(cluster) = &args.of.name {
        let target = Target::Servers { cluster: cluster.clone(), numbers: args.no.clone() };
        target.nodes(inventory).map_err(&refused)?;
    }
    let ids: Vec<_> = args.id.iter().copied().filter(|id| !may_have_joined(inventory, *id)).collect();
    if !ids.is_empty() {
        Target::Slaves { ids }.nodes(inventory).map_err(&refused)?;
    }
    Ok(())
}

fn hosts_of(inventory: &Inventory, wanted: &StatusScope) -> BTreeSet<HostAddress> {
    let clusters: BTreeSet<&ClusterName> = wanted.clusters.iter().chain(&wanted.joined).gather();
    let servers = clusters.into_iter().flat_map(|name| inventory.servers_of(name));
    let slaves = wanted.slaves.iter().chain(&wanted.backup_nodes).filter_map(|id| inventory.slave_node(*id));
    let of_nodes = servers.chain(slaves).filter_map(|node| inventory.host_of(&node));
    of_nodes.chain(wanted.hosts.iter().cloned()).gather()
}

/// Prints the short form for scripts, in the format of dkc's predecessor: `c0: running`, `slave 0: stopped`.
fn show_short(session: &Session, reports: &Reports, observed: &ObservedState, wanted: &StatusScope) {
    let format = session.settings.output.filter(|format| *format != Format::Table);
    let mut listing = Listing::default();
    let mut line = |name: &str, state: State| match format {
        Some(_) => listing.push(Vec::new(), serde_json::json!({ "name": name, "status": state })),
        None => session.ui.data_line(&format!("{name}: {state}")),
    };
    reports.clusters.iter().for_each(|cluster| line(&cluster.name, cluster.status));
    let failing = reports.backup_nodes.iter().filter(|node| node.status != State::Running);
    reports.slaves.iter().chain(failing).for_each(|slave| line(&format!("slave {}", slave.id), slave.status));
    reports.joined.iter().for_each(|slave| line(&format!("slave {}", slave.id), slave.status));
    reports.unknown.iter().for_each(|slave| line(&format!("slave {}", slave.node_uuid), State::Running));
    for host in &wanted.hosts {
        let is_silent = matches!(observed.hosts.get(host), Some(HostView::Silent { .. }) | None);
        line(host.as_str(), if is_silent { State::Unknown } else { State::Running });
    }
    if let Some(format) = format {
        session.ui.show(format, &listing);
    }
}

fn show(session: &Session, args: &Args, reports: &Reports, inventory: &Inventory) {
    let default_format = if args.noun.is_some() { Format::Yaml } else { Format::Table };
    let is_alone = |slave: &&SlaveReport| reports.clusters.iter().all(|c| c.name != slave.cluster);
    // The summaries and the table may be shortened, but the documents stay complete.
    let (mut shown, debts) = (reports.clusters.clone(), compaction::debts(&reports.details));
    let mut slaves_by_role = [&reports.slaves[..], &reports.backup_nodes].concat();
    for slave in
        slaves_by_role.iter_mut().filter(|it| session.is_on_screen() && inventory.is_backup_node(it.id))
    {
        slave.troubles.iter_mut().for_each(|trouble| trouble.subject = "backup node".into());
    }
    let shortens_backups = session.brief_screen().is_some() && !args.long;
    let of_clusters = shown.iter_mut().map(|cluster| {
        let continuous = if shortens_backups { cluster.take_continuous_backups() } else { Vec::new() };
        let backups = match backups::age_s(&reports.details, &cluster.name) {
            Some(None) if continuous.is_empty() => backups::missing_line(cluster),
            age_s => backups::line(age_s.flatten(), continuous),
        };
        // During an incident, the problems need the room.
        let is_healthy = cluster.troubles.is_empty() && session.ui.columns().is_some();
        let clients = if is_healthy { connections(inventory, &cluster.name) } else { Vec::new() };
        let rollback = reports.rollbacks.get(&cluster.name).map(RollbackReport::words);
        let debt = compaction::debt_line(&debts, &cluster.name);
        rollback
            .iter()
            .chain(&debt)
            .chain(&backups)
            .chain(&clients)
            .fold(draw::answer(cluster, &slaves_by_role), |text, line| format!("{text}  {line}\n"))
    });
    let answers: Vec<String> =
        of_clusters.chain(reports.slaves.iter().filter(is_alone).map(draw::slave_summary)).collect();
    // The summaries are for people. An explicit `-o table` prints only the table.
    let leads = session.settings.output.is_none() && default_format == Format::Table;
    // A pipe gets only the table of nodes, so that its first line is the header.
    let is_read = session.ui.columns().is_some() || session.ui.is_remote();
    let explain =
        |text: &str| if is_read { session.ui.report(&format!("{text}\n")) } else { session.ui.say(text) };
    if leads {
        answers.iter().for_each(|answer| explain(answer));
    }
    let columns = session.ui.columns().filter(|_| !args.long);
    let is_brief = columns.is_some() && session.settings.output.is_none();
    let listed = |rows: Vec<Vec<String>>, noun: &str, is_normal: fn(&[String]) -> bool| {
        if is_brief { draw::collapse_rows(rows, noun, is_normal) } else { rows }
    };
    let mut listing = Listing::new(&draw::COLUMNS);
    for (cluster, shown) in reports.clusters.iter().zip(&shown) {
        listing.rows.push(draw::cluster_row(shown));
        let servers = cluster.server.iter().map(draw::server_row).collect();
        listing.rows.extend(listed(servers, "servers", draw::is_normal));
        let servers = inventory.clusters.iter().filter(|(name, _)| name.as_str() == cluster.name);
        let numbers =
            servers.flat_map(|(_, item)| &item.servers).map(|item| (item.node_id.0, item.number.0)).gather();
        let mut document = draw::with_leader_numbers(draw::document(cluster, args.long), &numbers);
        document["troubles"] = reports.troubles(&cluster.name);
        if let Some(rollback) = reports.rollbacks.get(&cluster.name) {
            document["rollback"] = serde_yaml::to_value(rollback).unwrap_or_default();
        }
        let of_servers = document["server"].as_sequence_mut().into_iter().flatten();
        for (of_server, server) in of_servers.zip(&cluster.server) {
            let node = cluster.name.parse().ok().map(|name| NodeName::Server(name, server.number));
            if let Some(bytes) = node.as_ref().and_then(|node| debts.get(node)).filter(|_| args.long) {
                of_server["compaction_debt_bytes"] = (*bytes).into();
            }
            reports.workers.add_to(of_server, node);
        }
        listing.documents.push(document.into());
    }
    let row_of = |slave: &SlaveReport| {
        let mut row = draw::slave_row(slave);
        if is_brief && inventory.is_backup_node(slave.id) {
            row[0] = "backup node".into();
            row.last_mut().filter(|what| **what == "backup node").into_iter().for_each(String::clear);
        }
        row
    };
    let slaves = reports.slaves.iter().map(row_of).collect();
    listing.rows.extend(listed(slaves, "slaves", draw::is_normal));
    for slave in &reports.slaves {
        let mut document = draw::document(slave, args.long);
        let node = slave.cluster.parse().ok().map(|name| NodeName::Slave(name, slave.id));
        reports.workers.add_to(&mut document, node);
        listing.documents.push(document.into());
    }
    if !session.is_on_screen() {
        listing.clear(&[draw::DISK_COLUMN]);
    }
    if let Some(columns) = columns {
        draw::trim_for_terminal(&mut listing, columns);
    }
    // These slaves come and go, so a disconnected one does not count as unusual.
    let mut passing = |noun: &str, add: &dyn Fn(&mut Listing)| {
        let above = listing.rows.len();
        add(&mut listing);
        let rows = listing.rows.split_off(above);
        listing.rows.extend(listed(rows, noun, |_| true));
    };
    passing("joined slaves", &|to| {
        reports.joined.iter().for_each(|item| to.push(draw::joined_row(item), item))
    });
    passing("unknown slaves", &|to| {
        reports.unknown.iter().for_each(|item| to.push(draw::unknown_row(item), item))
    });
    session.show(default_format, &listing);
    let workers = reports.workers.table().render(Format::Table, session.ui.columns().is_some());
    if leads && !workers.is_empty() {
        explain(&format!("\n{}", workers.trim_end()));
    }
    // The verdict follows output that would scroll it off the screen.
    if let Some(screen) = session.ui.screen() {
        let summary = if leads { answers.join("\n") + "\n" + &workers } else { String::new() };
        if !screen.fits(&(summary + &listing.render(session.settings.output.unwrap_or(default_format), true)))
        {
            answers.iter().for_each(|answer| session.ui.say(answer));
        }
    }
}

fn show_hosts(session: &Session, observed: &ObservedState, wanted: &StatusScope) {
    let mut listing = Listing::new(&["host", "status", "system", "free", "clock", "service", "nodes"]);
    for address in &wanted.hosts {
        match observed.hosts.get(address) {
            Some(HostView::Facts(facts)) => {
                let nodes: Vec<String> = facts.nodes.iter().map(draw::describe_node).collect();
                let row = [
                    address.to_string(),
                    "running".into(),
                    format!("{} {}", facts.kernel, facts.architecture),
                    numbers::bytes(facts.disk_free_bytes),
                    format!("{:+} ms", facts.clock_offset_ms),
                    facts.service.words().into(),
                    nodes.join(", "),
                ];
                listing.push(row.to_vec(), draw::HostDocument::new(address, facts));
            }
            Some(HostView::Silent { message, .. }) => {
                let text = format!("unknown ({message})");
                listing.push(
                    vec![address.to_string(), text.clone()],
                    draw::HostDocument::silent(address, &text),
                );
            }
            None => {}
        }
    }
    session.show(Format::Table, &listing);
}

/// Redis's `WAIT` takes two numbers, and its `INFO` has the sections `all` and `modules`.
fn owner(name: &str, arguments: &[String], context: &Context) -> Owner {
    match name {
        "info" if arguments == ["all"] || arguments == ["all", "modules"] => {
            Owner::redis_if(context.resolver().meanings("all").is_empty())
        }
        "wait" => Owner::redis_if(matches!(arguments, [replicas, _] if replicas.parse::<i64>().is_ok())),
        _ => shared_forms::redis_without_target(name, arguments, context),
    }
}
