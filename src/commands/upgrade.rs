//! `upgrade` moves the nodes of a cluster to another version of the program, one at a time, or rolls them
//! back to the previous one.

use std::path::{Path, PathBuf};

use dkc_cluster::versions::ProgramVersions;
use dkc_inventory::planning::{self, Evidence, UpgradeRequest, UpgradeTarget};
use dkc_inventory::ring_facts::RingFacts;

use super::apply;
use super::data::user;
use super::deploy::own_program;
use crate::errors::{CommandError, codes};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::hosts::fleet::builds;
use crate::hosts::fleet::program::{Program, SHORT_DIGEST};
use crate::hosts::observe::{self, Scope};
use crate::words::arguments::NamedCluster;
use crate::words::syntax::{Mark, Shape, Syntax};
use dkc_base::ids::ClusterName;
use dkc_cluster::config::{FormatHold, Setting, Vocabulary};
use dkc_inventory::edit::{self, EditOutcome, ModifyCluster};
use dkc_inventory::model::{Cluster, Inventory, NodeName};
use dkc_inventory::planning::Holding;
use dkc_inventory::yaml::FileVersion;

/// Upgrade the program of a cluster, node by node
///
/// First the program is copied to the hosts that lack it, and dkc checks for every node that the program
/// runs, accepts the configuration and can read the data. Then each node in turn hands over its leaderships
/// and restarts with the new program. After each node, the cluster must be healthy and accept a test write in
/// every tablet. Otherwise the operation stops: fix the cause and resume, or roll back. Hosts keep each
/// node's previous program, and the data stays readable for it until --finish.
#[derive(Debug, clap::Args)]
#[command(after_help = "Stopped servers are upgraded first, then running servers, then running slaves. Two \
                  releases can run side by side if they share a wire version. A rollback is possible as long \
                  as the previous program can read the data on disk. Both are checked first.\n\n\
                  EXAMPLES\n  upgrade -n c0 --dry-run\n  upgrade -n c0\n  upgrade -n c0 --to ./dkc-0.6.0\n  upgrade -n c0 --finish\n  upgrade -n c0 --rollback")]
#[command(add = syntax())]
pub struct Args {
    #[command(flatten)]
    pub of: NamedCluster,
    /// The program: a file, or the digest of one that the hosts keep (default: this dkc)
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub to: Option<String>,
    /// Return each node to its previous program
    #[arg(long, conflicts_with = "to")]
    pub rollback: bool,
    /// Hold the disk formats even if the program has no newer ones, and fail if that is impossible
    #[arg(long, conflicts_with = "rollback")]
    pub hold_formats: bool,
    /// Allow newer disk formats at once, so that a write can prevent the rollback
    #[arg(long, conflicts_with_all = ["rollback", "hold_formats"])]
    pub no_hold: bool,
    /// End the hold of the disk formats, convert an older inventory file, and give up the rollback
    #[arg(long, conflicts_with_all = ["to", "rollback", "hold_formats", "no_hold", "without_slaves"])]
    pub finish: bool,
    /// Leave the slaves as they are
    #[arg(long)]
    pub without_slaves: bool,
    /// Leave out hosts that do not answer
    #[arg(long)]
    pub allow_silent: bool,
}

