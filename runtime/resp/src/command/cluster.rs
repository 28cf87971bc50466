//! Defines the commands with which clients of Redis Cluster and Sentinel find their server. The slave answers
//! them if its pair emulates one of the two.

use super::row::*;
use super::slave::SlaveCommand::*;
use super::slave::{ClusterVerb, SentinelVerb, SlaveCommand};
use super::subcommands::help;

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("cluster", [
    slave_row("asking", 1, NoData, Constant, Basic, CONNECTION | FAST, Cluster(ClusterVerb::Asking)),
    container("cluster", NO_KEYS, CLUSTER),
    slave_row("readonly", 1, NoData, Constant, Basic, CONNECTION | FAST, Cluster(ClusterVerb::ReadOnly)),
    slave_row("readwrite", 1, NoData, Constant, Basic, CONNECTION | FAST, Cluster(ClusterVerb::ReadWrite)),
]);

pub(crate) const SENTINEL_ROWS: &[CommandInfo] =
    &group("sentinel", [container("sentinel", NO_KEYS, SENTINEL)]);

const fn query(
    name: &'static str,
    arity: i32,
    arm: SlaveCommand,
    help: &'static [&'static str],
) -> Subcommand {
    subcommand(slave_row(name, arity, NoData, ServerState, Basic, SLOW, arm), help)
}

#[rustfmt::skip]
const CLUSTER: &[Subcommand] = &[
    query("cluster|info", 2, Cluster(ClusterVerb::Info), &["INFO", "    Describe the state of the cluster."]),
    query("cluster|keyslot", 3, Cluster(ClusterVerb::KeySlot),
        &["KEYSLOT <key>", "    Return the hash slot that Redis Cluster gives a key."]),
    query("cluster|myid", 2, Cluster(ClusterVerb::MyId), &["MYID", "    Return the id of this node."]),
    query("cluster|myshardid", 2, Cluster(ClusterVerb::MyShardId),
        &["MYSHARDID", "    Return the id of the only shard."]),
    query("cluster|nodes", 2, Cluster(ClusterVerb::Nodes),
        &["NODES", "    List the nodes, one on each line."]),
    query("cluster|shards", 2, Cluster(ClusterVerb::Shards),
        &["SHARDS", "    Describe the only shard and its nodes."]),
    query("cluster|slots", 2, Cluster(ClusterVerb::Slots),
        &["SLOTS", "    Return the only range of slots and its nodes."]),
    help("cluster|help", SLOW),
];

#[rustfmt::skip]
const SENTINEL: &[Subcommand] = &[
    query("sentinel|get-master-addr-by-name", 3, Sentinel(SentinelVerb::GetMasterAddrByName),
        &["GET-MASTER-ADDR-BY-NAME <name>", "    Return the address of the master."]),
    query("sentinel|master", 3, Sentinel(SentinelVerb::Master),
        &["MASTER <name>", "    Describe the master."]),
    query("sentinel|masters", 2, Sentinel(SentinelVerb::Masters), &["MASTERS", "    List the only master."]),
    query("sentinel|myid", 2, Sentinel(SentinelVerb::MyId), &["MYID", "    Return the id of this Sentinel."]),
    query("sentinel|replicas", 3, Sentinel(SentinelVerb::Replicas),
        &["REPLICAS <name>", "    List the other slaves as replicas."]),
    query("sentinel|sentinels", 3, Sentinel(SentinelVerb::Sentinels),
        &["SENTINELS <name>", "    List the other slaves as Sentinels."]),
    query("sentinel|slaves", 3, Sentinel(SentinelVerb::Slaves),
        &["SLAVES <name>", "    The same as REPLICAS."]),
    help("sentinel|help", SLOW),
];
