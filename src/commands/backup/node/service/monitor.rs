//! Checks the cluster with `status`, posts the changes of its problems, and sends the heartbeat. These are
//! separate loops, so that a slow receiver delays no check.
//!
//! *Invariant:* a heartbeat means that the node has recently seen the cluster, and that its last post has
//! arrived. A node that was replaced cannot see the cluster, because its certificate is revoked.

use std::cell::Cell;
use std::time::Duration;

use dkc_archive::BackupLocation;
use dkc_cluster::backup_node::{FoundProblem, Job, Report};
use dkc_cluster::feed::ConsumerStatus;
use dkc_inventory::troubles::{Kind, Problem, Severity, problems_of_backup_node};
use dkc_platform::clock::now_ms;
use dkc_platform::retry::{Retry, backoff};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::command::{self, Failure};
use super::node::Node;
use super::state::State;
use crate::commands::backup::node::watch::{Receiver, RequestError, failure_signal, request};

const CHECK_PAUSE: Duration = Duration::from_secs(5);
/// The pause while a new problem waits to be posted.
const RECHECK_PAUSE: Duration = Duration::from_secs(2);
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// Slack accepts one message a second.
const POST_PAUSE: Duration = Duration::from_secs(1);
/// The time between heartbeats and between repetitions for Alertmanager. It also limits a retry's pause.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The needed fields of `status cluster -o json`.
#[derive(Deserialize)]
struct Status {
    troubles: Vec<Problem>,
    /// This is missing if no server answers.
    ring: Option<Ring>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Ring {
    consumers: Vec<ConsumerStatus>,
}

pub(crate) async fn run(node: &Node) {
    let seen_at = Cell::new(None);
    tokio::join!(check(node, &seen_at), post(node), beat(node, &seen_at));
}

async fn status(node: &Node) -> Result<Status, Failure> {
    let command = command::shell(&["status", "cluster", "-n", node.cluster.as_str()])?;
    let output = command::run(node, command, None, CHECK_TIMEOUT).await?;
    let [status]: [Status; 1] = serde_json::from_slice(&output).map_err(Failure::new)?;
    Ok(status)
}

/// `seen_at` gets the time of the last check that a server has answered.
async fn check(node: &Node, seen_at: &Cell<Option<Instant>>) {
    loop {
        let (began_ms, status) = (now_ms(), status(node).await);
        let is_complete = status.is_ok();
        let events = node.update(|state| {
            let mut problems: Vec<Problem> = match status {
                Ok(status) => {
                    let ring = status.ring.inspect(|_| seen_at.set(Some(Instant::now()))).unwrap_or_default();
                    let place = BackupLocation::parse(&node.settings.to).ok();
                    let is_own =
                        |it: &&ConsumerStatus| place.as_ref().is_some_and(|place| it.is_backup_to(place));
                    if let Some(own) = ring.consumers.iter().find(is_own) {
                        note_follower(state, own, began_ms);
                    }
                    status.troubles
                }
                Err(failure) => {
                    let what = format!("cannot check the cluster: {}", failure.line());
                    let problem =
                        Problem::new(Kind::Unknown, Severity::Notice, format!("slave {}", node.id), what);
                    vec![problem.advise(format!("status -n {}", node.cluster))]
                }
            };
            let own = problems_of_backup_node(
                &node.cluster,
                node.id,
                &state.report,
                Some(&state.findings),
                now_ms(),
            );
            // The webhook could hear of its own failure only when that is over.
            let (of_webhook, own): (Vec<_>, Vec<_>) =
                own.into_iter().partition(|it| it.kind == Kind::Webhook);
            problems.extend(own);
            let events = state.alerts.observe(problems, is_complete, now_ms());
            let lasting = state.alerts.firing().map(|alert| &alert.problem).chain(&of_webhook);
            state.findings.problems = lasting.map(labels).collect();
            state.findings.checked_s = began_ms / 60_000 * 60;
            if node.secrets.webhook.is_none() {
                state.alerts.unsent.clear();
            }
            events
        });
        for event in events {
            node.ui.say(&event.line(node.cluster.as_str()));
        }
        sleep(if node.state().alerts.has_new_problem() { RECHECK_PAUSE } else { CHECK_PAUSE }).await;
    }
}

fn labels(problem: &Problem) -> FoundProblem {
    let mut found = FoundProblem::default();
    (found.id, found.kind) = (problem.id.clone(), problem.kind.name().to_owned());
    found.severity = problem.severity.to_string();
    found
}

/// Records what the running follower has told the servers: a loss, or that its changes can be restored.
fn note_follower(state: &mut State, own: &ConsumerStatus, now_ms: u64) {
    let job = &mut state.report.continuous;
    let Some(since_ms) = job.running_since_ms else { return };
    let lost_ms = own.check.as_ref().and_then(|check| check.lost_ms);
    if let Some(lost_ms) = lost_ms.filter(|ms| *ms > since_ms.max(state.losses.of_follower_ms)) {
        state.losses.of_follower_ms = lost_ms;
        state.schedule.audit_at_once();
    }
    let stored_ms = now_ms.saturating_sub(own.lag_ms);
    if !own.is_copying
        && stored_ms > since_ms
        && own.check.as_ref().is_none_or(|check| check.problem.is_none())
    {
        (job.succeeded_at_ms, job.error) = (Some(stored_ms), None);
    }
}

async fn post(node: &Node) {
    let Some(url) = &node.secrets.webhook else { return };
    let (receiver, cluster) = (Receiver::of(url), node.cluster.as_str());
    let mut sender = Sender { node, name: "webhook", job: |report| &mut report.webhook, failures: 0 };
    let send = async |body: &serde_json::Value| {
        request(&receiver.address(url, body), node.proxy(), Some(body.to_string())).await
    };
    let mut repeat_at = Instant::now();
    loop {
        let (state, is_repeat_due) = (node.state(), repeat_at <= Instant::now());
        if state.report.webhook.is_none_or(|job| job.succeeded_at_ms.is_none()) {
            sender.record(send(&receiver.greeting(cluster, now_ms())).await).await;
        } else if let Some((body, count)) = receiver.message(cluster, &state.alerts, is_repeat_due) {
            let mut result = send(&body).await;
            if result.as_ref().is_err_and(RequestError::is_refusal) {
                let mut brief = state.alerts.without_details();
                brief.unsent.truncate(count);
                let body = receiver.message(cluster, &brief, is_repeat_due).map_or(body, |(body, _)| body);
                result = send(&body).await;
            }
            // PagerDuty takes notices at another address, whose refusal must not hold up a page.
            let is_dropped = result.as_ref().is_err_and(RequestError::is_refusal)
                && matches!(receiver, Receiver::PagerDuty { .. })
                && state.alerts.unsent[..count].iter().all(|it| it.problem.severity == Severity::Notice);
            if sender.record(result).await || is_dropped {
                let sent = &state.alerts.unsent[..count];
                node.update(|state| state.alerts.unsent.retain(|alert| !sent.contains(alert)));
                repeat_at = Instant::now() + REPEAT_INTERVAL;
            }
        }
        sleep(POST_PAUSE).await;
    }
}

async fn beat(node: &Node, seen_at: &Cell<Option<Instant>>) {
    let Some(url) = &node.secrets.heartbeat else { return };
    let mut sender = Sender { node, name: "heartbeat", job: |report| &mut report.heartbeat, failures: 0 };
    loop {
        let has_seen = seen_at.get().is_some_and(|at: Instant| at.elapsed() < REPEAT_INTERVAL);
        let report = node.state().report;
        let has_post_failed = report.webhook.as_ref().is_some_and(|job| job.error.is_some());
        if let Some(signal) = failure_signal(url).filter(|_| has_seen && has_post_failed) {
            // If this request fails too, the missing heartbeats tell the service.
            let _ = request(&signal, node.proxy(), None).await;
            Retry::within(REPEAT_INTERVAL, POST_PAUSE).until(|| can_post(&node.state().report)).await;
        } else if !has_seen || !can_post(&report) {
            sleep(POST_PAUSE).await;
        } else if sender.record(request(url, node.proxy(), None).await).await {
            sleep(REPEAT_INTERVAL).await;
        }
    }
}

fn can_post(report: &Report) -> bool {
    report.webhook.as_ref().is_none_or(|job| job.succeeded_at_ms.is_some() && job.error.is_none())
}

struct Sender<'a> {
    node: &'a Node,
    name: &'static str,
    job: fn(&mut Report) -> &mut Option<Job>,
    failures: u32,
}

impl Sender<'_> {
    /// Records the result of a request. After a failure, it pauses and returns false.
    async fn record(&mut self, result: Result<(), RequestError>) -> bool {
        let asked = if let Err(RequestError::Throttled(_, pause)) = result { pause } else { Duration::ZERO };
        let error = result.err().map(|error| error.to_string());
        self.node.update(|state| {
            let job = (self.job)(&mut state.report).get_or_insert_default();
            match &error {
                None => job.succeeded_at_ms = Some(now_ms()),
                Some(_) if job.error == error => {}
                Some(reason) => self.node.ui.warn(&format!("the {} has failed: {reason}", self.name)),
            }
            job.error.clone_from(&error);
        });
        if error.is_none() {
            self.failures = 0;
            return true;
        }
        sleep(backoff(RETRY_PAUSE, self.failures, REPEAT_INTERVAL).max(asked)).await;
        self.failures = self.failures.saturating_add(1);
        false
    }
}
