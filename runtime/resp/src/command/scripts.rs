//! Defines and parses the scripting commands: `EVAL`, `FCALL`, their variants, `SCRIPT` and `FUNCTION`.

use dkc_kv::operation::Script;

use super::args::Args;
use super::row::*;
use super::slave::SlaveCommand::*;
use super::slave::{ConnectionCommand, FunctionVerb, ScriptVerb};
use super::subcommands::help;
use super::{Parse, Request};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("scripting", [
    row("eval", -3, RunsScript, Delegated, Scripts, movable(READ_UPDATE), SCRIPTING | SLOW,
        |args| call(args, ScriptReferenceKind::Source, false)),
    row("eval_ro", -3, RunsReader, Delegated, Scripts, movable(READ), SCRIPTING | SLOW,
        |args| call(args, ScriptReferenceKind::Source, true)),
    row("evalsha", -3, RunsScript, Delegated, Scripts, movable(READ_UPDATE), SCRIPTING | SLOW,
        |args| call(args, ScriptReferenceKind::Digest, false)),
    row("evalsha_ro", -3, RunsReader, Delegated, Scripts, movable(READ), SCRIPTING | SLOW,
        |args| call(args, ScriptReferenceKind::Digest, true)),
    row("fcall", -3, RunsScript, Delegated, Scripts, movable(READ_UPDATE), SCRIPTING | SLOW,
        |args| call(args, ScriptReferenceKind::Function, false)),
    row("fcall_ro", -3, RunsReader, Delegated, Scripts, movable(READ), SCRIPTING | SLOW,
        |args| call(args, ScriptReferenceKind::Function, true)),
    container("function", NO_KEYS, FUNCTION),
    container("script", NO_KEYS, SCRIPT),
]);

#[rustfmt::skip]
const FUNCTION: &[Subcommand] = &[
    subcommand(
        slave_row("function|delete", 3, Writes, Constant, Settings, SCRIPTING | SLOW,
            Function(FunctionVerb::Delete)),
        &["DELETE <library>", "    Remove a library."],
    ),
    subcommand(
        slave_row("function|dump", 2, NoData, ServerState, Settings, SCRIPTING | SLOW,
            Function(FunctionVerb::Dump)),
        &["DUMP", "    Pack all libraries for RESTORE."],
    ),
    subcommand(
        slave_row("function|flush", -2, Writes, ServerState, Settings, SCRIPTING | SLOW,
            Function(FunctionVerb::Flush))
            .with_parser(|args| flush(args, "ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
        &["FLUSH [ASYNC|SYNC]", "    Remove all libraries."],
    ),
    subcommand(
        row("function|kill", 2, NoData, Constant, Basic, NO_KEYS, SCRIPTING | SLOW, |_| Err(NOT_BUSY.into())),
        &["KILL", "    Not needed: a function is ended after script_timeout_ms."],
    ),
    subcommand(
        slave_row("function|list", -2, NoData, ServerState, Settings, SCRIPTING | SLOW,
            Function(FunctionVerb::List)),
        &["LIST [LIBRARYNAME <pattern>] [WITHCODE]", "    Describe the libraries."],
    ),
    subcommand(
        slave_row("function|load", -3, Grows, Constant, Settings, SCRIPTING | SLOW,
            Function(FunctionVerb::Load)),
        &["LOAD [REPLACE] <code>", "    Keep a library in the cluster."],
    ),
    subcommand(
        slave_row("function|restore", -3, Grows, PerItem, Settings, SCRIPTING | SLOW,
            Function(FunctionVerb::Restore)),
        &["RESTORE <payload> [FLUSH|APPEND|REPLACE]", "    Load what DUMP has packed."],
    ),
    subcommand(
        slave_row("function|stats", 2, NoData, Constant, Settings, SCRIPTING | SLOW,
            Function(FunctionVerb::Stats)),
        &["STATS", "    Count libraries and functions."],
    ),
    help("function|help", SCRIPTING | SLOW),
];

#[rustfmt::skip]
const SCRIPT: &[Subcommand] = &[
    subcommand(
        slave_row("script|exists", -3, NoData, PerItem, Basic, SCRIPTING | SLOW,
            ScriptCache(ScriptVerb::Exists)),
        &["EXISTS <sha1> [<sha1> ...]", "    Check which of these scripts this slave has."],
    ),
    subcommand(
        slave_row("script|flush", -2, NoData, ServerState, Basic, SCRIPTING | SLOW,
            ScriptCache(ScriptVerb::Flush))
            .with_parser(|args| flush(args, "ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        &["FLUSH [ASYNC|SYNC]", "    Forget all scripts."],
    ),
    subcommand(
        row("script|kill", 2, NoData, Constant, Basic, NO_KEYS, SCRIPTING | SLOW, |_| Err(NOT_BUSY.into())),
        &["KILL", "    Not needed: a script is ended after script_timeout_ms."],
    ),
    subcommand(
        slave_row("script|load", 3, NoData, PerItem, Basic, SCRIPTING | SLOW, ScriptCache(ScriptVerb::Load)),
        &["LOAD <script>", "    Remember a script for EVALSHA."],
    ),
    help("script|help", SCRIPTING | SLOW),
];

const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";

/// How a call names the code to run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScriptReferenceKind {
    Source,
    Digest,
    Function,
}

fn call(args: &mut Args<'_>, reference_kind: ScriptReferenceKind, is_read_only: bool) -> Parse {
    let named = args.next()?;
    let count = usize::try_from(args.integer()?).map_err(|_| "ERR Number of keys can't be negative")?;
    if count > args.left() {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }
    let mut keys = args.rest();
    let arguments = keys.split_off(count);
    let mut script = Script { keys, arguments, is_read_only, seed: args.seed, ..Script::default() };
    match reference_kind {
        ScriptReferenceKind::Source => script.source = named,
        ScriptReferenceKind::Digest => script.digest = named.to_ascii_lowercase().into(),
        ScriptReferenceKind::Function => {
            script.caller.function = Some(String::from_utf8_lossy(&named).into())
        }
    }
    Ok(Request::Script {
        script: Box::new(script),
        is_by_digest: reference_kind == ScriptReferenceKind::Digest,
    })
}

fn flush(args: &mut Args<'_>, bad_option: &'static str) -> Parse {
    args.takes_any(&["async", "sync"]);
    args.end().map_err(|_| bad_option)?;
    Ok(Request::Connection(ConnectionCommand { name: args.name, words: Vec::new() }))
}
