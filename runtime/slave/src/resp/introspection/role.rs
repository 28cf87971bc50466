//! Reports the replication role in `ROLE`, `INFO` and `HELLO`. A slave of a standby cluster is a replica.
//! So is a slave that is cut off from its cluster, whose link is then down.
//!
//! A pair that emulates Sentinel or Redis Cluster is a master on a standby too, because it may be named as
//! one (see `discovery.rs`). Sentinel clients such as ioredis and redis-rb verify that role, and could not
//! even read if it differed.

use bytes::Bytes;
use dkc_cluster::config::Emulation;
use dkc_cluster::feed::LinkState;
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
        self.service.reach.is_cut_off()
            || (self.service.emulation.kind.is_none() && self.service.router.is_standby())
    }

    /// Asks a server for the role, so that a client sees a promotion at once. Returns the link of a replica,
    /// or `None` for a master.
    pub(crate) async fn link_to_master(&self) -> Option<LinkState> {
        if let Some(time) = self.service.reach.cut_off_for() {
            return Some(LinkState { silent_ms: Some(time.as_millis() as u64), is_copying: false });
        }
        let router = &self.service.router;
        let query = async {
            // A slave that has just started may have no connection until its first ring map arrives.
            if self.service.emulation.kind.is_none() && router.tablets().await.is_ok() {
                router.refresh_role(STATS_TIMEOUT).await;
            }
        };
        with_stats_timeout(query).await;
        if !self.is_replica() {
            return None;
        }
        Some(with_stats_timeout(router.standby_link(STATS_TIMEOUT)).await.flatten().unwrap_or_default())
    }

    fn is_up(&self, link: LinkState) -> bool {
        link.is_up() && !self.service.reach.is_cut_off()
    }

    pub(crate) async fn role(&self) -> Value {
        let Some(link) = self.link_to_master().await else {
            return Value::Array(vec![text("master"), Value::Integer(0), Value::Array(Vec::new())]);
        };
        let (state, offset) = match link {
            _ if self.is_up(link) => ("connected", 0),
            LinkState { is_copying: true, silent_ms: Some(_) } => ("sync", -1),
            _ => ("connect", -1),
        };
        Value::Array(vec![
            text("slave"),
            text(UNKNOWN_HOST),
            Value::Integer(0),
            text(state),
            Value::Integer(offset),
        ])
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

    /// Returns the fields of `INFO replication`, separated by spaces. dkc has no replication offsets.
    pub(crate) fn replication_fields(&self, link: Option<LinkState>) -> String {
        let Some(link) = link else {
            return format!(
                "role:master connected_slaves:{} master_failover_state:no-failover",
                self.durable_followers()
            );
        };
        let silent_s = link.silent_ms.map_or(-1, |ms| (ms / 1000) as i64);
        let state = if self.is_up(link) {
            format!("master_link_status:up master_last_io_seconds_ago:{silent_s}")
        } else {
            format!(
                "master_link_status:down master_last_io_seconds_ago:-1 master_link_down_since_seconds:{silent_s}"
            )
        };
        format!(
            "role:slave master_host:{UNKNOWN_HOST} master_port:0 {state} master_sync_in_progress:{} \
             slave_read_only:1 connected_slaves:0 master_failover_state:no-failover",
            u8::from(link.is_copying)
        )
    }
}
