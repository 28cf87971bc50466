//! Answers `CLUSTER` and `SENTINEL` on a pair that emulates one of the two.
//!
//! Every slave can serve every key, so any of them can be named as the only primary. A pair names itself,
//! unless `PairEmulation::primary_for` chooses one of its *siblings* (the other pairs that emulate the same
//! deployment for the same namespace). The rest are replicas and Sentinels. A sibling is always listed as
//! healthy, because a client may reach a sibling that this slave cannot.

use std::net::IpAddr;

use bytes::Bytes;
use dkc_base::ids::NodeAddress;
use dkc_base::ordering::Order;
use dkc_cluster::config::Emulation;
use dkc_kv::Value;
use dkc_resp::slave::{ClusterVerb, SentinelVerb};
use dkc_resp::topology::{CLUSTER_SLOTS, cluster_slot};

use crate::emulation::PairEmulation;
use crate::resp::{CommandResult, text};

/// Redis's own error, by which some clients recognise a standalone server.
const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";
const NO_SENTINEL: &str =
    "ERR unknown command 'sentinel'; to enable it for this pair: dkc modify pair --emulate sentinel:NAME";
const LAST_SLOT: i64 = CLUSTER_SLOTS as i64 - 1;

/// The role that a client expects of this connection. One port serves as both Sentinel and master, and
/// StackExchange.Redis needs a different `redis_mode` for each role. That client sends `CLIENT` or `CONFIG`
/// before `SENTINEL` only when it expects a master.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExpectedRole {
    Unknown,
    Sentinel,
    Data,
}

impl ExpectedRole {
    /// Takes note of a command that the slave answers itself, such as `config|get`.
    pub(crate) fn observe(&mut self, emulation: &PairEmulation, command: &str) {
        if *self == ExpectedRole::Unknown && matches!(emulation.kind, Some(Emulation::Sentinel(_))) {
            *self = match command.split_once('|') {
                Some(("sentinel", _)) => ExpectedRole::Sentinel,
                Some(("client" | "config", _)) => ExpectedRole::Data,
                _ => ExpectedRole::Unknown,
            };
        }
    }

    /// Returns the mode that `INFO` and `HELLO` report.
    pub(crate) fn mode(self, emulation: &PairEmulation) -> &'static str {
        match self {
            ExpectedRole::Sentinel => "sentinel",
            _ if emulation.is_cluster() => "cluster",
            _ => "standalone",
        }
    }
}

/// Derives a node id from an address, so that all siblings agree on it.
fn id_of(address: &NodeAddress) -> String {
    String::from_utf8_lossy(&dkc_script::digest(address.to_string().as_bytes())).into_owned()
}

fn host(address: &NodeAddress) -> Value {
    text(address.host.as_str())
}

pub(crate) fn cluster(
    emulation: &PairEmulation,
    client: Option<IpAddr>,
    verb: ClusterVerb,
    args: &[Bytes],
) -> CommandResult {
    let mut nodes = emulation.addresses();
    let own = nodes.first().filter(|_| emulation.is_cluster()).ok_or(NO_CLUSTER)?.clone();
    let chosen = emulation.primary_for(client, &nodes);
    nodes.swap(0, chosen);
    nodes[1..].order();
    let primary = &nodes[0];
    let slots = || vec![Value::Integer(0), Value::Integer(LAST_SLOT)];
    Ok(match verb {
        ClusterVerb::KeySlot => Value::Integer(cluster_slot(&args[0]).into()),
        ClusterVerb::MyId => text(id_of(&own)),
        ClusterVerb::MyShardId => text(id_of(primary)),
        ClusterVerb::Info => text(cluster_info(nodes.len(), emulation.is_cut_off())),
        ClusterVerb::Nodes => {
            text(nodes.iter().map(|node| node_line(node, &own, primary)).collect::<String>())
        }
        ClusterVerb::Slots => {
            let listed = |node: &NodeAddress| {
                let port = Value::Integer(node.port.into());
                Value::Array(vec![host(node), port, text(id_of(node)), Value::Map(Vec::new())])
            };
            Value::Array(vec![Value::Array(slots().into_iter().chain(nodes.iter().map(listed)).collect())])
        }
        ClusterVerb::Shards => {
            let nodes = Value::Array(nodes.iter().map(|node| shard_node(node, node == primary)).collect());
            Value::Array(vec![Value::fields([("slots", Value::Array(slots())), ("nodes", nodes)])])
        }
        // These have no effect.
        ClusterVerb::Asking | ClusterVerb::ReadOnly | ClusterVerb::ReadWrite => Value::OKAY,
    })
}

