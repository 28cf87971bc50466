//! Takes markers, which are positions of the change feed that the cluster really had at one moment.
//!
//! 1. The coordinating server asks all servers to record changes, and sees which of them answer.
//! 2. These servers pause applying log entries (they close their *gates*), and report each replica's index.
//! 3. They report the indexes again, and resume applying.
//!
//! *Invariant (C2):* if the highest index of every tablet is the same in both reports, then at a moment
//! between them no server had made a later entry visible, and every entry up to these indexes was committed.
//! A server that does not answer cannot be ahead of the tablet's leader, as long as a quorum has not moved to
//! a later term than the leader's. The coordinating server checks that too.
//!
//! *Invariant (N5):* no tablet has a commit record at a marker, so it has only whole transactions. To make
//! that likely, a cluster that uses transactions across slots pauses and drains them before step 2.
//!
//! Taking a marker writes no log entry and wakes no hibernating tablet. Clocks only supply the marker's
//! timestamp, and its consistency does not depend on them.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::{NodeId, TabletId};
use dkc_base::mutant::Mutant;
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::feed::{ConsumerReport, FeedPosition, FeedReply, Marker, TabletPosition};
use dkc_kv::NOT_EVERYWHERE;
use dkc_platform::concurrent::join_all;
use dkc_platform::random;
use dkc_platform::retry::{Retry, backoff};
use tokio::time::Instant;

use super::messages::{PeerReply, PeerRequest, ReplicaReport};
use super::{AskError, Feed};

const ATTEMPTS_MAX: u32 = 4;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);
/// The timeout of the first round (`Prepare`) and of the last (`Open`). A server that misses the first is
/// left out of this attempt to take a marker.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(1);
/// The lower and upper bound on the timeout after which a server resumes applying log entries if no `Open`
/// request arrives. `Open` normally arrives after one round trip.
const PAUSE_MIN: Duration = Duration::from_millis(100);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The bounds on the wait for committed transactions. In between, it lasts `DRAIN_ROUND_TRIPS` round trips.
const DRAIN_MIN: Duration = Duration::from_millis(250);
pub(crate) const DRAIN_MAX: Duration = Duration::from_secs(2);
const DRAIN_ROUND_TRIPS: u32 = 8;

type Reports = BTreeMap<NodeId, Vec<ReplicaReport>>;

impl Feed {
    pub(super) async fn create_marker(&self, consumer: Option<ConsumerReport>) -> FeedReply {
        let (mut cause, mut retry) = (String::new(), Retry::times(ATTEMPTS_MAX, ATTEMPT_PAUSE));
        while let Some(attempt) = retry.next_attempt().await {
            match self.try_create_marker(consumer.clone(), attempt).await {
                Ok(marker) => return marker,
                Err(reason) => cause = reason,
            }
        }
        FeedReply::Unavailable(format!("no consistent position: {cause}"))
    }

