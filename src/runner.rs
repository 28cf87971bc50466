//! Runs one command line. It parses the line, applies the line's flags, dispatches the command, handles
//! Ctrl-C and writes the audit log.
//!
//! *Invariant:* a command's error is printed exactly once, by this module.
//!
//! *Invariant:* a command that can change something is recorded in the audit log, even if it was refused. Dry
//! runs are not recorded.
//!
//! *Invariant:* a command that does not support `--dry-run` never starts when that flag is set.

pub mod redact;

use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use dkc_inventory::generation::Generation;

use crate::cli::Command;
use crate::dispatch::{Effect, dispatch};
use crate::error::{CommandError, Exit, changes, codes};
use crate::interrupt::Interrupt;
use crate::session::Session;
use crate::shorthand::Names;
use crate::ui::{Format, Ui};

/// After the second Ctrl-C a command has this long to report the state before it is abandoned.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// Runs one line and returns its exit status, or `None` for `quit`.
pub async fn run_words(session: &mut Session, mut words: Vec<String>) -> Option<Exit> {
    let mut parsed = crate::cli::parse_line(&words);
    if parsed.is_err()
        && let Some(meant) = meant(session, &words)
    {
        words = meant;
        parsed = crate::cli::parse_line(&words);
    }
    let line = match parsed {
        Ok(line) => line,
        Err(error) => {
            let output = crate::cli::asked_output(&words).or(session.defaults.output);
            return Some(report_parse(&session.ui, error, &words, output));
        }
    };
    if matches!(line.command, Command::Quit(_)) {
        return None;
    }
    session.settings = session.defaults.overlaid(&line.settings);
    let kept = redact::line(&words);
    let exit = run_command(session, line.command, kept).await;
    session.settings = session.defaults.clone();
    Some(exit)
}

/// Returns the index and the error of the first line that is invalid for every possible inventory. Lines
/// after `quit` are not checked, because they never run.
pub fn first_invalid<'w>(lines: impl Iterator<Item = &'w [String]>) -> Option<(usize, CommandError)> {
    let mut grammar = crate::cli::line();
    for (index, words) in lines.enumerate() {
        match grammar.try_get_matches_from_mut(words) {
            Ok(matches) if matches.subcommand_name() == Some("quit") => break,
            Err(error) if error.use_stderr() && !crate::shorthand::may_mean_something(words) => {
                return Some((index, usage_error(&error, words)));
            }
            _ => {}
        }
    }
    None
}

/// Tries to rewrite a line that does not parse as shorthand. An interactive session shows the rewritten line.
fn meant(session: &Session, words: &[String]) -> Option<Vec<String>> {
    let names = session.inventory().map(|inventory| Names::of(&inventory)).unwrap_or_default();
    let meant = crate::shorthand::meant(words, &names)?;
    if session.is_interactive {
        session.ui.say(&format!("= {}", redact::line(&meant)));
    }
    Some(meant)
}

/// Runs one command, prints its error and records it in the audit log. `line` must already be redacted.
pub async fn run_command(session: &mut Session, command: Command, line: String) -> Exit {
    changes::tracked(run_and_report(session, command, line)).await
}

async fn run_and_report(session: &mut Session, command: Command, line: String) -> Exit {
    session.interrupt.reset();
    session.line = line.clone();
    session.ui.allow_questions();
    session.ui.set_paging(session.is_interactive && command.is_paged());
    let kind = command.kind();
    let is_recorded = kind != Effect::Read && !session.settings.dry_run;
    let before = if is_recorded { generation(session) } else { Generation::NONE };
    session.ui.take_change();
    let result = if session.settings.dry_run && !command.has_dry_run() {
        Err(no_dry_run())
    } else {
        interruptible(session, kind, command).await
    };
    session.ui.set_paging(false);
    if session.interrupt.is_requested() {
        session.ui.dismiss_questions();
    }
    if let Err(error) = &result {
        session.report(error);
    }
    if is_recorded {
        record(session, &line, &result, before);
    }
    let exit = result.map_or_else(|error| error.exit, |()| Exit::Done);
    if matches!(kind, Effect::Local | Effect::Remote) && matches!(exit, Exit::Done | Exit::Pending) {
        report_change(session);
    }
    exit
}

