//! Plans and carries out a membership change, for `grow`, `shrink`, `replace`, `detach`, `attach` and `plan
//! apply`. All joins and departures form one plan. With `--stage` the change is only stored, for `plan show`
//! and `plan apply`.

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress};
use dkc_base::ordering::Order;
use dkc_inventory::edit::{self, EditOutcome};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, Evidence, MembersRequest, Plan, Target};
use dkc_inventory::ring_facts::RebalanceEstimate;
use uuid::Uuid;

use super::{deploy, status};
use crate::errors::CommandError;
use crate::execution::new_hosts::{Destination, HostSettings, Network, NewHosts};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::hosts::observe::Scope;

/// The servers that join (`come`) and leave a cluster in one operation.
#[derive(Debug, Clone)]
pub(crate) struct MemberChanges {
    pub cluster: ClusterName,
    pub joining: Vec<Destination>,
    pub network: Network,
    pub leave: Vec<MemberNo>,
    /// If true, the leaving servers keep running as members without data.
    pub is_detached: bool,
    pub allow_no_tolerance: bool,
}

impl MemberChanges {
    pub(crate) fn new(
        cluster: ClusterName,
        joining: Vec<NodeAddress>,
        leave: Vec<MemberNo>,
        allow_no_tolerance: bool,
    ) -> Self {
        let (joining, network) = (joining.into_iter().map(Destination::from).collect(), Network::default());
        MemberChanges { cluster, joining, network, leave, is_detached: false, allow_no_tolerance }
    }
}

/// A plan and its inputs.
pub(crate) struct PreparedChange {
    pub plan: Plan,
    /// The ring before and after the change.
    pub reshape: RebalanceEstimate,
    pub inventory: Inventory,
    pub observed: ObservedState,
    /// The addresses that were found for the joining servers.
    pub(super) joining: Vec<NodeAddress>,
    /// The inventory edit that is saved before the first step.
    edited: EditOutcome,
}

/// Flags of `grow`, `shrink` and `replace`.
#[derive(Debug, Clone, clap::Args)]
pub struct MemberChangeArgs {
    /// Stage the change for plan show and plan apply
    #[arg(long)]
    pub stage: bool,
    /// Proceed although a remaining member is down and no further failure is tolerated
    #[arg(long)]
    pub allow_no_tolerance: bool,
}

/// Carries out the change, or only stages it if `--stage` was given.
pub(crate) async fn run(
    session: &mut Session,
    verb: &str,
    wanted: MemberChanges,
    options: &MemberChangeArgs,
) -> Result<(), CommandError> {
    if options.stage { stage(session, verb, &wanted).await } else { apply(session, verb, &wanted).await }
}

/// Plans the change and carries it out.
pub(crate) async fn apply(
    session: &mut Session,
    verb: &str,
    wanted: &MemberChanges,
) -> Result<(), CommandError> {
    let prepared = prepare(session, verb, wanted).await?;
    carry_out(session, &wanted.cluster, prepared).await
}

/// Observes all hosts involved and makes the plan. Writes nothing but newly accepted host keys.
pub(crate) async fn prepare(
    session: &mut Session,
    verb: &str,
    wanted: &MemberChanges,
) -> Result<PreparedChange, CommandError> {
    let name = &wanted.cluster;
    let (edited, addresses) = add_members(session, verb, wanted).await?;
    let leave = not_yet_removed(&edited.inventory, wanted);
    let (edited, observed) = observe_with_new_members(session, verb, edited, name, &addresses).await?;
    let inventory = edited.inventory.clone();
    let servers = inventory.members_of(name);
    let joining = servers.iter().filter(|server| addresses.contains(&server.address));
    let request = MembersRequest {
        operation: operation::begin(session),
        lock: operation::new_lock(),
        cluster: name.clone(),
        come: joining.map(|server| server.number).collect(),
        leave,
        is_detached: wanted.is_detached,
        base: edited.before.generation,
        program: deploy::own_program()?,
        authorities: deploy::authorities_of(session, &inventory, [name].into_iter())?,
        allow_no_tolerance: wanted.allow_no_tolerance,
    };
    let (mut plan, reshape) =
        planning::change_members(&inventory, &observed, &request).map_err(operation::refused(verb))?;
    let joining: Vec<_> = request.come.iter().map(|number| NodeName::Server(name.clone(), *number)).collect();
    plan.verify_if_empty((&inventory, &observed), &joining, Evidence::Installed, session.settings.exit_code)
        .map_err(operation::refused(verb))?;
    plan.impact.extend(edited.messages());
    Ok(PreparedChange { plan, reshape, inventory, observed, joining: addresses, edited })
}

/// Returns the edit that adds the joining servers with their hosts, and the servers' addresses.
async fn add_members(
    session: &Session,
    verb: &str,
    wanted: &MemberChanges,
) -> Result<(EditOutcome, Vec<NodeAddress>), CommandError> {
    let (name, before) = (&wanted.cluster, session.inventory()?);
    if wanted.joining.is_empty() {
        return Ok((EditOutcome::nothing(&before), Vec::new()));
    }
    // A server that leaves may be lost, so it is asked last.
    let mut members = Vec::from_iter(before.members_of(name));
    members.order_by_key(|server| wanted.leave.contains(&server.number));
    let members = members.iter().map(|server| server.address.host.clone()).collect();
    let add = |inventory: &Inventory, addresses: Vec<NodeAddress>| {
        with_servers(inventory, verb, wanted, &addresses)
    };
    NewHosts::new(&before, members, wanted.network)
        .edit_with_servers(session, verb, &wanted.joining, add)
        .await
}

