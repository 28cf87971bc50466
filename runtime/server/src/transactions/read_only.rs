//! Runs a read-only transaction without locks. It reads all parts, and then confirms that none has changed.
//! The answers then show the state at a moment between the two rounds (N1).

use dkc_cluster::wire::Answer;
use dkc_kv::codec::unpack;
use dkc_kv::operation::transaction::{ReadStamp, TransactionStep};
use dkc_kv::standby::Mode;
use dkc_kv::{Operations, Reply, Value};
use dkc_router::{RouteError, Router};
use tokio::time::timeout_at;

use super::answer_room::AnswerMemory;
use super::commit::Transaction;
use super::parts::{Answers, Part};

/// The attempts before a transaction takes locks.
const UNLOCKED_READS_MAX: u32 = 2;

impl Transaction {
    /// Runs a transaction that changes no data. Returns `None` if it needs locks.
    pub(crate) async fn read(&self) -> Option<Answer> {
        for _ in 0..UNLOCKED_READS_MAX {
            if let Some(answer) = self.try_read().await {
                return Some(answer);
            }
        }
        // A standby takes no locks, so the slave must try again.
        (self.group.machine.mode() != Mode::Primary).then_some(Answer::Busy)
    }

    /// Returns `None` if the transaction needs another attempt.
    async fn try_read(&self) -> Option<Answer> {
        let Some((own, mut parts)) = self.parts().await else { return Some(Answer::Busy) };
        parts.retain(|part| !part.positions.is_empty());
        parts.push(own);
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

pub(crate) fn split_stamp(reply: Reply) -> Option<Stamped> {
    let Reply::Value(Value::Array(mut answers)) = reply else { return None };
    let Value::Text(stamp) = answers.pop()? else { return None };
    Some((answers, unpack(&stamp, "stamp of a read").ok()?))
}
