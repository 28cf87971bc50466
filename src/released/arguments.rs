//! Keeps the methods of released versions that a program can reach through `cli::Command`. dkc does not use
//! them, and a new command does not need them.

use std::ops::Deref;

use super::error::CommandError;
use super::session::Session;
use crate::commands::backup::create::retry::RetryArgs;
use crate::commands::backup::create::{EncryptTo, SharedBackupArgs};
use crate::commands::data::queue::{KeyQueueCommand, QueueCommand};
use crate::commands::data::sealed::{DecryptArgs, EncryptArgs, Opener};
use crate::commands::data::sub::SubCommand;
use crate::commands::data::user::{self, UserCommand};
use crate::commands::data::values::ValueArgs;
use crate::commands::data::{DataCommand, migrate, redis};
use crate::commands::{backup, data, playground, ring, standby, tls, token};
use crate::words::behaviour::Behaviour;

macro_rules! method {
    ($name:ident, $test:expr, $($verb:ident),*) => {$(
        impl $verb::Args {
            #[doc(hidden)]
            pub fn $name(&self) -> bool {
                $test(self.behaviour())
            }
        }
    )*};
}

fn is_remote(behaviour: Behaviour) -> bool {
    matches!(behaviour, Behaviour::Remote(_))
}

method!(is_changing, is_remote, backup, data, ring, standby, tls, token);
method!(has_dry_run, Behaviour::has_dry_run, data, playground);

impl data::Args {
    #[doc(hidden)]
    pub fn values(&self) -> Vec<&str> {
        match &self.command {
            Some(
                DataCommand::Set { given, .. }
                | DataCommand::Sub(SubCommand::Set { given, .. })
                | DataCommand::Keyqueue(KeyQueueCommand::Push { given, .. }),
            ) => given.value.as_deref().into_iter().collect(),
            Some(DataCommand::Queue(QueueCommand::Push { values, .. })) => {
                values.iter().map(Deref::deref).collect()
            }
            Some(DataCommand::User(UserCommand::Set { rules, .. })) => {
                rules.iter().map(Deref::deref).filter(|rules| user::may_have_password(rules)).collect()
            }
            Some(DataCommand::Migrate(args)) if migrate::may_have_password(&args.from) => vec![&args.from],
            Some(DataCommand::Run(args)) => redis::secrets(&args.words),
            _ => Vec::new(),
        }
    }
}

impl EncryptTo {
    pub fn all(named: &[EncryptTo]) -> Result<Vec<String>, CommandError> {
        EncryptTo::recipients(named).map_err(CommandError::of)
    }
}

impl SharedBackupArgs {
    pub fn words(&self, session: &Session) -> Result<Vec<String>, CommandError> {
        self.as_options(&session.live()).map_err(CommandError::of)
    }
}

impl RetryArgs {
    pub async fn wait(
        &self,
        session: &mut Session,
        attempt: u32,
        error: CommandError,
    ) -> Result<(), CommandError> {
        session.with_live(async |session| self.pause_after(session, attempt, error.live()).await).await
    }
}

impl EncryptArgs {
    pub fn sealed(&self, session: &Session, values: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, CommandError> {
        self.seal_all(&session.live(), values).map_err(CommandError::of)
    }
}

impl DecryptArgs {
    pub fn opener(&self, session: &Session) -> Result<Option<Opener>, CommandError> {
        self.new_opener(&session.live()).map_err(CommandError::of)
    }
}

impl Opener {
    pub fn open(&mut self, value: Vec<u8>) -> Result<Vec<u8>, CommandError> {
        self.decrypt(value).map_err(CommandError::of)
    }
}

impl ValueArgs {
    pub fn bytes(&self, session: &Session) -> Result<Vec<u8>, CommandError> {
        self.read(&session.live()).map_err(CommandError::of)
    }
}
