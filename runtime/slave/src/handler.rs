//! Answers requests on a slave's control socket.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::ids::RingVersion;
use dkc_cluster::config::{ConfigChange, Parameters};
use dkc_cluster::control::{ControlReply, ControlRequest, Figures, NodeStatus, RoleStatus, SlaveStatus};
use dkc_node::config;
use dkc_node::config::ReloadError;
use dkc_node::control::{Handler, reloaded};
use dkc_platform::resident::resident_bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::Slave;
use crate::host_limits::FileLimit;
use crate::timeouts::Limits;

/// A write can stay in flight slightly beyond `request_deadline_ms`. A reload assumes that it ends at most
/// this much later.
const IN_FLIGHT_MARGIN: Duration = Duration::from_secs(1);

impl Handler for Slave {
    fn handle(&self, request: ControlRequest) -> BoxFuture<'_, ControlReply> {
        Box::pin(async move {
            match request {
                ControlRequest::Status { .. } => ControlReply::Status(Box::new(self.status())),
                ControlRequest::Ring => ControlReply::Ring(self.ring().map(|ring| (*ring).clone())),
                // A slave has no leadership to hand over. It stops accepting connections later, when the stop
                // signal arrives.
                ControlRequest::PrepareStop => ControlReply::Ok,
                ControlRequest::Reload => config::reloaded(self.reload().await),
                ControlRequest::ReloadCertificates => {
                    let reply = reloaded(self.certificates.reload());
                    // Servers go by the certificate from the handshake, which may be revoked next.
                    self.update_granted();
                    self.router.reconnect().await;
                    // Servers may have refused the previous certificate, so retry the failed connections now
                    // instead of after their backoff.
                    self.router.try_again().await;
                    reply
                }
                ControlRequest::History { .. } => {
                    ControlReply::refusal("only the control socket has the history")
                }
                ControlRequest::Figures => ControlReply::Figures(Box::new(Figures {
                    unreadable_host_facts: dkc_platform::host::unreadable(),
                    refusals: self.shared.traffic.refusals.by_reason(),
                    old_password_connections: self.pairs.old_password_use().0,
                    own_certificates: self.pairs.own_certificates(),
                    backup_findings: self.backup_service.findings().await.map(Box::new),
                    ..Figures::default()
                })),
                ControlRequest::Crossings => ControlReply::Crossings(self.pairs.crossings()),
                ControlRequest::Restart => {
                    self.shared.handover.request();
                    // The restart may have failed or been declined already.
                    ControlReply::Restart(self.shared.handover.progress())
                }
                ControlRequest::RestartProgress => ControlReply::Restart(self.shared.handover.progress()),
                ControlRequest::BackupReport => self.backup_service.answer_report().await,
                ControlRequest::BackupStartOver => self.backup_service.start_over().await,
                ControlRequest::Workers => ControlReply::Workers(self.shared.workers.statuses()),
                ControlRequest::Metrics => ControlReply::Text(self.metrics()),
                ControlRequest::Activity => ControlReply::Activity(self.pairs.activity(self.id)),
                ControlRequest::Console { namespace, id, may_open, input, keep_ms } => {
                    let console_handler = self.pairs.redis_console_handler(&namespace).filter(|_| may_open);
                    let keep = Duration::from_millis(keep_ms);
                    self.consoles
                        .exchange(id, console_handler, &input, keep)
                        .await
                        .unwrap_or_else(ControlReply::refusal)
                }
                ControlRequest::Word { line } => self.answer_control_word(&line),
                ControlRequest::Found | ControlRequest::FirstStart => {
                    ControlReply::refusal("a slave cannot found a cluster; ask a server")
                }
                ControlRequest::Meta
                | ControlRequest::BeginOperation { .. }
                | ControlRequest::HoldOperation { .. }
                | ControlRequest::EndOperation { .. }
                | ControlRequest::RevokeSlave { .. }
                | ControlRequest::IssueToken { .. }
                | ControlRequest::RevokeToken { .. }
                | ControlRequest::Tokens { .. }
                | ControlRequest::Program
                | ControlRequest::RollCall { .. }
                | ControlRequest::Change { .. } => {
                    ControlReply::refusal("a slave does not change members; ask a server")
                }
                ControlRequest::Data { .. }
                | ControlRequest::Namespaces
                | ControlRequest::Export { .. }
                | ControlRequest::Import { .. }
                | ControlRequest::ImportGuarded { .. }
                | ControlRequest::Cut { .. }
                | ControlRequest::CutPage { .. }
                | ControlRequest::CutPageOf { .. }
                | ControlRequest::Execute { .. }
                | ControlRequest::Feed { .. }
                | ControlRequest::ExportKeys { .. }
                | ControlRequest::Usage(_)
                | ControlRequest::EndCut { .. }
                | ControlRequest::BackupDone { .. }
                | ControlRequest::Replica { .. }
                | ControlRequest::Salvage
                | ControlRequest::SalvageCommits(_)
                | ControlRequest::SalvageResolve(_)
                | ControlRequest::SalvageLinks(_)
                | ControlRequest::Layout(_)
                | ControlRequest::OversizedCalls
                | ControlRequest::SalvagePage { .. }
                | ControlRequest::EndSalvage => {
                    ControlReply::refusal("a slave's control socket serves no data; ask a server")
                }
            }
        })
    }
}

impl Slave {
    fn ring(&self) -> Option<std::sync::Arc<dkc_cluster::ring::RingMap>> {
        self.router.own_ring().borrow().clone()
    }

