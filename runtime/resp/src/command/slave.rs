//! Names the commands that the slave answers from its own state.
//!
//! *Invariant:* the row of such a command names a variant, and the slave matches these enums without a
//! wildcard. So a command that lacks an arm does not compile.

#![allow(missing_docs, reason = "each variant is named after its Redis command")]

use bytes::Bytes;

/// A command that the slave answers from its own state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionCommand {
    /// The name in lower case, including any subcommand, such as `client|id`.
    pub name: &'static str,
    /// The arguments that follow the name.
    pub words: Vec<Bytes>,
}

#[rustfmt::skip]
#[derive(Debug, Clone, Copy)]
pub enum SlaveCommand {
    Auth, ClientCaching, ClientGetName, ClientGetRedir, ClientId, ClientInfo, ClientKill, ClientList,
    ClientPause, ClientSetInfo, ClientSetName, ClientTracking, ClientTrackingInfo, ClientUnblock,
    ClientUnpause, CommandCount, CommandDocs, CommandList, ConfigGet, ConfigResetStat, ConfigSet,
    DescribeCommands, Hello, Info, LastSave, Monitor, Role, Select, Time, Wait, WaitAof, Acl(AclVerb),
    Cluster(ClusterVerb), Function(FunctionVerb), Latency(LatencyVerb), ScriptCache(ScriptVerb),
    Sentinel(SentinelVerb), SlowLog(SlowLogVerb),
}

#[rustfmt::skip]
#[derive(Debug, Clone, Copy)]
pub enum AclVerb { Cat, DelUser, DryRun, GenPass, GetUser, List, Log, SetUser, Users, WhoAmI }

#[rustfmt::skip]
#[derive(Debug, Clone, Copy)]
pub enum ClusterVerb { Asking, Info, KeySlot, MyId, MyShardId, Nodes, ReadOnly, ReadWrite, Shards, Slots }

#[rustfmt::skip]
#[derive(Debug, Clone, Copy)]
pub enum FunctionVerb { Delete, Dump, Flush, List, Load, Restore, Stats }

#[rustfmt::skip]
#[derive(Debug, Clone, Copy)]
pub enum LatencyVerb { Doctor, Histogram, History, Latest, Reset }

#[rustfmt::skip]
#[derive(Debug, Clone, Copy)]
pub enum ScriptVerb { Exists, Flush, Load }

#[rustfmt::skip]
#[derive(Debug, Clone, Copy)]
pub enum SentinelVerb { GetMasterAddrByName, Master, Masters, MyId, Replicas, Sentinels, Slaves }

#[rustfmt::skip]
#[derive(Debug, Clone, Copy)]
pub enum SlowLogVerb { Get, Len, Reset }
