//! Reports the replication role in `ROLE`, `INFO` and `HELLO`. A slave of a standby cluster is a replica.
//!
//! A pair that emulates Sentinel or Redis Cluster is always a master, because it may be named as one (see
//! `discovery.rs`). Sentinel clients such as ioredis and redis-rb verify that role, and could not even read
//! if it differed.

use bytes::Bytes;
use dkc_cluster::config::Emulation;
use dkc_kv::Value;

use crate::keys::{STATS_TIMEOUT, with_stats_timeout};
use crate::resp::{Resp, text};

pub(crate) const ROLE: &str = "role";
/// The host that a replica reports for its master, with the port 0. A slave does not know the addresses at
/// which the slaves of the primary cluster listen.
const UNKNOWN_HOST: &str = "?";

impl Resp {
    /// Returns the last known role, without asking a server.
    pub(crate) fn is_replica(&self) -> bool {
        self.service.emulation.kind.is_none() && self.service.router.is_standby()
    }

    /// Asks a server for the role, so that a client sees a promotion at once.
    pub(crate) async fn refresh_role(&self) {
        let router = &self.service.router;
        let query = async {
            // A slave that has just started may have no connection until its first ring map arrives.
            if self.service.emulation.kind.is_none() && router.tablets().await.is_ok() {
                router.refresh_role(STATS_TIMEOUT).await;
            }
        };
        with_stats_timeout(query).await;
    }

    pub(crate) async fn role(&self) -> Value {
        self.refresh_role().await;
        Value::Array(if self.is_replica() {
            vec![text("slave"), text(UNKNOWN_HOST), Value::Integer(0), text("connected"), Value::Integer(0)]
        } else {
            vec![text("master"), Value::Integer(0), Value::Array(Vec::new())]
        })
    }

    /// Removes the role from `info` if it answers the ready check of ioredis, which is the connection's first
    /// `INFO`. A Sentinel pair cannot know whether ioredis expects a master or a replica. ioredis disconnects
    /// if it finds the other role, but accepts a reply without one.
    pub(crate) fn hide_role_from_ready_check(&mut self, args: &[Bytes], info: String) -> String {
        let is_first = !std::mem::replace(&mut self.has_answered_info, true);
        let is_ready_check = is_first
            && args.is_empty()
            && matches!(self.service.emulation.kind, Some(Emulation::Sentinel(_)))
            && self.client.shown.lock().library[0].starts_with(b"ioredis");
        if is_ready_check { info.replace("role:master\r\n", "") } else { info }
    }

    /// Returns the fields of `INFO replication`, separated by spaces.
    pub(crate) fn replication_fields(&self) -> String {
        let role = if self.is_replica() {
            format!(
                "role:slave master_host:{UNKNOWN_HOST} master_port:0 master_link_status:up \
                 master_sync_in_progress:0 slave_repl_offset:0 slave_read_only:1"
            )
        } else {
            "role:master".to_owned()
        };
        format!("{role} connected_slaves:{} master_repl_offset:0", self.durable_followers())
    }
}
