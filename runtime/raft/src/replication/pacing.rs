//! Decides when the leader sends the next append to one follower.
//!
//! Each append costs both servers several wake-ups, and costs the follower a sync. Two kinds of append are
//! therefore deferred by up to [`DEFER_MAX`]:
//!
//! - An append that only announces a commit waits, because the next entry can carry that information.
//! - An append to a follower that the quorum has not needed recently waits, so that it carries several
//!   entries. It leaves early if a commit takes unusually long, because the other follower may have stalled.
//!
//! openraft puts all available entries into a request when its stream is polled, so polling later is enough
//! to batch them.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dkc_net::LARGE_FRAME_BYTES;
use futures::stream::{self, Stream, StreamExt};
use openraft::LogIdOptionExt;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep};

use super::log_ends::LogEnds;
use crate::codec::payload_bytes;
use crate::types::Types;

/// The maximum number of appends in flight to one follower. It equals openraft's own limit on the receiving
/// side.
const IN_FLIGHT_MAX: usize = 64;
/// The longest time for which an append is deferred.
const DEFER_MAX: Duration = Duration::from_millis(10);
/// A commit is late once it has taken this many times as long as the deferred follower's last reply.
const LATE_COMMIT_FACTOR: u32 = 2;
/// A deferred append is sent once this many entries are waiting. It is half the number of entries by which a
/// follower may lag and still be given the leadership.
const DEFER_ENTRIES_MAX: u64 = 8;
/// If the last append to a follower was larger than this, the next entries are not deferred. Batching large
/// entries saves little, and they would drop out of the log's cache while they wait.
const DEFER_BYTES_MAX: usize = 256 * 1024;
/// The leader defers appends to a follower once this many of its replies in a row arrived after their entries
/// were committed, which shows that the quorum did not need it. With a lower number, two followers would
/// often be deferred at once.
const LATE_ANSWERS: u32 = 3;

pub(crate) type Append = AppendEntriesRequest<Types>;
pub(crate) type AppendResult = Result<openraft::raft::AppendResult<Types>, RPCError<Types>>;

/// The connection to a follower.
pub(crate) trait Follower: Send + Sync {
    type Answer: Future<Output = AppendResult> + Send + Unpin;

    /// Waits until the connection has room for another request.
    fn ready(&self) -> impl Future<Output = ()> + Send;

    fn send(&self, request: &Append) -> Self::Answer;

    /// Returns a future that sends a large request when it is first polled. The request may take another
    /// connection, so no other one may be in flight beside it.
    fn send_large(&self, request: Append) -> Self::Answer {
        self.send(&request)
    }

    /// Returns whether all entries must be sent like large ones, so that no heartbeat waits behind them.
    /// `has_sent_large` is true if the last request was sent that way.
    fn has_slow_link(&self, _has_sent_large: bool) -> bool {
        false
    }

    /// Returns whether the next request should take another connection. It then waits for all earlier
    /// replies, so that it cannot overtake a request.
    fn wants_other_connection(&self) -> bool {
        false
    }

    /// Chooses the connection for the next requests. No request is in flight.
    fn choose_connection(&mut self) {}

    /// Returns the minimum time between two requests. Only the meta group's learners in a large ring have
    /// such a pause, which is harmless because no commit waits for a learner.
    fn pause(&self) -> Option<Duration> {
        None
    }
}

struct SentEntries {
    first_index: u64,
    sent_at: Instant,
}

struct Replication<S, F: Follower> {
    requests: stream::Fuse<S>,
    follower: F,
    ends: Arc<LogEnds>,
    /// The pending replies. Only a request with entries has the first field.
    in_flight: VecDeque<(Option<SentEntries>, F::Answer)>,
    /// The time that the last reply to a request with entries took.
    round_trip: Duration,
    sent_end: u64,
    /// Whether requests may be deferred. False until the second request is sent. The streams of heartbeats
    /// and probes end after their first request, and openraft waits for that end, so it must not be delayed.
    is_paced: bool,
    /// The size of the entries in the last request.
    sent_bytes: usize,
    has_sent_large: bool,
    late_answers: u32,
    not_before: Option<Instant>,
    due: Pin<Box<Sleep>>,
}

/// Sends `first` at once and paces the remaining requests. Returns the stream of replies.
pub(crate) fn replicate(
    first: Append,
    requests: impl Stream<Item = Append> + Unpin,
    follower: impl Follower,
    ends: Arc<LogEnds>,
) -> impl Stream<Item = AppendResult> {
    let mut replication = Replication {
        requests: requests.fuse(),
        follower,
        ends,
        in_flight: VecDeque::new(),
        round_trip: DEFER_MAX,
        sent_end: 0,
        is_paced: false,
        sent_bytes: 0,
        has_sent_large: false,
        late_answers: 0,
        not_before: None,
        due: Box::pin(tokio::time::sleep(DEFER_MAX)),
    };
    replication.send(first);
    stream::unfold(replication, |mut item| async { Some((item.next_answer().await?, item)) })
}

