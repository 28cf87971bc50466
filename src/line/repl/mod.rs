//! Implements the interactive prompt. It reads lines on a separate thread, runs them in order, and exits on
//! Ctrl-D or `quit`.
//!
//! *Invariant:* drawing the prompt reads only the local inventory file.
//!
//! *Invariant:* several pasted commands run only after the operator has seen and confirmed them together.

mod expand;
mod helper;
mod history;
mod operations;
mod output;
mod reader;

use std::time::Duration;

use dkc_base::ids::Namespace;
use helper::LineHelper;
use output::Output;
use reader::{KeyCompletionRequest, PromptInput, Reader};

use crate::commands::data;
use crate::errors::{CommandError, Exit, codes};
use crate::execution::session::{DataPrompt, Session};
use crate::line::batch::{Statement, statements};
use crate::line::grammar::{self, Context};
use crate::line::runner::{redact, run_words};
use crate::ui::{Answer, numbers};
use crate::words::complete::Sources;

/// Consecutive unreadable lines after which the terminal counts as broken.
const BAD_LINES_MAX: u32 = 20;

/// Reads and runs lines until the operator leaves. The exit status does not depend on the last command,
/// because each command has already reported its own result.
pub(crate) async fn interact(session: &mut Session) -> Exit {
    let (keys, mut keys_wanted) = reader::key_source();
    let sources = Sources { directory: Some(session.store.dir().to_owned()), keys: Some(keys) };
    let (reader, mut history) = match Reader::start() {
        Ok(reader) => reader,
        Err(error) => {
            session.report(&error);
            return error.exit;
        }
    };
    session.is_at_prompt = true;
    greet(session);
    let mut bad_lines = 0;
    loop {
        session.interrupt.reset();
        if session.interrupt.is_terminated() {
            return Exit::Interrupted;
        }
        let interrupt = session.interrupt.clone();
        let prompt = prompt(session);
        let helper = LineHelper {
            has_color: session.ui.has_color(),
            before: implicit_words(session),
            context: session.context(),
            sources: sources.clone(),
            indent: prompt.chars().count(),
        };
        let mut reading = std::pin::pin!(reader.read(prompt, helper));
        let typed = loop {
            tokio::select! {
                typed = &mut reading => break typed,
                Some(wanted) = keys_wanted.recv() => answer_key_completion(session, wanted).await,
                // Ctrl-C at the prompt only clears the line. SIGTERM counts as two presses and ends the
                // prompt.
                () = interrupt.pressed(2) => return Exit::Interrupted,
            }
        };
        match typed {
            PromptInput::Line(text) => {
                bad_lines = 0;
                if let (Some(history), Some(line)) = (&mut history, text_for_history(session, &text)) {
                    history.keep(&line);
                }
                if run_text(session, &text).await.is_break() {
                    return Exit::Done;
                }
            }
            PromptInput::Interrupted => bad_lines = 0,
            PromptInput::Unreadable(cause) if bad_lines < BAD_LINES_MAX => {
                bad_lines += 1;
                let error = CommandError::new(&codes::BAD_LINE, "cannot read the line").cause(cause);
                session.report(&error.now("the line was not executed"));
            }
            PromptInput::Unreadable(cause) => {
                session.report(&CommandError::new(&codes::BAD_LINE, "cannot read the terminal").cause(cause));
                return Exit::Failed;
            }
            PromptInput::End => return Exit::Done,
        }
    }
}

/// Maximum number of keys that tab completion offers.
const KEYS_MAX: usize = 200;
/// Timeout for fetching keys. It is shorter than the editor's `KEYS_WAIT`, so the editor still waits when the
/// result arrives.
const KEYS_TIMEOUT: Duration = Duration::from_millis(1900);

/// Greets a new user, and reports an unreadable inventory before the first prompt.
fn greet(session: &Session) {
    match session.inventory() {
        Ok(inventory) if inventory.generation == dkc_inventory::generation::Generation::NONE => {
            session.ui.say(
                "The inventory is empty. `launch NAME HOST…` makes a cluster, and `playground` a test cluster.\n\
                 `help` lists the commands, Ctrl-D leaves.",
            )
        }
        Ok(_) => {}
        Err(error) => session.report(&error),
    }
}

