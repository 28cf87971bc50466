//! The admin shell `dkc`, which deploys and operates clusters of the dkc key-value store over SSH.
//!
//! This crate is not meant for other programs. Even so, every public item of a release keeps working.
//!
//! The shell runs one command, a batch or an interactive prompt. It also links the daemon: invoked as `dkcd`
//! or `dkc daemon`, the same executable runs a node, so the shell can deploy itself. The executable only
//! calls [`main()`], so that tests can use this library. A release build does not optimise it. The loops that
//! need speed are in the crates `dkc_archive`, which is re-exported as [`archive`], and `dkc_load`.
//!
//! A command that changes hosts compares the *inventory* (the wanted state, kept in a local directory) with
//! facts observed on the hosts. The pure crate `dkc_inventory` turns the difference into a *plan*. The shell
//! shows the plan, asks for confirmation and carries it out.
//!
//! ```text
//!  arguments      prompt (repl)      batch      web page (web)
//!      └────────────────┴──────┬───────┴───────────────┘
//!                            runner      reads (grammar, cli), handles Ctrl-C, writes the audit log
//!                              │
//!                         cli::verbs     one row for each verb
//!                              │
//!                           commands     one module for each verb
//!                              │
//!                          operation     observe → plan → confirm → carry out → record
//!      ┌───────────┬───────────┼───────────┬───────────┐
//!    store     authority    archive     observe        ui
//!  inventory  certificates  backups        │        terminal
//!                                        world       SSH, scripts, control sockets
//! ```
//!
//! # Invariants
//!
//! - Modules never import each other in a cycle. A command that needs a layer above it, such as the prompt,
//!   receives it as a value.
//! - Only the holder of the inventory's lock writes the inventory. It replaces the file atomically and keeps
//!   the previous generation. Readers take no lock.
//! - A plan is carried out only while it holds its claims on the clusters and nodes that it changes, and only
//!   if the inventory and the ring have not changed since the plan was made.
//! - Every command that can change the inventory or a cluster is recorded in the audit log, even if it fails.
//!   Stored values and tokens are redacted. Dry runs and the test keys that `bench` writes are not recorded.
//! - With `--dry-run`, a command either changes nothing or is refused.
//! - [`world`] runs only fixed scripts on a host and passes values as arguments. It uses an SSH connection
//!   only after it has verified the host's key.
//! - Commands print through [`ui`]. Data goes to standard output and messages go to standard error.
//! - Every error has a stable id and an exit status, which [`error`] defines.
//!
//! # Where to start reading
//!
//! 1. [`cli::Command`] lists all verbs. Its table in `cli::verbs` maps each verb to its module in `commands`.
//! 2. `runner` takes one line from parsing to its exit status. `grammar` rewrites short forms before that.
//! 3. [`session::Session`] is the context that every command receives.
//! 4. `commands::stop` is a typical command that changes hosts. Follow it into [`operation`].
//! 5. [`observe`] collects the facts about hosts, and [`world`] holds the connections to them.
//! 6. [`store`] manages the inventory directory, and [`archive`] defines exports and backups.
//!
//! To add a verb or a subcommand, follow "Adding a shell command" in `CONTRIBUTING.md`.

#![cfg_attr(all(doc, not(internal_docs)), doc(hidden))]

mod arguments;
mod authority;
mod backup_node;
mod batch;
mod behaviour;
pub mod cli;
mod commands;
mod complete;
mod environment;
pub mod error;
mod grammar;
mod host_range;
pub mod interrupt;
mod legacy_commands;
pub mod moment;
mod new_hosts;
pub mod observe;
pub mod operation;
mod passphrase;
mod preflight;
mod repl;
mod runner;
pub mod session;
mod shell_completion;
mod spellings;
pub mod store;
mod syntax;
mod target;
pub mod ui;
mod web;
pub mod world;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;

use backup_node::access::NodeAccess;
use cli::{AnyCommand, Command, CommandLine, Invocation};
pub use dkc_archive as archive;
use error::{CommandError, Exit};
use grammar::Words;
use interrupt::Interrupt;
use session::Session;
use store::Store;
use ui::Ui;

