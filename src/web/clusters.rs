//! Builds the JSON that the page shows for a cluster (see `page/types.d.ts`). Hosts are queried only when a
//! page asks, and all browser windows share the result.
//!
//! *Invariant:* each field is copied explicitly. A node's status includes its configuration, which is never
//! sent to the page.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dkc_base::ids::{ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_inventory::live::{ClusterMonitor, ClusterSample, ServerLine, SlaveLine, TabletLine};
use dkc_inventory::model::{Host, Inventory, NodeName};
use dkc_inventory::observed::{HostView, ObservedState, Silence};
use dkc_inventory::status::{Diagnosis, JoinedSlave, joined_slaves};
use dkc_inventory::troubles::Problem;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::observe::{DOWN_TIMEOUT, Scope, observe};
use crate::words::applications;

/// How long a result is reused before the hosts are queried again.
const CACHE_TTL: Duration = Duration::from_millis(300);
/// How long to wait before retrying a host whose login or host key was refused. Each attempt prompts the
/// operator and counts as a failed login on the host.
const REFUSED_PAUSE: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct Clusters(Mutex<BTreeMap<ClusterName, Arc<tokio::sync::Mutex<Watch>>>>);

#[derive(Default)]
struct Watch {
    live: ClusterMonitor,
    started: Option<Instant>,
    last: Option<(Instant, Value)>,
    refused: RefusedHosts,
}

/// Hosts whose login or host key was refused, each with the time, its inventory entry at that time, and the
/// error.
#[derive(Default)]
struct RefusedHosts(BTreeMap<HostAddress, (Instant, Host, HostView)>);

impl RefusedHosts {
    /// Forgets the hosts that are due for a retry, or whose inventory entry has changed.
    fn expire(&mut self, inventory: &Inventory) {
        self.0.retain(|address, (at, host, _)| {
            at.elapsed() < REFUSED_PAUSE && inventory.hosts.get(address) == Some(host)
        });
    }

    /// Records new refusals, and adds the remembered refusals to `observed`.
    fn complete(&mut self, inventory: &Inventory, observed: &mut ObservedState) {
        use Silence::{HostKeyChanged, HostKeyUnknown, Login};
        for (address, view) in &observed.hosts {
            if matches!(view, HostView::Silent { kind: Login | HostKeyUnknown | HostKeyChanged, .. })
                && let Some(host) = inventory.hosts.get(address)
            {
                self.0.insert(address.clone(), (Instant::now(), host.clone(), view.clone()));
            }
        }
        observed.hosts.extend(self.0.iter().map(|(address, (.., view))| (address.clone(), view.clone())));
    }
}

impl Clusters {
    pub(crate) async fn sample(
        &self,
        session: &Session,
        inventory: &Inventory,
        name: &ClusterName,
    ) -> Option<Value> {
        let watch = self.0.lock().entry(name.clone()).or_default().clone();
        let mut watch = watch.lock().await;
        if watch.last.as_ref().is_none_or(|(at, _)| at.elapsed() > CACHE_TTL) {
            let shown = watch.sample(session, inventory, name).await?;
            watch.last = Some((Instant::now(), shown));
        }
        watch.last.as_ref().map(|(_, shown)| shown.clone())
    }
}