/// Completes when an entry after the log position `end` is still uncommitted after `patience`.
async fn until_commit_is_late(ends: &LogEnds, mut end: u64, patience: Duration) {
    loop {
        ends.reach(end + 1).await;
        end = ends.appended();
        // A pause of zero would not let the other follower answer.
        tokio::time::sleep(patience.max(Duration::from_micros(1))).await;
        if ends.committed() < end {
            return;
        }
    }
}

impl<S: Stream<Item = Append> + Unpin, F: Follower> Replication<S, F> {
    fn send(&mut self, request: Append) {
        let first = request
            .entries
            .first()
            .map(|entry| SentEntries { first_index: entry.log_id.index, sent_at: Instant::now() });
        self.sent_end = request.prev_log_id.next_index() + request.entries.len() as u64;
        self.not_before = self.follower.pause().map(|pause| Instant::now() + pause);
        self.sent_bytes = request.entries.iter().map(payload_bytes).sum();
        // Only the oldest reply is polled, so a large request leaves after all earlier ones are answered.
        let is_large = self.sent_bytes > LARGE_FRAME_BYTES
            || !request.entries.is_empty() && self.follower.has_slow_link(self.has_sent_large);
        self.has_sent_large = is_large;
        let answer = if is_large { self.follower.send_large(request) } else { self.follower.send(&request) };
        self.in_flight.push_back((first, answer));
    }

    async fn next_answer(&mut self) -> Option<AppendResult> {
        loop {
            let is_idle = self.in_flight.is_empty();
            let in_flight_max = if self.has_sent_large { 1 } else { IN_FLIGHT_MAX };
            let may_send = !self.requests.is_done()
                && self.in_flight.len() < in_flight_max
                && (is_idle || !self.follower.wants_other_connection());
            let is_spare = self.late_answers >= LATE_ANSWERS && self.sent_bytes <= DEFER_BYTES_MAX;
            let patience = self.round_trip * LATE_COMMIT_FACTOR;
            let request = async {
                if self.is_paced {
                    if let Some(at) = self.not_before {
                        tokio::time::sleep_until(at).await;
                    }
                    let enough = if is_spare { DEFER_ENTRIES_MAX } else { 1 };
                    tokio::select! {
                        biased;
                        () = self.ends.reach(self.sent_end + enough) => {}
                        () = &mut self.due, if is_idle || is_spare => {}
                        () = until_commit_is_late(&self.ends, self.sent_end, patience), if is_spare => {}
                    }
                    if !is_idle {
                        self.ends.reach(self.sent_end + 1).await;
                    }
                }
                self.follower.ready().await;
                self.requests.next().await
            };
            let oldest = async { Some((&mut self.in_flight.front_mut()?.1).await) };
            tokio::select! {
                biased;
                Some(answer) = oldest => {
                    self.note_answer();
                    return Some(answer);
                }
                request = request, if may_send => if let Some(request) = request {
                    // openraft purges nothing while a stream needs it, so the stream must fail.
                    let first = request.entries.first();
                    if first.is_some_and(|first| self.ends.is_abandoned(first.log_id.index)) {
                        let error = NetworkError::from_string("the follower is too far behind");
                        return Some(Err(RPCError::Network(error)));
                    }
                    if is_idle {
                        self.follower.choose_connection();
                    }
                    self.send(request);
                    self.is_paced = true;
                    self.due.as_mut().reset(Instant::now() + DEFER_MAX);
                },
                else => return None,
            }
        }
    }

