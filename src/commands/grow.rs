//! `grow` adds servers to a running cluster. All of them join in one merge, so data moves only once.

use dkc_base::ordering::Gather;

use super::change_members::{self, MemberChangeArgs, MemberChanges};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::new_hosts::{Destination, HOSTS_FILE, HostsFileArgs, NewHostArgs};
use crate::execution::session::Session;
use crate::words::arguments::OptionalCluster;
use crate::words::spellings::ADD_VERBS;
use crate::words::syntax::{Context, Outline, Syntax};
use crate::words::target::{Entity, Kind};

/// Add servers to a running cluster
///
/// Registers and installs the servers, adds them to the ring and moves their share of the data while the
/// cluster keeps serving. New hosts are registered as by launch. Several servers join in one merge.
/// Ctrl-C stops waiting; continue with resume or the same command, or roll back with ring abortmerge.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  grow -n c0 10.77.0.14:8020\n  grow -n c0 10.77.0.14 10.77.0.15 --dry-run\n  grow -n c0 10.77.0.14 --stage"
)]
#[command(add = syntax())]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// New servers (default port: 8020). A host may be USER@HOST, an alias, an ssh:// URL or a range
    #[arg(required = true, value_name = "HOST:PORT", conflicts_with = HOSTS_FILE,
        add = crate::words::complete::hosts())]
    pub servers: Vec<Destination>,
    #[command(flatten)]
    pub how: MemberChangeArgs,
    #[command(flatten)]
    pub new_hosts: NewHostArgs,
    #[command(flatten)]
    pub listed: HostsFileArgs,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("expand scale-out scaleout scale-up")
        .phrase(ADD_VERBS, "server")
        .phrase("register launch scale-out", "server")
        .own_options("servers")
        .implied_options("wait graceful")
        .prepare(with_count)
        .cannot("scale resize", "choose a size by itself; name the hosts to add or the servers to remove")
        .search("capacity extend meet")
        .idiom("scale out|up ...", "")
        .idiom("cluster meet HOST", "HOST")
        .idiom("add NUMBER more? servers|nodes|members", "--count NUMBER")
        .idiom(
            "scale|resize cluster? CLUSTER? to|--to|--replicas|--servers? NUMBER #server?",
            "CLUSTER --total NUMBER",
        )
        .idiom("scale --replicas NUMBER", "--total NUMBER")
        .idiom("scale up|out|down|in CLUSTER? to NUMBER #server?", "CLUSTER --total NUMBER")
        .idiom("grow|expand CLUSTER? by NUMBER #server?", "CLUSTER --count NUMBER")
        .idiom("grow CLUSTER? to|--to NUMBER #server?", "CLUSTER --total NUMBER")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (inventory, mut joining) = (session.inventory()?, args.servers);
    // Other verbs take a noun, so `grow cluster HOST` does not mean a host named "cluster".
    let is_noun = |first: &Destination| {
        ["cluster", "css"].contains(&first.name.as_str()) && !inventory.hosts.contains_key(&first.name)
    };
    if joining.first().is_some_and(is_noun) {
        joining.remove(0);
    }
    joining.extend(args.listed.hosts()?);
    if joining.is_empty() {
        let advice = remedy::on_spare_host("grow HOST:PORT");
        return Err(CommandError::usage("grow: no server is given").next(advice));
    }
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let options = args.new_hosts;
    let wanted = MemberChanges {
        joining: options.applied_to_all(joining),
        network: options.network(),
        ..MemberChanges::new(cluster, Vec::new(), Vec::new(), args.how.allow_no_tolerance)
    };
    change_members::run(session, "grow", wanted, &args.how).await
}

/// Reads `grow --count 2 @GROUP` as that many free hosts.
fn with_count(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let is_count = |value: &Option<String>| value.as_ref().is_none_or(|value| value.parse::<usize>().is_ok());
    let hosts = outline.unknown.extract_if(.., |(name, value)| name == "--servers" && !is_count(value));
    outline.bare.extend(hosts.filter_map(|(_, value)| value));
    let total = outline.take_unknown("--total");
    let is_total = total.is_some();
    let Some(count) = total.or_else(|| outline.take_unknown("--count --servers --by")) else {
        return Ok(vec![outline]);
    };
    let mut count: usize =
        count.parse().map_err(|_| CommandError::usage(format!("'{count}' is not a number of servers")))?;
    let (inventory, resolver) = (&context.inventory, context.resolver());
    let (clusters, mut pool): (Vec<Entity>, Vec<Entity>) =
        resolver.all(&outline.bare, None)?.into_iter().partition(|entity| entity.kind() == Kind::Cluster);
    if pool.is_empty() {
        pool = resolver.all_of_kind(Kind::Host);
    }
    let hosts = pool.iter().flat_map(|entity| entity.hosts(inventory)).gather();
    let named = clusters
        .first()
        .map(ToString::to_string)
        .or_else(|| outline.value(outline.slots().cluster?).cloned());
    let cluster = named.and_then(|name| name.parse().ok()).or_else(|| context.likely_cluster().cloned());
    if let Some(name) = cluster.as_ref().filter(|_| is_total) {
        let present = inventory.servers_of(name).len();
        if count <= present {
            let message =
                format!("{name} already has {present} servers; to have fewer, name the servers to remove");
            return Err(
                CommandError::unchanged(&codes::UNKNOWN_NAME, message).next("show instance\nhelp shrink")
            );
        }
        count -= present;
    }
    let spares =
        cluster.map(|name| dkc_inventory::edit::spare_hosts(inventory, &name, &hosts)).unwrap_or_default();
    if spares.len() < count {
        let message =
            format!("grow needs {}, and has {}", dkc_base::text::count(count, "free host"), spares.len());
        return Err(
            CommandError::unchanged(&codes::UNKNOWN_NAME, message).next("show host\nhelp register host")
        );
    }
    let chosen = spares.iter().take(count).map(ToString::to_string);
    outline.bare = clusters.iter().map(ToString::to_string).chain(chosen).collect();
    Ok(vec![outline])
}
