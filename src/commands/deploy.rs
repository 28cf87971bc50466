//! `deploy` installs the program, certificates and configuration on the hosts, as the inventory describes
//! them.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterName, HostAddress, SlaveId};
use dkc_base::ordering::Gather;
use dkc_inventory::edit::{self, Change, EditOutcome, ModifyHost};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{
    self, AuthorityView, ConvergeRequest, DeployRequest, Evidence, Program, Selection,
};

use crate::errors::{CommandError, codes};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::partner;
use crate::execution::preflight::fit_new_cluster;
use crate::execution::session::Session;
use crate::hosts::fleet::builds;
use crate::hosts::observe::{self, DOWN_TIMEOUT, Scope};
use crate::local::authority;
use crate::words::arguments::{CLUSTER, ClusterNameFilter};
use crate::words::syntax::Syntax;
use crate::words::target::{Resolver, SelectorMatches};

/// Time that the servers need to notice that a peer's address no longer answers.
const FAILURE_DETECTION_DELAY: std::time::Duration = std::time::Duration::from_secs(4);

/// Install the program and configuration on the hosts
///
/// Shows a plan and asks for confirmation. Running nodes are not restarted unless their address has changed.
/// Nodes that were down because of a broken file or an expired certificate are started. If interrupted, run
/// it again to continue.
#[derive(Debug, clap::Args)]
#[command(
    mut_arg(CLUSTER, |arg| arg.help("Only this cluster and its slaves")),
    after_help = "EXAMPLES\n  deploy\n  deploy --dry-run\n  deploy -n c0 --config-only\n  deploy 10.0.0.10 @rack1\n  deploy 10.0.0.10 --data-dir /mnt/fast/dkc"
)]
#[command(add = Syntax::new().verbs("install").implied_options("all a A").search("move disk volume"))]
pub struct Args {
    /// Only the hosts of these: hosts, groups, clusters, servers or slaves (default: every host of a cluster
    /// or slave)
    #[arg(value_name = "SELECTOR", add = crate::words::complete::selectors())]
    pub hosts: Vec<String>,
    #[command(flatten)]
    pub of: ClusterNameFilter,
    /// Only hosts in this group
    #[arg(short = 'g', long, value_name = "GROUP", add = crate::words::complete::groups())]
    pub group: Vec<String>,
    /// Only configuration and certificates, not the program
    #[arg(long)]
    pub config_only: bool,
    /// Move the nodes of the named hosts to this directory, one host at a time, and deploy nothing else
    #[arg(long, value_name = "DIR", conflicts_with = "config_only")]
    pub data_dir: Option<String>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let selection = selection(&inventory, &args)?;
    let Some(dir) = args.data_dir else {
        return run_selection(session, selection, args.config_only).await;
    };
    if selection == Selection::default() {
        return Err(
            CommandError::usage("--data-dir needs the hosts whose nodes are to move").next("help deploy")
        );
    }
    for host in selection.hosts(&inventory).map_err(operation::refused("deploy"))? {
        move_nodes(session, &host, dir.trim_end_matches('/')).await?;
    }
    Ok(())
}

async fn move_nodes(session: &mut Session, host: &HostAddress, dir: &str) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let change =
        ModifyHost { hosts: vec![host.clone()], data_dir: Change::Set(dir.into()), ..Default::default() };
    let after = edit::modify_host(&inventory, &change)?.inventory;
    let servers = inventory.nodes_on(host).into_iter().flat_map(|node| inventory.servers_of(node.cluster()));
    let hosts = inventory.hosts_of(servers).into_iter().chain([host.clone()]);
    let (inventory, observed) =
        operation::observe_scope(session, Scope::of(hosts, session.timeout())).await?;
    let is_supervised = session.is_playground || session.store.is_supervised();
    let scope = Scope { is_supervised, ..Scope::of([host.clone()], session.timeout()) };
    let moved = observe::observe(&session.fleet, &after, &scope).await;
    let target = moved.facts(host).ok_or_else(|| {
        CommandError::unchanged(&codes::REFUSED, format!("deploy: {host} does not answer"))
            .next(format!("check host {host}"))
    })?;
    match observed.facts(host) {
        Some(facts) if facts.root == dir => {
            return session.nothing_to_do(&format!("{host} already uses {dir}"));
        }
        Some(facts)
            if inventory
                .nodes_on(host)
                .iter()
                .all(|node| inventory.deployed_of(node).is_none() && !facts.node(node).exists) =>
        {
            return session.edit(|inventory| edit::modify_host(inventory, &change));
        }
        _ => {}
    }
    let plan = planning::relocate(&inventory, &observed, &operation::begin(session), (host, target));
    let plan = plan.map_err(operation::refused("deploy"))?;
    let record = InventoryChanges::of_plan(&plan);
    operation::carry_out(session, plan, record).await
}

/// Deploys the selection. The playground also calls this.
pub(crate) async fn run_selection(
    session: &mut Session,
    selection: Selection,
    config_only: bool,
) -> Result<(), CommandError> {
    deploy(session, selection, config_only, true).await
}

