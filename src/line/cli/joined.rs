//! Joins the subcommands of the verbs `register` and `backup` with those of `app` and `backup_node`. These
//! two modules build on the verbs' modules, which therefore cannot list them.

use crate::commands::{app, backup, backup_setup, register};
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::behaviour::{Behaviour, DryRun, Local, Remote};

#[derive(Debug, clap::Subcommand)]
pub enum Register {
    #[command(flatten)]
    Entry(Box<register::Args>),
    App(Box<app::RegisterArgs>),
}

impl Register {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            Register::Entry(_) => Local(DryRun),
            Register::App(_) => Remote(DryRun),
        }
    }
}

pub(crate) async fn register(session: &mut Session, args: Register) -> Result<(), CommandError> {
    match args {
        Register::Entry(args) => register::run(session, *args).await,
        Register::App(args) => Box::pin(app::register(session, *args)).await,
    }
}

#[derive(Debug, clap::Subcommand)]
pub enum Backup {
    #[command(flatten)]
    Files(Box<backup::Args>),
    Enable(Box<backup_setup::EnableArgs>),
    Disable(backup_setup::DisableArgs),
}

impl Backup {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            Backup::Files(args) => args.behaviour(),
            Backup::Enable(_) | Backup::Disable(_) => Remote(DryRun),
        }
    }
}

pub(crate) async fn backup(session: &mut Session, args: Backup) -> Result<(), CommandError> {
    match args {
        Backup::Files(args) => backup::run(session, *args).await,
        Backup::Enable(args) => Box::pin(backup_setup::enable(session, *args)).await,
        Backup::Disable(args) => Box::pin(backup_setup::disable(session, args)).await,
    }
}
