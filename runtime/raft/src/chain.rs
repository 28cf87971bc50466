//! Tells a frame of writes how far the previous frame of its chain has come (see
//! [`dkc_cluster::wire::Chained`]).
//!
//! A frame *succeeds* when one log entry has applied all its writes, and its last write has a reply. It fails
//! if the leader answers it without a log entry because it changed nothing. That reply may get lost, and the
//! repeated write could then have an effect.

use std::sync::Arc;

use dkc_base::mutant::Mutant;
use dkc_cluster::wire::Answer;
use dkc_kv::{Reply, Value};
use parking_lot::Mutex;

/// How far a frame has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    #[default]
    Queued,
    /// The frame is in an entry that the leader is evaluating or replicating.
    InEntry,
    Succeeded,
    Failed,
}

/// The view of a frame that the next frame has.
#[derive(Clone)]
pub struct Predecessor(Arc<Mutex<Stage>>);

impl Predecessor {
    pub(crate) fn stage(&self) -> Stage {
        match *self.0.lock() {
            Stage::Failed if Mutant::ChainIgnoresFailure.is_active() => Stage::Succeeded,
            stage => stage,
        }
    }
}

/// Reports the progress of a frame's last write. Dropping it before the success makes the frame fail.
pub struct FrameEnd {
    stage: Arc<Mutex<Stage>>,
    is_transaction: bool,
}

impl FrameEnd {
    /// `is_transaction` says whether the frame consists of one transaction. If the transaction exceeds a
    /// limit, the sender repeats its commands one by one, so the next frame must not start.
    pub fn new(is_transaction: bool) -> (FrameEnd, Predecessor) {
        let stage = Arc::<Mutex<Stage>>::default();
        (FrameEnd { stage: stage.clone(), is_transaction }, Predecessor(stage))
    }

    pub(crate) fn note_entry(&self) {
        *self.stage.lock() = Stage::InEntry;
    }

    /// Records the answer that the write has got from its entry.
    pub(crate) fn note_answer(&self, answer: &Answer) {
        let has_succeeded = match answer {
            Answer::Reply(Reply::Value(Value::Array(_))) => true,
            Answer::Reply(_) => !self.is_transaction,
            _ => false,
        };
        *self.stage.lock() = if has_succeeded { Stage::Succeeded } else { Stage::Failed };
    }
}

impl Drop for FrameEnd {
    fn drop(&mut self) {
        let mut stage = self.stage.lock();
        if *stage != Stage::Succeeded {
            *stage = Stage::Failed;
        }
    }
}

/// The place of one write in a chain. The first write of a frame has the predecessor, and the last one has
/// the end.
#[derive(Default)]
pub struct ChainLink {
    pub predecessor: Option<Predecessor>,
    pub end: Option<FrameEnd>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_succeeds_only_if_its_sender_will_repeat_nothing() {
        let (array, error) = (Value::Array(Vec::new()), Value::error("TOOLARGE"));
        let reply = |value: &Value| Some(Answer::Reply(Reply::Value(value.clone())));
        for (is_transaction, answer, want) in [
            (false, reply(&error), Stage::Succeeded),
            (true, reply(&array), Stage::Succeeded),
            (true, reply(&error), Stage::Failed),
            (false, Some(Answer::Unknown), Stage::Failed),
            (false, Some(Answer::Busy), Stage::Failed),
            (false, None, Stage::Failed),
        ] {
            let (end, predecessor) = FrameEnd::new(is_transaction);
            end.note_entry();
            answer.iter().for_each(|answer| end.note_answer(answer));
            drop(end);
            assert_eq!(predecessor.stage(), want, "{answer:?}");
        }
    }
}
