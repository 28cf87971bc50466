//! Implements `CLIENT REPLY`, which suppresses the replies to commands.

use dkc_resp::Replies;

use super::{Answer, Parsed, Resp};

/// The upcoming commands whose replies are suppressed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unanswered {
    #[default]
    None,
    All,
    /// This number of commands.
    Some(u8),
}

impl Unanswered {
    /// Applies `CLIENT REPLY`. This runs before that command's own reply, so `SKIP` suppresses two replies.
    pub fn choose(&mut self, replies: Replies) {
        *self = match replies {
            Replies::On => Unanswered::None,
            Replies::Skip if *self != Unanswered::All => Unanswered::Some(2),
            Replies::Skip | Replies::Off => Unanswered::All,
        };
    }

    /// Turns replies back on for `RESET`. A pending `SKIP` still suppresses the reply to `RESET` itself.
    pub fn reset(&mut self) {
        if *self == Unanswered::All {
            *self = Unanswered::None;
        }
    }

    /// Returns whether the next command's reply is suppressed, and advances the count.
    fn take(&mut self) -> bool {
        match *self {
            Unanswered::None => return false,
            Unanswered::All => {}
            Unanswered::Some(count @ 2..) => *self = Unanswered::Some(count - 1),
            Unanswered::Some(_) => *self = Unanswered::None,
        }
        true
    }
}

impl Resp {
    /// Removes the reply from a parsed request if `CLIENT REPLY` suppresses it.
    pub(super) fn heard(&mut self, mut parsed: Parsed<Resp>) -> Parsed<Resp> {
        if matches!(parsed, Parsed::Request(_) | Parsed::Alone(_)) && self.held.is_none() {
            self.is_unheard = self.unanswered.take();
        }
        if let Parsed::Request(request) = &mut parsed
            && self.is_unheard
        {
            request.answer = Answer::Unheard;
        }
        parsed
    }
}
