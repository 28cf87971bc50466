//! Lists the subcommands that a verb gained after its `Args` enum was released. A row has the command's two
//! words, its arguments, the function that runs it, its [`Behaviour`], and its exit statuses. The help text
//! is on the type of the arguments.

use clap::{ArgMatches, Args, FromArgMatches};

use super::verbs::{self, Command, PLAN};
use crate::commands::*;
use crate::errors::{CommandError, Exit};
use crate::execution::session::Session;
use crate::words::arguments::Added;
use crate::words::behaviour::{Behaviour, DryRun, Effect, Local, Paged, Remote};

macro_rules! subcommands {
    ($($verb:literal $name:literal $variant:ident($args:ty) => $run:path, $behaviour:expr, $exits:expr;)*) => {
        /// Every command. It succeeds the released [`Command`].
        #[derive(Debug)]
        #[allow(clippy::large_enum_variant)] // There is only one value for each line.
        pub(crate) enum AnyCommand {
            Released(Command),
            $($variant($args),)*
        }

        impl AnyCommand {
            /// Removes the command from the matches of a whole line.
            pub(super) fn take(line: &mut ArgMatches) -> Result<AnyCommand, clap::Error> {
                $(if let Some(($verb, verb)) = line.subcommand()
                    && let Some(($name, own)) = verb.subcommand()
                {
                    let args = <$args>::from_arg_matches(own)?;
                    line.remove_subcommand();
                    return Ok(AnyCommand::$variant(args));
                })*
                Command::from_arg_matches_mut(line).map(AnyCommand::Released)
            }

            pub async fn run(self, session: &mut Session, added: &Added) -> Result<(), CommandError> {
                session.store.forget_noted_hosts();
                crate::execution::new_hosts::offer_logins_to_backups(session.store.clone());
                match self {
                    AnyCommand::Released(command) => Box::pin(command.run(session, added)).await,
                    $(AnyCommand::$variant(args) => Box::pin($run(session, args)).await,)*
                }
            }

            fn behaviour(&self) -> Behaviour {
                match self {
                    AnyCommand::Released(command) => command.behaviour(),
                    $(AnyCommand::$variant(_) => $behaviour,)*
                }
            }
        }

        /// Adds the subcommands to the parser of the released verbs.
        pub(super) fn with_subcommands(root: clap::Command) -> clap::Command {
            root.mut_subcommands(|mut verb| {
                $(if verb.get_name() == $verb {
                    verb = verb.subcommand(<$args>::augment_args(clap::Command::new($name)));
                })*
                verb
            })
        }

        const EXITS: &[(&str, &[Exit])] = &[$((concat!($verb, " ", $name), $exits)),*];
    };
}

subcommands! {
    "backup" "test" BackupTest(backup::trial::TestArgs) => backup::trial::run, Local(DryRun),
        &[Exit::Unknown, Exit::Refused, Exit::Pending, Exit::Interrupted];
    "backup" "forget" BackupForget(backup::forget::Args) => backup::forget::run, Remote(DryRun),
        &[Exit::Unknown, Exit::Refused];
    "backup" "enable" BackupEnable(backup_node::EnableArgs) => backup_node::enable, Remote(DryRun), PLAN;
    "backup" "disable" BackupDisable(backup_node::DisableArgs) => backup_node::disable, Remote(DryRun), PLAN;
    "register" "app" RegisterApp(app::RegisterArgs) => app::register, Remote(DryRun), PLAN;
    "modify" "app" ModifyApp(app::ModifyArgs) => app::modify, Remote(DryRun), PLAN;
    "unregister" "app" UnregisterApp(app::unregister::Args) => app::unregister::run, Remote(DryRun), PLAN;
    "modify" "namespace" ModifyNamespace(namespace::Args) => namespace::run, Remote(DryRun), PLAN;
}

impl AnyCommand {
    /// See [`Command::kind`].
    pub fn kind(&self) -> Effect {
        self.behaviour().effect()
    }

    /// See [`Command::is_paged`].
    pub fn is_paged(&self) -> bool {
        self.behaviour() == Paged
    }

    /// See [`Command::has_dry_run`].
    pub fn has_dry_run(&self) -> bool {
        self.behaviour().has_dry_run()
    }
}

/// Returns the exit statuses of a command such as `stop cluster`. Without a row here, it has its verb's.
pub(super) fn exit_statuses_of(command: &str) -> &'static [Exit] {
    let verb = command.split_once(' ').map_or(command, |(verb, _)| verb);
    let row = EXITS.iter().find(|(name, _)| *name == command);
    row.map_or_else(|| verbs::exit_statuses_of(verb), |(_, exits)| *exits)
}
