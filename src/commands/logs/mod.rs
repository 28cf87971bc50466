//! `logs` prints the last lines of node logs and the location of each log, or follows new lines.

pub(crate) mod follow;
mod since;

use std::time::SystemTime;

use dkc_base::ordering::Order;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::planning::Target;
use serde::Serialize;

use self::since::{Since, parse_since};
use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::fleet::{Fleet, HostError};
use crate::hosts::observe;
use crate::ui::{Format, Listing, numbers};
use crate::words::arguments::NodeTarget;
use crate::words::syntax::{Context, Outline, Syntax};
use crate::words::target::{Entity, Kind, Resolver};

/// Show the last log lines of servers or slaves
///
/// A cluster selects its servers, and a host all its nodes. With --follow, also new lines as they come, of up
/// to 64 nodes at once, until Ctrl-C or for a day.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  logs -n c0\n  logs 10.0.0.11 --since 1h\n  logs c0-1 --tail 100\n  logs -n c0 --no 1 --lines 200\n  logs --id 0\n  logs -n c0 --follow\n  logs -n c0 -f --lines 1 -o jsonl"
)]
#[command(add = syntax())]
pub struct Args {
    /// Clusters, servers, slaves, hosts or groups (default: the servers of the cluster)
    #[arg(value_name = "SELECTOR", add = crate::words::complete::selectors())]
    pub selectors: Vec<String>,
    #[command(flatten)]
    pub nodes: NodeTarget,
    /// Lines per node (default: 50, or up to 10000 with --since)
    #[arg(long, visible_alias = "tail", default_value_t = 50, hide_default_value = true,
        default_value_if("since", clap::builder::ArgPredicate::IsPresent, "10000"),
        value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub lines: u32,
    /// Only lines of the last TIME, such as 10m, or since a moment, such as '2026-12-24 14:30'
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    pub since: Option<SystemTime>,
    /// Show new lines as they come, until Ctrl-C
    #[arg(short = 'f', long)]
    pub follow: bool,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("log tail journal journalctl")
        .verbs("follow")
        .adding("--follow")
        .nouns("log")
        .implied_options("all a A u unit t timestamps no-pager e xe")
        .redirect("--grep --filter --level --priority -p", "logs | grep -i error")
        .misplaced(has_line_count)
        .prepare(with_line_count)
        .search("error warning")
        .idiom("follow|stream #log", "--follow")
        .idiom("watch logs", "--follow")
        .at_prompt()
        .idiom("#log TARGET? last|tail NUMBER lines?", "TARGET --lines NUMBER")
        .idiom("#log TARGET? since|last TIME", "TARGET --since TIME")
        .idiom("#log TARGET? follow", "TARGET --follow")
}

#[derive(Serialize)]
pub(crate) struct Log {
    node: String,
    host: String,
    /// Location of the complete log on that host.
    pub place: String,
    pub lines: Vec<String>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let nodes = selected_nodes(session, &inventory, &args)?;
    if args.follow {
        return follow::run(session, &nodes, args.lines, args.since).await;
    }
    operation::connect(session, &inventory, &nodes).await;
    let read = async |node| {
        let mut log = read(&session.fleet, &inventory, node, args.lines).await?;
        let (all, mut filter) = (log.lines.len(), Since::new(args.since));
        log.lines.retain(|line| filter.admits(line));
        if args.since.is_some() && log.lines.len() == all && all == args.lines as usize {
            session.ui.warn(&format!("{node}: these are only the last {all} lines of that period"));
        }
        Ok(log)
    };
    let (logs, failures) = operation::ask_each(session, &nodes, read).await?;
    let mut listing = Listing::new(&["node", "host", "log", "lines"]);
    for (_, log) in logs {
        let row = vec![log.node.clone(), log.host.clone(), log.place.clone(), log.lines.join("\n")];
        listing.push(row, log);
    }
    match session.settings.output {
        Some(_) => session.show(Format::Table, &listing),
        None => listing.rows.iter().for_each(|row| {
            session.ui.say(&format!("[{}] {}: {}", row[0], row[1], row[2]));
            session.ui.data_line(&row[3]);
        }),
    }
    if failures.is_empty() {
        return Ok(());
    }
    let message = format!("logs: {} could not be read", numbers::count(failures.len(), "node"));
    Err(CommandError::new(&codes::UNREACHABLE, message).causes(failures))
}

fn selected_nodes(
    session: &Session,
    inventory: &Inventory,
    args: &Args,
) -> Result<Vec<NodeName>, CommandError> {
    let cluster = args.nodes.of.name.as_ref().or(session.current_cluster.as_ref());
    let (resolver, mut selectors) = (Resolver::new(inventory, cluster), args.selectors.clone());
    // In `logs slave --id 4`, the noun does not stand for all slaves.
    if !args.nodes.id.is_empty() || !args.nodes.no.is_empty() {
        selectors.pop_if(|word| Kind::from_noun(word).is_some() && !resolver.is_name(word));
    }
    let entities = resolver.all(&selectors, None)?;
    let (clusters, parts): (Vec<Entity>, Vec<Entity>) =
        entities.into_iter().partition(|item| item.kind() == Kind::Cluster);
    let mut nodes: Vec<NodeName> = parts.iter().flat_map(|entity| entity.nodes(inventory)).collect();
    let mut targets = Vec::new();
    if args.selectors.is_empty()
        || !args.nodes.id.is_empty()
        || clusters.is_empty() && !args.nodes.no.is_empty()
    {
        targets.push(session.target(&args.nodes)?);
    } else if parts.is_empty() {
        let servers = |cluster: &Entity| match cluster {
            Entity::Cluster(name) => {
                Some(Target::Servers { cluster: name.clone(), numbers: args.nodes.no.clone() })
            }
            _ => None,
        };
        targets.extend(clusters.iter().filter_map(servers));
    }
    for target in targets {
        nodes.extend(target.nodes(inventory).map_err(operation::refused("logs"))?);
    }
    nodes.order();
    nodes.dedup();
    if nodes.is_empty() && !args.selectors.is_empty() {
        let message = format!("logs: {} has no server or slave", args.selectors.join(" "));
        return Err(CommandError::new(&codes::UNKNOWN_NAME, message).next("show instance"));
    }
    Ok(nodes)
}

/// Reads the last `lines` lines of a node's log.
pub(crate) async fn read(
    fleet: &Fleet,
    inventory: &Inventory,
    node: &NodeName,
    lines: u32,
) -> Result<Log, HostError> {
    let (host, dir) = observe::home_of(fleet, inventory, node).await?;
    let (lines, place) = operation::log(&host, &dir, lines).await;
    Ok(Log { node: node.to_string(), host: host.address().to_string(), place, lines })
}

/// Returns whether the line is `logs -n 100`, as for journalctl and tail.
fn has_line_count(outline: &Outline, context: &Context) -> bool {
    let cluster = outline.slots().cluster.and_then(|arg| outline.value(arg));
    let is_count = |word: &String| word.parse::<u32>().is_ok() && !context.resolver().is_cluster(word);
    cluster.is_some_and(is_count)
}

fn with_line_count(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    if has_line_count(&outline, context) {
        let count = outline.options.extract_if(.., |(arg, _)| arg.get_short() == Some('n')).next();
        outline.set("lines", count.map(|(_, values)| values.concat()).unwrap_or_default());
    }
    Ok(vec![outline])
}
