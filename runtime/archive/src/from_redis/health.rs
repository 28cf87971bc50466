//! Reads from the reply to `INFO` whether a server's data is current.

use super::history::History;

/// The state of a primary, or of a replica that is connected to its primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Health {
    /// For a replica, the end of the stream that it has received.
    received: Option<u64>,
    /// The server has paused its writes, and waits for its replicas before it exits.
    pub is_shutting_down: bool,
    /// The major version of Redis, or 0 if it is unknown. Valkey reports 7.
    pub version: u32,
    /// The caller adds the address.
    pub history: History,
}

impl Health {
    /// Fails for a replica whose data may be out of date. The error follows the server's address.
    pub(crate) fn of_info(info: &str) -> Result<Health, String> {
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let is_replica = matches!(field("role"), Some("slave" | "replica"));
        if is_replica && field("master_link_status") != Some("up") {
            let [host, port] = ["master_host", "master_port"].map(|name| field(name).unwrap_or("?"));
            return Err(format!(
                "is a replica without a link to its primary (host {host}, port {port}), so its data may be out of \
                 date; migrate from the primary"
            ));
        }
        let number = |name: &str| field(name).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        // An id of zeros means that there is none.
        let id = |name: &str| {
            field(name).filter(|id| id.contains(|item: char| item != '0')).unwrap_or("").to_owned()
        };
        Ok(Health {
            history: History {
                run_id: id("run_id"),
                is_replica,
                replication_id: id("master_replid"),
                offset: number("master_repl_offset"),
                previous_id: id("master_replid2"),
                previous_offset: number("second_repl_offset").saturating_sub(1),
                ..History::default()
            },
            received: is_replica.then(|| number("slave_repl_offset")),
            is_shutting_down: field("shutdown_in_milliseconds").is_some(),
            version: field("redis_version").and_then(|all| all.split('.').next()?.parse().ok()).unwrap_or(0),
        })
    }

    /// Returns whether this is a replica that has received nothing since an earlier sample.
    pub(crate) fn is_silent_since(&self, earlier: &Health) -> bool {
        self.received.is_some() && self.received == earlier.received
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_current_only_while_its_stream_advances() {
        let replica = |link: &str, offset: u64| {
            Health::of_info(&format!(
                "role:slave\r\nmaster_link_status:{link}\r\nslave_repl_offset:{offset}\r\n"
            ))
        };
        assert!(replica("down", 5).is_err_and(|why| why.contains("out of date")));
        let (earlier, later) = (replica("up", 5).unwrap(), replica("up", 19).unwrap());
        assert!(earlier.is_silent_since(&earlier) && !later.is_silent_since(&earlier));
        let primary =
            Health::of_info("redis_version:7.0.15\r\nshutdown_in_milliseconds:9800\r\nrole:master\r\n")
                .unwrap();
        assert!(!primary.is_silent_since(&primary) && primary.is_shutting_down && primary.version == 7);
    }
}
