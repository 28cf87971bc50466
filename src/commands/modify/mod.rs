//! `modify` changes registered entries. Fields that are not named keep their value, and `--reset FIELD`
//! restores a default.

mod cluster;
mod config;
mod host;
mod pair;
mod slave;

use dkc_inventory::edit::Change;

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::behaviour::{Behaviour, DryRun, Local, Remote};
use crate::words::shared_forms;
use crate::words::syntax::{Mark, Shape, Syntax};
use crate::words::target::Kind;

/// Change registered hosts, clusters, slaves, pairs, applications or configuration groups
///
/// Fields that are not named keep their value. The next deploy, or apply config, brings the change to the
/// hosts. The exceptions are modify app and modify namespace, which carry out their changes themselves.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  modify host --user admin 10.0.0.10\n  modify host --group rack1 10.0.0.10 10.0.0.11\n  modify host 10.0.0.10 --address 10.1.0.10\n  modify host --reset zone 10.0.0.10\n  modify cluster -n c0 --config log_level=debug\n  modify slave --id 0 --host 10.0.0.22\n  modify pair --id 0 --new-listen 127.0.0.1:11212\n  modify config -n prod log_level=debug\n  modify cluster -n c0 --config prod"
)]
#[command(add = syntax())]
pub enum Args {
    /// Change how to reach hosts
    #[command(add = host_syntax())]
    Host(host::Args),
    /// Change a cluster's configuration group, parameters or replicas and, before its first start, its
    /// tablets
    #[command(alias = "css")]
    #[command(add = cluster_syntax())]
    Cluster(cluster::Args),
    /// Change where a slave runs, before it is deployed
    #[command(alias = "memcache")]
    Slave(slave::Args),
    /// Change where a slave listens for applications
    #[command(add = pair_syntax())]
    Pair(Box<pair::Args>),
    /// Change the parameters of a configuration group, or of one cluster
    #[command(add = config_syntax())]
    Config(config::Args),
    App(super::app::ModifyArgs),
    Namespace(super::namespace::Args),
}

fn host_syntax() -> Syntax {
    Syntax::new()
        .prepare(shared_forms::with_login)
        .search("rack ip")
        .idiom("rename #host OLD to? NEW", "OLD --address NEW")
        .refuse(
            "move #host OLD to? NEW",
            "dkc cannot tell whether the host has a new address, or another host replaces it",
            "modify host OLD --address NEW --dry-run\nreplace OLD NEW --dry-run",
        )
}

fn config_syntax() -> Syntax {
    Syntax::new()
        .phrase("set", "config")
        .phrase("unset reset", "config")
        .adding("--reset")
        .prepare(shared_forms::with_parameters)
        .search("tune limit eviction debug")
        .idiom("set? loglevel|log-level to? VALUE", "loglevel VALUE")
        .at_prompt()
        .idiom("set|change? log level to? VALUE", "loglevel VALUE")
        .idiom("config reset|unset CLUSTER NAME", "-c CLUSTER --reset NAME")
        .idiom("set maxmemory VALUE", "maxmemory VALUE")
        .at_prompt()
        .refuse(
            "set CLUSTER cache|cache-size|cache_size to? VALUE?",
            "memory_bytes sets a server's memory, and modify pair --cache-bytes sets a slave's cache",
            "help memory_bytes\nhelp modify pair",
        )
        .at_prompt()
        .refuse("quota set|add ...", "quotas are a parameter of the cluster", "help quotas")
}

fn pair_syntax() -> Syntax {
    const PER_PAIR: &str = "each pair has its own password, which modify pair --password generates";
    Syntax::new()
        .main("listen", Shape::Any)
        .search("passwd auth requirepass secret credential")
        .refuse("auth enable|disable|on|off", PER_PAIR, "show pair\nhelp modify pair")
        .at_prompt()
        .refuse(
            "enable|disable|change|rotate|reset auth|authentication|password",
            PER_PAIR,
            "show pair\nhelp modify pair",
        )
        .refuse("set password|requirepass VALUE?", PER_PAIR, "show pair\nhelp modify pair")
        .at_prompt()
}

fn cluster_syntax() -> Syntax {
    Syntax::new()
        .main("config", Shape::Any)
        .prepare(shared_forms::with_parameters)
        .search("replication factor")
        .idiom("set replicas|replication-factor to? NUMBER", "--replicas NUMBER")
        .at_prompt()
        .refuse(
            "#add replica|replicas",
            "dkc cannot tell whether you mean another server, or more copies of each key",
            "help grow\nhelp modify cluster",
        )
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("edit update change configure label tag")
        .instead(&[Kind::Server], "show {}")
        .mark(Mark::ClusterBeforeText)
        .refuse(
            "edit-config CLUSTER?",
            "dkc opens no editor; name the parameter and its value",
            "show config CLUSTER\nhelp modify config",
        )
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        if matches!(self, Args::App(_) | Args::Namespace(_)) { Remote(DryRun) } else { Local(DryRun) }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    match args {
        Args::Host(args) => host::run(session, args),
        Args::Cluster(args) => cluster::run(session, args),
        Args::Slave(args) => slave::run(session, args),
        Args::Pair(args) => pair::run(session, *args),
        Args::Config(args) => config::run(session, args),
        Args::App(args) => Box::pin(super::app::modify(session, args)).await,
        Args::Namespace(args) => Box::pin(super::namespace::run(session, args)).await,
    }
}

/// Combines a flag and `--reset` for one field.
fn field_change<T>(given: Option<T>, is_reset: bool) -> Change<T> {
    match given {
        Some(value) => Change::Set(value),
        None if is_reset => Change::Reset,
        None => Change::Keep,
    }
}
