//! Provides `HELP` and Redis's error messages for the commands that have subcommands.

use bytes::Bytes;
use dkc_kv::Value;

use super::args::Args;
use super::row::{Basic, Categories, Constant, NO_KEYS, NoData, Subcommand, row, subcommand};
use super::{ErrorMessage, Parse, Request, find};

/// Defines the subcommand `HELP` of a command.
pub(crate) const fn help(name: &'static str, categories: Categories) -> Subcommand {
    subcommand(
        row(name, 2, NoData, Constant, Basic, NO_KEYS, categories, help_text),
        &["HELP", "    Prints this help."],
    )
}

fn help_text(args: &mut Args<'_>) -> Parse {
    let name = args.command();
    let title =
        format!("{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", name.to_ascii_uppercase());
    let own_lines: &[&str] = match name {
        "command" => &["(no subcommand)", "    Return details about all Redis commands."],
        _ => &[],
    };
    let lines = find(name).into_iter().flat_map(|command| command.subcommands).flat_map(|known| known.help);
    let lines = own_lines.iter().chain(lines).map(|line| Bytes::from_static(line.as_bytes()));
    Ok(Request::Known(Value::Array(
        std::iter::once(Bytes::from(title)).chain(lines).map(Value::Word).collect(),
    )))
}

/// Returns the error for a subcommand that the command `name` does not have.
pub(crate) fn unknown(name: &str, word: &[u8]) -> ErrorMessage {
    let (name, sub) = (name.to_ascii_uppercase(), String::from_utf8_lossy(word));
    format!("ERR unknown subcommand '{sub}'. Try {name} HELP.").into()
}

/// Returns the error for arguments that a subcommand does not accept.
pub(crate) fn bad_syntax(args: &Args<'_>) -> ErrorMessage {
    let (name, sub) = (args.command().to_ascii_uppercase(), String::from_utf8_lossy(&args.all[1]));
    format!("ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {name} HELP.").into()
}
