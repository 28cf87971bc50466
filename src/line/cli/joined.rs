//! Joins the subcommands of the verb `register` with `register app`. The module `app` builds on the verb's
//! module, which therefore cannot list it.

use crate::commands::{app, register};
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