fn syntax() -> Syntax {
    Syntax::new()
        .main("to", Shape::File)
        .implied_options("rolling wait graceful")
        .cannot("rollback", "tell what to roll back: a program, the inventory (undo) or data (restore)")
        .mark(Mark::OnlyClusterByDefault)
        .mark(Mark::Disruptive)
        .search("downgrade release")
        .idiom("rollout undo", "--rollback")
        .idiom("rollback|undo|revert upgrade", "--rollback")
        .idiom("roll back upgrade", "--rollback")
        .idiom("upgrade CLUSTER? rollback|undo", "CLUSTER --rollback")
        .idiom("downgrade", "--rollback")
        .idiom("rolling upgrade|update", "")
        .idiom("upgrade check|plan", "--dry-run")
        .refuse(
            "rollback|roll back? CLUSTER?",
            "dkc cannot tell what to roll back: a program, the inventory or data",
            "upgrade CLUSTER --rollback --dry-run\nundo --dry-run\nhelp restore",
        )
        .idiom("upgrade CLUSTER? --check", "CLUSTER --dry-run")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let cluster = args.of.name;
    operation::cluster_servers("upgrade", &session.inventory()?, &cluster)?;
    if args.finish {
        return finish(session, cluster, args.allow_silent).await;
    }
    let holding = match (args.hold_formats, args.no_hold) {
        (true, _) => Holding::Always,
        (_, true) => Holding::Never,
        _ => Holding::IfNeeded,
    };
    let to = if args.rollback { UpgradeTarget::Before } else { resolve_target(args.to.as_deref())? };
    let hosts = apply::hosts(&session.inventory()?, std::slice::from_ref(&cluster));
    let scope = Scope { wants_programs: true, ..Scope::of(hosts, session.timeout()) };
    let (inventory, observed) = operation::observe_scope(session, scope).await?;
    let request = UpgradeRequest {
        operation: operation::begin(session),
        cluster,
        to,
        without_slaves: args.without_slaves,
        allow_silent: args.allow_silent,
    };
    let (mut plan, edited) =
        planning::upgrade(&inventory, &observed, &request, holding).map_err(operation::refused("upgrade"))?;
    let mut nodes = inventory.nodes_of(&request.cluster);
    nodes.retain(|node| node.is_server() || !request.without_slaves);
    plan.verify_if_empty((&inventory, &observed), &nodes, Evidence::Installed, session.settings.exit_code)
        .map_err(operation::refused("upgrade"))?;
    let is_going_back = planning::installs_previous_release(&inventory, &observed, &request);
    if !plan.is_empty() && is_going_back && !request.without_slaves {
        plan.impact.extend(check_default_user(session, &inventory, &request.cluster).await?);
    }
    let partner =
        RingFacts::of(&inventory, &observed, &request.cluster).and_then(|it| it.partner(&inventory));
    if let Some(partner) = partner.filter(|_| !plan.is_empty()) {
        let hosts = inventory.hosts_of(inventory.servers_of(partner));
        let scope = Scope { wants_programs: true, ..Scope::of(hosts, session.timeout()) };
        let of_partner = observe::observe(&session.fleet, &inventory, &scope).await;
        plan.impact.extend(planning::upgrade_order_warning(&inventory, &observed, &of_partner, &request));
    }
    let is_applied = !plan.is_empty();
    let converts = is_going_back && !plan.is_empty() && session.store.file_version() == FileVersion::Two;
    plan.impact
        .extend(converts.then(|| "the inventory file returns to version 1, which dkc 0.5.0 can read".into()));
    let mut changes = InventoryChanges::default();
    if edited.is_changed {
        // The plan writes the edited parameters, so a node that was up to date stays so.
        let undeployed = inventory.undeployed();
        nodes.retain(|node| !undeployed.contains(node));
        changes = InventoryChanges { deployed: nodes, first: Some(edited), ..changes };
    }
    let Some(approved) = operation::approve(session, plan, changes).await? else { return Ok(()) };
    // This comes before the steps, so that the old shell works after an interruption too.
    if converts {
        session.lock()?.convert(FileVersion::One)?;
    }
    operation::carry_out_approved(session, approved).await?;
    if is_applied && !is_going_back && session.store.file_version() == FileVersion::One {
        session.ui.say(&format!(
            "dkc 0.5.0 can still read the inventory. Once no shell or timer uses it: upgrade {} --finish",
            request.cluster
        ));
    }
    if is_applied && session.is_on_screen() {
        let summary = super::status::summary_line(session, &request.cluster).await?;
        session.ui.say(&summary);
    }
    Ok(())
}

