//! `register` adds hosts, clusters, slaves, pairs and parameters to the inventory. Registering the same
//! values again changes nothing and succeeds.

mod cluster;
mod config;
mod forms;
mod host;
mod login;
mod namespace_kind;
pub(crate) mod pair;
mod slave;

pub(crate) use config::{edit_parameters, parse_config, parse_parameters};
pub(super) use namespace_kind::Candidates;
pub(crate) use pair::{
    CertificateArgs, NewPassword, ReadPolicyArgs, UpstreamAccessArgs, edit_pair, one_slot, print_password,
    protocol, upstream, upstream_writes,
};

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::shared_forms;
use crate::words::spellings::ADD_VERBS;
use crate::words::syntax::{Mark, Shape, Syntax};

/// Add hosts, clusters, slaves, pairs, applications and configuration groups to the inventory
///
/// Changes only the inventory on this machine. Afterwards, run check to inspect the hosts and deploy to
/// install dkc on them. The exception is register app, which also deploys.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  register host --user dkc 10.0.0.10 10.0.0.11 10.0.0.12\n  register cluster --name c0 10.0.0.10:8020 10.0.0.11:8020 10.0.0.12:8020\n  register app shop --on 10.0.0.21 10.0.0.22 --tls\n  register slave --cluster c0 --host 10.0.0.21\n  register pair --id 0 --listen 127.0.0.1:11211\n  register pair --id 0 --protocol redis --one-slot\n  register config -n prod log_level=debug"
)]
#[command(add = Syntax::new().implies(forms::implied_noun).own_options("address").mark(Mark::Registers))]
pub enum Args {
    /// Register hosts with their login
    #[command(add = host_syntax())]
    Host(host::Args),
    /// Register a cluster of servers; unknown hosts are registered with user dkc
    #[command(alias = "css")]
    #[command(add = cluster_syntax())]
    Cluster(cluster::Args),
    /// Register a slave: the proxy that connects the applications on a host to a cluster
    #[command(alias = "memcache")]
    #[command(add = slave_syntax())]
    Slave(slave::Args),
    /// Register a pair: an address where a slave listens, with its protocol and namespace
    #[command(add = pair_syntax())]
    Pair(Box<pair::Args>),
    /// Register a configuration group: parameters for any number of clusters
    #[command(add = config_syntax())]
    Config(config::Args),
}

fn config_syntax() -> Syntax {
    Syntax::new().phrase(ADD_VERBS, "config").main("name", Shape::Name).prepare(shared_forms::with_parameters)
}

fn pair_syntax() -> Syntax {
    Syntax::new()
        .phrase(ADD_VERBS, "pair")
        .main("listen", Shape::Any)
        .prepare(forms::pair)
        .search("expose listen bind namespace database")
}

fn slave_syntax() -> Syntax {
    Syntax::new()
        .phrase(ADD_VERBS, "slave")
        .main("host", Shape::Any)
        .prepare(forms::slave_with_pair)
        .mark(Mark::NewSlave)
        .search("app application")
}

fn cluster_syntax() -> Syntax {
    Syntax::new()
        .main("name", Shape::Name)
        .main("config", Shape::Setting)
        .prepare(shared_forms::with_parameters)
        .mark(Mark::NewCluster)
}

fn host_syntax() -> Syntax {
    Syntax::new().phrase(ADD_VERBS, "host").prepare(forms::host).mark(Mark::NewHosts)
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::Host(args) => host::run(session, args),
        Args::Cluster(args) => cluster::run(session, args),
        Args::Slave(args) => slave::run(session, args),
        Args::Pair(args) => pair::run(session, *args).await,
        Args::Config(args) => config::run(session, args),
    }
}
