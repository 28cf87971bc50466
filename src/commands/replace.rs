//! `replace` swaps a member for a new server, or moves the applications of a host or a cluster. The old one
//! may be lost.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, HostAddress, MemberNo, NodeAddress};

use super::change_members::{self, MemberChangeArgs, MemberChanges};
use crate::errors::CommandError;
use crate::execution::new_hosts::{Destination, NewHostArgs};
use crate::execution::session::Session;
use crate::words::arguments::OptionalCluster;
use crate::words::spellings::has;
use crate::words::syntax::{Context, Outline, Shape, Syntax, slots};
use crate::words::target::Entity;

/// Replace a server, or the host or the cluster of applications
///
/// The new server joins and the old one leaves in one merge while the cluster keeps serving. The old server
/// may be running, stopped, or lost with its host. Applications keep their ports and passwords, and the
/// old slaves are revoked.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "EXAMPLES\n  replace -n c0 --no 2 --address 10.77.0.14:8020\n  replace -n c0 --no 2 --address 10.77.0.14 --dry-run\n  replace -n c0 --apps-of 10.77.0.21 --address 10.77.0.23"
)]
#[command(add = syntax())]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Member to replace
    #[arg(short = 'N', long = "no", value_name = "NO", add = crate::words::complete::members())]
    #[arg(required = true, conflicts_with_all = ["apps_of", "apps_to"])]
    pub no: Option<MemberNo>,
    /// New server (default port: 8020) or host. The host may be USER@HOST, an alias or an ssh:// URL
    #[arg(short = 'a', long, value_name = "HOST:PORT", add = crate::words::complete::hosts())]
    #[arg(required = true, conflicts_with = "apps_to")]
    pub address: Option<Destination>,
    #[command(flatten)]
    pub how: MemberChangeArgs,
    /// Move the pairs of this host's slaves, instead of replacing a member
    #[arg(long, value_name = "HOST", add = crate::words::complete::hosts())]
    #[arg(conflicts_with_all = ["stage", "allow_no_tolerance"])]
    pub apps_of: Option<HostAddress>,
    /// Give all applications to this cluster, as after its promotion. No key is copied
    #[arg(long, value_name = "NAME", add = crate::words::complete::clusters())]
    #[arg(conflicts_with_all = ["apps_of", "stage", "allow_no_tolerance"])]
    pub apps_to: Option<ClusterName>,
    #[command(flatten)]
    pub new_hosts: NewHostArgs,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("swap")
        .main("address", Shape::Any)
        .implied_options("wait graceful")
        .prepare(prepare)
        .search("dead broken")
        .idiom("move|migrate #server NUMBER to HOST", "server NUMBER HOST")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let cluster = session.cluster_name(args.of.name.as_ref())?;
    let options = args.new_hosts;
    if let Some(to) = &args.apps_to {
        return super::app::move_cluster::run(session, &cluster, to).await;
    }
    let address = args.address.ok_or_else(|| CommandError::bug("the parser requires --address"))?;
    if let Some(from) = &args.apps_of {
        return super::app::move_host::run(session, &cluster, (from, address), &options).await;
    }
    let wanted = MemberChanges {
        joining: options.applied_to_all(vec![address]),
        network: options.network(),
        ..MemberChanges::new(cluster, Vec::new(), Vec::from_iter(args.no), args.how.allow_no_tolerance)
    };
    change_members::run(session, "replace", wanted, &args.how).await
}

/// Reads `replace web1 web3` as a move of applications if `web1` has slaves and no server. There is a line
/// for each cluster of these slaves. `replace c0 c1` moves the applications of a cluster.
fn prepare(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let (inventory, resolver) = (&context.inventory, context.resolver());
    // `--to` has been read as `--address`.
    if let [old] = &outline.bare[..]
        && resolver.is_cluster(old)
        && let Some(at) = outline.options.iter().position(|(arg, values)| {
            arg.get_long() == Some("address") && values.iter().all(|word| resolver.is_cluster(word))
        })
    {
        let (_, new) = outline.options.remove(at);
        outline.bare.extend(new);
    }
    let words = Vec::from_iter(outline.bare.iter().filter(|word| !has("with by to", word)).cloned());
    if let [old, new] = &words[..]
        && [old, new].iter().all(|word| resolver.is_cluster(word))
        && !outline.has("name")
    {
        outline.bare.clear();
        outline.set("name", old);
        outline.set("apps-to", new);
        return Ok(vec![outline]);
    }
    let first = outline.bare.first().filter(|_| !outline.has("no") && !outline.has("apps-of"));
    let Some(Entity::Host(host)) = first.and_then(|word| resolver.host(word)) else {
        return Ok(vec![without_second_port(outline)]);
    };
    let nodes = inventory.nodes_on(&host);
    let proxies = nodes.iter().filter(|node| inventory.as_backup_node(node).is_none());
    let clusters = BTreeSet::from_iter(proxies.map(|node| node.cluster()));
    if clusters.is_empty() || nodes.iter().any(|node| node.is_server()) {
        return Ok(vec![outline]);
    }
    let word = outline.bare.remove(0);
    outline.set("apps-of", word);
    if outline.has("name") || outline.bare.iter().any(|word| resolver.is_cluster(word)) {
        return Ok(vec![outline]);
    }
    let in_cluster = |cluster| {
        let mut line = outline.clone();
        line.set("name", cluster);
        line
    };
    Ok(clusters.into_iter().map(in_cluster).collect())
}

/// Drops the second address in `replace --address 192.168.1.109:24222 192.168.1.109:24223`. The PAXOS shell
/// used it for UDP.
fn without_second_port(mut outline: Outline) -> Outline {
    let host =
        |word: &String| word.parse::<NodeAddress>().ok().filter(|_| word.contains(':')).map(|item| item.host);
    let given = slots::option(outline.command(), "address").and_then(|arg| outline.value(arg)).and_then(host);
    if given.is_some() && outline.has("no") {
        outline.bare.retain(|word| host(word) != given);
    }
    outline
}
