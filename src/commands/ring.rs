//! `ring` offers the control commands of CHMPX, one of dkc's predecessors. A query goes to every server. A
//! change is a plan that is sent to any server that answers.

mod tablets;

use std::time::Duration;

use dkc_base::ids::{ClusterName, MemberNo, TabletId};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_inventory::edit::{self, EditOutcome};
use dkc_inventory::model::{Inventory, NodeName, node_dir};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{self, MembershipChange, RingRequest, RingSubcommand, Target};
use dkc_inventory::ring_facts::RingFacts;
use serde::Serialize;
use uuid::Uuid;

pub(crate) use self::tablets::locate;
use super::change_members::observe_with_new_members;
use crate::errors::{CommandError, Exit, codes};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::hosts::fleet::{Fleet, HostError};
use crate::hosts::observe;
use crate::ui::{Format, Listing};
use crate::words::arguments::OptionalCluster;
use crate::words::behaviour::{Behaviour, DryRun, Read, Remote};
use crate::words::syntax::{Context, Outline, Owner, Syntax};

/// Query the ring, or change it step by step
///
/// grow, shrink and replace do all of this in one plan. servicein and serviceout require --no and also work
/// for a server that is down. merge copies the data, compmerge switches to the new replicas, abortmerge takes
/// back what an interrupted operation has done, from any machine: a new server is stopped and leaves the
/// ring, or stays as a member without data once the inventory knows that it was deployed. With automerge on,
/// merge and compmerge run automatically unless suspendmerge is set. split cuts a tablet in two without
/// moving data, so that more servers can lead a part of it; grow does this by itself where it is needed.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  ring tablets -n c0\n  ring version -n c0\n  ring allstatus -n c0 --no 1\n  ring serviceout -n c0 --no 2\n  ring abortmerge -n c0\n  ring split -n c0 --tablet 3"
)]
#[command(add = syntax())]
pub struct Args {
    /// Query or change
    #[arg(ignore_case = true)]
    pub word: Word,
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Member; repeatable (default for queries: all)
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members())]
    pub no: Vec<MemberNo>,
    /// With split: the tablet (default: the one with the most data)
    #[arg(long, value_name = "ID")]
    pub tablet: Option<TabletId>,
    /// With abortmerge: abort an operation that another operator started and abandoned
    #[arg(long)]
    pub take_over: bool,
}

