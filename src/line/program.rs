//! Decides from the arguments whether the program is the daemon, a helper or the shell, and runs it.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;

use super::cli::{self, CommandLine, Verb};
use super::grammar::{self, Words};
use super::{batch, environment, repl, runner, shell_completion};
use crate::commands;
use crate::commands::backup::node::access::NodeAccess;
use crate::commands::backup::node::{self as backup_node};
use crate::errors::{CommandError, Exit};
use crate::execution::session::Session;
use crate::hosts::fleet;
use crate::interrupt::Interrupt;
use crate::local::store::Store;
use crate::ui::Ui;
use crate::words::complete;

/// Runs the program and returns its exit status.
///
/// The shell runs one command, a batch or the interactive prompt. The same executable is the daemon when it
/// is invoked as `dkcd` or as `dkc daemon`. It also runs as a helper for ssh and for the tab completion of
/// the OS shell.
pub fn main() -> ExitCode {
    environment::trim_variables();
    dkc_platform::names::keep_to_files();
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if let Some(status) = fleet::askpass::run_if_helper(&arguments) {
        return status;
    }
    if let Some(status) = super::stand_ins::run_if_named(&arguments) {
        return status;
    }
    if let Some(rest) = daemon_arguments(&arguments) {
        return match dkc_load::subprocess::asked(&rest) {
            Some(load) => dkc_load::subprocess::main(load),
            None if rest == [fleet::connection_test::WORD] => fleet::connection_test::main(),
            None if rest == [dkc_cluster::backup_node::SERVICE_ARGUMENT] => backup_node::service::main(),
            None if rest.len() > 1 && rest[0] == dkc_cluster::backup_node::SERVICE_ARGUMENT => {
                backup_node::service::audit::main(&rest[1])
            }
            None => dkcd::main_from(rest),
        };
    }
    if shell_completion::answer() {
        return ExitCode::SUCCESS;
    }
    run(arguments)
}

/// Returns the daemon's arguments if the program was invoked as `dkcd` or as `dkc daemon`.
fn daemon_arguments(arguments: &[OsString]) -> Option<Vec<OsString>> {
    let program = arguments.first().and_then(|a| Path::new(a).file_name()).unwrap_or_default();
    if program == "dkcd" {
        return Some(arguments[1..].to_vec());
    }
    (arguments.get(1)?.to_str()? == "daemon").then(|| arguments[2..].to_vec())
}

/// Parses the arguments, runs the shell and returns its exit status.
fn run(arguments: Vec<OsString>) -> ExitCode {
    let interrupt = Interrupt::default();
    let no_color = arguments.iter().any(|argument| argument == "--no-color");
    let ui = Ui::new(interrupt.clone(), no_color);
    let mut parser = cli::program_without_help();
    let arguments = cli::own_options_first(&parser, arguments);
    let mut args: Vec<String> =
        arguments[1..].iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let output = cli::asked_output(&args);
    let access = match NodeAccess::from_environment() {
        Ok(access) => access,
        Err(error) => {
            ui.print_error(&error, output);
            return error.exit.number().into();
        }
    };
    let mut later = Vec::new();
    let mut parsed = cli::parse_program(&mut parser, arguments.clone());
    if parsed.is_err() {
        // The error may be a help page.
        parsed = cli::parse_program(&mut cli::program(), arguments.clone());
    }
    ui.set_strict(cli::asks_for_strict(&args) || cli::is_strict_by_variable());
    let is_final = !ui.is_strict() && grammar::is_final(&mut parser, &arguments);
    let rewritten =
        if is_final { Ok(None) } else { rewrite_to_full_form(&args, &parsed, &ui, access.as_ref()) };
    match rewritten {
        Ok(None) => {}
        Ok(Some((first, others))) => {
            (args, later) = (first, others);
            parsed = cli::parse_program(&mut cli::program(), program_arguments(&args));
        }
        Err(error) => {
            ui.print_error(&error, output);
            return error.exit.number().into();
        }
    }
    let program = match parsed {
        Ok(program) => program,
        Err(error) => return runner::print_parser_result(&ui, error, output).number().into(),
    };
    let line = runner::redact::redact_words(args, &mut parser);
    drop(parser);
    // These need no inventory, and a container may have no place for one.
    let dry_run = program.settings.dry_run;
    match program.command {
        Some(Verb::Serve(args)) if !dry_run => return dkcd::container::serve(args),
        Some(Verb::Sidecar(args)) if !dry_run => {
            return dkcd::container::sidecar(args);
        }
        _ => {}
    }
    let exit = start(program, (line, later), ui.clone(), interrupt, access).unwrap_or_else(|error| {
        ui.print_error(&error, output);
        error.exit
    });
    exit.number().into()
}

fn program_arguments(args: &[String]) -> Vec<OsString> {
    std::iter::once("dkc").chain(args.iter().map(String::as_str)).map(OsString::from).collect()
}