fn cluster_info(nodes: usize, is_cut_off: bool) -> String {
    let state = if is_cut_off { "fail" } else { "ok" };
    format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{CLUSTER_SLOTS}\r\ncluster_slots_ok:{CLUSTER_SLOTS}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{nodes}\r\ncluster_size:1\r\n\
         cluster_current_epoch:1\r\ncluster_my_epoch:1\r\ncluster_stats_messages_sent:0\r\n\
         cluster_stats_messages_received:0\r\n"
    )
}

fn node_line(node: &NodeAddress, own: &NodeAddress, primary: &NodeAddress) -> String {
    let start = format!("{} {}:{}@{}", id_of(node), node.host.as_str(), node.port, node.port);
    let myself = if node == own { "myself," } else { "" };
    if node == primary {
        format!("{start} {myself}master - 0 0 1 connected 0-{LAST_SLOT}\n")
    } else {
        format!("{start} {myself}slave {} 0 0 1 connected\n", id_of(primary))
    }
}

fn shard_node(node: &NodeAddress, is_primary: bool) -> Value {
    let port = || Value::Integer(node.port.into());
    Value::fields([
        ("id", text(id_of(node))),
        ("port", port()),
        ("tls-port", port()),
        ("ip", host(node)),
        ("endpoint", host(node)),
        ("role", text(if is_primary { "master" } else { "replica" })),
        ("replication-offset", Value::Integer(0)),
        ("health", text("online")),
    ])
}

pub(crate) fn sentinel(emulation: &PairEmulation, verb: SentinelVerb, args: &[Bytes]) -> CommandResult {
    let nodes = emulation.addresses();
    let (Some(Emulation::Sentinel(name)), [own, siblings @ ..]) = (&emulation.kind, &nodes[..]) else {
        return Err(NO_SENTINEL.into());
    };
    // Some clients refuse to work without a replica or a second Sentinel, so a single pair lists itself.
    let siblings = if siblings.is_empty() { &nodes[..] } else { siblings };
    let sentinels = Vec::from_iter(siblings.iter().cloned().chain(emulation.second_sentinel(own)));
    let primary = &nodes[emulation.primary_for(None, &nodes)];
    let is_known = args.first().is_none_or(|requested| requested == name);
    let master = || {
        let (replicas, others) = (siblings.len().to_string(), sentinels.len().to_string());
        let more = [
            ("config-epoch", "1"),
            ("num-slaves", &replicas),
            ("num-other-sentinels", &others),
            ("quorum", "1"),
        ];
        describe_instance(name, primary, "master", &more)
    };
    let each = |listed: &[NodeAddress], flags, more: &[(&'static str, &str)]| {
        Value::Array(
            listed.iter().map(|node| describe_instance(&node.to_string(), node, flags, more)).collect(),
        )
    };
    let port = primary.port.to_string();
    Ok(match verb {
        SentinelVerb::GetMasterAddrByName if is_known => Value::Array(vec![host(primary), text(port)]),
        SentinelVerb::GetMasterAddrByName => Value::NilArray,
        _ if !is_known => return Err("ERR No such master with that name".into()),
        SentinelVerb::MyId => text(id_of(own)),
        SentinelVerb::Master => master(),
        SentinelVerb::Masters => Value::Array(vec![master()]),
        SentinelVerb::Sentinels => each(&sentinels[..], "sentinel", &[]),
        SentinelVerb::Replicas | SentinelVerb::Slaves => {
            let link = [
                ("master-link-status", "ok"),
                ("master-host", primary.host.as_str()),
                ("master-port", &port),
            ];
            each(siblings, "slave", &link)
        }
    })
}

/// Describes a master, replica or Sentinel. Sentinel reports numbers as strings.
fn describe_instance(name: &str, node: &NodeAddress, flags: &str, more: &[(&'static str, &str)]) -> Value {
    let (port, id) = (node.port.to_string(), id_of(node));
    let common =
        [("name", name), ("ip", node.host.as_str()), ("port", &port), ("runid", &id), ("flags", flags)];
    let field =
        |(name, value): &(&'static str, &str)| (*name, Value::Text(Bytes::copy_from_slice(value.as_bytes())));
    Value::fields(common.iter().chain(more).map(field))
}