async fn deploy(
    session: &mut Session,
    selection: Selection,
    config_only: bool,
    may_reclaim: bool,
) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let hosts = selection.hosts(&inventory).map_err(operation::refused("deploy"))?;
    if hosts.is_empty() {
        return session.nothing_to_do("deploy: no clusters or slaves are registered; see: help register");
    }
    let timeout = session.timeout();
    let scope = || Scope { wants_manager: true, ..Scope::of(hosts.clone(), timeout) };
    let (inventory, mut observed) = operation::observe_scope(session, scope()).await?;
    let nodes = selection.nodes(&inventory).map_err(operation::refused("deploy"))?;
    if planning::has_moving_servers(&inventory, &observed, &nodes) {
        tokio::time::sleep(FAILURE_DETECTION_DELAY).await;
        observed = operation::observe_scope(session, scope()).await?.1;
    }
    // The servers must learn of namespaces that a slave may no longer use, so observe their hosts even if
    // only the slave is deployed.
    let of_slaves = nodes.iter().filter(|node| !node.is_server()).map(|node| node.cluster());
    let servers = of_slaves.flat_map(|cluster| inventory.servers_of(cluster));
    let servers: BTreeSet<_> = servers.filter_map(|server| inventory.host_of(&server)).gather();
    if !servers.is_subset(&hosts) {
        let others = servers.difference(&hosts).cloned();
        let scope = Scope { down_limit: Some(DOWN_TIMEOUT), ..Scope::of(others, session.timeout()) };
        observed.hosts.extend(operation::observe_scope(session, scope).await?.1.hosts);
    }
    let mut fitted = EditOutcome::nothing(&inventory);
    for name in
        nodes.iter().filter(|node| node.is_server()).map(|node| node.cluster()).gather::<BTreeSet<_>>()
    {
        fitted = fit_new_cluster(session, fitted, &observed, name).await?;
    }
    let inventory = fitted.inventory.clone();
    let clusters: BTreeSet<&ClusterName> = nodes.iter().map(|node| node.cluster()).gather();
    let program = own_program()?;
    // A step of the plan creates the missing ones.
    let authorities = authorities_of(session, &inventory, clusters.into_iter())?;
    let mut request = DeployRequest::new(&operation::begin(session), &program, &authorities);
    (request.selection, request.config_only) = (selection, config_only);
    request.past = operation::past(&session.store.journal_dir());
    let first = planning::reclaim_before_deploy(&inventory, &observed, &request);
    if let Some(plan) = first.map_err(operation::refused("deploy"))?.filter(|_| may_reclaim) {
        operation::carry_out(session, plan, InventoryChanges::default()).await?;
        if session.settings.dry_run {
            return Ok(());
        }
        return Box::pin(deploy(session, request.selection, config_only, false)).await;
    }
    let mut plan = planning::deploy(&inventory, &observed, &request).map_err(operation::refused("deploy"))?;
    plan.verify_if_empty((&inventory, &observed), &nodes, Evidence::Installed, session.settings.exit_code)
        .map_err(operation::refused("deploy"))?;
    let left = planning::still_stopped(&inventory, &observed, &request, &plan);
    plan.base = fitted.before.generation;
    plan.impact.extend(fitted.lines.iter().cloned());
    let first = fitted.is_changed.then_some(fitted);
    let record = InventoryChanges { deployed: nodes, first, ..InventoryChanges::default() };
    operation::carry_out(session, plan, record).await?;
    if !session.settings.dry_run {
        left.iter().for_each(|line| session.ui.say(line));
    }
    Ok(())
}

fn selection(inventory: &Inventory, args: &Args) -> Result<Selection, CommandError> {
    let selected =
        SelectorMatches::parse(Resolver::new(inventory, args.of.name.as_ref()), &args.hosts, None)?;
    Ok(Selection {
        clusters: args.of.name.iter().cloned().collect(),
        groups: args.group.clone(),
        hosts: selected.all_hosts(inventory).into_iter().collect(),
    })
}

/// Describes the program to deploy: the shell's own executable, and the builds for other platforms that are
/// next to it.
pub(crate) fn own_program() -> Result<Program, CommandError> {
    builds::own().map_err(operation::host_error)
}

/// Returns the existing certificate authorities of these clusters. An authority that an earlier cluster of
/// the same name left behind is skipped.
pub(crate) fn authorities_of<'a>(
    session: &Session,
    inventory: &Inventory,
    clusters: impl Iterator<Item = &'a ClusterName>,
) -> Result<BTreeMap<ClusterName, AuthorityView>, CommandError> {
    let root = session.store.authority_dir();
    let mut views = BTreeMap::new();
    for name in clusters {
        let Some(cluster) = inventory.clusters.get(name) else { continue };
        if !cluster.founded && authority::predecessor(&root, name, cluster.id).is_some() {
            continue;
        }
        let view = authority::view_if_present(&root, name, cluster.id)?;
        views.extend(view.map(|view| (name.clone(), view)));
    }
    Ok(views)
}

/// Observes the cluster for an edit that adds or removes slaves, and returns the request for its plan.
pub(super) async fn observe_for_slave_plan(
    session: &mut Session,
    verb: &str,
    cluster: &ClusterName,
    edited: EditOutcome,
    retired: Vec<SlaveId>,
) -> Result<(EditOutcome, ObservedState, ConvergeRequest), CommandError> {
    let hosts = operation::cluster_hosts(verb, &edited.inventory, cluster)?;
    let (edited, observed) =
        partner::observe_for_slaves(session, verb, cluster, edited, hosts, &retired).await?;
    let request = ConvergeRequest {
        operation: operation::begin(session),
        lock: operation::new_lock(),
        cluster: cluster.clone(),
        servers: edited.inventory.members_of(cluster).iter().map(|server| server.address.clone()).collect(),
        retired,
        base: edited.before.generation,
        program: own_program()?,
        authorities: authorities_of(session, &edited.inventory, [cluster].into_iter())?,
        // Backups matter most while a server is down. A caller that needs every host sets this to false.
        allow_silent: true,
        allow_no_tolerance: false,
    };
    Ok((edited, observed, request))
}