    async fn try_create_marker(
        &self,
        consumer: Option<ConsumerReport>,
        attempt: u32,
    ) -> Result<FeedReply, String> {
        let ring = self.ring.map().ok_or("this server knows no ring map yet")?;
        let (prepare, started) = (&PeerRequest::Prepare(consumer), Instant::now());
        let prepared = ring.nodes.iter().map(|node| async move {
            (node.node_id, self.request(node.node_id, prepare, PREPARE_TIMEOUT).await, started.elapsed())
        });
        let (mut answered, mut needs_drain) = (Vec::new(), false);
        for (node, reply, elapsed) in join_all(prepared).await {
            needs_drain |= matches!(reply, Ok(PeerReply::NeedsDrain));
            match reply {
                Ok(PeerReply::Feed(refusal @ FeedReply::Refused(_))) => return Ok(refusal),
                Ok(_) => answered.push((elapsed, node)),
                Err(AskError::OldRelease) => return Ok(FeedReply::Refused(NOT_EVERYWHERE.into())),
                Err(AskError::Silent(_)) => {}
            }
        }
        // In the next round, all servers pause applying log entries until the slowest has answered. To keep
        // that pause short, the first attempt leaves out servers that took more than twice the median time
        // plus `PAUSE_MIN`. Later attempts include them, because a quorum may need them.
        answered.order();
        if let Some((median, _)) = answered.get(answered.len() / 2).copied().filter(|_| attempt == 0) {
            answered.retain(|(elapsed, _)| *elapsed <= median * 2 + PAUSE_MIN);
        }
        let slowest = answered.last().map_or(Duration::ZERO, |(elapsed, _)| *elapsed);
        let nodes: Vec<NodeId> = answered.into_iter().map(|(_, node)| node).collect();
        let limit = backoff((slowest * 2).max(PAUSE_MIN), attempt, PAUSE_MAX);
        let number = random::unique_u64();
        if needs_drain && !Mutant::MarkerIgnoresCommit.is_active() {
            let limit = backoff((slowest * DRAIN_ROUND_TRIPS).max(DRAIN_MIN), attempt, DRAIN_MAX);
            self.round(&nodes, &PeerRequest::Drain(number, limit.as_millis() as u32), limit).await;
        }
        let started = Instant::now();
        let first = self.round(&nodes, &PeerRequest::Close(number, limit.as_millis() as u32), limit).await;
        let (time_ms, pause_ms) = (self.now_ms(), started.elapsed().as_millis() as u32);
        let second = self.round(&nodes, &PeerRequest::Open(number), PREPARE_TIMEOUT).await;
        let position =
            position_of(&first, if Mutant::MarkerTooEarly.is_active() { &first } else { &second })?;
        Ok(FeedReply::Marker(Marker { time_ms, position }, pause_ms))
    }

    async fn round(&self, nodes: &[NodeId], request: &PeerRequest, timeout: Duration) -> Reports {
        let pending = nodes.iter().map(|node| async move {
            match self.request(*node, request, timeout).await {
                Ok(PeerReply::Reports(reports)) => Some((*node, reports)),
                Ok(PeerReply::Unresolved(mut reports, tablets)) => {
                    reports
                        .iter_mut()
                        .for_each(|report| report.is_unresolved = tablets.contains(&report.tablet));
                    Some((*node, reports))
                }
                _ => None,
            }
        });
        join_all(pending).await.into_iter().flatten().gather()
    }

    pub(super) fn reports(&self) -> Vec<ReplicaReport> {
        let report = |group: std::sync::Arc<dkc_raft::Group>| {
            let dkc_raft::group::FeedReport { index, slots, term, led_voters } = group.feed_report()?;
            Some(ReplicaReport {
                tablet: group.id.tablet()?,
                index,
                slots,
                term,
                led_voters,
                is_unresolved: false,
            })
        };
        self.replicas.tablets().into_iter().filter_map(report).collect()
    }

    /// Returns the reports of the last round, which also name the tablets with commit records.
    pub(super) fn final_reports(&self) -> PeerReply {
        let reports = self.reports();
        let is_unresolved = |report: &&ReplicaReport| {
            let group = self.replicas.get(report.tablet.group());
            group.is_some_and(|group| !group.machine.is_resolved_at(report.index))
        };
        let unresolved: Vec<_> = reports.iter().filter(is_unresolved).map(|report| report.tablet).collect();
        if unresolved.is_empty() || Mutant::MarkerIgnoresCommit.is_active() {
            PeerReply::Reports(reports)
        } else {
            PeerReply::Unresolved(reports, unresolved)
        }
    }
}