/// Rewrites the program's command into its full form. Returns the program's new arguments and any further
/// commands, or `None` if the arguments stay as they are.
fn rewrite_to_full_form(
    arguments: &[String],
    parsed: &Result<CommandLine, clap::Error>,
    ui: &Ui,
    access: Option<&NodeAccess>,
) -> Result<Option<(Words, Vec<Words>)>, CommandError> {
    let (own, line) = grammar::program_options(arguments);
    let is_settled = match parsed {
        // Their variables may be the cause of an error, which only the program's parser can report.
        _ if line.iter().take(1).any(|verb| verb == "serve" || verb == "sidecar") => true,
        Ok(options) => options.command.is_none() || options.file.is_some() || options.commands.is_some(),
        Err(error) => error.kind() == clap::error::ErrorKind::DisplayVersion || grammar::has_no_verb(&line),
    };
    if is_settled {
        return Ok(None);
    }
    let asked = cli::asked_inventory(arguments).map(Into::into);
    let directory = asked.or_else(|| Some(access?.store.dir().to_owned()));
    let inventory = complete::Sources { directory, keys: None }.inventory();
    let context = grammar::Context {
        inventory,
        is_terminal: ui.screen().is_some(),
        is_script: !ui.is_terminal(),
        is_strict: ui.is_strict(),
        ..Default::default()
    };
    let reading = grammar::interpret(&line, &context)?;
    runner::print_remarks(ui, &reading);
    let mut lines = reading.lines;
    Ok((lines != [line]).then(|| ([own, lines.remove(0)].concat(), lines)))
}

/// `later` are the commands that follow the program's own, if it stands for several.
fn start(
    mut program: CommandLine,
    (line, later): (String, Vec<Words>),
    ui: Ui,
    interrupt: Interrupt,
    access: Option<NodeAccess>,
) -> Result<Exit, CommandError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|e| CommandError::bug(format!("cannot start the runtime: {e}")))?;
    let store = match &access {
        Some(access) => access.store.clone(),
        None => Store::choose(program.inventory.clone())?,
    };
    let command = program.command.take();
    let mode = Mode::from_command_line(&program, command.as_ref())?;
    if let (Mode::Single, Some(Verb::Set(args))) = (&mode, &command) {
        commands::set::check_lasts(args)?;
    }
    let is_interactive = matches!(mode, Mode::Prompt | Mode::Single) && ui.is_terminal();
    ui.set_dry_run_only(program.settings.dry_run);
    let mut session = Session::new(store, ui, program.settings, interrupt, is_interactive, command_loop);
    let exit = runtime.block_on(Box::pin(async {
        if let Some(access) = access {
            access.attach(&session).await;
        }
        runner::listen_to_signals(session.interrupt.clone());
        let mut exit = match mode {
            Mode::Single => match command {
                Some(command) => runner::run_command(&mut session, (command, program.mentions), line).await,
                None => Exit::Done,
            },
            Mode::Prompt => repl::interact(&mut session).await,
            Mode::Batch(source) => batch::run(&mut session, source).await,
        };
        for args in later {
            if exit == Exit::Done {
                exit = runner::run_words(&mut session, args).await.unwrap_or(exit);
            }
        }
        session.close().await;
        exit
    }));
    // A blocking task may still be reading the terminal; do not wait for it.
    runtime.shutdown_background();
    Ok(exit)
}

/// Runs the session's `only_command` if it has one. Otherwise opens the prompt in an interactive session, or
/// runs standard input as a batch.
fn command_loop(session: &mut Session) -> Pin<Box<dyn Future<Output = Exit> + '_>> {
    if let Some(args) = session.only_command.take() {
        return Box::pin(async { runner::run_words(session, args).await.unwrap_or(Exit::Done) });
    }
    if session.is_interactive {
        Box::pin(repl::interact(session))
    } else {
        Box::pin(batch::run(session, batch::Source::Standard))
    }
}

/// Where commands come from.
enum Mode {
    Single,
    Prompt,
    Batch(batch::Source),
}

impl Mode {
    fn from_command_line(program: &CommandLine, command: Option<&Verb>) -> Result<Mode, CommandError> {
        if let Some(commands) = &program.commands {
            return Ok(Mode::Batch(batch::Source::Text(commands.clone())));
        }
        match (&program.file, command) {
            (Some(path), None) if path.as_os_str() == "-" => Ok(Mode::Batch(batch::Source::Standard)),
            (Some(path), None) => Ok(Mode::Batch(batch::Source::File(path.clone()))),
            (Some(_), Some(_)) => {
                Err(CommandError::usage("-f and a command exclude each other").next("dkc -f FILE"))
            }
            (None, Some(_)) => Ok(Mode::Single),
            (None, None) if std::io::stdin().is_terminal() => Ok(Mode::Prompt),
            (None, None) => Ok(Mode::Batch(batch::Source::Standard)),
        }
    }
}
