//! `standby` creates, shows, promotes and removes a second cluster that follows every change of the first.

use std::collections::BTreeSet;

use dkc_base::ids::ClusterName;
use dkc_cluster::feed::{ClusterRole, FeedReply, FeedRequest, Order, StandbyStatus};
use dkc_cluster::promotion::OrderStage;
use dkc_inventory::edit::{self, RegisterCluster};
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, ClusterAction, StandbyRequest};
use dkc_inventory::ring_facts::RingFacts;
use serde::Serialize;
use uuid::Uuid;

use super::backup::setup::follow_promotion;
use super::backup::{DEFAULT_DIRECTORY, create, time_of};
use super::register::parse_config;
use super::{launch, start};
use crate::errors::{CommandError, codes};
use crate::execution::feed_client::FeedClient;
use crate::execution::new_hosts::{Destination, HOSTS_FILE, HostsFileArgs, NewHostArgs, NewHosts};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::partner::observe_pair;
use crate::execution::preflight::fit_new_cluster;
use crate::execution::session::Session;
use crate::hosts::observe::Scope;
use crate::local::store::holder;
use crate::ui::{Format, Listing};
use crate::words::arguments::{ClusterNameFilter, NamedCluster, NewClusterSettings};
use crate::words::behaviour::{Behaviour, DryRun, Read, Remote};
use crate::words::syntax::{Mark, Shape, Syntax};

/// The limit on attempts to cancel a promotion. The next attempt goes to another server if one is silent.
const CANCEL_ATTEMPTS_MAX: u32 = 5;

/// Keep a second cluster at another site that can take over
///
/// A standby copies its primary and then follows every change, directly over TLS and without this shell. It
/// serves reads of a state that the primary really had, about a second earlier, and refuses writes. The two
/// clusters may differ in size.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  standby create -n c0 --as c1 10.1.0.11:8020 10.1.0.12:8020 10.1.0.13:8020\n  standby status\n  \
                        standby promote -n c1\n  standby promote -n c1 --force\n  standby create -n c1 --as c0"
)]
#[command(add = Syntax::new().nouns("standby").by_default("status"))]
pub enum Args {
    /// Make a new cluster, an empty one or a former primary the standby of a cluster
    #[command(add = create_syntax())]
    Create(CreateArgs),
    /// Show the role and the lag of each cluster that has a partner
    Status {
        #[command(flatten)]
        of: ClusterNameFilter,
    },
    /// Make a standby the primary; the slaves of the old primary follow automatically
    #[command(
        after_help = "The old primary is fenced, which means that it refuses all requests. Without --force, that happens first, \
                            and no write is lost. With --force, it happens as soon as the old primary is reachable.\n\n\
                            Without --force, writes pause for at most 5 s. The command fails, and the old primary stays the primary, \
                            if the standby is too far behind for that. Ctrl-C cancels the promotion.\n\n\
                            EXAMPLES\n  standby promote -n c1\n  standby promote -n c1 --cancel\n  standby promote -n c1 --force --dry-run"
    )]
    #[command(add = promote_syntax())]
    Promote {
        #[command(flatten)]
        of: NamedCluster,
        /// The primary is lost: promote without it, and lose the writes that have not arrived
        #[arg(long)]
        force: bool,
        /// Cancel a planned promotion that is still open
        #[arg(long, conflicts_with = "force")]
        cancel: bool,
    },
    /// Separate a cluster from its partner; both keep their data, and a former primary stays fenced
    #[command(after_help = "EXAMPLES\n  standby remove -n c1")]
    Remove {
        #[command(flatten)]
        of: NamedCluster,
    },
}

fn promote_syntax() -> Syntax {
    Syntax::new().verbs("promote failover").synonyms("failover switchover").mark(Mark::Dangerous)
}

fn create_syntax() -> Syntax {
    Syntax::new()
        .main("as", Shape::Name)
        .mark(Mark::OnlyClusterByDefault)
        .search("mirror replicate dr region")
}

