//! `plan` shows, applies or discards the membership change that `--stage` prepared.

use dkc_base::ids::ClusterName;
use dkc_cluster::ring::Assignment;
use dkc_inventory::ring_facts::RingFacts;
use serde::Serialize;

use super::change_members::{self, MemberChanges, PreparedChange};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::session::Session;
use crate::local::store::StagedChange;
use crate::ui::{Format, Listing, numbers};
use crate::words::arguments::{CLUSTER, OptionalCluster};
use crate::words::behaviour::{Behaviour, DryRun, Local, Read, Remote};
use crate::words::syntax::Syntax;

/// Show, apply or discard membership changes staged with --stage
///
/// apply requires the version that show printed, so you only apply what you have reviewed.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  plan list\n  plan show -n c0\n  plan apply 3 -n c0\n  plan discard -n c0"
)]
#[command(add = syntax())]
pub enum Args {
    /// Show the ring before and after the change, and what the change costs
    Show {
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Apply the staged change
    Apply {
        /// Version printed by plan show
        #[arg(value_name = "VERSION")]
        version: u64,
        #[command(flatten)]
        target: TargetArgs,
        /// Proceed although a remaining member is down and no further failure is tolerated
        #[arg(long)]
        allow_no_tolerance: bool,
    },
    /// Discard the staged change
    #[command(add = Syntax::new().synonyms("abort cancel"))]
    Discard {
        #[command(flatten)]
        target: TargetArgs,
    },
    /// List clusters with staged changes
    #[command(add = Syntax::new().search("job task operation progress"))]
    List,
}

fn syntax() -> Syntax {
    Syntax::new()
        .nouns("plan")
        .by_default("show")
        .listing("VERSION", "plan show")
        .topic("job task operation progress", "running pending", "list")
        .refuse(
            "cancel|abort",
            "dkc cannot tell what to cancel: staged changes, or a change of the ring",
            "plan list\nplan discard --dry-run\nring abortmerge --dry-run",
        )
}

#[derive(Debug, Clone, clap::Args)]
#[command(mut_arg(CLUSTER, |arg| arg.help("Cluster name (default: the one chosen with use, else the only one with a staged change)")))]
pub struct TargetArgs {
    #[command(flatten)]
    pub of: OptionalCluster,
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            Args::Show { .. } | Args::List => Read(DryRun),
            Args::Discard { .. } => Local(DryRun),
            Args::Apply { .. } => Remote(DryRun),
        }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::Show { target } => show(session, &target).await,
        Args::Apply { version, target, allow_no_tolerance } => {
            apply(session, version, &target, allow_no_tolerance).await
        }
        Args::Discard { target } => discard(session, &target),
        Args::List => list(session),
    }
}

/// Returns the cluster named on the command line or chosen with `use`. Otherwise prefers the only cluster
/// with a staged change.
fn choose_cluster(session: &Session, target: &TargetArgs) -> Result<ClusterName, CommandError> {
    if target.of.name.is_none() && session.current_cluster.is_none() {
        let mut all = all_staged(session)?;
        if let (Some((only, _)), None) = (all.pop(), all.pop()) {
            return Ok(only);
        }
    }
    session.cluster_name(target.of.name.as_ref())
}

fn all_staged(session: &Session) -> Result<Vec<(ClusterName, StagedChange)>, CommandError> {
    let mut all = Vec::new();
    for cluster in session.inventory()?.clusters.keys() {
        if let Some(staged) = session.store.staged(cluster)?.filter(|staged| !staged.is_empty()) {
            all.push((cluster.clone(), staged));
        }
    }
    Ok(all)
}

fn load_staged(session: &Session, target: &TargetArgs) -> Result<(ClusterName, StagedChange), CommandError> {
    let cluster = choose_cluster(session, target)?;
    let staged = session.store.staged(&cluster)?.filter(|staged| !staged.is_empty());
    let staged = staged.ok_or_else(|| {
        CommandError::unchanged(&codes::NOTHING_STAGED, format!("nothing is staged for {cluster}"))
            .next(remedy::on_spare_host(format!("grow -n {cluster} HOST:PORT --stage")))
    })?;
    Ok((cluster, staged))
}

