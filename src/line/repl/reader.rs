//! Runs the line editor on its own thread, so that waiting for input does not block the async runtime.
//!
//! *Invariant:* the thread uses the terminal only while a line is requested. At all other times the running
//! command owns the terminal.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use nix::sys::termios::{SetArg, Termios, tcgetattr, tcsetattr};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use tokio::sync::oneshot;

use super::helper::LineHelper;
use super::history::History;
use crate::errors::CommandError;
use crate::words::complete::KeySource;

/// Maximum number of lines in the history.
const HISTORY_MAX: usize = 10_000;
/// More candidates than this are listed only after confirmation.
const CANDIDATES_MAX: usize = 60;
/// How long tab completion waits for the cluster's keys.
const KEYS_WAIT: Duration = Duration::from_secs(2);

/// The result of asking for a line.
pub(crate) enum PromptInput {
    /// A line, or several when they were continued or pasted.
    Line(String),
    /// Ctrl-C: the line was discarded.
    Interrupted,
    /// Ctrl-D, or the terminal is gone.
    End,
    Unreadable(String),
}

/// A request from tab completion for the cluster's keys that have a prefix.
pub(crate) struct KeyCompletionRequest {
    pub prefix: String,
    pub answer: mpsc::Sender<Vec<String>>,
}

/// Returns a source of keys for the editor's thread, and the channel on which it requests them.
pub(crate) fn key_source() -> (KeySource, tokio::sync::mpsc::Receiver<KeyCompletionRequest>) {
    // A capacity of one is enough, because the thread waits for each answer.
    let (ask_keys, keys_wanted) = tokio::sync::mpsc::channel(1);
    let source = move |prefix: &str| {
        let (answer, found) = mpsc::channel();
        // If the channel is full, the request of an earlier Tab is still pending.
        let _ = ask_keys.try_send(KeyCompletionRequest { prefix: prefix.to_owned(), answer });
        found.recv_timeout(KEYS_WAIT).unwrap_or_default()
    };
    (Arc::new(source), keys_wanted)
}

struct Request {
    prompt: String,
    helper: LineHelper,
    answer: oneshot::Sender<PromptInput>,
}

/// A handle for requesting lines from the editor's thread. Dropping it ends the thread.
pub(crate) struct Reader {
    requests: mpsc::Sender<Request>,
    /// The terminal's original settings. The editor cannot restore them itself if the process exits while it
    /// waits for a key press.
    before: Option<Termios>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        if let Some(before) = &self.before {
            // If the terminal is gone there is nothing to restore.
            let _ = tcsetattr(std::io::stdin(), SetArg::TCSADRAIN, before);
        }
    }
}

impl Reader {
    /// Starts the editor's thread. Returns the reader, and the history file if one could be opened.
    pub(crate) fn start() -> Result<(Reader, Option<History>), CommandError> {
        let broken = |e: ReadlineError| CommandError::bug(format!("cannot start the line editor: {e}"));
        let config = config().map_err(broken)?;
        let history = History::open(&config);
        let mut editor = Editor::<LineHelper, FileHistory>::with_config(config).map_err(broken)?;
        if let Some(history) = &history {
            // An unreadable history starts empty.
            let _ = editor.load_history(history.file());
        }
        let (requests, inbox) = mpsc::channel::<Request>();
        std::thread::Builder::new()
            .name("prompt".into())
            .spawn(move || {
                while let Ok(request) = inbox.recv() {
                    editor.set_helper(Some(request.helper));
                    let typed = read(&mut editor, &request.prompt);
                    if request.answer.send(typed).is_err() {
                        return;
                    }
                }
            })
            .map_err(|e| CommandError::bug(format!("cannot start the prompt's thread: {e}")))?;
        Ok((Reader { requests, before: tcgetattr(std::io::stdin()).ok() }, history))
    }

    /// Asks for one line.
    pub(crate) async fn read(&self, prompt: String, helper: LineHelper) -> PromptInput {
        let (answer, typed) = oneshot::channel();
        if self.requests.send(Request { prompt, helper, answer }).is_err() {
            return PromptInput::End;
        }
        typed.await.unwrap_or(PromptInput::End)
    }
}

fn config() -> rustyline::Result<Config> {
    Ok(Config::builder()
        .max_history_size(HISTORY_MAX)?
        .history_ignore_space(true)
        .completion_type(CompletionType::List)
        .completion_prompt_limit(CANDIDATES_MAX)
        .auto_add_history(false)
        .build())
}

fn read(editor: &mut Editor<LineHelper, FileHistory>, prompt: &str) -> PromptInput {
    match editor.readline(prompt) {
        Ok(line) => {
            // A token is a secret, so a line that contains one stays out of the history.
            if !line.trim().is_empty() && !line.contains(dkc_cluster::token::PREFIX) {
                let _ = editor.add_history_entry(&line);
            }
            PromptInput::Line(line)
        }
        Err(ReadlineError::Interrupted) => PromptInput::Interrupted,
        Err(ReadlineError::Eof) => PromptInput::End,
        Err(ReadlineError::Io(e)) if e.kind() == std::io::ErrorKind::InvalidData => {
            PromptInput::Unreadable(e.to_string())
        }
        // The terminal is gone; the error cannot be shown.
        Err(_) => PromptInput::End,
    }
}