    /// Applies the dynamic parameters and the pairs from the configuration file. Returns once the new pairs
    /// are open and the removed ones have released their addresses.
    async fn reload(&self) -> Result<ConfigChange, ReloadError> {
        let reload = self.in_use.read_again().await?;
        let (now, wanted) = (self.in_use.config(), reload.wanted.clone());
        // Leave out a pair that was skipped at startup because the directory of its Unix socket was missing.
        // It needs a restart, because systemd grants access to that directory only when the unit starts.
        let mut pairs = wanted.pairs().to_vec();
        pairs.retain(|pair| self.pairs.is_open(pair) || !now.pairs().contains(pair));
        crate::host_needs::check_new_pairs(&pairs, now.pairs()).map_err(ReloadError::Refused)?;
        let refused = |error: crate::SlaveError| ReloadError::Refused(error.to_string());
        let sockets = self.pairs.bind(&pairs).await.map_err(refused)?;
        pairs.iter().try_for_each(|pair| self.pairs.restrict(pair)).map_err(refused)?;
        if reload.change.reloads_pairs() {
            self.pairs.ask_for_twins(&pairs).await;
            // The new pairs may need a new certificate, which `dkc deploy` installs before the reload.
            self.certificates.reload().map_err(|error| ReloadError::Refused(error.to_string()))?;
        }
        let has_other_namespaces = self.update_granted();
        let router = self.router.clone();
        let ready = async move {
            if has_other_namespaces {
                router.reconnect().await;
            }
        };
        let ready = ready.boxed().shared();
        let in_flight_max = Duration::from_millis(now.parameters.request_deadline_ms) + IN_FLIGHT_MARGIN;
        let closing = reload.take_over(|config| {
            self.apply(&config.parameters);
            self.router.set_moved(&config.moved);
            self.pairs.replace(&pairs, sockets, in_flight_max, &ready)
        })?;
        ready.await;
        closing.addresses_are_free().await;
        Ok(reload.change)
    }

    /// Takes over the certificate's namespaces, and returns whether they have changed. The caller must then
    /// reconnect, because servers check namespaces against the certificate from the handshake.
    fn update_granted(&self) -> bool {
        let now = crate::granted_namespaces(&self.certificates);
        std::mem::replace(&mut *self.granted.lock(), now.clone()) != now
    }

    /// Passes the dynamic parameters to every component that keeps a copy of them.
    fn apply(&self, parameters: &Parameters) {
        self.router.set_deadline(Duration::from_millis(parameters.request_deadline_ms));
        self.shared.memory.set_bytes(parameters.slave_memory_bytes as usize);
        self.shared.timeouts.set_limits(Limits::from_parameters(parameters));
        let connections_max = FileLimit::of_process().fit(parameters.connections_max);
        self.shared.connections_max.store(connections_max, Ordering::Relaxed);
    }

    fn status(&self) -> NodeStatus {
        NodeStatus {
            release: env!("CARGO_PKG_VERSION").into(),
            cluster: self.config.cluster.clone(),
            cluster_id: self.config.cluster_id,
            node_uuid: self.config.node_uuid,
            pid: std::process::id(),
            uptime_s: self.shared.started.elapsed().as_secs(),
            role: RoleStatus::Slave(self.slave_status()),
            ring_version: self.ring().map_or(RingVersion(0), |ring| ring.version),
            memory_bytes: resident_bytes(),
            memory_max_bytes: 0,
            connections: self.shared.traffic.connections(),
            config_in_use: self.in_use.text(),
            certificate: self.certificates.status(),
            program: Some(dkc_node::versions::running(None)),
        }
    }

    fn slave_status(&self) -> SlaveStatus {
        SlaveStatus {
            partner: *self.partner.lock(),
            id: self.id,
            listeners: self.pairs.listeners(),
            servers: self.router.links(),
            operations: self.router.operations(),
            client_connections: self.shared.traffic.connections(),
            latency: self.shared.traffic.latency.counted(),
            upstreams: self.pairs.upstreams(),
            reloads_pairs: true,
            cross_slot: self.pairs.cross_slot(),
        }
    }

    fn answer_control_word(&self, line: &str) -> ControlReply {
        match line.split_whitespace().next().unwrap_or_default() {
            "VERSION" => ControlReply::Text(format!("dkcd {}\n", env!("CARGO_PKG_VERSION"))),
            "SELFSTATUS" => ControlReply::Text(self.self_status()),
            word => ControlReply::refusal(format!(
                "ERROR: a slave does not know {word}; it knows VERSION and SELFSTATUS"
            )),
        }
    }

    /// Returns the text of `SELFSTATUS`: one line for the slave and one for each server.
    fn self_status(&self) -> String {
        let status = self.slave_status();
        let version = self.ring().map_or("not known yet".to_owned(), |ring| ring.version.to_string());
        let mut text = format!(
            "slave {} of cluster {}: ring {version}, {} operations, {} connections, listening on {}\n",
            status.id,
            self.config.cluster,
            status.operations,
            status.client_connections,
            status.listeners.join(", "),
        );
        for server in status.servers {
            let state = match (server.is_connected, server.error) {
                (true, _) => "UP".to_owned(),
                (false, Some(error)) => format!("DOWN: {error}"),
                (false, None) => "not connected".to_owned(),
            };
            text.push_str(&format!("server {} {} {state}\n", server.number, server.address));
        }
        text
    }
}
