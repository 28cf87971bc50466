//! Runs a read-only transaction without locks or log entries. It reads all parts, and then confirms that none
//! has changed. The answers then show the state at a moment between the two rounds (N1).

use dkc_kv::codec::unpack;
use dkc_kv::operation::transaction::{ReadStamp, TransactionStep};
use dkc_kv::{Operations, Reply, Value};
use dkc_router::{RouteError, Router};

use super::answer_room::AnswerMemory;
use super::parts::{Answers, Part};

/// Returns the answers, or `None` if a key has changed or a tablet has split meanwhile.
pub async fn read_twice(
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

fn split_stamp(reply: Reply) -> Option<Stamped> {
    let Reply::Value(Value::Array(mut answers)) = reply else { return None };
    let Value::Text(stamp) = answers.pop()? else { return None };
    Some((answers, unpack(&stamp, "stamp of a read").ok()?))
}
