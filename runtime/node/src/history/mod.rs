//! Records the last day of a node's activity, with a sample at the start, every minute, and at the stop.

mod files;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::config::paths;
use dkc_cluster::control::{ControlReply, ControlRequest, Latency, RoleStatus, SAMPLE_S, Sample};
use dkc_platform::task::spawn_blocking;
use dkc_platform::{activity, clock, worker};
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::control::Handler;

/// The timeout for saving the last sample. A hung disk must not delay a stop.
const LAST_SAMPLE_MAX: Duration = Duration::from_secs(1);

/// A control handler that wraps the handler of the role. It samples that handler's status, answers history
/// requests itself, and forwards all other requests.
pub struct History {
    directory: PathBuf,
    node: Arc<dyn Handler>,
    /// The counters at the last saved sample. The lock is held during file access, so that a reader sees each
    /// sample exactly once.
    last: tokio::sync::Mutex<Totals>,
}

/// The cumulative counters of this process at one moment.
struct Totals {
    at: Instant,
    at_s: u64,
    operations: u64,
    latency: Latency,
}

impl Totals {
    fn now(operations: u64, latency: Latency) -> Totals {
        Totals { at: Instant::now(), at_s: clock::now_ms() / 1000, operations, latency }
    }
}

impl History {
    pub fn new(directory: &Path, node: Arc<dyn Handler>) -> Arc<History> {
        let program = crate::versions::running(None).digest.map(|digest| format!(" with program {digest}"));
        activity::happened(format!("started{}", program.unwrap_or_default()));
        Arc::new(History {
            directory: directory.join(paths::DATA_DIR),
            node,
            last: Totals::now(0, Latency::default()).into(),
        })
    }

    /// Saves a sample now and at the start of every minute. Never returns.
    pub async fn keep(self: Arc<Self>) {
        loop {
            self.save().await;
            worker::sleep(Duration::from_secs(SAMPLE_S - clock::now_ms() / 1000 % SAMPLE_S)).await;
        }
    }

    pub async fn close(&self) {
        activity::happened("stopped");
        let _ = tokio::time::timeout(LAST_SAMPLE_MAX, self.save()).await;
    }

    async fn save(&self) {
        let mut last = self.last.lock().await;
        let Some((sample, totals)) = self.since(&last, activity::sample(true)).await else { return };
        *last = totals;
        let directory = self.directory.clone();
        if let Ok(Err(error)) = spawn_blocking(move || files::append(&directory, &sample)).await {
            worker::failed!(debug, %error, "sample not saved");
        }
    }

    /// Returns a sample for the time since `last`, together with the current counters. `activity` supplies
    /// the fields that the node's status lacks. Returns `None` if the node gives no status.
    async fn since(&self, last: &Totals, activity: Sample) -> Option<(Sample, Totals)> {
        let ControlReply::Status(status) = self.node.handle(ControlRequest::STATUS).await else {
            return None;
        };
        let (now, disk_bytes) = match status.role {
            RoleStatus::Server(server) => (
                Totals::now(server.served.reads + server.served.writes, server.served.write_latency),
                server.state.disk_bytes,
            ),
            RoleStatus::Slave(server) => (Totals::now(server.operations, server.latency), 0),
        };
        let latency = now.latency.since(&last.latency);
        let [p50_us, p99_us, p99_9_us] =
            [500, 990, 999].map(|share| latency.per_mille_us(share).unwrap_or(0));
        let sample = Sample {
            at_s: last.at_s,
            covered_ms: (now.at - last.at).as_millis() as u64,
            operations: now.operations.saturating_sub(last.operations),
            p50_us,
            p99_us,
            p99_9_us,
            memory_bytes: status.memory_bytes,
            disk_bytes,
            ..activity
        };
        Some((sample, now))
    }

    async fn read(&self, from_s: u64, step_s: u64) -> ControlReply {
        let (last, directory) = (self.last.lock().await, self.directory.clone());
        let running = self.since(&last, activity::sample(false)).await.map(|(sample, _)| sample);
        let reading = spawn_blocking(move || {
            Sample::in_steps(
                files::read(&directory).chain(running).filter(|sample| sample.at_s >= from_s),
                step_s,
            )
        });
        reading.await.map_or_else(|error| ControlReply::refusal(error.to_string()), ControlReply::History)
    }
}

impl Handler for History {
    fn handle(&self, request: ControlRequest) -> BoxFuture<'_, ControlReply> {
        Box::pin(async move {
            if let ControlRequest::History { from_s, step_s } = request {
                return self.read(from_s, step_s).await;
            }
            let reply = self.node.handle(request).await;
            if let ControlReply::Reloaded { changed } = &reply
                && !changed.is_empty()
            {
                activity::happened(format!("reloaded {}", changed.join(", ")));
            }
            reply
        })
    }
}
