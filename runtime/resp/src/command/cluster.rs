//! Defines the commands with which clients of Redis Cluster and Sentinel find their server. The slave answers
//! them if its pair emulates one of the two.

use super::connection::for_slave;
use super::row::*;
use super::subcommands::help;

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("cluster", [
    row("asking", 1, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, for_slave),
    container("cluster", NO_KEYS, CLUSTER),
    row("readonly", 1, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, for_slave),
    row("readwrite", 1, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, for_slave),
]);

pub const SENTINEL_ROWS: &[CommandInfo] = &group("sentinel", [container("sentinel", NO_KEYS, SENTINEL)]);

const fn query(name: &'static str, arity: i32, help: &'static [&'static str]) -> Subcommand {
    subcommand(row(name, arity, NoData, ServerState, Basic, NO_KEYS, SLOW, for_slave), help)
}

#[rustfmt::skip]
const CLUSTER: &[Subcommand] = &[
    query("cluster|info", 2, &["INFO", "    Describe the state of the cluster."]),
    query("cluster|keyslot", 3, &["KEYSLOT <key>", "    Return the hash slot that Redis Cluster gives a key."]),
    query("cluster|myid", 2, &["MYID", "    Return the id of this node."]),
    query("cluster|myshardid", 2, &["MYSHARDID", "    Return the id of the only shard."]),
    query("cluster|nodes", 2, &["NODES", "    List the nodes, one on each line."]),
    query("cluster|shards", 2, &["SHARDS", "    Describe the only shard and its nodes."]),
    query("cluster|slots", 2, &["SLOTS", "    Return the only range of slots and its nodes."]),
    help("cluster|help", SLOW),
];

#[rustfmt::skip]
const SENTINEL: &[Subcommand] = &[
    query("sentinel|get-master-addr-by-name", 3, &["GET-MASTER-ADDR-BY-NAME <name>", "    Return the address of the master."]),
    query("sentinel|master", 3, &["MASTER <name>", "    Describe the master."]),
    query("sentinel|masters", 2, &["MASTERS", "    List the only master."]),
    query("sentinel|myid", 2, &["MYID", "    Return the id of this Sentinel."]),
    query("sentinel|replicas", 3, &["REPLICAS <name>", "    List the other slaves as replicas."]),
    query("sentinel|sentinels", 3, &["SENTINELS <name>", "    List the other slaves as Sentinels."]),
    query("sentinel|slaves", 3, &["SLAVES <name>", "    The same as REPLICAS."]),
    help("sentinel|help", SLOW),
];
