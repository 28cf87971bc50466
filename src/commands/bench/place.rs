//! Decides where the load generator of `bench` runs, and runs it on a remote host if necessary. It prefers
//! the host of one of the cluster's slaves.

use std::time::Duration;

use dkc_base::ids::{ClusterName, HostAddress, SlaveId};
use dkc_cluster::config::{Pair, Protocol as PairProtocol, paths};
use dkc_inventory::model::{self, Inventory, NodeName};
use dkc_load::{LoadResult, Protocol, subprocess};

use super::{Args, bench_error};
use crate::errors::{CommandError, Exit};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::fleet::{HostError, Script};
use crate::hosts::observe;

/// Time allowed beyond the load's duration, for connecting and for the last replies.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(60);
/// Time limit of a run that writes or removes every key.
const FILL_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Exit status of a usage error. An older `dkcd` returns it because it does not know the command.
const STATUS_USAGE: i32 = 2;
const LOAD_SCRIPT: &str = r#"exec "$1" "$2" "$3""#;

/// Where the load generator runs.
pub(super) enum LoadLocation {
    /// On this machine, against an existing listener.
    Local { target: String, protocol: Protocol },
    /// On the first of these hosts that answers.
    Hosts(Vec<SlaveOnHost>),
    /// On this machine, against a temporary slave.
    OwnSlave(ClusterName),
}

pub(super) struct SlaveOnHost {
    cluster: ClusterName,
    id: SlaveId,
    host: HostAddress,
    listen: String,
}

pub(super) fn choose(
    inventory: &Inventory,
    name: &ClusterName,
    wants_own: bool,
) -> Result<LoadLocation, CommandError> {
    let cluster = inventory.clusters.get(name).ok_or_else(|| {
        bench_error(format!("bench of {name}: no such cluster"))
            .now("no request was sent")
            .next("list cluster")
    })?;
    if !cluster.founded {
        return Err(bench_error(format!("bench of {name}: it is not founded"))
            .now("no request was sent")
            .next(format!("start cluster -n {name}")));
    }
    if wants_own {
        return Ok(LoadLocation::OwnSlave(name.clone()));
    }
    let slaves = inventory.slaves.iter().filter(|(_, slave)| &slave.cluster == name);
    let usable: Vec<(SlaveId, &model::Slave, &Pair)> = slaves
        .filter_map(|(id, slave)| Some((*id, slave, slave.pairs.iter().find(|pair| is_memcached(pair))?)))
        .collect();
    let host_of = |slave: &model::Slave| {
        slave.host.clone().filter(|host| !inventory.hosts.get(host).is_some_and(|known| known.local))
    };
    if let Some((_, _, pair)) = usable.iter().find(|(_, slave, _)| host_of(slave).is_none()) {
        return Ok(LoadLocation::Local { target: pair.listen.clone(), protocol: Protocol::Memcache });
    }
    let on_hosts = usable.into_iter().filter_map(|(id, slave, pair)| {
        Some(SlaveOnHost { cluster: name.clone(), id, host: host_of(slave)?, listen: pair.listen.clone() })
    });
    let on_hosts: Vec<SlaveOnHost> = on_hosts.collect();
    Ok(if on_hosts.is_empty() { LoadLocation::OwnSlave(name.clone()) } else { LoadLocation::Hosts(on_hosts) })
}

/// Returns whether the load generator can use the pair: memcached over TCP, without a password, in the
/// namespace of the load.
fn is_memcached(pair: &Pair) -> bool {
    pair.namespace == super::namespace()
        && pair.protocol == PairProtocol::Memcache
        && !pair.listen.starts_with('/')
        && pair.password_sha256.is_none()
}

/// Runs the load on the first of the slaves' hosts that answers.
pub(super) async fn run_on_host(
    session: &mut Session,
    args: &Args,
    slaves: &[SlaveOnHost],
) -> Result<(String, LoadResult), CommandError> {
    let inventory = session.inventory()?;
    let is_requested = |host: &HostAddress| slaves.iter().any(|slave| &slave.host == host);
    session.fleet.expect(inventory.hosts.iter().filter(|(host, _)| is_requested(host)));
    session.fleet.meet(inventory.hosts.iter().filter(|(host, _)| is_requested(host))).await;
    let mut silent = Vec::new();
    for slave in slaves {
        let opened = observe::root_of(&session.fleet, &inventory, &slave.host).await;
        operation::pin_learned(session)?;
        match opened {
            Ok((host, root)) => {
                session.ui.say(&format!("bench runs next to slave {} on {}", slave.id, slave.host));
                return run_next_to_slave(&host, &root, args, slave).await;
            }
            Err(error) => silent.push(format!("{}: {error}", slave.host)),
        }
    }
    let name = &slaves[0].cluster;
    Err(bench_error(format!("bench of {name}: no host with a slave answers"))
        .causes(silent)
        .now("no request was sent")
        .next(format!("bench -n {name} --own-slave"))
        .exit(Exit::Unreachable))
}

async fn run_next_to_slave(
    host: &crate::hosts::fleet::Host,
    root: &str,
    args: &Args,
    slave: &SlaveOnHost,
) -> Result<(String, LoadResult), CommandError> {
    let dir = model::node_dir(root, &NodeName::Slave(slave.cluster.clone(), slave.id));
    let program = format!("{dir}/{}", paths::PROGRAM_LINK);
    let load = args.load(slave.listen.clone(), Protocol::Memcache);
    let limit = if args.fill || args.remove { FILL_TIMEOUT } else { load.duration + TIMEOUT_MARGIN };
    let load = serde_json::to_string(&load).map_err(|error| CommandError::bug(error.to_string()))?;
    let arguments = [program.as_str(), subprocess::WORD, load.as_str()];
    let script = Script::new("the load", LOAD_SCRIPT, &arguments, limit);
    let base_error = || bench_error(format!("bench next to slave {} on {}", slave.id, slave.host));
    let output = match host.must(script).await {
        Ok(output) => output,
        Err(HostError::Failed { status: STATUS_USAGE, .. }) => {
            return Err(base_error()
                .cause("the program installed there is an earlier release that lacks bench or one of these options")
                .now("no request was sent")
                .next(format!("deploy, or bench -n {} --own-slave", slave.cluster)));
        }
        Err(error) => {
            return Err(base_error()
                .cause(error.to_string())
                .next(format!("status slave --id {}     (is it deployed and running?)", slave.id)));
        }
    };
    let ran = serde_json::from_str(output.text().trim())
        .map_err(|error| base_error().cause(format!("invalid result: {error}")))?;
    Ok((format!("slave {} on {}", slave.id, slave.host), ran))
}