#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("new_servers").args(["servers", HOSTS_FILE]).multiple(true),
    mut_arg("replicas", |arg| arg.requires("new_servers").help("Number of replicas (default: as the primary)")),
    mut_arg("tablets", |arg| arg.requires("new_servers")),
    mut_arg("config", |arg| arg.requires("new_servers")),
    after_help = "With HOST:PORT…, the plan also launches the standby. Without --config, it gets the primary's parameters. \
                  A former primary copies only what differs, after a backup of its data if the promotion was forced. For an \
                  existing standby, the command renews the link.\n\n\
                  EXAMPLES\n  standby create -n c0 --as c1 10.1.0.11:8020 10.1.0.12:8020 10.1.0.13:8020\n  standby create -n c1 --as c0"
)]
pub struct CreateArgs {
    #[command(flatten)]
    of: NamedCluster,
    /// The name of the standby
    #[arg(long = "as", value_name = "CLUSTER")]
    standby: ClusterName,
    /// Create the standby on these servers (default port: 8020); omit them for an existing cluster
    #[arg(value_name = "HOST:PORT", add = crate::words::complete::hosts())]
    servers: Vec<Destination>,
    /// When renewing the link, leave the replaced tokens valid
    #[arg(long, conflicts_with = "new_servers")]
    overlap: bool,
    #[command(flatten)]
    shape: NewClusterSettings,
    #[command(flatten)]
    options: Box<NewHostArgs>,
    #[command(flatten)]
    file: HostsFileArgs,
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            Args::Status { .. } => Read(DryRun),
            Args::Create(_) | Args::Promote { .. } | Args::Remove { .. } => Remote(DryRun),
        }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::Create(args) => create(session, args).await,
        Args::Status { of } => status(session, of.name.as_ref()).await,
        Args::Promote { of, cancel: true, .. } => cancel_promotion(session, &of.name).await,
        Args::Promote { of, force, cancel: false } => promote(session, &of.name, force).await,
        Args::Remove { of } => {
            let (inventory, observed) = observe_pair(session, "standby", &of.name).await?;
            let plan = planning::remove_standby(&inventory, &observed, &operation::begin(session), &of.name);
            let plan = plan.map_err(operation::refused("standby"))?;
            operation::carry_out(session, plan, InventoryChanges::default()).await
        }
    }
}

async fn promote(session: &mut Session, name: &ClusterName, is_forced: bool) -> Result<(), CommandError> {
    // A lost primary would only delay the plan.
    let (inventory, observed) = if is_forced {
        operation::observe_cluster(session, "standby", name).await?
    } else {
        observe_pair(session, "standby", name).await?
    };
    let plan = planning::promote_standby(&inventory, &observed, &operation::begin(session), name, is_forced);
    let mut plan = plan.map_err(operation::refused("standby"))?;
    let was_primary = plan.is_empty();
    let changes = add_quotas(session, (&inventory, &observed), name, is_forced, &mut plan);
    operation::carry_out(session, plan, changes).await?;
    let Some(StandbyStatus { partner, .. }) = role_of(&inventory, &observed, name) else { return Ok(()) };
    // An earlier promotion may have been interrupted before it moved the backup node.
    let is_continuous = |name| inventory.recorded_backup_node(name).map(|node| node.settings.is_continuous);
    let is_needed =
        if was_primary { is_continuous(name) < is_continuous(&partner) } else { !session.settings.dry_run };
    if !is_needed {
        return Ok(());
    }
    Box::pin(follow_promotion(session, (&partner, name), is_forced, !was_primary)).await
}

