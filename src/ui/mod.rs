//! Prints all output of the shell and asks its questions. Data goes to standard output and messages go to
//! standard error, so a pipe carries only data.
//!
//! *Invariant:* colour and cursor codes appear only on a terminal, and only dkc generates them. Text from
//! hosts, files and stored values is escaped for a terminal. A pipe receives it unchanged.
//!
//! *Invariant:* a closed standard output is not an error. The output is dropped and the command continues.

pub mod activity;
mod ask;
mod host_names;
mod host_replies;
mod listing;
pub mod numbers;
mod pager;
pub mod past;
mod progress;
mod quote;
mod redirect;
pub mod remote;
pub mod top;
mod transfers;
mod wrap;

use std::borrow::Cow;
use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub use ask::Answer;
pub use dkc_base::text::in_one_line;
use dkc_base::text::{bytes_for_terminal, for_terminal};
pub(crate) use host_names::HostNames;
pub use host_replies::HostReplies;
pub use listing::{Format, Listing};
use parking_lot::Mutex;
pub use progress::Progress;
pub(crate) use quote::{is_printable, word};
pub use transfers::Transfers;

use crate::errors::CommandError;
use crate::interrupt::Interrupt;

/// A handle for printing and for asking questions. It is cheap to clone and usable from any thread.
#[derive(Clone)]
pub struct Ui {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    interrupt: Interrupt,
    is_stdout_terminal: AtomicBool,
    is_stderr_terminal: bool,
    is_stdin_terminal: bool,
    has_color: bool,
    stdout_failure: Mutex<Option<std::io::Error>>,
    is_paging: AtomicBool,
    is_strict: AtomicBool,
    is_dry_run_only: AtomicBool,
    /// Whether the running command has changed anything, if it has said so.
    change: Mutex<Option<bool>>,
    host_names: Mutex<HostNames>,
    questions: ask::Questions,
    /// If set, output and questions go to the web page instead of the standard streams.
    remote: Option<Arc<remote::Remote>>,
}

impl Ui {
    pub fn new(interrupt: Interrupt, no_color: bool) -> Ui {
        // https://no-color.org: any value that is not empty turns colour off.
        let env_disables_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let is_stderr_terminal = std::io::stderr().is_terminal();
        Ui {
            inner: Arc::new(Inner {
                interrupt,
                is_stdout_terminal: std::io::stdout().is_terminal().into(),
                is_stderr_terminal,
                is_stdin_terminal: std::io::stdin().is_terminal(),
                has_color: is_stderr_terminal && !no_color && !env_disables_color,
                ..Inner::default()
            }),
        }
    }

    pub fn remote(interrupt: Interrupt, remote: Arc<remote::Remote>) -> Ui {
        Ui { inner: Arc::new(Inner { interrupt, remote: Some(remote), ..Inner::default() }) }
    }

    pub fn is_remote(&self) -> bool {
        self.inner.remote.is_some()
    }

