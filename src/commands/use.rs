//! `use` sets the default cluster or namespace for this session. Commands that lose data ignore the cluster.

use dkc_base::ids::{ClusterName, Namespace};

use crate::errors::{CommandError, codes, remedy};
use crate::execution::session::Session;
use crate::words::applications;
use crate::words::spellings::has;
use crate::words::syntax::{Clues, Context, Implied, Outline, Owner, Syntax};
use crate::words::target::Kind;

/// Choose the default cluster, namespace or application for this session
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "EXAMPLES\n  use cluster c0\n  use namespace sessions\n  use none")]
#[command(add = syntax())]
pub enum Args {
    /// Use this cluster
    #[command(alias = "css")]
    #[command(add = Syntax::new().phrase("set", "cluster").prepare(with_application))]
    Cluster {
        #[arg(value_name = "NAME", add = crate::words::complete::clusters())]
        name: ClusterName,
    },
    /// Use this namespace for keys
    #[command(add = Syntax::new().phrase("set", "namespace"))]
    Namespace {
        #[arg(value_name = "NS")]
        namespace: Namespace,
    },
    /// Clear the default cluster and namespace
    None,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("switch connect select")
        .implies(implied_noun)
        .by_default("cluster")
        .shares("select", owner_of_select)
        .search("context cd")
        .idiom("use|switch|connect to? app|application NAME", "cluster app NAME")
        .idiom("config? use-context CLUSTER", "cluster CLUSTER")
        .refuse(
            "#add namespace|ns|database KEY",
            "a namespace exists as soon as it has a key",
            "use namespace KEY\nhelp register pair",
        )
        .refuse(
            "#remove namespace|ns|database KEY",
            "a namespace disappears with its last key",
            "data count --namespace KEY\nhelp FLUSHDB",
        )
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    session.current_cluster = match args {
        Args::Namespace { namespace } => {
            session.use_namespace(Some(namespace));
            return Ok(());
        }
        Args::None => None,
        Args::Cluster { name } => {
            let clusters = session.inventory()?.clusters;
            if !clusters.contains_key(&name) {
                let advice =
                    remedy::similar_names(name.as_str(), clusters.keys().map(ToString::to_string), "cluster");
                let what = format!("cluster {name} is not registered");
                return Err(CommandError::new(&codes::UNKNOWN_CLUSTER, what).next(advice));
            }
            Some(name)
        }
    };
    session.use_namespace(None);
    Ok(())
}

/// Reads `use shop` and `use app shop` as the choice of that application's cluster and namespace.
fn with_application(outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let name = match &outline.bare[..] {
        [name] if outline.named == 1 && !context.resolver().is_name(name) => name,
        [noun, name] if has("app application", noun) => name,
        _ => return Ok(vec![outline]),
    };
    let found = applications::named(&context.inventory, context.cluster.as_ref(), name);
    applications::check_one_cluster(name, &found)?;
    let ([app], Some(namespace)) = (&found[..], outline.commands[0].find_subcommand("namespace")) else {
        return Ok(vec![outline]);
    };
    let line = |command, word: String| {
        Outline::from_arguments(vec![outline.commands[0], command], vec![word], context)
    };
    Ok(vec![line(outline.command(), app.cluster.to_string()), line(namespace, app.namespace.to_string())])
}

/// A word that is no cluster may be the namespace of a registered pair.
fn implied_noun(clues: &Clues, context: &Context) -> Implied {
    let is_namespace = |word: &String| {
        let mut pairs = context.inventory.slaves.values().flat_map(|slave| &slave.pairs);
        word == "default" || pairs.any(|pair| pair.namespace.as_str() == word)
    };
    let is_cluster = clues.kind == Some(Kind::Cluster) || context.inventory.clusters.is_empty();
    if !is_cluster && clues.bare.iter().any(is_namespace) {
        Implied::Subcommand("namespace")
    } else {
        Implied::ByTargets
    }
}

/// Redis's databases have numbers.
fn owner_of_select(_: &str, arguments: &[String], _: &Context) -> Owner {
    Owner::redis_if(matches!(arguments, [number] if number.parse::<i64>().is_ok()))
}
