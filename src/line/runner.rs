//! Runs one command line. It reads the line (see `grammar`), applies the line's flags, dispatches the
//! command, handles Ctrl-C and writes the audit log.
//!
//! *Invariant:* a command's error is printed exactly once, by this module.
//!
//! *Invariant:* a command that can change something is recorded in the audit log, even if it was refused. Dry
//! runs are not recorded.
//!
//! *Invariant:* a command that does not support `--dry-run` never starts when that flag is set.

pub(crate) mod redact;

use std::collections::BTreeSet;
use std::time::Duration;

use dkc_inventory::generation::Generation;
use parking_lot::Mutex;

use crate::errors::{CommandError, Exit, changes, codes};
use crate::execution::session::Session;
use crate::interrupt::Interrupt;
use crate::line::cli::Verb;
use crate::line::grammar::{self, Context};
use crate::ui::{Format, Ui};
use crate::words::applications;
use crate::words::arguments::Mentions;
use crate::words::behaviour::Effect;

/// After the second Ctrl-C a command has this long to report the state before it is abandoned.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs one line and returns its exit status, or `None` for `quit`. An interactive session shows the full
/// form of a line that was typed in another.
pub(crate) async fn run_words(session: &mut Session, words: Vec<String>) -> Option<Exit> {
    let reading = match grammar::interpret(&words, &session.context()) {
        Ok(reading) => reading,
        Err(error) => {
            session
                .ui
                .print_error(&error, crate::line::cli::asked_output(&words).or(session.defaults.output));
            return Some(error.exit);
        }
    };
    print_remarks(&session.ui, &reading);
    for (full, parsed) in reading.commands() {
        let line = match parsed {
            Ok(line) => line,
            Err(error) => return Some(print_parser_result(&session.ui, error, session.defaults.output)),
        };
        if matches!(line.command, Verb::Quit(_)) {
            return None;
        }
        let kept = redact::line(full);
        // Commands on keys are typed too often for that.
        if session.is_interactive && *full != words && !matches!(line.command, Verb::Data(_)) {
            session.ui.say(&format!("= {kept}"));
        }
        session.settings = session.defaults.overlaid(&line.settings);
        let exit = run_command(session, (line.command, line.mentions), kept).await;
        session.settings = session.defaults.clone();
        if exit != Exit::Done {
            return Some(exit);
        }
    }
    Some(Exit::Done)
}

/// Prints what the operator should know about the way in which a line was read.
pub(crate) fn print_remarks(ui: &Ui, reading: &grammar::Reading) {
    reading.warnings.iter().for_each(|warning| ui.warn(warning));
    reading.notes.iter().for_each(|note| ui.say(&format!("note: {note}")));
}

/// Returns the index and the error of the first line that is invalid for every possible inventory. Lines
/// after `quit` are not checked, because they never run.
pub(crate) fn first_invalid<'w>(
    lines: impl Iterator<Item = &'w [String]>,
    context: &Context,
) -> Option<(usize, CommandError)> {
    let lines = lines.take_while(|words| !matches!(words, [word] if word == "quit" || word == "exit"));
    lines.enumerate().find_map(|(index, words)| Some((index, grammar::syntax_error(words, context)?)))
}

/// Runs one command, prints its error and records it in the audit log. `line` must already be redacted.
pub(crate) async fn run_command(session: &mut Session, command: (Verb, Mentions), line: String) -> Exit {
    changes::track_changes(run_and_report(session, command, line)).await
}

async fn run_and_report(session: &mut Session, (command, mentions): (Verb, Mentions), line: String) -> Exit {
    session.interrupt.reset();
    session.line = line.clone();
    session.ui.allow_questions();
    session.ui.set_paging(session.is_interactive && command.is_paged());
    let kind = command.kind();
    let is_recorded = kind != Effect::Read && !session.settings.dry_run;
    let before = if is_recorded { inventory_generation(session) } else { Generation::NONE };
    session.ui.take_change();
    warn_of_missed_application(session, &mentions);
    let result = if session.settings.dry_run && !command.has_dry_run() {
        Err(no_dry_run(session))
    } else {
        // A command's future is large, and the box keeps its copies off the stack.
        Box::pin(run_interruptible(session, kind, command)).await
    };
    session.ui.set_paging(false);
    crate::execution::operation::complete_inventory(session, result.is_ok());
    let result = result.and(session.ui.take_output_error().map_or(Ok(()), |error| {
        Err(CommandError::new(&codes::FILE_UNWRITABLE, "cannot write the output").cause(error.to_string()))
    }));
    if session.interrupt.is_requested() {
        session.ui.dismiss_questions();
    }
    if let Err(error) = &result {
        session.report(&grammar::advice::complete_advice_for_line(error.clone(), &line, &session.context()));
    }
    if is_recorded {
        append_audit_entry(session, &line, &result, before);
    }
    let exit = result.map_or_else(|error| error.exit, |()| Exit::Done);
    if matches!(kind, Effect::Local | Effect::Remote) && matches!(exit, Exit::Done | Exit::Pending) {
        report_change(session);
    }
    exit
}

