//! Implements `> FILE`, `>> FILE` and `| PROGRAM` after a command. Only the prompt supports them. In a batch,
//! `>` and `|` are ordinary words.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dkc_platform::retry::Retry;

use crate::errors::{CommandError, Exit, codes};
use crate::execution::session::Session;
use crate::line::batch::{self, Statement};
use crate::line::cli::Line;
use crate::line::grammar;
use crate::line::runner::run_words;
use crate::words::behaviour::Effect;

/// The destination of a command's standard output.
pub(crate) enum Output {
    File {
        path: PathBuf,
        appends: bool,
    },
    /// A line for `sh`, which may have pipes and redirections of its own.
    Program(String),
}

impl Output {
    /// Removes a trailing pipe or redirection from the statement's words and returns it.
    pub(crate) fn take(statement: &mut Statement) -> Option<Output> {
        if let Some(at) = batch::pipe_offset(&statement.text) {
            let (command, program) = (&statement.text[..at], statement.text[at + 1..].trim());
            if program.is_empty() {
                let error = CommandError::new(&codes::BAD_LINE, "no program follows the |");
                statement.words = Err(error.next(format!("{} | less", command.trim())));
            } else if !command.trim().is_empty() {
                // No comment precedes a pipe, so the full form is not needed.
                statement.words = batch::split(command, &|_| None);
                return Some(Output::Program(program.to_owned()));
            }
        }
        let words = statement.words.as_mut().ok().filter(|_| batch::has_arrow(&statement.text))?;
        let [_, .., arrow, name] = words.as_slice() else { return None };
        let appends = [">", ">>"].contains(&arrow.as_str()).then(|| arrow == ">>")?;
        let in_home = name.strip_prefix("~/").zip(std::env::home_dir()).map(|(name, home)| home.join(name));
        let path = in_home.unwrap_or_else(|| name.into());
        words.truncate(words.len() - 2);
        Some(Output::File { path, appends })
    }

    /// Runs a line like [`run_words`], with standard output redirected.
    pub(crate) async fn run(&self, session: &mut Session, words: Vec<String>) -> Option<Exit> {
        let reading = grammar::interpret(&words, &session.context()).unwrap_or_default();
        let is_nested = |line: Line| line.command.kind() == Effect::Nested;
        let result = match self {
            _ if reading.commands().any(|(_, line)| line.is_ok_and(is_nested)) => {
                Err(io::Error::other("this command opens a prompt"))
            }
            Output::File { path, appends } => run_into_file(session, words, path, *appends).await,
            Output::Program(program) => run_into_pipe(session, words, program).await,
        };
        result.unwrap_or_else(|cause| {
            let message = match self {
                Output::File { path, .. } => format!("cannot write {}", path.display()),
                Output::Program(program) => format!("cannot pipe to {program}"),
            };
            let error = CommandError::new(&codes::BAD_LINE, message).cause(cause.to_string());
            session.report(&error);
            Some(error.exit)
        })
    }
}

async fn run_into_file(
    session: &mut Session,
    words: Vec<String>,
    path: &Path,
    appends: bool,
) -> io::Result<Option<Exit>> {
    let redirection = session.ui.redirect(path, appends)?;
    let exit = run_words(session, words).await;
    redirection.end(exit == Some(Exit::Done)).map(|()| exit)
}

/// As in a shell without `pipefail`, a program that stops reading is no error.
async fn run_into_pipe(session: &mut Session, words: Vec<String>, program: &str) -> io::Result<Option<Exit>> {
    // The program must get the terminal, so it starts before standard output is redirected.
    let mut child = Command::new("sh").args(["-c", program]).stdin(Stdio::piped()).spawn()?;
    let redirection = session.ui.redirect_to(child.stdin.take().expect("a pipe").into());
    let (ui, interrupt) = (session.ui.clone(), session.interrupt.clone());
    let is_reading = grammar::only_reads(&words, &session.context());
    // A command such as `logs --follow` would otherwise continue without a reader.
    let ends_with_reader = async {
        let retry = Retry::unlimited(std::time::Duration::from_millis(100));
        retry.until(|| is_reading && ui.is_output_closed()).await;
        interrupt.press();
        std::future::pending().await
    };
    let exit = match redirection {
        Ok(redirection) => {
            let exit =
                tokio::select! { exit = run_words(session, words) => exit, exit = ends_with_reader => exit };
            let _ = redirection.end(true);
            Ok(exit)
        }
        Err(error) => Err(error),
    };
    tokio::task::spawn_blocking(move || child.wait()).await??;
    exit
}
