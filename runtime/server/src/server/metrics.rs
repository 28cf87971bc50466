//! Formats a server's metrics for Prometheus. The metric names are defined in `dkc_cluster::metrics`.

use dkc_base::ids::NodeId;
use dkc_cluster::control::{Figures, PeerHealth, QuotaStatus};
use dkc_cluster::metrics;
use dkc_cluster::metrics::Metric;
use dkc_cluster::scrape_targets::members_by_host;
use dkc_node::directory_metrics;
use dkc_node::prometheus::Text;
use dkc_platform::resident::resident_bytes;

use super::Server;

impl Server {
    pub fn metrics_text(&self) -> String {
        let mut text = Text::default();
        let operations = [("read", self.requests.reads()), ("write", self.requests.writes())];
        for (kind, taken) in operations {
            text.sample(&metrics::OPERATIONS, &format!("{{kind=\"{kind}\"}}"), taken);
        }
        text.latency(&metrics::WRITE_LATENCY, &self.local.write_latency().counted());
        let state = self.disk.store().usage();
        let log = self.disk.log_usage();
        let problems = self.replica_checks.problems();
        let stopped = problems.stopped.iter().filter(|replica| replica.failure.is_some());
        let values = [
            (&metrics::CONNECTIONS, u64::from(self.connections.count())),
            (&metrics::RELAYED, self.relays.passed_on()),
            (&metrics::MEMORY, resident_bytes()),
            (&metrics::UPTIME, self.local.uptime().as_secs()),
            (&metrics::RING_VERSION, self.ring.version().0),
            (&metrics::MEMORY_MAX, self.local.parameters().memory_bytes),
            (&metrics::STATE_DISK, self.disk.store().disk_bytes()),
            (&metrics::STATE_LIVE, self.replicas.live_bytes()),
            (&metrics::STATE_GROWING, state.growing_bytes),
            (&metrics::STATE_FROZEN, state.frozen_bytes),
            (&metrics::STATE_WAITS, state.waits),
            (&metrics::LOG, log.bytes),
            (&metrics::LOG_LIVE, log.live_bytes),
            (&metrics::LOG_SYNCS, log.rounds),
            (&metrics::LOG_ENTRIES, log.entries),
            (&metrics::LOG_TROUBLE, self.disk.trouble().is_some().into()),
            (&metrics::GROUPS_HIBERNATING, self.hibernator.hibernating_groups() as u64),
            (&metrics::REPLICAS_STOPPED, stopped.count() as u64),
            (&metrics::REPLICAS_REBUILT, self.replica_checks.rebuilds()),
            (&metrics::RECENT_ELECTIONS, self.replica_checks.recent_elections().into()),
            (&metrics::TABLETS_DIFFERING, problems.differences.len() as u64),
            (&metrics::COMPARISONS, self.replica_checks.comparisons()),
        ];
        values.into_iter().for_each(|(metric, value)| text.sample(metric, "", value));
        text.seconds(&metrics::STATE_WAITED, state.waited_ms);
        self.slowdown_metrics(&mut text);
        self.risk_metrics(&mut text);
        self.maintenance_metrics(&mut text);
        self.member_metrics(&mut text);
        self.health_metrics(&mut text);
        self.quota_metrics(&mut text);
        self.feed_metrics(&mut text);
        self.group_metrics(&mut text);
        dkc_node::task_metrics::write(&mut text);
        text.end()
    }

    /// Stores the time of a completed backup in the node's directory, from which the metric for the last
    /// backup is read.
    pub async fn record_backup(&self, taken_at_ms: u64) -> std::io::Result<()> {
        let directory = self.home.directory.clone();
        dkc_platform::task::spawn_blocking(move || directory_metrics::record_backup(&directory, taken_at_ms))
            .await?
    }

