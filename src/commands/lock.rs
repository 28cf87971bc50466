//! `lock` shows who holds the inventory lock or a claim on a cluster, and breaks them for an operation that
//! hangs.

use crate::errors::CommandError;
use crate::execution::operation::loss;
use crate::execution::session::Session;
use crate::ui::{Format, Listing};
use crate::words::behaviour::{Behaviour, DryRun, Local, NoDryRun, Read};
use crate::words::syntax::{Mark, Syntax};

/// Show who holds the inventory lock, or break it
///
/// A dead process releases its lock automatically. Break the lock only of an operation that hangs.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "EXAMPLES\n  lock show\n  lock break")]
#[command(add = Syntax::new().nouns("lock").by_default("show"))]
pub enum Args {
    /// Show who holds the lock
    Show,
    /// Break the lock: its holder can no longer write the inventory
    #[command(add = Syntax::new().verbs("unlock").synonyms("release unlock").mark(Mark::Dangerous))]
    Break,
}

impl Args {
    pub(crate) fn behaviour(&self) -> Behaviour {
        match self {
            Args::Show => Read(DryRun),
            Args::Break => Local(NoDryRun),
        }
    }
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let read_owners = || {
        let mut owners = session.store.claim_owners()?;
        let editor = session.store.lock_owner()?;
        owners.extend(editor.filter(|editor| owners.iter().all(|owner| owner.process != editor.process)));
        Ok::<_, CommandError>(owners)
    };
    let owners = read_owners()?;
    let listing = Listing::of(&["who", "from", "process", "since", "what"], &owners);
    if owners.is_empty() {
        session.ui.note_change(false);
        match (args, session.settings.output) {
            (Args::Show, Some(format)) => session.ui.show(format, &listing),
            _ => session.ui.say("the lock is free"),
        }
        return Ok(());
    }
    match args {
        Args::Show => session.show(Format::Table, &listing),
        Args::Break => {
            owners.iter().for_each(|owner| session.ui.say(&format!("held by {owner}")));
            session.confirm_word("Its operation may be left half done.", "break")?;
            if !read_owners()?.iter().all(|owner| owners.contains(owner)) {
                return Err(loss::changed_error("another operation has taken the lock"));
            }
            session.store.break_lock()?;
            session.ui.say("lock broken");
        }
    }
    Ok(())
}
