//! Keeps the reply to an attempt that has timed out. A tablet does not store the large reply of a read in a
//! run, and a slow leader may answer every attempt too late. The late reply then still completes the command.

use std::sync::Arc;

use dkc_cluster::wire::{Answer, Frame, decode_answers};
use dkc_kv::{Command, Reply, Write};
use dkc_net::{NetError, Receive};
use dkc_tablet::across::needs_evaluation;
use dkc_tablet::evaluation::is_final_for_all_attempts;
use parking_lot::Mutex;

use crate::RouteError;
use crate::batch::Outcome;

/// The place where a late reply is stored. A command shares it with the connections that still wait for its
/// earlier attempts.
#[derive(Clone)]
pub(super) struct LateReply {
    outcome: Arc<Mutex<Option<Outcome>>>,
    may_be_unlogged: bool,
}

impl LateReply {
    pub(crate) fn to(command: &Command) -> LateReply {
        let may_be_unlogged = matches!(command, Command::Write(write) if write.may_be_unlogged() || write.may_lack_effect())
            || matches!(command, Command::Write(Write::Operations(all)) if needs_evaluation(all));
        LateReply { outcome: Arc::default(), may_be_unlogged }
    }

    /// Stores the answer if it settles the command. If the leader may have skipped the log, a later
    /// attempt may run the write again with a different result. The reply then counts only if it reports a
    /// change, or if `is_final` says that it went through the log (see [`is_final_for_all_attempts`]).
    fn keep(&self, answer: Answer, is_final: bool) {
        // Any other answer is about this one attempt, and a later attempt may still succeed.
        let outcome = match answer {
            Answer::Reply(reply @ (Reply::Stored { .. } | Reply::Deleted | Reply::Touched | Reply::Done)) => {
                Ok(reply)
            }
            Answer::Reply(_) if self.may_be_unlogged && !is_final => return,
            Answer::Reply(reply) => Ok(reply),
            Answer::TooLarge { bytes } => Err(RouteError::NoRoom { bytes }),
            _ => return,
        };
        self.outcome.lock().get_or_insert(outcome);
    }

    pub(crate) fn take(&self) -> Option<Outcome> {
        self.outcome.lock().take()
    }
}

fn is_final(answer: &Answer) -> bool {
    matches!(answer, Answer::Reply(reply) if is_final_for_all_attempts(reply))
}

impl Receive for LateReply {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        if let Ok(Ok(answer)) = answer.map(|frame| Answer::decode(frame.body)) {
            let is_final = is_final(&answer);
            self.keep(answer, is_final);
        }
    }
}

/// The places for the late replies to all commands in one attempt of a run, in order.
pub(super) struct LateReplies(pub Vec<LateReply>);

impl Receive for LateReplies {
    fn receive(self: Box<Self>, answer: Result<Frame, NetError>) {
        let Ok(Ok(answers)) = answer.map(|frame| decode_answers(frame.body, false)) else { return };
        // The leader evaluated these commands together, so one final answer makes all of them final. Using
        // only some of them could put an older read after a newer one.
        let is_final = answers.iter().any(is_final);
        for (late, answer) in self.0.iter().zip(answers) {
            late.keep(answer, is_final);
        }
    }
}
