//! Runs a read-only transaction without locks. It reads all parts, and then confirms that none has changed.
//! The answers then show the state at a moment between the two rounds (N1).
//!
//! Locks start state format 11, which ends the rollback to 0.2.0. Until a write has started that format, a
//! transaction whose keys keep changing pauses their writers instead (`pauses.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use dkc_cluster::ring::slot_of;
use dkc_cluster::wire::Answer;
use dkc_kv::codec::unpack;
use dkc_kv::operation::transaction::{ReadStamp, TransactionStep};
use dkc_kv::operation::{Act, CompoundAct, StreamAct};
use dkc_kv::standby::Mode;
use dkc_kv::{Command, Key, Operations, Reply, Value, Write};
use dkc_router::{RouteError, Router};
use tokio::time::{Instant, timeout_at};

use super::answer_room::AnswerMemory;
use super::commit::{LOCK_HOLD_TIMEOUT, Transaction};
use super::parts::{Answers, Part};
use super::pauses::WritePauses;

/// The attempts before a transaction pauses writes or takes locks.
const UNLOCKED_READS_MAX: u32 = 2;

impl Transaction {
    /// Runs a transaction that changes no data. Returns `None` if it needs locks.
    pub async fn read(&self, pauses: &Arc<WritePauses>) -> Option<Answer> {
        let answer = self.read_commands(pauses).await?;
        let is_watching = self.operations.watched.as_ref().is_some_and(|keys| !keys.is_empty());
        if !is_watching || !matches!(answer, Answer::Reply(_)) {
            return Some(answer);
        }
        Some(timeout_at(self.until, self.check_watched(answer)).await.unwrap_or(Answer::Busy))
    }

    async fn read_commands(&self, pauses: &Arc<WritePauses>) -> Option<Answer> {
        let (machine, started) = (&self.group.machine, Instant::now());
        for _ in 0..UNLOCKED_READS_MAX {
            if let Some(answer) = self.try_read().await {
                return Some(answer);
            }
        }
        // A standby takes no locks, so the slave must try again.
        if machine.mode() != Mode::Primary {
            return Some(Answer::Busy);
        }
        if machine.uses_transactions() {
            return None;
        }
        let ring = self.router.ring().borrow().clone();
        let Some((ring, (own, others))) = ring.zip(self.parts().await) else { return Some(Answer::Busy) };
        let reading = others.iter().chain([&own]).filter(|part| !part.positions.is_empty());
        let places: Vec<_> = reading.map(|part| ring.route(&part.operations.key)).collect();
        let length = LOCK_HOLD_TIMEOUT + started.elapsed();
        pauses.request(&places, length).read(|| self.try_read()).await
    }

    /// Returns `None` if the transaction needs another attempt.
    async fn try_read(&self) -> Option<Answer> {
        let Some((own, mut parts)) = self.parts().await else { return Some(Answer::Busy) };
        parts.retain(|part| !part.positions.is_empty());
        parts.push(own);
        parts.iter_mut().for_each(|part| self.turn_into_read(&mut part.operations));
        let count = parts.len();
        Some(match timeout_at(self.until, read_twice(&self.router, &self.room, parts)).await {
            Ok(Ok(None)) => return None,
            Ok(Ok(Some(all))) if all.bytes > self.answer_max_bytes => {
                Answer::Reply(Reply::Value(self.too_large()))
            }
            Ok(Ok(Some(all))) => Answer::Reply(Reply::Value(Value::Array(all.in_order()))),
            Ok(Err(RouteError::NoRoom { bytes })) => {
                self.room.reserve(bytes * count, self.until).await;
                return None;
            }
            Ok(Err(RouteError::Refused(reason))) => Answer::Refused(reason),
            Ok(Err(_)) | Err(_) => Answer::Busy,
        })
    }

    /// Removes the watched keys, and gives the time to commands that otherwise take it from the log.
    fn turn_into_read(&self, part: &mut Operations) {
        part.watched = Some(Vec::new());
        for command in part.all.iter_mut().filter(|command| command.act.is_write()) {
            if let Act::Stream(StreamAct::Group { group, act }) = command.act.clone() {
                command.act =
                    CompoundAct::InspectGroup { group, act, now_ms: self.group.clock.now_ms() }.into();
            }
        }
    }

    /// Checks the watched keys with an empty transaction in each of their slots, and returns `answer` if all
    /// commit. A key that is unchanged after the reads was also unchanged at their moment.
    async fn check_watched(&self, answer: Answer) -> Answer {
        let (namespace, mut by_slot) = (&self.operations.key.namespace, BTreeMap::<_, Vec<_>>::new());
        for watched in self.operations.watched.iter().flatten() {
            by_slot.entry(slot_of(namespace, &watched.0)).or_default().push(watched.clone());
        }
        let checks = by_slot.into_values().map(|watched| {
            let key = Key { namespace: namespace.clone(), bytes: watched[0].0.clone() };
            let check = Operations { key, watched: Some(watched), all: Vec::new() };
            Command::Write(Write::Operations(Box::new(check))).into()
        });
        for outcome in self.router.execute_all(checks.collect()).await {
            match outcome {
                Ok(Reply::Value(Value::Array(_))) => {}
                Ok(reply) => return Answer::Reply(reply),
                Err(RouteError::Refused(reason)) => return Answer::Refused(reason),
                Err(_) => return Answer::Busy,
            }
        }
        answer
    }
}

/// Returns the answers, or `None` if a key has changed or a tablet has split meanwhile.
async fn read_twice(
    router: &Router,
    room: &AnswerMemory,
    parts: Vec<Part>,
) -> Result<Option<Answers>, RouteError> {
    let keys_of = |part: &Operations| Operations {
        key: part.key.clone(),
        watched: Some(part.named_keys().map(|key| (key.clone(), 0)).collect()),
        all: Vec::new(),
    };
    let (reads, positions): (Vec<_>, Vec<_>) =
        parts.into_iter().map(|part| (part.operations, part.positions)).unzip();
    let checks = reads.iter().map(keys_of).collect();
    let Some(first) = read(router, room, reads).await? else { return Ok(None) };
    let Some(second) = read(router, room, checks).await? else { return Ok(None) };
    let mut all = Answers::default();
    for (((answers, stamp), (_, later)), positions) in first.into_iter().zip(second).zip(positions) {
        if !stamp.is_confirmed_by(&later) {
            return Ok(None);
        }
        all.add(&positions, answers);
    }
    Ok(Some(all))
}

type Stamped = (Vec<Value>, ReadStamp);

async fn read(
    router: &Router,
    room: &AnswerMemory,
    parts: Vec<Operations>,
) -> Result<Option<Vec<Stamped>>, RouteError> {
    let calls = parts.into_iter().map(|part| room.call(part.with_step(TransactionStep::Read)));
    router.execute_all(calls.collect()).await.into_iter().map(|outcome| outcome.map(split_stamp)).collect()
}

pub fn split_stamp(reply: Reply) -> Option<Stamped> {
    let Reply::Value(Value::Array(mut answers)) = reply else { return None };
    let Value::Text(stamp) = answers.pop()? else { return None };
    Some((answers, unpack(&stamp, "stamp of a read").ok()?))
}