/// Makes a promotion begin by giving the standby the quotas of its primary, where they differ. If that is not
/// possible, the plan only names them.
fn add_quotas(
    session: &Session,
    (inventory, observed): (&Inventory, &ObservedState),
    name: &ClusterName,
    is_forced: bool,
    plan: &mut planning::Plan,
) -> InventoryChanges {
    let primary = RingFacts::of(inventory, observed, name).and_then(|facts| facts.partner(inventory));
    let edited = primary.map(|primary| edit::copy_quotas(inventory, primary, name));
    let Some(edited) = edited.filter(|_| !plan.is_empty()) else { return InventoryChanges::default() };
    let mut pending = inventory.undeployed();
    pending.retain(|node| node.cluster() == name && inventory.deployed_of(node).is_some());
    if !edited.is_changed {
        // An earlier attempt may have saved the quotas, and failed to deliver them.
        let note = format!(
            "{name} has pending changes, which may include quotas; afterwards: apply config -c {name}"
        );
        plan.impact.extend((!pending.is_empty()).then_some(note));
        return InventoryChanges::default();
    }
    let request = planning::ApplyRequest {
        operation: operation::begin(session),
        clusters: vec![name.clone()],
        authorities: super::deploy::authorities_of(session, inventory, [name].into_iter())
            .unwrap_or_default(),
        allow_silent: true,
        allow_no_quorum: false,
    };
    let Some(with_quotas) = planning::promote_with_quotas(&edited.inventory, observed, &request, is_forced)
    else {
        let differs =
            |line| format!("{line}, but {name} keeps its own quotas; modify app --quota changes them");
        plan.impact.extend(edited.lines.iter().map(differs));
        return InventoryChanges::default();
    };
    *plan = with_quotas;
    plan.base = inventory.generation;
    plan.impact.extend(
        (!pending.is_empty()).then(|| format!("this also applies the other pending changes of {name}")),
    );
    plan.impact.extend(edited.lines.iter().map(|line| format!("{line}, and from now on in {name}")));
    InventoryChanges { first: Some(edited), ..InventoryChanges::of_plan(plan) }
}

/// Moves the backups and alerts after `resume` has completed a plan, if that plan is a promotion.
pub(super) async fn finish_promotion(
    session: &mut Session,
    plan: &planning::Plan,
) -> Result<(), CommandError> {
    let promotion = plan.steps.iter().find_map(|step| match &step.action {
        planning::Action::Cluster { endpoints, action: planning::ClusterAction::Promote { is_forced } } => {
            Some((operation::cluster_at(endpoints)?, *is_forced))
        }
        _ => None,
    });
    let Some((name, is_forced)) = promotion.filter(|_| !session.settings.dry_run) else { return Ok(()) };
    let name = &name;
    let (inventory, observed) = operation::observe_cluster(session, "standby", name).await?;
    match role_of(&inventory, &observed, name).filter(|own| own.role == ClusterRole::Primary) {
        Some(own) => Box::pin(follow_promotion(session, (&own.partner, name), is_forced, true)).await,
        None => Ok(()),
    }
}

fn role_of(inventory: &Inventory, observed: &ObservedState, cluster: &ClusterName) -> Option<StandbyStatus> {
    RingFacts::of(inventory, observed, cluster)?.standby().cloned()
}

/// Cancels an open planned promotion. This has no plan, because the command that is being cancelled has
/// claimed the promotion.
async fn cancel_promotion(session: &mut Session, cluster: &ClusterName) -> Result<(), CommandError> {
    let (inventory, observed) = operation::observe_cluster(session, "standby", cluster).await?;
    let order = role_of(&inventory, &observed, cluster).and_then(|status| status.order);
    let is_open = order.is_some_and(|order| order.stage == OrderStage::CatchingUp);
    session.ui.note_change(is_open);
    let nothing_to_do = format!("{cluster} has no promotion that can be cancelled");
    if session.settings.dry_run {
        session.ui.say(&if is_open {
            format!("would cancel the promotion of {cluster}")
        } else {
            nothing_to_do
        });
        return session.exit_if_pending(is_open);
    }
    // The request is sent in any case, because the promotion may have begun since it was observed.
    let request = FeedRequest::Order(0, Order::Cancel).to_control();
    let (mut client, mut cause) = (FeedClient::new(session, cluster), String::new());
    for _ in 0..CANCEL_ATTEMPTS_MAX {
        match client.request_once(&request).await?.map(FeedReply::of_control) {
            Ok(FeedReply::Done) => {
                session.ui.say(&if is_open { format!("{cluster} stays the standby") } else { nothing_to_do });
                return Ok(());
            }
            Ok(FeedReply::Unavailable(reason)) | Err(reason) => cause = reason,
            Ok(other) => {
                cause = other.into_error();
                break;
            }
        }
    }
    Err(CommandError::new(&codes::DATA_REFUSED, format!("cannot cancel the promotion of {cluster}"))
        .cause(cause)
        .next(format!("standby status -n {cluster}")))
}