/// Removes the parameter `hold_formats`, and applies the configuration. The edit is saved with the operation.
/// Then converts the inventory file, if the cluster runs this release and no other one is held.
async fn finish(session: &mut Session, cluster: ClusterName, allow_silent: bool) -> Result<(), CommandError> {
    let clusters = vec![cluster.clone()];
    let hosts = apply::hosts(&session.inventory()?, &clusters);
    let (inventory, observed) = operation::observe(session, hosts).await?;
    let (known, name) = (&inventory.clusters[&cluster], FormatHold::PARAMETER.to_owned());
    let hold = inventory.parameters_of(known).unwrap_or_default().format_hold();
    let is_newest =
        |node: &NodeName| observed.node(node).is_none_or(|it| it.vocabulary() == Vocabulary::NEWEST);
    let is_held =
        |other: &Cluster| inventory.parameters_of(other).unwrap_or_default().format_hold().is_some();
    let converts = session.store.file_version() == FileVersion::One
        && inventory.nodes_of(&cluster).iter().all(is_newest)
        && !inventory.clusters.values().any(|other| other.id != known.id && is_held(other));
    let mut change = ModifyCluster::parameters(cluster, Default::default(), Vec::new());
    let group = known.config.as_ref().and_then(|group| inventory.configs.get(group));
    if group.is_some_and(|group| group.contains_key(&name)) {
        change.set.insert(name, Setting::Text("off".to_owned()));
    } else {
        change.unset.push(name);
    }
    let mut edited = EditOutcome::nothing(&inventory);
    if hold.is_some() {
        edited = edited.and(edit::modify_cluster(&inventory, &change)?);
    }
    let mut plan =
        apply::plan_config(session, (&edited.inventory, &observed), clusters, allow_silent, false)?;
    plan.base = inventory.generation;
    let conversion = "the inventory file gets version 2, which dkc 0.5.0 cannot read";
    plan.impact.extend((converts && !plan.is_empty()).then(|| conversion.to_owned()));
    let changes = InventoryChanges { first: hold.map(|_| edited), ..InventoryChanges::of_plan(&plan) };
    operation::carry_out(session, plan, changes).await?;
    if converts && session.settings.dry_run {
        session.ui.say("would convert the inventory file to version 2, which dkc 0.5.0 cannot read");
    } else if converts {
        session.lock()?.convert(FileVersion::Two)?;
        session.ui.say("converted the inventory file to version 2, which dkc 0.5.0 cannot read");
    }
    Ok(())
}

/// Refuses older slaves while the Redis user `default` is off, because they would admit it. A cluster that
/// does not answer may need the rollback most, so it gets only a line for the plan.
async fn check_default_user(
    session: &Session,
    inventory: &Inventory,
    cluster: &ClusterName,
) -> Result<Option<String>, CommandError> {
    const ADMITTED: &str = "the older slaves would admit the Redis user default";
    match user::namespace_without_default(session, inventory, cluster).await {
        Ok(None) => Ok(None),
        Ok(Some(namespace)) => {
            let message = format!("{ADMITTED}, which is off in {namespace}");
            let namespace = crate::ui::word(namespace.as_str());
            Err(CommandError::unchanged(&codes::PROGRAM_TOO_OLD, message).next(format!(
                "give its pairs a password, then: data user set -n {cluster} --namespace {namespace} default on\n\
                 or add --without-slaves"
            )))
        }
        Err(_) => Ok(Some(format!("{ADMITTED}, even where it was turned off"))),
    }
}

/// Resolves `--to`, which defaults to this executable. An existing file takes precedence over a digest with
/// the same name.
fn resolve_target(to: Option<&str>) -> Result<UpgradeTarget, CommandError> {
    let Some(word) = to else {
        let own = Program::own().map_err(operation::host_error)?;
        let versions = read_versions(&own.bytes, "this program")?;
        return Ok(UpgradeTarget::Program { program: own_program()?, versions });
    };
    let is_digest = word.len() == SHORT_DIGEST && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_digest && !Path::new(word).exists() {
        return Ok(UpgradeTarget::Kept { digest: word.to_ascii_lowercase() });
    }
    target_from_file(Path::new(word))
}

fn target_from_file(path: &Path) -> Result<UpgradeTarget, CommandError> {
    let shown = path.display();
    let unreadable = |error: std::io::Error| no_program(format!("cannot read {shown}: {error}"));
    // A resumed operation may run in another directory.
    let absolute: PathBuf = path.canonicalize().map_err(unreadable)?;
    let read = Program::read(&absolute).map_err(|error| no_program(error.to_string()))?;
    read.architecture().ok_or_else(|| no_program(format!("{shown} is not a program for Linux hosts")))?;
    let versions = read_versions(&read.bytes, &shown.to_string())?;
    let program = planning::Program {
        others: builds::beside(&absolute, &read),
        ..builds::planned(&read, Some(&absolute))
    };
    Ok(UpgradeTarget::Program { program, versions })
}

fn read_versions(bytes: &[u8], source_name: &str) -> Result<ProgramVersions, CommandError> {
    ProgramVersions::told_by(bytes).ok_or_else(|| {
        no_program(format!(
            "{source_name} does not report its wire and disk versions: it is not dkc, or is an earlier release"
        ))
    })
}

fn no_program(message: String) -> CommandError {
    CommandError::unchanged(&codes::NOT_A_PROGRAM, message)
}