    /// Returns the figures that the shell's `status` and `check` need.
    pub(crate) fn figures(&self) -> Figures {
        let (store, mut figures) = (self.disk.store(), Figures::default());
        figures.last_backup_s = Some(directory_metrics::last_backup_ms(&self.home.directory) / 1000);
        figures.compaction_debt_bytes = Some(store.compaction_debt_bytes());
        figures.is_slowed_by_compaction = store.is_slowing_writes();
        figures.slowed_tablets = self.slowed_tablets();
        figures.host_memory_bytes = dkc_platform::host::memory_bytes();
        let (transport, peers) = (&self.transport, self.transport.others().into_iter());
        figures.slow_links_bytes_per_s =
            peers.filter_map(|node| Some((node, transport.slow_bytes_per_s(node)?))).collect();
        figures.unreadable_host_facts = dkc_platform::host::unreadable();
        figures.quota_refusals_s = self.local.tuning().quotas.refusals_s();
        if let Some(jump) = self.meta().group().clock.held_jump() {
            (figures.held_clock_jump_ms, figures.clock_hold_left_ms) = (Some(jump.ahead_ms), jump.left_ms);
        }
        figures.tablet_clock_ahead_ms =
            self.replicas.tablets().iter().filter_map(|group| group.uncorrectable_clock_lead_ms()).max();
        figures
    }

    pub(crate) fn oversized_calls(&self) -> Vec<dkc_cluster::control::crossings::OversizedCall> {
        self.replicas.tablets().iter().flat_map(|group| group.machine.oversized_calls()).collect()
    }

    fn slowed_tablets(&self) -> u64 {
        self.replicas.tablets().iter().filter(|group| group.is_slowing_writes()).count() as u64
    }

    /// Adds the reasons for which the server slows writes.
    fn slowdown_metrics(&self, text: &mut Text) {
        let store = self.disk.store();
        text.sample(&metrics::COMPACTION_DEBT, "", store.compaction_debt_bytes());
        text.sample(&metrics::COMPACTION_SLOWING, "", u64::from(store.is_slowing_writes()));
        text.seconds(&metrics::COMPACTION_DELAY, store.write_delay().as_millis() as u64);
        text.sample(&metrics::TABLETS_SLOWED, "", self.slowed_tablets());
    }

    /// Adds the disk space, the redundancy of the tablets, the time of the last backup and the expiry of
    /// certificates.
    fn risk_metrics(&self, text: &mut Text) {
        let (directory, ring) = (&self.home.directory, self.ring.map());
        let values = [
            (&metrics::DISK_FREE, self.disk.free_bytes().ok()),
            (&metrics::DISK_SIZE, directory_metrics::disk_size_bytes(directory)),
            (&metrics::DISK_RESERVE, Some(self.disk.reserve_bytes())),
            (
                &metrics::TABLETS_MISSING_REPLICAS,
                ring.as_deref().map(|ring| self.missing_replicas(ring) as u64),
            ),
            (
                &metrics::TABLETS_WITHOUT_LEADER,
                ring.as_deref().map(|ring| self.without_leader(ring).len() as u64),
            ),
            (&metrics::FAILURES_TOLERATED, ring.as_deref().map(|ring| self.fault_tolerance(ring).into())),
            (&metrics::BACKUP_TIME, Some(directory_metrics::last_backup_ms(directory) / 1000)),
        ];
        for (metric, value) in values {
            value.into_iter().for_each(|value| text.sample(metric, "", value));
        }
        directory_metrics::write_certificates(text, directory, &self.certificates);
    }

    /// Adds the nodes in maintenance. A stopped node cannot report its own state, so the alert rules match
    /// these UUIDs with the UUID that each target last reported.
    fn maintenance_metrics(&self, text: &mut Text) {
        let (state, own) = (self.meta.state(), self.local.config().node_uuid);
        text.sample(&metrics::INFO, &format!("{{uuid=\"{own}\"}}"), 1);
        let absent = state.nodes_in_maintenance();
        let in_service = (!absent.contains(&own)).then_some((own, 0));
        for (uuid, value) in absent.into_iter().map(|uuid| (uuid, 1)).chain(in_service) {
            let labels = match state.node_of_uuid(uuid) {
                Some(node) => format!("{{uuid=\"{uuid}\",server=\"{}\"}}", node.number),
                None => format!("{{uuid=\"{uuid}\"}}"),
            };
            text.sample(&metrics::MAINTENANCE, &labels, value);
        }
    }

