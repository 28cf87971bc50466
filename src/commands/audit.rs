//! `audit` lists and verifies the audit log, which records every change and every refused command.

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::local::store::audit::{AuditEntry, AuditLog};
use crate::ui::{Format, Listing, numbers};
use crate::words::syntax::{Shape, Syntax};

/// Show the audit log and verify that it is intact
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "EXAMPLES\n  audit list\n  audit list --last 100 -o jsonl\n  audit verify")]
#[command(add = syntax())]
pub enum Args {
    /// List entries: who ran what, and the result
    #[command(add = Syntax::new().main("last", Shape::Any).redirect("--since", "audit list --last 100"))]
    List {
        /// Number of entries to show, newest last
        #[arg(long, value_name = "COUNT", default_value_t = 20)]
        last: usize,
    },
    /// Verify the hash chain
    Verify,
}

fn syntax() -> Syntax {
    Syntax::new()
        .nouns("audit")
        .by_default("list")
        .search("who blame")
        .idiom("#show? audit log|logs|trail", "list")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let AuditLog { entries, is_torn } = session.store.audit()?;
    if is_torn {
        session.ui.warn("the last line was cut off while it was written; the next change removes it");
    }
    match args {
        Args::Verify => {
            session.ui.data_line(&format!("{}, hash chain intact", numbers::count(entries.len(), "entry")))
        }
        Args::List { last } => {
            session.show(Format::Table, &listing(&entries[entries.len().saturating_sub(last)..]));
        }
    }
    Ok(())
}

fn listing(entries: &[AuditEntry]) -> Listing {
    let mut listing = Listing::new(&["time", "who", "from", "result", "generation", "command"]);
    for entry in entries {
        let generation = match (entry.generation_before, entry.generation_after) {
            (before, after) if before == after => before.to_string(),
            (before, after) => format!("{before}→{after}"),
        };
        listing.add(entry, &[("generation", &generation)]);
    }
    listing
}