async fn create(session: &mut Session, args: CreateArgs) -> Result<(), CommandError> {
    let CreateArgs { of: NamedCluster { name: primary }, standby, servers, overlap, shape, options, file } =
        args;
    let servers = options.applied_to_all([servers, file.hosts()?].concat());
    let before = session.inventory()?;
    let usage = |message: String, next: String| CommandError::unchanged(&codes::USAGE, message).next(next);
    if primary == standby {
        return Err(usage(format!("{primary} cannot be its own standby"), "give --as another name".into()));
    }
    if servers.is_empty() && !before.clusters.contains_key(&standby) {
        let next = format!("to create it, name its servers: {} HOST:PORT…", session.line);
        return Err(usage(format!("cluster {standby} is not registered"), next));
    }
    let operation = operation::begin(session);
    let backup = last_backup(session, &standby, &operation.id)?;
    let mut request = StandbyRequest::new(operation, primary.clone(), standby.clone(), holder(), backup);
    request.has_overlap = overlap;
    let (inventory, observed, edited) = if servers.is_empty() {
        let hosts = operation::hosts_of_clusters("standby", &before, &[&primary, &standby])?;
        let (inventory, observed) = operation::observe(session, hosts).await?;
        (inventory, observed, None)
    } else {
        let has_own_parameters = !shape.config.is_empty();
        let (config, parameters) = match before.clusters.get(&primary) {
            Some(source) if shape.config.is_empty() => (source.config.clone(), source.parameters.clone()),
            _ => parse_config(&shape.config, &before)?,
        };
        let NewClusterSettings { replicas, tablets, .. } = shape;
        let replicas = replicas.or(before.clusters.get(&primary).map(|source| source.replicas));
        let members = Vec::from_iter(operation::cluster_hosts("standby", &before, &primary)?);
        let hosts = NewHosts::new(&before, members, options.network());
        let cluster = RegisterCluster {
            name: standby.clone(),
            servers: Vec::new(),
            replicas,
            tablets,
            config,
            parameters,
        };
        let register = |inventory: &Inventory, servers| {
            let cluster = RegisterCluster { servers, ..cluster.clone() };
            Ok(edit::register_cluster(inventory, &cluster, &mut Uuid::new_v4)?)
        };
        let (mut edited, _) = hosts.edit_with_servers(session, "standby", &servers, register).await?;
        // The clusters can swap roles, so a standby does not accept larger values than its primary.
        let of_primary = before.clusters.get(&primary).and_then(|source| before.parameters_of(source).ok());
        if has_own_parameters
            && of_primary.is_some_and(|all| all.value_max_bytes == dkc_kv::VALUE_MAX_BYTES_LIMIT as u64)
        {
            edited = edit::with_initial_limits(edited);
        }
        let hosts = operation::hosts_of_clusters("standby", &edited.inventory, &[&primary, &standby])?;
        let scope = Scope { wants_manager: true, ..Scope::of(hosts, session.timeout()) };
        let (edited, observed) = operation::observe_planned(session, "standby", edited, scope).await?;
        let edited = fit_new_cluster(session, edited, &observed, &standby).await?;
        request.launch = Some(launch::request(session, request.operation.clone(), &standby, &edited)?);
        (edited.inventory.clone(), observed, Some(edited))
    };
    let saved = start::revocations_to_restore(session, &inventory, &standby)?;
    let mut plan = planning::create_standby(&inventory, &observed, &request, &saved)
        .map_err(operation::refused("standby"))?;
    plan.impact.extend(edited.iter().flat_map(edit::EditOutcome::messages));
    let founded = Vec::from_iter(edited.is_some().then(|| standby.clone()));
    let changes = InventoryChanges { first: edited, founded, ..InventoryChanges::of_plan(&plan) };
    if !session.settings.dry_run
        && plan.steps.iter().any(|step| step.action.on_cluster() == Some(&request.backup))
    {
        session.store.keep_out_of_git(DEFAULT_DIRECTORY)?;
    }
    operation::carry_out(session, plan, changes).await?;
    if !session.settings.dry_run {
        session.ui.say(&format!("{standby} follows {primary}"));
    }
    Ok(())
}