impl Watch {
    async fn sample(
        &mut self,
        session: &Session,
        inventory: &Inventory,
        name: &ClusterName,
    ) -> Option<Value> {
        self.refused.expire(inventory);
        let hosts = inventory.watched_hosts(name).into_iter();
        let hosts = hosts.filter(|host| !self.refused.0.contains_key(host));
        let scope = Scope {
            down_limit: Some(DOWN_TIMEOUT),
            may_call_roll: true,
            is_supervised: session.store.is_supervised(),
            ..Scope::of(hosts, session.timeout())
        };
        // Do not pin host keys here. Keys that were accepted in the meantime belong to a job's plan.
        let mut observed = observe(&session.fleet, inventory, &scope).await;
        self.refused.complete(inventory, &mut observed);
        let at_ms = self.started.get_or_insert_with(Instant::now).elapsed().as_millis() as u64;
        let (details, activity) = tokio::join!(
            operation::details(&session.fleet, inventory, &observed, std::slice::from_ref(name)),
            operation::activity(&session.fleet, inventory, &observed, name),
        );
        let diagnosis = Diagnosis::of(inventory, &observed, &details, name)?;
        let problems = diagnosis.problems.clone();
        let sample = ClusterSample::of(inventory, &observed, name, diagnosis, at_ms);
        let (summary, tolerates) = (sample.cluster.verdict(), sample.cluster.tolerates);
        self.live.take(sample);
        let dashboard = self.live.picture.as_ref()?;
        let of_server = |line: &ServerLine| {
            problems.iter().find(|item| item.node(name) == Some(NodeName::Server(name.clone(), line.number)))
        };
        let servers: Value =
            dashboard.servers.iter().map(|line| server_json(line, of_server(line))).collect();
        let slaves: Value = dashboard
            .slaves
            .iter()
            .map(|line| slave_json(line, inventory.is_backup_node(line.id)))
            .chain(joined_slaves(inventory, &observed, name).iter().map(joined_slave))
            .collect();
        let tablets: Value = dashboard.tablets.iter().map(tablet_json).collect();
        let mut applications = applications::rows(inventory);
        applications.retain(|row| row.cluster == *name);
        let backups = inventory.backup_node_of(name).map(|record| {
            let report = details.backup_reports.get(&record.id).and_then(Option::as_ref);
            json!({
                "place": record.settings.to, "every_s": record.settings.every_s,
                "backup_ms": report.and_then(|report| report.backup.succeeded_at_ms),
                "changes_ms": report.and_then(|report| report.continuous.succeeded_at_ms),
                "test_ms": report.and_then(|report| report.test.succeeded_at_ms),
            })
        });
        Some(json!({
            "applications": applications, "backups": backups,
            "activity": activity, "name": name, "state": dashboard.state, "verdict": summary, "tolerates": tolerates,
            "troubles": problems, "merge": dashboard.merge,
            "servers": servers, "slaves": slaves, "tablets": tablets,
        }))
    }
}

fn server_json(line: &ServerLine, problem: Option<&Problem>) -> Value {
    let status = line.said.as_ref().and_then(|status| status.server());
    let peers = status.and_then(|status| status.health.as_ref()).into_iter().flat_map(|health| &health.peers);
    let round_trips: BTreeMap<_, _> = peers.map(|peer| (peer.node.0, peer.round_trip_us)).gather();
    let rates = line.rates.as_ref();
    json!({
        "number": line.number, "address": line.address, "state": line.state,
        "severity": problem.map(|problem| problem.severity),
        "leads": line.leads, "replicas": line.replicas,
        "reads_per_s": rates.map(|rates| rates.reads_per_s),
        "writes_per_s": rates.map(|rates| rates.writes_per_s),
        "p99_us": rates.and_then(|rates| rates.write_latency.per_mille_us(990)),
        "memory_bytes": line.said.as_ref().map(|status| status.memory_bytes),
        "disk_free_bytes": status.map(|status| status.disk_free_bytes),
        "node": status.map(|status| status.node_id), "round_trips_us": round_trips,
    })
}

fn slave_json(line: &SlaveLine, is_backup_node: bool) -> Value {
    let pairs =
        line.said.as_ref().and_then(|status| status.slave()).map_or(&[][..], |status| &status.listeners);
    json!({
        "id": line.id, "address": line.address, "state": line.state, "pairs": pairs,
        "is_backup_node": is_backup_node,
        "clients": line.connections, "operations_per_s": line.operations_per_s,
        "p99_us": line.latency.as_ref().and_then(|latency| latency.per_mille_us(990)),
    })
}

fn joined_slave(slave: &JoinedSlave) -> Value {
    json!({ "id": slave.id, "address": slave.address, "state": slave.status })
}

fn tablet_json(line: &TabletLine) -> Value {
    json!({
        "id": line.tablet, "slots": line.slots, "leader": line.leader, "voters": line.voters,
        "learners": line.learners, "bytes": line.bytes, "operations_per_s": line.operations_per_s,
    })
}