/// Returns the prompt text.
///
/// | prompt | meaning |
/// |---|---|
/// | `(dkc)` | the default |
/// | `(dkc:c0)` | cluster `c0` is in use |
/// | `(dkc app)`, `(dkc:c0 app)` | commands on keys use the namespace `app` |
/// | `(dkc*)` | the inventory has changes that are not deployed yet |
/// | `(dkc play)` | inside a playground |
/// | `(dkc data c0)`, `(dkc data c0/namespace)` | inside a data prompt |
/// | `(dkc TX)` | a Redis transaction is open |
pub(crate) fn prompt(session: &Session) -> String {
    let transaction = if session.console.is_in_transaction { " TX" } else { "" };
    if let Some(DataPrompt { cluster, namespace }) = &session.data_prompt {
        let namespace =
            if namespace == &Namespace::default() { String::new() } else { format!("/{namespace}") };
        return format!("(dkc data {cluster}{namespace}{transaction}) ");
    }
    let play = if session.is_playground { " play" } else { "" };
    let cluster = session.current_cluster.as_ref().map(|name| format!(":{name}")).unwrap_or_default();
    let inventory = session.inventory().unwrap_or_default();
    let mark = if inventory.is_dirty() && !session.is_playground { "*" } else { "" };
    let default_namespace =
        session.cluster_name(None).ok().map(|name| session.default_namespace(&inventory, &name));
    let namespace =
        default_namespace.or(session.current_namespace.clone()).filter(|item| *item != Namespace::default());
    let namespace = namespace.map(|namespace| format!(" {namespace}")).unwrap_or_default();
    format!("(dkc{play}{cluster}{mark}{namespace}{transaction}) ")
}

/// Returns the implicit first words of every line: `data` in a data prompt, otherwise none.
fn implicit_words(session: &Session) -> Vec<String> {
    if session.data_prompt.is_some() { vec!["data".into()] } else { Vec::new() }
}

/// Answers tab completion's request for keys.
async fn answer_key_completion(session: &Session, wanted: KeyCompletionRequest) {
    let mut found = data::keys_with_prefix(session, &wanted.prefix, KEYS_MAX, KEYS_TIMEOUT).await;
    // A key such as `--yes` would become an option of the line.
    found.retain(|key| !key.starts_with('-') || wanted.prefix.starts_with('-'));
    // The editor may have timed out already.
    let _ = wanted.answer.send(found);
}

/// Turns a line of a data prompt into a full command by adding `data` and the prompt's cluster and namespace.
/// Other lines are returned unchanged.
fn complete_line(session: &Session, mut words: Vec<String>) -> Vec<String> {
    let Some(DataPrompt { cluster, namespace }) = &session.data_prompt else { return words };
    match words.first().map(String::as_str) {
        None | Some("quit" | "exit") => words,
        Some("help") => {
            words.insert(1, "data".into());
            words
        }
        Some(_) => {
            let before = ["data".into(), format!("-n{cluster}"), format!("--namespace={namespace}")];
            before.into_iter().chain(words).collect()
        }
    }
}

/// Expands the abbreviations in a line. In a data prompt a leading `data` is ignored, because examples and
/// suggestions begin with it.
fn expand_line(
    session: &Session,
    context: &Context,
    mut words: Vec<String>,
) -> Result<expand::ExpandedLine, CommandError> {
    let before = implicit_words(session);
    operations::drop_prefix(&mut words, &before);
    let is_own = matches!(words.first().map(String::as_str), None | Some("quit" | "exit" | "help"));
    let expand = |words: Vec<String>| {
        let explained = |error| grammar::advice::complete_advice(error, &words, context);
        expand::expand(words.clone(), context).map_err(explained)
    };
    if before.is_empty() || is_own {
        return expand(words);
    }
    let count = before.len();
    let mut expanded = expand(before.into_iter().chain(words).collect())?;
    expanded.words.drain(..count);
    if let Some(word) = expanded.words.first().filter(|word| !operations::may_begin_line(word)) {
        return Err(CommandError::new(&codes::UNKNOWN_COMMAND, format!("data has no operation '{word}'"))
            .next(operations::advice(word)));
    }
    Ok(expanded)
}

fn full_form(session: &Session, context: &Context, words: &[String]) -> Option<Vec<String>> {
    let expanded = expand_line(session, context, words.to_vec()).ok()?;
    grammar::read(&complete_line(session, expanded.words), context).ok()?.pop()
}