    /// Returns the names of the hosts in the inventory that the session has last loaded.
    pub(crate) fn host_names(&self) -> parking_lot::MutexGuard<'_, HostNames> {
        self.inner.host_names.lock()
    }

    /// Lets the web page link to the forms of these commands.
    pub(crate) fn offer_forms(&self, commands: impl FnOnce() -> Vec<String>) {
        if let Some(remote) = &self.inner.remote {
            remote.transcript().advice.extend(commands());
        }
    }

    fn is_stdout_terminal(&self) -> bool {
        self.inner.is_stdout_terminal.load(Ordering::Relaxed)
    }

    /// Returns whether this interface takes a change only in full form and with its target.
    pub(crate) fn is_strict(&self) -> bool {
        self.inner.is_strict.load(Ordering::Relaxed)
    }

    /// Returns whether the program was started with `--dry-run`, which no line can turn off.
    pub(crate) fn is_dry_run_only(&self) -> bool {
        self.inner.is_dry_run_only.load(Ordering::Relaxed)
    }

    pub(crate) fn set_dry_run_only(&self, is_dry_run: bool) {
        self.inner.is_dry_run_only.store(is_dry_run, Ordering::Relaxed);
    }

    pub(crate) fn set_strict(&self, is_strict: bool) {
        self.inner.is_strict.store(is_strict, Ordering::Relaxed);
    }

    /// Sets whether [`Ui::data`] may show long text in a pager.
    pub(crate) fn set_paging(&self, is_paging: bool) {
        self.inner.is_paging.store(is_paging, Ordering::Relaxed);
    }

    /// Records whether a part of the running command changed anything. One change decides for the whole
    /// command.
    pub(crate) fn note_change(&self, is_changed: bool) {
        let mut change = self.inner.change.lock();
        *change = Some(is_changed || *change == Some(true));
    }

    /// Returns and forgets what [`Ui::note_change`] has recorded.
    pub(crate) fn take_change(&self) -> Option<bool> {
        self.inner.change.lock().take()
    }

    /// Returns whether there is a terminal on which to ask questions.
    pub fn is_terminal(&self) -> bool {
        self.inner.is_stdin_terminal && self.inner.is_stderr_terminal
    }

    /// Returns whether standard input is a terminal.
    pub(crate) fn is_typed(&self) -> bool {
        self.inner.is_stdin_terminal
    }

    /// Returns whether full-screen mode is possible, which needs a terminal on standard input and output.
    pub(crate) fn is_full_screen(&self) -> bool {
        self.inner.is_stdin_terminal && self.is_stdout_terminal()
    }

    /// Returns the width of standard output in columns, or `None` if it is not a terminal.
    pub fn columns(&self) -> Option<u16> {
        terminal_columns().filter(|_| self.is_stdout_terminal())
    }

    pub(crate) fn has_color(&self) -> bool {
        self.inner.has_color
    }

    /// Writes data to standard output, escaped on a terminal.
    pub fn data(&self, text: &str) {
        if !(self.inner.is_paging.load(Ordering::Relaxed) && self.page(text)) {
            self.data_bytes(text.as_bytes());
        }
    }

    /// Writes one line of data to standard output.
    pub(crate) fn data_line(&self, line: &str) {
        self.data_bytes(format!("{line}\n").as_bytes());
    }

    /// Writes data that need not be text, such as a stored value.
    pub fn data_bytes(&self, bytes: &[u8]) {
        if self.is_stdout_terminal() {
            self.write(bytes_for_terminal(bytes).as_bytes())
        } else {
            self.write(bytes)
        }
    }

    /// Writes bytes without adding anything. On a terminal it adds a missing final newline, because the
    /// prompt would otherwise overwrite the last line.
    pub(crate) fn data_raw(&self, bytes: &[u8]) {
        self.data_bytes(bytes);
        if self.is_stdout_terminal() && !bytes.ends_with(b"\n") {
            self.write(b"\n");
        }
    }

    fn write(&self, bytes: &[u8]) {
        if let Some(remote) = &self.inner.remote {
            return remote.data(bytes);
        }
        let mut failure = self.inner.stdout_failure.lock();
        if failure.is_some() {
            return;
        }
        let mut stdout = std::io::stdout().lock();
        if let Err(error) = stdout.write_all(bytes).and_then(|()| stdout.flush()) {
            // The reader is gone (`dkc list host | head -1`). A command that changes hosts must still finish.
            *failure = Some(error);
        }
    }

    /// Returns the error of standard output, such as a full disk, unless its reader has merely left.
    pub(crate) fn take_output_error(&self) -> Option<std::io::Error> {
        self.inner.stdout_failure.lock().take_if(|error| error.kind() != std::io::ErrorKind::BrokenPipe)
    }

    /// Returns whether the reader of standard output is gone.
    pub(crate) fn is_output_closed(&self) -> bool {
        self.inner.stdout_failure.lock().is_some()
    }

    /// Clears the terminal before a refresh. Without a terminal, refreshes are appended.
    pub(crate) fn redraw(&self) {
        if self.is_stdout_terminal() {
            self.write(b"\x1b[H\x1b[2J\x1b[3J");
        }
    }

    /// Prints a message to the operator.
    pub fn say(&self, text: &str) {
        self.print_message(&self.wrapped(format!("{}\n", text.trim_end_matches('\n'))));
    }

    /// Writes sentences to standard output. A terminal wraps them between words.
    pub(crate) fn report(&self, text: &str) {
        self.data(
            &self.columns().map_or_else(|| text.to_owned(), |columns| wrap::prose(text, columns.into())),
        );
    }

    /// Prepares a message for the terminal on standard error, if there is one.
    fn wrapped(&self, text: String) -> String {
        match terminal_size::terminal_size_of(std::io::stderr()).filter(|_| self.inner.is_stderr_terminal) {
            Some((width, _)) => wrap::prose(&text, width.0.into()),
            None => text,
        }
    }

    /// Prints a warning.
    pub fn warn(&self, text: &str) {
        const LABEL: &str = "warning:";
        let line = self.wrapped(format!("{LABEL} {}\n", self.quiet(text.trim_end())));
        self.write_error(&format!("{}{}", self.paint("33;1", LABEL), &line[LABEL.len()..]));
    }

    /// Prints an error in the common form, or as one line of JSON if JSON was requested.
    pub(crate) fn print_error(&self, error: &CommandError, format: Option<Format>) {
        if error.is_silent {
            return;
        }
        // An error without advice of its own still ends with a line that can be typed.
        let explained = (error.next.is_empty() && !error.is_operator_abort())
            .then(|| error.clone().next(format!("explain {}", error.code)));
        let error = explained.as_ref().unwrap_or(error);
        if let (Some(remote), Some(advice)) = (&self.inner.remote, error.next.text()) {
            remote.transcript().advice.extend(advice.lines().next().map(dkc_platform::secrets::mask));
        }
        if matches!(format, Some(Format::Json | Format::Jsonl)) {
            return self.print_message(&format!("{}\n", error.json()));
        }
        let columns = terminal_size::terminal_size_of(std::io::stderr()).filter(|_| !self.is_remote());
        let text = columns.map_or_else(|| error.to_string(), |(width, _)| wrap::error(error, width.0.into()));
        let (head, rest) = text.split_once(':').unwrap_or((&text, ""));
        self.write_error(&format!("{}:{}\n", self.paint("31;1", &self.quiet(head)), self.quiet(rest)));
    }

    /// Prints a listing in a format.
    pub fn show(&self, format: Format, listing: &Listing) {
        self.data(&listing.render(format, self.is_stdout_terminal()));
    }

    /// Colours the text if standard error is a terminal and colour is enabled.
    pub(crate) fn paint(&self, code: &str, text: &str) -> String {
        if self.inner.has_color { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Escapes the text if standard error is a terminal.
    fn quiet<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.inner.is_stderr_terminal { for_terminal(text) } else { Cow::Borrowed(text) }
    }

    fn print_message(&self, text: &str) {
        self.write_error(&self.quiet(text));
    }

    fn write_error(&self, text: &str) {
        // A message may quote an argument, and the operator may have put a token or a key there by mistake.
        let text = &dkc_platform::secrets::mask(text);
        if let Some(remote) = &self.inner.remote {
            return remote.append_text(text);
        }
        // If standard error is closed, the message cannot be shown.
        let _ = std::io::stderr().lock().write_all(text.as_bytes());
    }
}

/// Columns of the terminal on standard output.
pub(crate) fn terminal_columns() -> Option<u16> {
    terminal_size::terminal_size_of(std::io::stdout()).map(|(width, _)| width.0)
}

/// Rows of the terminal on standard error.
fn terminal_rows() -> Option<u16> {
    terminal_size::terminal_size_of(std::io::stderr()).map(|(_, height)| height.0)
}
