//! Implements `> FILE` and `>> FILE` after a command. Only the prompt supports redirection. In a batch, `>`
//! is an ordinary word.

use std::path::PathBuf;

use crate::batch::Statement;
use crate::dispatch::Effect;
use crate::error::{CommandError, Exit, codes};
use crate::runner::run_words;
use crate::session::Session;

pub struct OutputFile {
    path: PathBuf,
    appends: bool,
}

impl OutputFile {
    /// Removes a trailing redirection from the statement's words and returns it.
    pub fn take(statement: &mut Statement) -> Option<OutputFile> {
        let words = statement.words.as_mut().ok().filter(|_| statement.has_arrow)?;
        let [_, .., arrow, name] = words.as_slice() else { return None };
        let appends = [">", ">>"].contains(&arrow.as_str()).then(|| arrow == ">>")?;
        let in_home = name.strip_prefix("~/").zip(std::env::home_dir()).map(|(name, home)| home.join(name));
        let path = in_home.unwrap_or_else(|| name.into());
        words.truncate(words.len() - 2);
        Some(OutputFile { path, appends })
    }

    /// Runs a line like [`run_words`], with standard output redirected to this file.
    pub async fn run(&self, session: &mut Session, words: Vec<String>) -> Option<Exit> {
        self.write(session, words).await.unwrap_or_else(|cause| {
            let what = format!("cannot write {}", self.path.display());
            let error = CommandError::new(&codes::BAD_LINE, what).cause(cause.to_string());
            session.report(&error);
            Some(error.exit)
        })
    }

    async fn write(&self, session: &mut Session, words: Vec<String>) -> std::io::Result<Option<Exit>> {
        if crate::cli::parse_line(&words).is_ok_and(|line| line.command.kind() == Effect::Nested) {
            return Err(std::io::Error::other("this command opens a prompt"));
        }
        let redirection = session.ui.redirect(&self.path, self.appends)?;
        let exit = run_words(session, words).await;
        redirection.end(exit == Some(Exit::Done)).map(|()| exit)
    }
}