/// Returns the edit that adds servers at these addresses.
fn with_servers(
    inventory: &Inventory,
    verb: &str,
    wanted: &MemberChanges,
    addresses: &[NodeAddress],
) -> Result<EditOutcome, CommandError> {
    if let ([number], [address]) = (&wanted.leave[..], addresses) {
        planning::check_replacement(inventory, &wanted.cluster, *number, address)
            .map_err(operation::refused(verb))?;
    }
    Ok(edit::add_members(inventory, &wanted.cluster, addresses, &mut Uuid::new_v4)?)
}

/// Observes the hosts of a cluster, including its new members.
///
/// If an operator on another machine has already begun to add a server at one of these addresses, the edit
/// takes over that server's identity and number, and the hosts are observed again.
pub(crate) async fn observe_with_new_members(
    session: &mut Session,
    verb: &str,
    edited: EditOutcome,
    cluster: &ClusterName,
    joining: &[NodeAddress],
) -> Result<(EditOutcome, ObservedState), CommandError> {
    let hosts = operation::cluster_hosts(verb, &edited.inventory, cluster)?;
    let timeout = session.timeout();
    let scope = || Scope {
        wants_manager: true,
        wants_unregistered: !joining.is_empty(),
        ..Scope::of(hosts.clone(), timeout)
    };
    let (edited, observed) = operation::observe_planned(session, verb, edited, scope()).await?;
    let resumed =
        planning::as_begun(&edited.before, &edited.inventory, &observed, cluster, joining, &mut Uuid::new_v4);
    let Some(inventory) = resumed else { return Ok((edited, observed)) };
    let resumed = EditOutcome { inventory, is_changed: true, ..edited };
    operation::observe_planned(session, verb, resumed, scope()).await
}

/// Returns the members in `wanted.leave` that have not been removed yet.
fn not_yet_removed(inventory: &Inventory, wanted: &MemberChanges) -> Vec<MemberNo> {
    let removed = inventory.clusters.get(&wanted.cluster).map(|c| c.removed.as_slice()).unwrap_or_default();
    let has_left = |number: &&MemberNo| removed.iter().any(|server| server.number == **number);
    wanted.leave.iter().filter(|number| !has_left(number)).copied().collect()
}

/// Shows the plan, asks for confirmation, carries it out and prints the cluster's state.
pub(crate) async fn carry_out(
    session: &mut Session,
    cluster: &ClusterName,
    prepared: PreparedChange,
) -> Result<(), CommandError> {
    let record =
        InventoryChanges { first: Some(prepared.edited), ..InventoryChanges::of_plan(&prepared.plan) };
    carry_out_and_summarise(session, cluster, prepared.plan, record).await
}

/// Carries out the plan, and prints the cluster's state if any step has run.
pub(super) async fn carry_out_and_summarise(
    session: &mut Session,
    cluster: &ClusterName,
    plan: Plan,
    record: InventoryChanges,
) -> Result<(), CommandError> {
    let is_done_for_real = !plan.is_empty() && !session.settings.dry_run;
    operation::carry_out(session, plan, record).await?;
    if is_done_for_real {
        let summary = status::summary_line(session, cluster).await?;
        session.ui.say(&summary);
    }
    Ok(())
}

/// Finds the logins and addresses of the joining servers, and registers only their hosts.
async fn register_hosts(
    session: &mut Session,
    verb: &str,
    wanted: &MemberChanges,
) -> Result<Vec<NodeAddress>, CommandError> {
    let (EditOutcome { before, inventory, .. }, addresses) = add_members(session, verb, wanted).await?;
    let new =
        Vec::from_iter(inventory.hosts.keys().filter(|host| !before.hosts.contains_key(*host)).cloned());
    if session.settings.dry_run || new.is_empty() {
        return Ok(addresses);
    }
    session.edit(|present| {
        let mut added = EditOutcome::nothing(present);
        for address in new.iter().filter(|address| !present.hosts.contains_key(*address)) {
            let host = &inventory.hosts[address];
            added.inventory.hosts.insert(address.clone(), host.clone());
            added.lines.push(edit::new_host_line(address, &host.user));
        }
        Ok(EditOutcome::nothing(present).and(added))
    })?;
    // This pins the keys that the operator has just accepted.
    operation::observe(session, new).await?;
    Ok(addresses)
}

async fn stage(session: &mut Session, verb: &str, wanted: &MemberChanges) -> Result<(), CommandError> {
    let name = &wanted.cluster;
    let inventory = session.inventory()?;
    // Only names are checked now. `plan show` and `plan apply` check whether the ring allows the change.
    let target = Target::Servers { cluster: name.clone(), numbers: wanted.leave.clone() };
    target.nodes(&inventory).map_err(operation::refused(verb))?;
    let has_login = |host: &Destination| host.settings != HostSettings::default();
    let mut joining = Vec::from_iter(wanted.joining.iter().map(Destination::server));
    // A staged change has only names, so the inventory must keep any other settings.
    if wanted.joining.iter().any(has_login) || wanted.network != Network::default() {
        joining = register_hosts(session, verb, wanted).await?;
    } else if !joining.is_empty() {
        with_servers(&inventory, verb, wanted, &joining)?;
    }
    if session.settings.dry_run {
        session.ui.say("would be staged; nothing changed");
        return Ok(());
    }
    let staged = session.lock()?.stage(name, &joining, &wanted.leave)?;
    session.ui.say(&format!(
        "staged for {name}, version {}: {}\nreview: plan show -n {name}     apply: plan apply {} -n {name}",
        staged.version,
        staged.words(),
        staged.version
    ));
    Ok(())
}