/// Points out a namespace that only looks like that of an application, such as `shop` for `{shop}`. A batch
/// may have thousands of lines, so each namespace gets one warning.
fn warn_of_missed_application(session: &Session, mentions: &Mentions) {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    for word in &mentions.namespaces {
        let is_new = WARNED.lock().insert(word.clone());
        let (true, Ok(namespace)) =
            (is_new || session.is_interactive && session.data_prompt.is_none(), word.parse())
        else {
            continue;
        };
        let named = mentions.cluster.as_ref().and_then(|name| name.parse().ok());
        let Ok(cluster) = session.cluster_name(named.as_ref()) else { continue };
        if let Some((name, own)) = applications::missed_by(&session.context().inventory, &cluster, &namespace)
        {
            session.ui.warn(&format!(
                "{word} is another namespace than {own}, where the application {name} has its keys; to reach \
                 those: use app {name}"
            ));
        }
    }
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

fn no_dry_run(session: &Session) -> CommandError {
    let is_setting = session.defaults.dry_run && !session.ui.is_dry_run_only();
    CommandError::unchanged(&codes::NO_DRY_RUN, "this command has no dry run: it would act at once")
        .next(if is_setting { "set dry-run off" } else { "omit --dry-run" })
}

/// Runs the command until it finishes or Ctrl-C ends it. A read-only command ends at the first press. Any
/// other command ends shortly after the second.
async fn run_interruptible(session: &mut Session, kind: Effect, command: Verb) -> Result<(), CommandError> {
    // A nested command handles Ctrl-C itself.
    if kind == Effect::Nested {
        return command.run(session).await;
    }
    let interrupt = session.interrupt.clone();
    let presses = if kind == Effect::Read { 1 } else { 2 };
    // A local change writes its file without yielding, so this future cannot cancel it in the middle.
    let abandon = async {
        interrupt.pressed(presses).await;
        if kind != Effect::Read {
            tokio::time::sleep(FINAL_REPORT_TIMEOUT).await;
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
        result = command.run(session) => result,
        () = abandon => Err(interrupted_error(kind)),
        () = notice => Ok(()),
    }
}

fn interrupted_error(kind: Effect) -> CommandError {
    let error = CommandError::new(&codes::INTERRUPTED, "interrupted");
    match kind {
        Effect::Read => error.now_unchanged(),
        Effect::Local | Effect::Nested => error,
        Effect::Remote => error
            .now("steps that were running on hosts may still complete there")
            .next("status, then resume     (or run the command again)"),
    }
}

fn inventory_generation(session: &Session) -> Generation {
    session.inventory().map(|inventory| inventory.generation).unwrap_or_default()
}

fn append_audit_entry(session: &Session, line: &str, result: &Result<(), CommandError>, before: Generation) {
    // There was no inventory before and none was created, so there is nothing to audit.
    if !session.store.dir().is_dir() {
        return;
    }
    session.record(line, result, (before, inventory_generation(session)));
}

/// Prints a result of the parser: help and version on standard output, anything else as a usage error.
pub(crate) fn print_parser_result(ui: &Ui, error: clap::Error, output: Option<Format>) -> Exit {
    if !error.use_stderr() {
        ui.data(&error.render().to_string());
        return Exit::Done;
    }
    let error = grammar::usage_error(&error);
    ui.print_error(&error, output);
    error.exit
}

/// Installs handlers that report Ctrl-C and SIGTERM to `interrupt` instead of ending the process.
pub(crate) fn listen_to_signals(interrupt: Interrupt) {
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