/// Returns the consistent feed position from two rounds of replica reports. Fails if a tablet advanced
/// between the rounds, if a tablet has no leader that a quorum confirms, or if the tablets do not cover every
/// slot exactly once.
fn position_of(first: &Reports, second: &Reports) -> Result<FeedPosition, String> {
    let mut highest_before = BTreeMap::new();
    for report in first.values().flatten() {
        let highest = highest_before.entry(report.tablet).or_insert(0);
        *highest = report.index.max(*highest);
    }
    let mut tablets: BTreeMap<TabletId, BTreeMap<NodeId, &ReplicaReport>> = BTreeMap::new();
    for (node, reports) in second {
        for report in reports {
            tablets.entry(report.tablet).or_default().insert(*node, report);
        }
    }
    let mut parts = Vec::new();
    for (tablet, replicas) in tablets {
        let has_quorum = |leader: &ReplicaReport, voters: &Vec<NodeId>| {
            let is_loyal =
                |voter: &&NodeId| replicas.get(voter).is_some_and(|report| report.term <= leader.term);
            voters.iter().filter(is_loyal).count() > voters.len() / 2
        };
        let leads = |report: &&ReplicaReport| {
            !report.led_voters.is_empty() && report.led_voters.iter().all(|voters| has_quorum(report, voters))
        };
        // Take the replica with the highest index. At equal indexes prefer the smaller slot range, because
        // the other replica has not finished applying a split.
        let furthest =
            replicas.values().max_by_key(|report| (report.index, std::cmp::Reverse(report.slots.last)));
        let Some(furthest) = furthest.filter(|_| replicas.values().any(leads)) else {
            return Err(format!("tablet {tablet} has no leader that a quorum confirms"));
        };
        if highest_before.get(&tablet) != Some(&furthest.index) {
            return Err(format!("tablet {tablet} was written meanwhile, because a server answered slowly"));
        }
        if replicas.values().any(|report| report.index == furthest.index && report.is_unresolved) {
            return Err(format!("tablet {tablet} has committed a transaction that is unfinished elsewhere"));
        }
        parts.push(TabletPosition { tablet, slots: furthest.slots, index: furthest.index });
    }
    FeedPosition::complete(parts)
        .ok_or_else(|| "a tablet is being split, or none of its servers answers".into())
}

#[cfg(test)]
mod tests {
    use dkc_kv::change::Slots;

    use super::*;

    /// Builds the reports on one tablet with the voters 1 to 3, from node, index and term. Node 1 leads.
    fn reports(replicas: &[(u64, u64, u64)]) -> Reports {
        let report = |&(node, index, term): &(u64, u64, u64)| {
            let led_voters = if node == 1 { vec![(1..=3).map(NodeId).collect()] } else { Vec::new() };
            let slots = Slots { first: 0, last: 16_383 };
            (
                NodeId(node),
                vec![ReplicaReport {
                    tablet: TabletId(0),
                    index,
                    slots,
                    term,
                    led_voters,
                    is_unresolved: false,
                }],
            )
        };
        replicas.iter().map(report).collect()
    }

    #[test]
    fn a_marker_needs_an_idle_tablet_and_a_leader_with_its_quorum() {
        let index = |first: &[_], second: &[_]| {
            position_of(&reports(first), &reports(second)).ok().map(|at| at.0[0].index)
        };
        let quiet = [(1, 7, 2), (2, 6, 2)];
        assert_eq!(index(&quiet, &quiet), Some(7));
        assert_eq!(index(&quiet, &[(1, 7, 2), (2, 7, 2)]), Some(7), "a follower has caught up");
        assert_eq!(
            index(&[(1, 7, 2), (2, 8, 2)], &[(1, 7, 2), (2, 8, 2)]),
            Some(8),
            "a follower applies first"
        );
        assert_eq!(index(&quiet, &[(1, 8, 2), (2, 6, 2)]), None, "the leader has moved");
        assert_eq!(index(&quiet, &[(1, 7, 2)]), None, "nodes 2 and 3 may have a new leader");
        assert_eq!(index(&quiet, &[(1, 7, 2), (2, 6, 3)]), None, "node 2 may have elected node 3");
        assert_eq!(index(&quiet, &[(2, 7, 2), (3, 7, 2)]), None, "the silent leader may be further");
    }
}