/// Tells a script that asked for JSON whether the command changed anything. Like an error, this is the last
/// line of standard error, because standard output belongs to the command's own data.
fn report_change(session: &Session) {
    // A command that cannot tell, such as `exec`, counts as a change.
    let is_change = session.ui.take_change().unwrap_or(true);
    if matches!(session.settings.output, Some(Format::Json | Format::Jsonl)) && !session.ui.is_remote() {
        let dry_run = session.settings.dry_run;
        let result = serde_json::json!({ "changed": is_change && !dry_run, "pending": is_change && dry_run });
        session.ui.say(&result.to_string());
    }
}

fn no_dry_run() -> CommandError {
    CommandError::new(&codes::NO_DRY_RUN, "this command has no dry run: it would act at once")
        .now("nothing changed")
        .next("omit --dry-run")
}

/// Runs the command until it finishes or Ctrl-C ends it. A read-only command ends at the first press. Any
/// other command ends shortly after the second.
async fn interruptible(session: &mut Session, kind: Effect, command: Command) -> Result<(), CommandError> {
    // A nested command handles Ctrl-C itself.
    if kind == Effect::Nested {
        return dispatch(session, command).await;
    }
    let interrupt = session.interrupt.clone();
    let presses = if kind == Effect::Read { 1 } else { 2 };
    // A local change writes its file without yielding, so this future cannot cancel it in the middle.
    let give_up = async {
        interrupt.pressed(presses).await;
        if kind != Effect::Read {
            tokio::time::sleep(LAST_WORDS).await;
        }
    };
    let ui = session.ui.clone();
    let notice = async {
        if kind == Effect::Remote {
            interrupt.pressed(1).await;
            ui.say("Ctrl-C: stopping at the next safe point; press again to stop waiting");
        }
        std::future::pending::<()>().await
    };
    tokio::select! {
        biased;
        result = dispatch(session, command) => result,
        () = give_up => Err(interrupted(kind)),
        () = notice => Ok(()),
    }
}

fn interrupted(kind: Effect) -> CommandError {
    let error = CommandError::new(&codes::INTERRUPTED, "interrupted");
    match kind {
        Effect::Read => error.now("nothing changed"),
        Effect::Local | Effect::Nested => error,
        Effect::Remote => error
            .now("steps that were running on hosts may still complete there")
            .next("status, then resume     (or run the command again)"),
    }
}

fn generation(session: &Session) -> Generation {
    session.inventory().map(|inventory| inventory.generation).unwrap_or_default()
}

fn record(session: &Session, line: &str, result: &Result<(), CommandError>, before: Generation) {
    // There was no inventory before and none was created, so there is nothing to audit.
    if !session.store.dir().is_dir() {
        return;
    }
    session.record(line, result, (before, generation(session)));
}

/// Prints a clap result: help and version on standard output, anything else as a usage error.
pub fn report_parse(ui: &Ui, error: clap::Error, words: &[String], output: Option<Format>) -> Exit {
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        ui.data(&error.render().to_string());
        return Exit::Done;
    }
    let error = usage_error(&error, words);
    ui.error(&error, output);
    error.exit
}

