//! Implements `CLIENT REPLY`, which suppresses the replies to commands.

use dkc_resp::Replies;
use serde::{Deserialize, Serialize};

use crate::resp::{Answer, ParseOutcome, Resp};

/// The upcoming commands whose replies are suppressed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReplySuppression {
    #[default]
    None,
    All,
    /// The replies to this many further commands are suppressed.
    Some(u8),
}

impl ReplySuppression {
    /// Applies `CLIENT REPLY`. `SKIP` suppresses two replies: the reply to `CLIENT REPLY SKIP` itself, which
    /// is not yet written, and the reply to the next command.
    pub fn choose(&mut self, replies: Replies) {
        *self = match replies {
            Replies::On => ReplySuppression::None,
            Replies::Skip if *self != ReplySuppression::All => ReplySuppression::Some(2),
            Replies::Skip | Replies::Off => ReplySuppression::All,
        };
    }

    /// Turns replies back on for `RESET`. A pending `SKIP` still suppresses the reply to `RESET` itself.
    pub fn reset(&mut self) {
        if *self == ReplySuppression::All {
            *self = ReplySuppression::None;
        }
    }

    /// Suppresses one more reply, for a command that is parsed a second time.
    pub fn put_back(&mut self) {
        *self = match *self {
            ReplySuppression::None => ReplySuppression::Some(1),
            ReplySuppression::All => ReplySuppression::All,
            ReplySuppression::Some(count) => ReplySuppression::Some(count + 1),
        };
    }

    /// Returns whether the next command's reply is suppressed, and advances the count.
    fn take(&mut self) -> bool {
        match *self {
            ReplySuppression::None => return false,
            ReplySuppression::All => {}
            ReplySuppression::Some(count @ 2..) => *self = ReplySuppression::Some(count - 1),
            ReplySuppression::Some(_) => *self = ReplySuppression::None,
        }
        true
    }
}

impl Resp {
    /// Removes the reply from a parsed request if `CLIENT REPLY` suppresses it.
    pub(crate) fn apply_suppression(&mut self, mut parsed: ParseOutcome<Resp>) -> ParseOutcome<Resp> {
        if matches!(parsed, ParseOutcome::Request(_) | ParseOutcome::Alone(_)) && self.held.is_none() {
            self.is_reply_suppressed = self.unanswered.take();
        }
        if let ParseOutcome::Request(request) = &mut parsed
            && self.is_reply_suppressed
        {
            match &mut request.answer {
                // A barrier must keep its order even without a reply.
                Answer::Barrier { wants_reply, .. } => *wants_reply = false,
                answer => *answer = Answer::Suppressed,
            }
        }
        parsed
    }
}
