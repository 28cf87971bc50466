//! Asks the operator for a yes or no, a confirmation word or a secret. End of input and Ctrl-C mean no.
//!
//! *Invariant:* nothing is asked without a terminal or a web page. The caller gets [`Answer::NoTerminal`] and
//! refuses with exit status 5.
//!
//! *Invariant:* a secret is never echoed.

use std::io::{BufRead, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use parking_lot::Mutex;

use super::Ui;
use crate::hosts::fleet::{Asker, Secret};

/// How often a waiting question checks for Ctrl-C.
const INTERRUPT_CHECK_MS: u16 = 100;

/// The answer to a question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Yes,
    No,
    /// There is no terminal to ask on.
    NoTerminal,
}

#[derive(Default)]
pub(super) struct Questions {
    /// The text to show when the operator answers `d`.
    details: Mutex<Option<String>>,
    /// Held while a login asks a question. Logins ask on a blocking thread, which may outlive its command.
    of_login: Mutex<()>,
    are_dismissed: AtomicBool,
}

impl Ui {
    /// Runs `prompt` with details on offer. If the operator answers `d`, the details are shown and the
    /// question is repeated.
    pub(crate) fn offering<T>(&self, details: String, prompt: impl FnOnce() -> T) -> T {
        *self.inner.questions.details.lock() = Some(details);
        let answer = prompt();
        *self.inner.questions.details.lock() = None;
        answer
    }

    /// Cancels the questions of an interrupted command, and waits until its logins have released the
    /// terminal.
    pub(crate) fn dismiss_questions(&self) {
        self.inner.questions.are_dismissed.store(true, Ordering::Relaxed);
        drop(self.inner.questions.of_login.lock());
    }

    pub(crate) fn allow_questions(&self) {
        self.inner.questions.are_dismissed.store(false, Ordering::Relaxed);
    }

    fn is_dismissed(&self) -> bool {
        self.inner.questions.are_dismissed.load(Ordering::Relaxed) || self.inner.interrupt.is_terminated()
    }

    fn for_login<T>(&self, prompt: impl FnOnce() -> T) -> Option<T> {
        let _asking = self.inner.questions.of_login.lock();
        (!self.is_dismissed() && !self.inner.interrupt.is_requested()).then(prompt)
    }

    /// Asks a question whose answer is no unless it is `y` or `yes`.
    pub(crate) fn ask_yes(&self, question: &str) -> Answer {
        if !self.is_terminal() {
            return self.ask_remote(question, None);
        }
        self.ask_one_of(&format!("{question} [y/N] "), &["y", "yes"])
    }

    /// Asks a question whose default answer, on Return, is yes.
    pub(crate) fn ask_yes_by_default(&self, question: &str) -> Answer {
        if !self.is_terminal() {
            return Answer::NoTerminal;
        }
        self.ask_one_of(&format!("{question} [Y/n] "), &["", "y", "yes"])
    }

    fn ask_one_of(&self, prompt: &str, yes: &[&str]) -> Answer {
        match self.ask_line(prompt) {
            Some(line) if yes.contains(&line.trim().to_ascii_lowercase().as_str()) => Answer::Yes,
            _ => Answer::No,
        }
    }

    /// Asks to type a word, for operations that cannot be undone.
    pub(crate) fn ask_word(&self, question: &str, word: &str) -> Answer {
        if !self.is_terminal() {
            return self.ask_remote(question, Some(word));
        }
        match self.ask_line(&format!("{question} Type {word} to continue: ")) {
            Some(line) if line.trim() == word => Answer::Yes,
            _ => Answer::No,
        }
    }

    /// Asks for a secret without echo. `None`: no terminal, end of input, or Ctrl-C.
    pub(crate) fn ask_secret(&self, prompt: &str) -> Option<Secret> {
        if !self.is_terminal() {
            return None;
        }
        let _silence = EchoOff::begin()?;
        let line = self.read_line(prompt);
        self.print_message("\n");
        line.map(Secret::new)
    }

    fn ask_remote(&self, question: &str, word: Option<&str>) -> Answer {
        let Some(remote) = &self.inner.remote else { return Answer::NoTerminal };
        let details = self.inner.questions.details.lock().clone();
        if remote.ask(question, word, details, &self.inner.interrupt) { Answer::Yes } else { Answer::No }
    }

    fn ask_line(&self, prompt: &str) -> Option<String> {
        loop {
            let line = self.read_line(prompt)?;
            let details = self.inner.questions.details.lock().clone();
            let Some(details) = details.filter(|_| line.trim().eq_ignore_ascii_case("d")) else {
                return Some(line);
            };
            if !self.page(&details) {
                self.say(&details);
            }
        }
    }

    fn read_line(&self, prompt: &str) -> Option<String> {
        self.print_message(prompt);
        let _ = std::io::stderr().flush();
        let mut line = String::new();
        if !self.wait_for_input() || !matches!(std::io::stdin().lock().read_line(&mut line), Ok(1..)) {
            self.print_message("\n");
            return None;
        }
        line.truncate(line.trim_end_matches(['\n', '\r']).len());
        Some(line)
    }

    /// Reads typed lines until Ctrl-D, or until the text exceeds `bytes_max`. Returns `None` on Ctrl-C or if
    /// the terminal is gone.
    pub(crate) fn ask_text(&self, prompt: &str, bytes_max: u64) -> Option<Vec<u8>> {
        self.say(prompt);
        let mut text = Vec::new();
        while text.len() as u64 <= bytes_max && self.wait_for_input() {
            match std::io::stdin().lock().read_until(b'\n', &mut text) {
                Ok(0) => return Some(text),
                Ok(_) => {}
                Err(_) => return None,
            }
        }
        (text.len() as u64 > bytes_max).then_some(text)
    }

    /// Waits for input without a timeout. Returns false if Ctrl-C was pressed first.
    fn wait_for_input(&self) -> bool {
        let stdin = std::io::stdin();
        let pressed_before = self.inner.interrupt.count();
        loop {
            if self.is_dismissed() || self.inner.interrupt.count() > pressed_before {
                return false;
            }
            let mut waiting = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
            match poll(&mut waiting, PollTimeout::from(INTERRUPT_CHECK_MS)) {
                Ok(0) | Err(nix::errno::Errno::EINTR) => continue,
                _ => return true,
            }
        }
    }
}

/// Lets SSH logins ask their questions on the terminal.
impl Asker for Ui {
    fn is_terminal(&self) -> bool {
        Ui::is_terminal(self)
    }

    fn secret(&self, prompt: &str) -> Option<Secret> {
        self.for_login(|| self.ask_secret(prompt))?
    }

    fn confirm(&self, question: &str, default: bool) -> bool {
        let prompt = || if default { self.ask_yes_by_default(question) } else { self.ask_yes(question) };
        self.for_login(prompt) == Some(Answer::Yes)
    }

    fn tell(&self, text: &str) {
        self.say(text);
    }
}

/// Turns terminal echo off until dropped.
struct EchoOff {
    before: nix::sys::termios::Termios,
}

impl EchoOff {
    fn begin() -> Option<EchoOff> {
        let before = tcgetattr(std::io::stdin()).ok()?;
        let mut silent = before.clone();
        silent.local_flags.remove(LocalFlags::ECHO);
        tcsetattr(std::io::stdin(), SetArg::TCSAFLUSH, &silent).ok()?;
        Some(EchoOff { before })
    }
}

impl Drop for EchoOff {
    fn drop(&mut self) {
        // If the terminal is gone there is nothing to restore.
        let _ = tcsetattr(std::io::stdin(), SetArg::TCSANOW, &self.before);
    }
}