/// Returns the step that saves the data of a former primary.
fn last_backup(
    session: &Session,
    cluster: &ClusterName,
    operation: &str,
) -> Result<ClusterAction, CommandError> {
    let name = format!("fenced-{}", create::default_name(cluster)?);
    Ok(ClusterAction::BackUp {
        cluster: cluster.clone(),
        description: "the data of the former primary before it became the standby".into(),
        directory: create::new_backup_location(session, None, &name)?,
        name,
        operation: operation.into(),
        encrypt_to: create::default_recipients(session, cluster)?,
        parent: None,
        blocks_key: None,
    })
}

/// One line of `standby status`.
#[derive(Serialize)]
struct RoleRow<'a> {
    cluster: &'a ClusterName,
    #[serde(flatten)]
    status: &'a StandbyStatus,
}

async fn status(session: &mut Session, only: Option<&ClusterName>) -> Result<(), CommandError> {
    let (inventory, observed) = match only {
        Some(cluster) => observe_pair(session, "standby", cluster).await?,
        None => {
            let inventory = session.inventory()?;
            let clusters = Vec::from_iter(inventory.clusters.keys());
            let hosts = operation::hosts_of_clusters("standby", &inventory, &clusters)?;
            operation::observe(session, hosts).await?
        }
    };
    let mut listing = Listing::new(&["cluster", "role", "partner", "lag", "moment", "state"]);
    let (mut advice, mut silent) = (BTreeSet::new(), Vec::new());
    for cluster in inventory.clusters.keys() {
        let is_wanted =
            |status: &StandbyStatus| only.is_none_or(|only| only == cluster || *only == status.partner);
        let Some(status) = role_of(&inventory, &observed, cluster).filter(is_wanted) else {
            if only.is_none_or(|only| only == cluster)
                && inventory.is_bootstrapped(cluster)
                && RingFacts::of(&inventory, &observed, cluster).is_none()
            {
                silent.push(cluster);
            }
            continue;
        };
        let role = match status.role {
            ClusterRole::Primary => "primary",
            ClusterRole::Standby => "standby",
            ClusterRole::Fenced => "fenced",
        };
        let lag = status.lag_ms.map(|ms| format!("{:.1} s", ms as f64 / 1000.0)).unwrap_or_default();
        let moment =
            status.moment_ms.filter(|_| status.role == ClusterRole::Standby).map(time_of).unwrap_or_default();
        let state = describe_state(&status);
        let row = RoleRow { cluster, status: &status };
        listing.add(row, &[("role", role), ("lag", &lag), ("moment", &moment), ("state", &state)]);
        advice.extend(observed.pair_advice(&inventory, cluster));
    }
    session.show(Format::Table, &listing);
    advice.iter().for_each(|advice| session.ui.say(&format!("try: {advice}")));
    if let Some(first) = silent.first() {
        let message =
            format!("no server of {} answers, so its role is unknown", dkc_base::text::join(&silent, " or "));
        return Err(
            CommandError::new(&codes::UNREACHABLE, message).next(format!("status cluster -n {first}"))
        );
    }
    if listing.rows.is_empty() {
        session.ui.say("no cluster is paired with another; see: help standby create");
    }
    Ok(())
}

fn describe_state(status: &StandbyStatus) -> String {
    if let Some(order) = status.order {
        return status
            .trouble
            .as_ref()
            .map_or_else(|| order.to_string(), |reason| format!("{order}: {reason}"));
    }
    match (status.role, &status.trouble, status.copied_percent) {
        (ClusterRole::Primary, ..) if status.must_fence => {
            format!("accepts writes; {} is not fenced yet", status.partner)
        }
        (ClusterRole::Primary, ..) => "accepts writes".into(),
        (ClusterRole::Fenced, ..) => "refuses all requests".into(),
        (ClusterRole::Standby, Some(reason), _) => format!("cannot follow: {reason}"),
        (ClusterRole::Standby, None, Some(percent)) => format!("copying, {percent} % done"),
        (ClusterRole::Standby, None, None) => "following".into(),
    }
}
