//! `backup key` generates an age identity, for operators who do not have `age-keygen`.

use std::path::PathBuf;

use serde::Serialize;

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::local::store::RECIPIENTS_FILE;
use crate::ui::{Format, Listing};
use dkc_archive::{ArchiveError, seal};

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The file has the format of age-keygen, and works with age -d. The backups cannot be read \
                  without it, so keep a copy in a safe place, apart from the backups.\n\n\
                  EXAMPLES\n  backup key /root/backup-key.txt"
)]
pub struct KeyArgs {
    /// Where the secret key goes; a file that exists is never overwritten
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub file: PathBuf,
}

#[derive(Serialize)]
struct NewKeyOutput {
    recipient: String,
    identity: String,
}

pub(crate) fn run(session: &Session, args: &KeyArgs) -> Result<(), CommandError> {
    if session.settings.dry_run {
        session.ui.say(&format!("would write a new key into {}", args.file.display()));
        return Ok(());
    }
    let recipient = seal::make_identity(&args.file).map_err(|error| {
        let is_taken = matches!(error, ArchiveError::Exists { .. });
        let error = CommandError::from(error);
        if is_taken { error.next("name another file") } else { error }
    })?;
    let key = NewKeyOutput { recipient, identity: args.file.display().to_string() };
    session.show(Format::Table, &Listing::of(&["recipient", "identity"], [key]));
    if session.is_on_screen() {
        let file = session.store.dir().join(RECIPIENTS_FILE).display().to_string();
        session.ui.say(&format!(
            "to use this key, add its recipient to {file}; for a backup node, then run backup enable --encrypt-to FILE"
        ));
    }
    Ok(())
}
