//! `CLIENT REPLY`: commands that are carried out and not answered.

use dkc_resp::Replies;

use super::{Answer, Parsed, Resp};

/// Which commands from the next one on are not answered.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unanswered {
    #[default]
    None,
    All,
    /// So many.
    Some(u8),
}

impl Unanswered {
    /// Called before the command that chooses is answered itself.
    pub fn choose(&mut self, replies: Replies) {
        *self = match replies {
            Replies::On => Unanswered::None,
            Replies::Skip if *self != Unanswered::All => Unanswered::Some(2),
            Replies::Skip | Replies::Off => Unanswered::All,
        };
    }

    /// `RESET` is answered, unless it is the one that was to be skipped.
    pub fn reset(&mut self) {
        if *self == Unanswered::All {
            *self = Unanswered::None;
        }
    }

    /// Whether the next command is one of them.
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
    /// Takes the answer from a command that gets none.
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
