//! Implements `CLIENT REPLY`, which suppresses the replies to commands.

use dkc_kv::Value;
use dkc_resp::{Replies, write_array_head};
use serde::{Deserialize, Serialize};

use crate::output::Output;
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
    pub(crate) fn choose(&mut self, replies: Replies) {
        *self = match replies {
            Replies::On => ReplySuppression::None,
            Replies::Skip if *self != ReplySuppression::All => ReplySuppression::Some(2),
            Replies::Skip | Replies::Off => ReplySuppression::All,
        };
    }

    /// Applies the `CLIENT REPLY` commands of a transaction. `SKIP` affects the command after `EXEC`.
    pub(crate) fn choose_queued(&mut self, modes: impl Iterator<Item = Replies>) {
        let (mut is_off, mut skips_next) = (*self == ReplySuppression::All, false);
        for mode in modes {
            match mode {
                Replies::On => is_off = false,
                Replies::Off => is_off = true,
                Replies::Skip => skips_next |= !is_off,
            }
        }
        *self = match (is_off, skips_next) {
            (true, _) => ReplySuppression::All,
            (false, true) => ReplySuppression::Some(1),
            (false, false) => ReplySuppression::None,
        };
    }

    /// Turns replies back on for `RESET`. A pending `SKIP` still suppresses the reply to `RESET` itself.
    pub(crate) fn reset(&mut self) {
        if *self == ReplySuppression::All {
            *self = ReplySuppression::None;
        }
    }

    /// Suppresses one more reply, for a command that is parsed a second time.
    pub(crate) fn put_back(&mut self) {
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
    /// Writes the reply to `EXEC`. `modes` has an item for each queued command, which is `None` unless the
    /// command is `CLIENT REPLY`. As in Redis, the array's length includes the suppressed elements. Redisson
    /// relies on that: it reads the reply to a later `CLIENT REPLY ON` as the last element.
    pub(crate) fn write_exec_reply(
        &self,
        reply: &Value,
        modes: impl Iterator<Item = Option<Replies>>,
        mut wants_reply: bool,
        output: &mut Output,
    ) {
        let Value::Array(answers) = reply else {
            if wants_reply {
                self.write(reply, output);
            }
            return;
        };
        if wants_reply {
            write_array_head(output.buffer(), answers.len());
        }
        for (answer, mode) in answers.iter().zip(modes) {
            match mode {
                Some(Replies::Skip) => continue,
                Some(mode) => wants_reply = mode == Replies::On,
                None => {}
            }
            if wants_reply {
                self.write(answer, output);
            }
        }
    }

    /// Removes the reply from a parsed request if `CLIENT REPLY` suppresses it.
    pub(crate) fn apply_suppression(&mut self, parsed: &mut ParseOutcome<Resp>) {
        if matches!(parsed, ParseOutcome::Request(_) | ParseOutcome::Alone(_)) && self.held.is_none() {
            self.is_reply_suppressed = self.unanswered.take();
        }
        if let ParseOutcome::Request(request) = parsed
            && self.is_reply_suppressed
        {
            match &mut request.answer {
                // A barrier must keep its order even without a reply.
                Answer::Barrier { wants_reply, .. } => *wants_reply = false,
                answer => *answer = Answer::Suppressed,
            }
        }
    }
}