/// Runs the commands that were typed or pasted, until one fails. Returns `Break` for `quit`.
async fn run_text(session: &mut Session, text: &str) -> std::ops::ControlFlow<()> {
    use std::ops::ControlFlow::{Break, Continue};
    session.ui.allow_questions();
    let context = session.context();
    let found = statements(text, true, &|words| full_form(session, &context, words));
    let is_paste = found.windows(2).any(|pair| pair[0].line != pair[1].line);
    if is_paste && !confirm_commands(session, &context, &found) {
        return Continue(());
    }
    let is_alone = found.len() == 1;
    let commands = match expand_and_check(session, &context, found) {
        Ok(commands) => commands,
        Err(error) => {
            session.report(&error);
            return Continue(());
        }
    };
    for (expanded, file) in commands {
        if session.data_prompt.is_some() && expanded.words == ["help"] {
            session.ui.data(&operations::all());
            continue;
        }
        if expanded.is_changed || !is_alone {
            // An earlier command may have changed the inventory.
            let line = line_for_display(session, &session.context(), &expanded.words);
            session.ui.say(&format!("{}{line}", prompt(session)));
        }
        let words = complete_line(session, expanded.words);
        let exit = match file {
            Some(file) => Box::pin(file.run(session, words)).await,
            None => Box::pin(run_words(session, words)).await,
        };
        match exit {
            None => return Break(()),
            Some(Exit::Done) => {}
            // Later commands of a paste may depend on this one.
            Some(_) => return Continue(()),
        }
    }
    Continue(())
}

/// Expands the statements and checks their syntax before any of them runs or creates an output file. For
/// example, `data set k a;b` stores nothing, because `b` is not a command.
fn expand_and_check(
    session: &Session,
    context: &Context,
    found: Vec<Statement>,
) -> Result<Vec<(expand::ExpandedLine, Option<Output>)>, CommandError> {
    let mut commands = Vec::new();
    for mut statement in found {
        let file = Output::take(&mut statement);
        commands.push((expand_line(session, context, statement.words?)?, file));
    }
    if matches!(commands[..], [(_, None)]) {
        return Ok(commands);
    }
    let lines: Vec<_> = commands.iter().map(|(line, _)| complete_line(session, line.words.clone())).collect();
    match crate::line::runner::first_invalid(lines.iter().map(Vec::as_slice), context) {
        Some((_, error)) => Err(error.now("no command was run")),
        None => Ok(commands),
    }
}

/// Returns the form of a typed text to store in the history file. Returns `None` if a command cannot be read,
/// because its secrets cannot be identified.
fn text_for_history(session: &Session, text: &str) -> Option<String> {
    let context = session.context();
    let found = statements(text, true, &|words| full_form(session, &context, words));
    let mut commands = Vec::new();
    for (expand::ExpandedLine { words, .. }, _) in expand_and_check(session, &context, found).ok()? {
        let shown = line_for_display(session, &context, &words);
        let full = grammar::read(&complete_line(session, words), &context).ok()?;
        commands.push((full, shown));
    }
    history::text_to_store(text, &commands)
}

/// Returns a line for display, with secrets redacted and without the data prompt's implicit words.
fn line_for_display(session: &Session, context: &Context, words: &[String]) -> String {
    let (before, mut words) = (implicit_words(session), words.to_vec());
    operations::drop_prefix(&mut words, &before);
    let full_line: Vec<String> = before.iter().cloned().chain(words).collect();
    // Only the full form shows which words are secrets.
    let mut full = grammar::read(&full_line, context).into_iter().flatten();
    let secret = full.find(|item| redact::needs_redaction(item) == Some(true));
    let line = secret.map_or_else(|| grammar::join_words(&full_line), |full| redact::line(&full));
    before
        .iter()
        .fold(line.as_str(), |line, word| line.strip_prefix(word).unwrap_or(line).trim_start())
        .to_owned()
}

fn confirm_commands(session: &Session, context: &Context, found: &[Statement]) -> bool {
    session.ui.say(&format!("{}:", numbers::count(found.len(), "command")));
    for statement in found {
        let line = match &statement.words {
            Ok(words) => line_for_display(session, context, words),
            Err(error) => error.what.clone(),
        };
        session.ui.say(&format!("  {line}"));
    }
    session.ui.ask_yes("Run them, stopping at the first failure?") == Answer::Yes
}