    /// Records the reply to the oldest request.
    fn note_answer(&mut self) {
        if let Some((Some(SentEntries { first_index, sent_at }), _)) = self.in_flight.pop_front() {
            self.round_trip = sent_at.elapsed();
            let is_late = first_index < self.ends.committed();
            self.late_answers = if is_late { self.late_answers.saturating_add(1) } else { 0 };
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::channel::{mpsc, oneshot};
    use futures::future::BoxFuture;
    use futures::stream::BoxStream;
    use parking_lot::Mutex;

    use super::*;
    use crate::types::{Entry, Payload, Proposal, Vote, log_id};

    type Unanswered = Arc<Mutex<VecDeque<oneshot::Sender<()>>>>;

    impl Follower for Unanswered {
        type Answer = BoxFuture<'static, AppendResult>;

        async fn ready(&self) {}

        fn send(&self, _: &Append) -> Self::Answer {
            let (answer, answered) = oneshot::channel();
            self.lock().push_back(answer);
            answered.map(|_| Ok(Ok(None))).boxed()
        }

        fn send_large(&self, request: Append) -> Self::Answer {
            let follower = self.clone();
            async move { follower.send(&request).await }.boxed()
        }
    }

    /// Timers fire only when a test awaits.
    struct Leader {
        requests: mpsc::UnboundedSender<Append>,
        unanswered: Unanswered,
        ends: Arc<LogEnds>,
        answers: BoxStream<'static, AppendResult>,
    }

    fn append(indexes: std::ops::Range<u64>) -> Append {
        Append {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(1, indexes.start - 1)),
            leader_commit: None,
            entries: indexes
                .map(|index| Entry { log_id: log_id(1, index), payload: Payload::Blank })
                .collect(),
        }
    }

    impl Leader {
        /// Creates a leader with one entry in flight.
        fn new() -> Leader {
            Leader::of(|unanswered| unanswered)
        }

        fn of<F: Follower + 'static>(follower: fn(Unanswered) -> F) -> Leader {
            let ((requests, received), unanswered, ends) =
                (mpsc::unbounded(), Unanswered::default(), Arc::<LogEnds>::default());
            ends.set_appended(2);
            let answers =
                replicate(append(1..2), received, follower(unanswered.clone()), ends.clone()).boxed();
            Leader { requests, unanswered, ends, answers }
        }

        /// Appends entries and returns the number of requests in flight.
        fn offer(&mut self, entries: u64) -> usize {
            let from = self.ends.appended();
            self.ends.set_appended(from + entries);
            self.requests.unbounded_send(append(from..from + entries)).unwrap();
            assert!(self.answers.next().now_or_never().is_none());
            self.unanswered.lock().len()
        }

        /// Answers the oldest request and returns whether openraft sees the reply.
        fn answer(&mut self) -> bool {
            self.unanswered.lock().pop_front().unwrap();
            self.answers.next().now_or_never().is_some()
        }

        async fn wait(&mut self) -> usize {
            assert!(tokio::time::timeout(DEFER_MAX * 2, self.answers.next()).await.is_err());
            self.unanswered.lock().len()
        }
    }

    /// A follower that wants another connection until it has chosen one.
    struct Moving(Unanswered, bool);

    impl Follower for Moving {
        type Answer = BoxFuture<'static, AppendResult>;

        async fn ready(&self) {}

        fn send(&self, request: &Append) -> Self::Answer {
            self.0.send(request)
        }

        fn wants_other_connection(&self) -> bool {
            self.1
        }

        fn choose_connection(&mut self) {
            assert!(self.0.lock().is_empty());
            self.1 = false;
        }
    }

    #[tokio::test]
    async fn appends_change_their_connection_only_after_all_replies() {
        let mut leader = Leader::of(|unanswered| Moving(unanswered, true));
        assert_eq!((leader.offer(1), leader.offer(1)), (1, 1));
        assert!(leader.answer());
        assert_eq!(leader.offer(1), 3);
    }

    #[tokio::test]
    async fn a_large_append_is_alone_in_flight() {
        let (mut leader, mut large) = (Leader::new(), append(2..3));
        large.entries[0].payload = Payload::Normal(Proposal(vec![0; LARGE_FRAME_BYTES + 1].into()));
        leader.ends.set_appended(3);
        leader.requests.unbounded_send(large).unwrap();
        assert_eq!(leader.offer(1), 1);
        for _ in 0..2 {
            assert!(leader.answer());
            assert_eq!(leader.wait().await, 1);
        }
        assert_eq!(leader.offer(1), 2);
    }

    #[tokio::test]
    async fn a_commit_only_update_is_sent_once_no_request_is_in_flight() {
        let mut leader = Leader::new();
        assert_eq!((leader.offer(1), leader.offer(0), leader.wait().await), (2, 2, 2));
        assert!(leader.answer() && leader.answer());
        assert_eq!(leader.wait().await, 1);
    }

    #[tokio::test]
    async fn appends_to_a_follower_are_deferred_only_while_the_majority_commits_without_it() {
        let mut leader = Leader::new();
        for late in 1..=LATE_ANSWERS {
            leader.ends.set_committed(leader.ends.appended());
            assert!(leader.answer());
            assert_eq!(leader.offer(1), usize::from(late < LATE_ANSWERS));
        }
        assert_eq!((leader.wait().await, leader.offer(DEFER_ENTRIES_MAX)), (1, 2));
        assert!(leader.answer() && leader.answer());
        assert_eq!(leader.offer(1), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_deferred_append_leaves_early_only_if_its_commit_is_late() {
        for (is_committed, in_flight) in [(true, 0), (false, 1)] {
            let mut leader = Leader::new();
            for _ in 0..LATE_ANSWERS {
                leader.ends.set_committed(leader.ends.appended());
                assert!(leader.answer());
                leader.offer(1);
            }
            leader.ends.set_committed(leader.ends.appended() - u64::from(!is_committed));
            assert!(tokio::time::timeout(DEFER_MAX / 2, leader.answers.next()).await.is_err());
            assert_eq!(leader.unanswered.lock().len(), in_flight);
        }
    }
}