fn member_changes(cluster: &ClusterName, staged: &StagedChange, allow_no_tolerance: bool) -> MemberChanges {
    MemberChanges::new(cluster.clone(), staged.come.clone(), staged.leave.clone(), allow_no_tolerance)
}

async fn show(session: &mut Session, target: &TargetArgs) -> Result<(), CommandError> {
    let (cluster, staged) = load_staged(session, target)?;
    session.ui.say(&format!("staged for {cluster}, version {}: {}", staged.version, staged.words()));
    // Show the cost even when applying it would be refused because the cluster is degraded.
    let prepared =
        change_members::prepare(session, "plan show", &member_changes(&cluster, &staged, true)).await?;
    if let Some(listing) = ring_comparison(&prepared, &cluster, &staged) {
        session.show(Format::Table, &listing);
    }
    session.ui.say(session.plan_text_for(&prepared.inventory, &prepared.plan).trim_end());
    session.ui.say(&format!("apply it with: plan apply {} -n {cluster}", staged.version));
    Ok(())
}

async fn apply(
    session: &mut Session,
    version: u64,
    target: &TargetArgs,
    allow_no_tolerance: bool,
) -> Result<(), CommandError> {
    let (cluster, staged) = load_staged(session, target)?;
    if staged.version != version {
        let message =
            format!("{cluster}: version {version} is outdated; version {} is staged", staged.version);
        return Err(
            CommandError::unchanged(&codes::STALE_STAGE, message).next(format!("plan show -n {cluster}"))
        );
    }
    let wanted = member_changes(&cluster, &staged, allow_no_tolerance);
    change_members::apply(session, "plan apply", &wanted).await?;
    if session.settings.dry_run { Ok(()) } else { session.lock()?.discard_staged(&cluster) }
}

fn discard(session: &mut Session, target: &TargetArgs) -> Result<(), CommandError> {
    let cluster = choose_cluster(session, target)?;
    if session.settings.dry_run {
        return Ok(());
    }
    session.lock()?.discard_staged(&cluster)?;
    session.ui.say(&format!("{cluster}: discarded the staged change"));
    Ok(())
}

#[derive(Serialize)]
struct StagedChangeRow {
    cluster: String,
    version: u64,
    change: String,
}

fn list(session: &Session) -> Result<(), CommandError> {
    let rows = all_staged(session)?.into_iter().map(|(cluster, staged)| StagedChangeRow {
        cluster: cluster.to_string(),
        version: staged.version,
        change: staged.words(),
    });
    session.show(Format::Table, &Listing::of(&["cluster", "version", "change"], rows));
    Ok(())
}

#[derive(Serialize)]
struct Share {
    #[serde(rename = "No.")]
    number: u32,
    address: String,
    change: &'static str,
    replicas_now: usize,
    leads_now: usize,
    replicas_then: usize,
    leads_then: usize,
}

/// Lists each member's replicas and leaderships before and after the change.
fn ring_comparison(
    prepared: &PreparedChange,
    cluster: &ClusterName,
    staged: &StagedChange,
) -> Option<Listing> {
    let facts = RingFacts::of(&prepared.inventory, &prepared.observed, cluster)?;
    let servers = &prepared.inventory.clusters.get(cluster)?.servers;
    let after = &prepared.reshape.target;
    let now = Assignment::from(&facts.view.ring);
    let mut listing = Listing::new(&["No.", "address", "change", "before", "after"]);
    for server in servers {
        let change = match (prepared.joining.contains(&server.address), staged.leave.contains(&server.number))
        {
            (true, _) => "joins",
            (_, true) => "leaves",
            _ => "stays",
        };
        let share = Share {
            number: server.number.0,
            address: server.address.to_string(),
            change,
            replicas_now: now.replicas_of(server.node_id),
            leads_now: now.leaders_of(server.node_id),
            replicas_then: after.replicas_of(server.node_id),
            leads_then: after.leaders_of(server.node_id),
        };
        let text =
            |replicas: usize, leads: usize| format!("{}, leads {leads}", numbers::count(replicas, "replica"));
        let before = text(share.replicas_now, share.leads_now);
        let after = text(share.replicas_then, share.leads_then);
        listing.add(share, &[("before", &before), ("after", &after)]);
    }
    Some(listing)
}
