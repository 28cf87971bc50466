//! `quit` (or `exit`) leaves the prompt. In a batch, it ends the batch without an error.

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::syntax::{Context, Mark, Outline, Syntax};

/// Leave the prompt (also: exit, Ctrl-D)
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  quit")]
#[command(add = Syntax::new().verbs("bye logout").prepare(without_success).mark(Mark::TakesText))]
pub struct Args {}

/// Does nothing. The loops that read command lines handle `quit` themselves.
pub(crate) async fn run(_session: &mut Session, _args: Args) -> Result<(), CommandError> {
    Ok(())
}

/// Reads `exit 0`, which says what the command does anyway. It takes no other status.
fn without_success(mut outline: Outline, _: &Context) -> Result<Vec<Outline>, CommandError> {
    outline.bare.retain(|word| word != "0");
    Ok(vec![outline])
}
