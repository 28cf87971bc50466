//! Keeps the reply to an attempt that has timed out. A tablet does not remember large replies, so the reply
//! to the first attempt may be the only copy of what a write has removed.

use std::sync::Arc;

use dkc_core::wire::{Answer, Frame, decode_answers};
use parking_lot::Mutex;

use super::RouteError;
use super::batch::Outcome;
use crate::net::{NetError, Receive};

/// Shared by a command and the connections that still listen for its earlier attempts.
#[derive(Clone, Default)]
pub(super) struct LateReply(Arc<Mutex<Option<Outcome>>>);

impl LateReply {
    pub fn take(&self) -> Option<Outcome> {
        self.0.lock().take()
    }
}

impl Receive for LateReply {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        // Any other answer is about this one attempt, and a later attempt may still succeed.
        let outcome = match answer.map(|frame| Answer::decode(frame.body)) {
            Ok(Ok(Answer::Reply(reply))) => Ok(reply),
            Ok(Ok(Answer::TooLarge { bytes })) => Err(RouteError::NoRoom { bytes }),
            _ => return,
        };
        self.0.lock().get_or_insert(outcome);
    }
}

/// The same for the commands of one attempt of a run, in their order.
pub(super) struct LateReplies(pub Vec<LateReply>);

impl Receive for LateReplies {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        let Ok(Ok(answers)) = answer.map(|frame| decode_answers(frame.body)) else { return };
        for (late, answer) in self.0.iter().zip(answers) {
            if let Answer::Reply(reply) = answer {
                late.0.lock().get_or_insert(Ok(reply));
            }
        }
    }
}