/// Converts a clap error to the common error format, with a suggestion.
fn usage_error(error: &clap::Error, words: &[String]) -> CommandError {
    let instead = crate::legacy_words::advice_for(words, crate::complete::inventory());
    if error.kind() == ErrorKind::InvalidSubcommand
        && let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
    {
        return match instead {
            Some(instead) => {
                let what = format!("'{word}' is no command here");
                CommandError::new(&codes::UNKNOWN_COMMAND, what).next(instead)
            }
            None => unknown_word(word, words),
        };
    }
    let text = error.render().to_string();
    let mut paragraphs = text.trim().split("\n\n");
    let first = paragraphs.next().unwrap_or_default().trim_start_matches("error: ");
    let what = match error.kind() {
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            "an argument is missing".into()
        }
        _ => in_plain_words(&first.lines().map(str::trim).collect::<Vec<_>>().join(" ")),
    };
    let mut answer = CommandError::new(&codes::USAGE, what);
    if let (ErrorKind::UnknownArgument, Some(ContextValue::String(flag))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
        && let Some(format) =
            flag.strip_prefix("--").filter(|word| <Format as clap::ValueEnum>::from_str(word, false).is_ok())
    {
        return answer.next(format!("-o {format}"));
    }
    for paragraph in paragraphs {
        if let Some(tip) = paragraph.trim().strip_prefix("tip: ") {
            answer = answer.cause(tip.trim());
        }
    }
    answer.next(instead.unwrap_or_else(|| usage_of(words)))
}

/// Replaces the standard library's messages about invalid integers with plainer ones.
fn in_plain_words(text: &str) -> String {
    text.replace("invalid digit found in string", "expected a whole number")
        .replace("cannot parse integer from empty string", "expected a whole number")
        .replace("number too large to fit in target type", "the number is too large")
}

/// Returns the innermost subcommand that these words name, and the names on the path to it. Options and their
/// values are skipped.
fn named(words: &[String]) -> (clap::Command, Vec<String>) {
    let mut page = crate::cli::line();
    page.build();
    let mut topic = Vec::new();
    for word in words {
        if let Some(next) = page.find_subcommand(word).cloned() {
            topic.push(next.get_name().to_owned());
            page = next;
        }
    }
    (page, topic)
}

/// Returns the usage line of the command that these words name, followed by its help topic.
fn usage_of(words: &[String]) -> String {
    let (mut page, topic) = named(words);
    if topic.is_empty() {
        return "help".into();
    }
    let nouns: Vec<&str> =
        page.get_subcommands().filter(|s| !s.is_hide_set()).map(|s| s.get_name()).collect();
    let help = format!("(help {})", topic.join(" "));
    if !nouns.is_empty() {
        return format!("{} {}     {help}", topic.join(" "), nouns.join("|"));
    }
    let usage = page.render_usage().to_string();
    let tail = usage.split_once(page.get_name()).map(|(_, tail)| tail.trim().to_owned()).unwrap_or_default();
    format!("{} {tail}     {help}", topic.join(" "))
}

/// Builds the error for an unknown verb or noun, and suggests similar ones.
fn unknown_word(word: &str, words: &[String]) -> CommandError {
    let before = words.iter().position(|typed| typed == word).unwrap_or(0);
    let (page, topic) = named(&words[..before]);
    let topic = topic.join(" ");
    let near: Vec<String> = crate::complete::nearest_after(&page, &word.to_lowercase())
        .iter()
        .map(|name| format!("{topic} {name}").trim().to_owned())
        .collect();
    let help = format!("help {topic}").trim().to_owned();
    let answer = CommandError::new(&codes::UNKNOWN_COMMAND, format!("unknown command '{word}'"));
    if near.is_empty() {
        answer.next(usage_of(&words[..before]))
    } else {
        answer.next(format!("{}     ({help} lists all)", near.join(", ")))
    }
}

/// Installs handlers that report Ctrl-C and SIGTERM to `interrupt` instead of ending the process.
pub fn listen_to_signals(interrupt: Interrupt) {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut ctrl_c), Ok(mut terminate)) =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return;
    };
    tokio::spawn(async move {
        loop {
            tokio::select! {
                Some(()) = ctrl_c.recv() => interrupt.press(),
                Some(()) = terminate.recv() => interrupt.terminate(),
                else => return,
            }
        }
    });
}