/// Runs the program and returns its exit status.
///
/// The shell runs one command, a batch or the interactive prompt. The same executable is the daemon when it
/// is invoked as `dkcd` or as `dkc daemon`. It also runs as a helper for ssh and for the tab completion of
/// the OS shell.
pub fn main() -> ExitCode {
    environment::trim_variables();
    dkc_platform::names::keep_to_files();
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if let Some(status) = world::askpass::run_if_helper(&arguments) {
        return status;
    }
    if let Some(rest) = daemon_arguments(&arguments) {
        return match dkc_load::subprocess::asked(&rest) {
            Some(load) => dkc_load::subprocess::main(load),
            None if rest == [world::connection_test::WORD] => world::connection_test::main(),
            None if rest == [dkc_cluster::backup_node::SERVICE_ARGUMENT] => backup_node::service::main(),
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
        Ok(access) => access.inspect(|access| complete::use_directory(access.store.dir().to_owned())),
        Err(error) => {
            ui.error(&error, output);
            return error.exit.number().into();
        }
    };
    let mut later = Vec::new();
    let mut parsed = cli::parse_program_with(&mut parser, arguments.clone());
    if parsed.is_err() {
        // The error may be a help page.
        parsed = cli::parse_program_with(&mut cli::program(), arguments.clone());
    }
    ui.set_strict(cli::asks_for_strict(&args) || cli::is_strict_by_variable());
    let is_final = !ui.is_strict() && grammar::is_final(&mut parser, &arguments);
    let rewritten = if is_final { Ok(None) } else { rewrite_to_full_form(&args, &parsed, &ui) };
    match rewritten {
        Ok(None) => {}
        Ok(Some((first, others))) => {
            (args, later) = (first, others);
            parsed = cli::parse_program_with(&mut cli::program(), program_arguments(&args));
        }
        Err(error) => {
            ui.error(&error, output);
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
    let dry_run = program.options.settings.dry_run;
    match program.command {
        Some(AnyCommand::Released(Command::Serve(args))) if !dry_run => return dkcd::container::serve(args),
        Some(AnyCommand::Released(Command::Sidecar(args))) if !dry_run => {
            return dkcd::container::sidecar(args);
        }
        _ => {}
    }
    let exit = start(program, (line, later), ui.clone(), interrupt, access).unwrap_or_else(|error| {
        ui.error(&error, output);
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
    parsed: &Result<Invocation, clap::Error>,
    ui: &Ui,
) -> Result<Option<(Words, Vec<Words>)>, CommandError> {
    let (own, line) = grammar::program_options(arguments);
    let is_settled = match parsed {
        // Their variables may be the cause of an error, which only the program's parser can report.
        _ if line.iter().take(1).any(|verb| verb == "serve" || verb == "sidecar") => true,
        Ok(Invocation { options, command, .. }) => {
            command.is_none() || options.file.is_some() || options.commands.is_some()
        }
        Err(error) => error.kind() == clap::error::ErrorKind::DisplayVersion || grammar::has_no_verb(&line),
    };
    if is_settled {
        return Ok(None);
    }
    if let Some(dir) = cli::asked_inventory(arguments) {
        complete::use_directory(dir.into());
    }
    let inventory = complete::inventory().unwrap_or_default();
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
    Invocation { options: program, command, added }: Invocation,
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
    complete::use_directory(store.dir().to_owned());
    let mode = Mode::from_command_line(&program, command.as_ref())?;
    if matches!((&mode, &command), (Mode::Single, Some(AnyCommand::Released(Command::Set(_))))) {
        commands::set::check_lasts(&added)?;
    }
    let is_interactive = matches!(mode, Mode::Prompt | Mode::Single) && ui.is_terminal();
    ui.set_dry_run_only(program.settings.dry_run);
    let mut session = Session::new(store, ui, program.settings, interrupt, is_interactive, command_loop);
    let exit = runtime.block_on(preflight::with_options(&added.clone(), async {
        if let Some(access) = access {
            access.attach(&session).await;
        }
        runner::listen_to_signals(session.interrupt.clone());
        let mut exit = match mode {
            Mode::Single => match command {
                Some(command) => runner::run_command(&mut session, (command, added), line).await,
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
    fn from_command_line(program: &CommandLine, command: Option<&AnyCommand>) -> Result<Mode, CommandError> {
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
