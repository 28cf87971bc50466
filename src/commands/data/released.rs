//! Keeps a method of released versions that a program can reach through `cli::Command`. dkc does not use it,
//! because it finds secrets by their type or mark, and a new subcommand does not need an arm.

use std::ops::Deref;

use super::queue::{KeyQueueCommand, QueueCommand};
use super::sub::SubCommand;
use super::user::{self, UserCommand};
use super::{Args, DataCommand, migrate, redis};

impl Args {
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
