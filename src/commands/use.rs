//! `use` sets the default cluster or namespace for this session. Commands that lose data ignore the cluster.

use dkc_base::ids::{ClusterName, Namespace};

use crate::error::{CommandError, codes, remedy};
use crate::session::Session;

/// Choose the default cluster or namespace for this session
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "EXAMPLES\n  use cluster c0\n  use namespace sessions\n  use none")]
pub enum Args {
    /// Use this cluster
    #[command(alias = "css")]
    Cluster {
        #[arg(value_name = "NAME", add = crate::complete::clusters())]
        name: ClusterName,
    },
    /// Use this namespace for keys
    Namespace {
        #[arg(value_name = "NS")]
        namespace: Namespace,
    },
    /// Clear the default cluster and namespace
    None,
}

pub async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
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