fn syntax() -> Syntax {
    // CHMPX's control commands need no `ring` before them.
    let words = "version selfstatus allstatus dump updatestatus servicein serviceout merge compmerge \
                 abortmerge suspendmerge nosuspendmerge";
    words
        .split(' ')
        .fold(Syntax::new(), |syntax, word| syntax.verbs(word).adding(word))
        .verbs("rebalance")
        .adding("merge")
        .nouns("ring tablet")
        .by_default("tablets")
        .prepare(with_tablet)
        .shares("dump", owner_of_dump)
        .search("reshard balance partition distribution raft")
        .topic(
            "#tablet #ring master primary leadership partition distribution region raft",
            "data key",
            "tablets",
        )
        .idiom("which #server is leader|master|primary", "tablets")
        .idiom("where is the? leader|master|primary", "tablets")
        .idiom("which #server is the leader|master|primary", "tablets")
        .idiom("--version|-V|-v", "version")
        .idiom("balance|reshard", "merge")
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        if self.word.change(None).is_some() { Remote(DryRun) } else { Read(DryRun) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Word {
    /// Release and ring map version
    Version,
    /// The server's view of itself
    Selfstatus,
    /// The server's view of every member
    Allstatus,
    /// The server's complete view of the ring
    Dump,
    /// Push states again (a no-op: they are pushed on every change)
    Updatestatus,
    /// Add members to the ring; the merge moves data to them
    Servicein,
    /// Take members out of the ring; the merge moves their data away
    Serviceout,
    /// Start copying data to its new replicas
    Merge,
    /// Switch to the new replicas once everything is copied
    Compmerge,
    /// Abort: drop the copies and end the operation
    Abortmerge,
    /// Suspend automatic merges
    Suspendmerge,
    /// Resume automatic merges
    Nosuspendmerge,
    /// Cut a tablet in the middle of its slots; no data moves
    Split,
    /// The table of tablets, with their slots, leaders and replicas
    Tablets,
}

impl Word {
    /// Returns the word in upper case, as a node's control socket expects it.
    fn line(self) -> String {
        format!("{self:?}").to_uppercase()
    }

    /// Returns the change that this word requests, or `None` for a query.
    fn change(self, tablet: Option<TabletId>) -> Option<RingSubcommand> {
        Some(match self {
            Word::Servicein => RingSubcommand::ServiceIn,
            Word::Serviceout => RingSubcommand::ServiceOut,
            Word::Merge => RingSubcommand::Merge,
            Word::Compmerge => RingSubcommand::CompleteMerge,
            Word::Abortmerge => RingSubcommand::AbortMerge,
            Word::Suspendmerge => RingSubcommand::SuspendMerge,
            Word::Nosuspendmerge => RingSubcommand::NoSuspendMerge,
            Word::Split => RingSubcommand::Split(tablet),
            Word::Version
            | Word::Selfstatus
            | Word::Allstatus
            | Word::Dump
            | Word::Updatestatus
            | Word::Tablets => {
                return None;
            }
        })
    }

    fn wants_members(self) -> bool {
        matches!(self, Word::Servicein | Word::Serviceout)
    }
}

#[derive(Serialize)]
struct NodeAnswer {
    node: String,
    host: String,
    text: String,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args.word.change(args.tablet) {
        Some(word) => change(session, word, args).await,
        None => ask_all(session, args).await,
    }
}

async fn change(session: &mut Session, word: RingSubcommand, args: Args) -> Result<(), CommandError> {
    let line = args.word.line().to_lowercase();
    let usage = |message: String| CommandError::usage(message).next(format!("help ring     (ring {line})"));
    if args.word.wants_members() && args.no.is_empty() {
        return Err(usage(format!("ring {line} requires a member: add --no NO")));
    }
    if !args.word.wants_members() && !args.no.is_empty() {
        return Err(usage(format!("ring {line} applies to the whole ring; omit --no")));
    }
    if args.tablet.is_some() && args.word != Word::Split {
        return Err(usage("--tablet requires split".into()));
    }
    if args.take_over && word != RingSubcommand::AbortMerge {
        return Err(usage("--take-over requires abortmerge".into()));
    }
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let (mut inventory, mut observed) = operation::observe_cluster(session, "ring", &cluster).await?;
    let mut base = inventory.generation;
    let mut started = None;
    if word == RingSubcommand::AbortMerge
        && let Some((edited, seen)) = adopt_remote_operation(session, &cluster, &inventory, &observed).await?
    {
        (inventory, observed, base) = (edited.inventory.clone(), seen, edited.before.generation);
        started = Some(edited);
    }
    let request = RingRequest {
        operation: operation::begin(session),
        cluster,
        base,
        word,
        numbers: args.no,
        lock: operation::new_lock(),
        take_over: args.take_over,
    };
    let plan = planning::ring(&inventory, &observed, &request).map_err(operation::refused("ring"))?;
    let record = InventoryChanges { first: started, ..InventoryChanges::of_plan(&plan) };
    operation::carry_out(session, plan, record).await
}

/// Handles a running operation that was started from another machine. If it adds servers that this inventory
/// does not know, returns an edit that registers them and a new observation, so that `abortmerge` can roll
/// them back too.
async fn adopt_remote_operation(
    session: &mut Session,
    cluster: &ClusterName,
    inventory: &Inventory,
    observed: &ObservedState,
) -> Result<Option<(EditOutcome, ObservedState)>, CommandError> {
    let running = RingFacts::of(inventory, observed, cluster).and_then(|ring| ring.view.operation.clone());
    let Some(running) = running else { return Ok(None) };
    let joining = MembershipChange::parse(&running.what).come;
    if joining.is_empty() {
        return Ok(None);
    }
    let edited = edit::add_members(inventory, cluster, &joining, &mut Uuid::new_v4)?;
    if !edited.is_changed {
        return Ok(None);
    }
    observe_with_new_members(session, "ring", edited, cluster, &joining).await.map(Some)
}

async fn ask_all(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let target = Target::Servers { cluster: cluster.clone(), numbers: args.no.clone() };
    let inventory = session.inventory()?;
    let nodes = target.nodes(&inventory).map_err(operation::refused("ring"))?;
    if args.word == Word::Tablets {
        return tablets::list(session, &cluster, &args.no).await;
    }
    session.fleet.expect(inventory.hosts.iter());
    let line = args.word.line();
    let query_node = |node| query(&session.fleet, &inventory, node, &line, session.timeout());
    let (answers, failures) = operation::ask_each(session, &nodes, query_node).await?;
    let mut listing = Listing::new(&["node", "host", "answer"]);
    for (node, text) in answers {
        let host = inventory.host_of(node).map(|host| host.to_string()).unwrap_or_default();
        let text = text.trim_end().to_owned();
        listing.add(NodeAnswer { node: node.to_string(), host, text: text.clone() }, &[("answer", &text)]);
    }
    show(session, &listing, nodes.len() > 1);
    if failures.is_empty() {
        return Ok(());
    }
    let message = format!("ring {line}: {} of {} servers did not answer", failures.len(), nodes.len());
    Err(CommandError::new(&codes::NO_DAEMON, message)
        .causes(failures)
        .exit(Exit::Unreachable)
        .next("status cluster"))
}

/// Prints the answers verbatim, each under its node's name if there are several.
fn show(session: &Session, listing: &Listing, is_headed: bool) {
    if session.settings.output.is_some() {
        return session.show(Format::Table, listing);
    }
    for row in &listing.rows {
        if is_headed {
            session.ui.data_line(&format!("[{}] {}", row[0], row[1]));
        }
        session.ui.data_line(&row[2]);
    }
}

async fn query(
    fleet: &Fleet,
    inventory: &Inventory,
    node: &NodeName,
    word: &str,
    limit: Duration,
) -> Result<String, HostError> {
    let Some(address) = inventory.host_of(node) else { return Ok(String::new()) };
    let (host, root) = observe::root_of(fleet, inventory, &address).await?;
    let mut control = host.control(&node_dir(&root, node)).await?;
    match control.ask(&ControlRequest::Word { line: word.to_owned() }, limit).await? {
        ControlReply::Text(text) => Ok(text),
        ControlReply::Error { message, .. } => Ok(message),
        other => Ok(other.to_json().unwrap_or_default()),
    }
}

/// Reads the number in `ring split 3` as a tablet.
fn with_tablet(mut outline: Outline, _: &Context) -> Result<Vec<Outline>, CommandError> {
    if outline.bare.iter().any(|word| word == "split") {
        let tablets: Vec<String> = outline.bare.extract_if(.., |word| word.parse::<u16>().is_ok()).collect();
        tablets.into_iter().for_each(|tablet| outline.set("tablet", tablet));
    }
    Ok(vec![outline])
}

fn owner_of_dump(_: &str, arguments: &[String], context: &Context) -> Owner {
    let resolver = context.resolver();
    let is_server = |word: &str| word.parse::<u32>().is_ok() || resolver.is_full_name(word);
    Owner::redis_if(matches!(arguments, [key] if !is_server(key)))
}