    /// Adds the hosts of the ring, with which the alert rules tell a removed server from a dead one. If every
    /// server listed them, the number of series would grow with the square of the ring's size.
    fn member_metrics(&self, text: &mut Text) {
        let is_voter = self.meta.group().voters().contains(&self.local.id());
        let Some(ring) = self.ring.map().filter(|_| is_voter) else { return };
        for host in members_by_host(&self.local.in_use().config(), &ring).keys() {
            text.sample(&metrics::MEMBER, &format!("{{member_host=\"{}\"}}", host.as_str()), 1);
        }
    }

    fn quota_metrics(&self, text: &mut Text) {
        let quotas = self.quotas();
        let mut each = |metric: &'static Metric, value: fn(&QuotaStatus) -> u64| {
            quotas.iter().for_each(|quota_status| {
                text.sample(
                    metric,
                    &format!("{{namespace=\"{}\"}}", quota_status.namespace),
                    value(quota_status),
                )
            });
        };
        each(&metrics::QUOTA, |quota_status| quota_status.quota.bytes_max);
        each(&metrics::QUOTA_USED, |quota_status| quota_status.bytes);
        each(&metrics::QUOTA_EVICTED, |quota_status| quota_status.evicted);
    }

    fn feed_metrics(&self, text: &mut Text) {
        text.sample(&metrics::FEED_BUFFER, "", self.feed.buffer.bytes());
        for consumer in self.feed.consumers() {
            let label = format!("{{consumer=\"{}\"}}", consumer.name);
            text.gauge(&metrics::FEED_LAG, &label, consumer.lag_ms as f64 / 1e3);
        }
        if let Some(lag_ms) = self.standby.status().and_then(|status| status.lag_ms) {
            text.seconds(&metrics::STANDBY_LAG, lag_ms);
        }
    }

    /// Adds the disk latency, the clock offset, and the quality of the links to other servers.
    fn health_metrics(&self, text: &mut Text) {
        let health = self.health_monitor.health();
        let disk =
            [(&metrics::DISK_SYNC, health.disk_sync_us), (&metrics::DISK_SYNC_MAX, health.disk_sync_max_us)];
        for (metric, elapsed_us) in disk {
            elapsed_us.into_iter().for_each(|elapsed_us| text.gauge(metric, "", elapsed_us as f64 / 1e6));
        }
        text.gauge(&metrics::CLOCK_AHEAD, "", health.clock_ahead_ms as f64 / 1e3);
        let ring = self.ring.map();
        let label = |node: NodeId| {
            let number = ring.as_deref()?.node(node)?.number;
            Some(format!("{{server=\"{number}\"}}"))
        };
        let peers: Vec<(String, &PeerHealth)> =
            health.peers.iter().filter_map(|peer| Some((label(peer.node)?, peer))).collect();
        let mut each = |metric: &'static Metric, value: &dyn Fn(&PeerHealth) -> Option<f64>| {
            for (label, peer) in &peers {
                value(peer).into_iter().for_each(|value| text.gauge(metric, label, value));
            }
        };
        each(&metrics::PEER_ROUND_TRIP, &|peer| Some(peer.round_trip_us? as f64 / 1e6));
        each(&metrics::PEER_SENT_AGAIN, &|peer| Some(f64::from(peer.sent_again_permille) / 1e3));
        each(&metrics::PEER_UNANSWERED, &|peer| Some(peer.unanswered_ms.unwrap_or(0) as f64 / 1e3));
    }

    /// Adds the Raft state of each group.
    fn group_metrics(&self, text: &mut Text) {
        let groups: Vec<_> =
            self.replicas.all().into_iter().map(|group| (group.id, group.progress())).collect();
        let mut each = |metric: &'static Metric, value: &dyn Fn(&dkc_raft::GroupProgress) -> u64| {
            for (id, progress) in &groups {
                text.sample(metric, &format!("{{group=\"{id}\"}}"), value(progress));
            }
        };
        each(&metrics::RAFT_TERM, &|p| p.term);
        each(&metrics::RAFT_IS_LEADER, &|p| p.is_leader.into());
        each(&metrics::RAFT_LEADER, &|p| p.leader.map_or(0, |node| node.0));
        each(&metrics::RAFT_LAST_INDEX, &|p| p.last_index);
        each(&metrics::RAFT_APPLIED_INDEX, &|p| p.applied_index);
        each(&metrics::RAFT_PURGED_INDEX, &|p| p.purged_index);
    }
}
