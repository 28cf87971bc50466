//! Prepares the parts of one attempt in the tablets other than the deciding one.

use std::collections::BTreeMap;

use dkc_kv::codec::unpack;
use dkc_kv::operation::evaluated::CHECKED;
use dkc_kv::operation::terms::{OUTDATED, Timing};
use dkc_kv::operation::transaction::{AttemptId, TransactionStep};
use dkc_kv::{Key, Reply, Value};
use dkc_router::{Outcome, RouteError, Router};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::answer_room::AnswerMemory;
use super::parts::{Answers, Part};
use super::steps::resolve;

/// The error for a part that a leader of 0.5.0 has prepared by the rules of an old state format.
const OLD_TABLET: &str = "a server of the cluster still holds old disk formats; finish the upgrade";

/// The reason why an attempt cannot commit.
pub(crate) enum Obstacle {
    /// The part with this key met an older transaction, or its tablet did not answer in time.
    Contended(Key),
    /// A tablet cannot run its part at the attempt's time.
    Outdated,
    /// The transaction ends with this reply, for example because a watched key has changed.
    Final(Value),
    /// A tablet's leader has refused its part, for example because of a quota.
    Refused(String),
    /// The answers of a part have this size, for which no memory is reserved.
    NoRoom(usize),
}

/// The parts that an attempt has sent.
pub(crate) struct Preparation {
    router: Router,
    id: AttemptId,
    replies: FuturesUnordered<BoxFuture<'static, (Key, Option<Outcome>)>>,
    /// The positions of the commands of each part that has no reply yet.
    unanswered: BTreeMap<Key, Vec<u32>>,
    /// The parts that hold locks, or may do so.
    pub locked: Vec<Key>,
    pub answers: Answers,
    pub timing: Timing,
    has_flush: bool,
    is_evaluated: bool,
}

fn may_have_locked(outcome: Option<&Outcome>) -> bool {
    matches!(
        outcome,
        Some(Ok(Reply::Value(Value::Array(_))) | Err(RouteError::Unknown { .. } | RouteError::NoRoom { .. }))
    )
}

impl Preparation {
    pub(crate) fn new(router: Router, id: AttemptId, timing: Timing) -> Preparation {
        let (replies, unanswered, locked, answers) = Default::default();
        Preparation {
            router,
            id,
            replies,
            unanswered,
            locked,
            answers,
            timing,
            has_flush: false,
            is_evaluated: false,
        }
    }

    /// Prepares these parts at the same time, and stops at the first obstacle.
    pub(crate) async fn add(
        &mut self,
        parts: Vec<Part>,
        decider: &Key,
        room: &AnswerMemory,
        until: Instant,
    ) -> Result<(), Obstacle> {
        let holds_locks = self.locked.len() + parts.len() > 1;
        for part in parts {
            let key = part.operations.key.clone();
            self.has_flush |= part.slots.is_some();
            self.is_evaluated |= part.check.is_some();
            let is_elsewhere = self.is_evaluated && key.namespace != decider.namespace;
            let id = if is_elsewhere { self.id.in_other_namespace() } else { self.id };
            let step = TransactionStep::Prepare { id, decider: decider.clone(), holds_locks };
            let (step, positions) = part.into_step(step, self.timing);
            let reply = self.router.execute_all(vec![room.call(step)]);
            self.unanswered.insert(key.clone(), positions);
            self.replies.push(reply.map(|mut outcomes| (key, outcomes.pop())).boxed());
        }
        if let Ok(result) = timeout_at(until, self.collect()).await {
            return result;
        }
        Err(Obstacle::Contended(self.unanswered.keys().next().unwrap_or(decider).clone()))
    }

    async fn collect(&mut self) -> Result<(), Obstacle> {
        while let Some((key, outcome)) = self.replies.next().await {
            let positions = self.unanswered.remove(&key).unwrap_or_default();
            if may_have_locked(outcome.as_ref()) && !(self.is_evaluated && self.locked.contains(&key)) {
                self.locked.push(key.clone());
            }
            match outcome {
                Some(Ok(Reply::Value(Value::Array(answers)))) => self.accept(&positions, answers)?,
                Some(Ok(OUTDATED)) => return Err(Obstacle::Outdated),
                Some(Ok(Reply::Value(reply))) => return Err(Obstacle::Final(reply)),
                Some(Err(RouteError::Refused(reason))) => return Err(Obstacle::Refused(reason)),
                Some(Err(RouteError::NoRoom { bytes })) => return Err(Obstacle::NoRoom(bytes)),
                _ => return Err(Obstacle::Contended(key)),
            }
        }
        Ok(())
    }

    fn accept(&mut self, positions: &[u32], mut answers: Vec<Value>) -> Result<(), Obstacle> {
        if self.is_evaluated && answers.first() != Some(&CHECKED) {
            return Err(Obstacle::Refused(OLD_TABLET.into()));
        }
        if let Some(Value::Text(packed)) = answers.get(positions.len() + usize::from(self.is_evaluated)) {
            let found: Timing =
                unpack(packed, "timing of a part").map_err(|bad| Obstacle::Refused(bad.to_string()))?;
            self.timing.include(found.latest_ms, found.first_expiry_ms);
        } else if self.has_flush {
            // The tablet has ignored the terms, and so has not locked the namespace.
            return Err(Obstacle::Refused(OLD_TABLET.into()));
        }
        answers.truncate(positions.len());
        self.answers.add(positions, answers);
        Ok(())
    }

    /// Unlocks the prepared parts now, and each pending part when it replies. The attempt must be undecided.
    /// If a release is lost, its tablet asks for the outcome.
    pub(crate) fn abort(self) {
        let Preparation { router, id, mut replies, locked, .. } = self;
        drop(resolve(&router, id, false, locked));
        dkc_platform::task::spawn(async move {
            while let Some((key, outcome)) = replies.next().await {
                if may_have_locked(outcome.as_ref()) {
                    drop(resolve(&router, id, false, vec![key]));
                }
            }
        });
    }
}
