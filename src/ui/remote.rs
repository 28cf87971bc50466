//! Buffers the output, progress and questions of a command that was started from the web page.
//!
//! *Invariant:* an answer applies only to the question whose number it names, and only the first answer
//! counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use serde::Serialize;

use crate::interrupt::Interrupt;

/// Maximum size of the buffered output, which is more than a plan for a thousand hosts needs. The beginning
/// of a longer text is dropped.
const TEXT_MAX_BYTES: usize = 4 << 20;
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

/// Replaces the terminal for one command of the web page.
#[derive(Default)]
pub struct Remote {
    transcript: Mutex<Transcript>,
    answered: Condvar,
}

/// The state of a command that the web page polls and displays.
#[derive(Clone, Default, Serialize)]
pub struct Transcript {
    pub text: String,
    /// The first advice of each error, and the commands that apply an edit. The page links them to forms.
    pub(super) advice: Vec<String>,
    pub question: Option<Question>,
    /// The progress of each host that is still working.
    pub progress: BTreeMap<String, Bar>,
    #[serde(skip)]
    questions: u32,
    #[serde(skip)]
    answer: Option<String>,
    /// The command's standard output if that is a secret, such as a token. It is kept out of `text`.
    #[serde(skip)]
    pub secret: Option<Vec<u8>>,
}

#[derive(Clone, Serialize)]
pub struct Question {
    number: u32,
    text: String,
    /// The word that the operator must type to confirm. `None` for a yes-or-no question.
    word: Option<String>,
    details: Option<String>,
}

#[derive(Clone, Default, Serialize)]
pub struct Bar {
    pub done: u64,
    pub total: u64,
    pub text: String,
}

impl Remote {
    pub fn new(prints_secret: bool) -> Arc<Remote> {
        let remote = Arc::<Remote>::default();
        remote.transcript().secret = prints_secret.then(Vec::new);
        remote
    }

    pub fn transcript(&self) -> parking_lot::MutexGuard<'_, Transcript> {
        self.transcript.lock()
    }

    /// Answers the question with this number. Returns false if that question is not open.
    pub fn answer(&self, number: u32, answer: String) -> bool {
        let mut transcript = self.transcript();
        if transcript.question.take_if(|question| question.number == number).is_none() {
            return false;
        }
        transcript.answer = Some(answer);
        self.answered.notify_one();
        true
    }

    pub(super) fn append_text(&self, more: &str) {
        let text = &mut self.transcript().text;
        text.push_str(more);
        if text.len() > TEXT_MAX_BYTES {
            text.replace_range(..text.ceil_char_boundary(text.len() - TEXT_MAX_BYTES / 2), "…");
        }
    }

    pub(super) fn data(&self, bytes: &[u8]) {
        if let Some(secret) = &mut self.transcript().secret {
            return secret.extend_from_slice(bytes);
        }
        self.append_text(&String::from_utf8_lossy(bytes));
    }

    /// Asks a question and returns whether the operator agreed. Blocks until the answer arrives or the
    /// command is interrupted.
    pub(super) fn ask(
        &self,
        text: &str,
        word: Option<&str>,
        details: Option<String>,
        interrupt: &Interrupt,
    ) -> bool {
        let mut transcript = self.transcript();
        transcript.questions += 1;
        transcript.question = Some(Question {
            number: transcript.questions,
            text: text.into(),
            word: word.map(Into::into),
            details,
        });
        while transcript.question.is_some() && !interrupt.is_requested() {
            self.answered.wait_for(&mut transcript, INTERRUPT_INTERVAL);
        }
        transcript.question = None;
        transcript.answer.take().is_some_and(|answer| answer.trim() == word.unwrap_or("yes"))
    }
}
