//! Defines and parses the connection and transaction commands.

use bytes::Bytes;
use dkc_kv::Value;

use super::args::Args;
use super::row::*;
use super::subcommands::help;
use super::{Parse, Request, SYNTAX, arity_error};

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("connection", [
    row("auth", -2, NoData, ServerState, Basic, NO_KEYS, CONNECTION | FAST, for_slave),
    container("client", NO_KEYS, CLIENT),
    row("echo", 2, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST,
        |args| Ok(Request::Known(Value::Text(args.next()?)))),
    row("hello", -1, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, for_slave),
    row("ping", -1, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, ping),
    row("quit", -1, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, |_| Ok(Request::Quit)),
    row("reset", 1, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, |_| Ok(Request::Reset)),
    row("select", 2, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, for_slave),
]);

#[rustfmt::skip]
pub const TRANSACTION_ROWS: &[CommandInfo] = &group("transactions", [
    row("discard", 1, NoData, PerItem, Basic, NO_KEYS, TRANSACTION | FAST, |_| Ok(Request::Discard)),
    row("exec", 1, NoData, Delegated, Basic, NO_KEYS, TRANSACTION | SLOW, |_| Ok(Request::Exec)),
    row("multi", 1, NoData, Constant, Basic, NO_KEYS, TRANSACTION | FAST, |_| Ok(Request::Multi)),
    row("unwatch", 1, NoData, Constant, Basic, NO_KEYS, TRANSACTION | FAST, |_| Ok(Request::Unwatch)),
    row("watch", -2, NoData, PerItem, Basic, all(INSPECT, INSPECT), TRANSACTION | FAST,
        |args| Ok(Request::Watch { keys: args.rest() })),
]);

#[rustfmt::skip]
const CLIENT: &[Subcommand] = &[
    subcommand(
        row("client|getname", 2, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, for_slave),
        &["GETNAME", "    Return the name of the current connection."],
    ),
    subcommand(
        row("client|id", 2, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, for_slave),
        &["ID", "    Return the ID of the current connection."],
    ),
    subcommand(
        row("client|info", 2, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, for_slave),
        &["INFO", "    Return information about the current client connection."],
    ),
    subcommand(
        row("client|list", -2, NoData, ServerState, Basic, NO_KEYS, CONNECTION | SLOW | ADMIN, for_slave),
        &["LIST [options ...]", "    Return information about client connections."],
    ),
    subcommand(
        row("client|reply", 3, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, client_reply),
        &["REPLY (ON|OFF|SKIP)", "    Control the replies sent to the current connection."],
    ),
    subcommand(
        row("client|setname", 3, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, for_slave),
        &["SETNAME <name>", "    Assign the name <name> to the current connection."],
    ),
    subcommand(
        row("client|no-evict", 3, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW | ADMIN,
            ignored_switch),
        &["NO-EVICT (ON|OFF)", "    Protect current client connection from eviction."],
    ),
    subcommand(
        row("client|no-touch", 3, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, ignored_switch),
        &[],
    ),
    subcommand(
        row("client|setinfo", 4, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, for_slave),
        &[],
    ),
    subcommand(
        row("client|caching", 3, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, for_slave),
        &["CACHING (YES|NO)", "    Enable/disable tracking of the keys for next command"],
    ),
    subcommand(
        row("client|getredir", 2, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, for_slave),
        &["GETREDIR", "    Return the client ID we are redirecting to"],
    ),
    subcommand(
        row("client|kill", -3, NoData, ServerState, Basic, NO_KEYS, CONNECTION | SLOW | ADMIN, for_slave),
        &["KILL <option> <value>", "    Kill connections."],
    ),
    subcommand(
        row("client|pause", -3, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW | ADMIN, for_slave),
        &["PAUSE <timeout> [WRITE|ALL]", "    Suspend all, or just write, clients"],
    ),
    subcommand(
        row("client|unpause", 2, NoData, ServerState, Basic, NO_KEYS, CONNECTION | SLOW | ADMIN, for_slave),
        &["UNPAUSE", "    Stop the current client pause"],
    ),
    subcommand(
        row("client|unblock", -3, NoData, ServerState, Basic, NO_KEYS, CONNECTION | SLOW | ADMIN, for_slave),
        &["UNBLOCK <clientid> [TIMEOUT|ERROR]", "    Unblock the specified blocked client."],
    ),
    subcommand(
        row("client|tracking", -3, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, for_slave),
        &["TRACKING (ON|OFF) [REDIRECT <id>]", "    Control server assisted client side caching."],
    ),
    subcommand(
        row("client|trackinginfo", 2, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, for_slave),
        &["TRACKINGINFO", "    Report tracking status"],
    ),
    help("client|help", CONNECTION | SLOW),
];

/// A command that the slave answers from its own state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionCommand {
    /// The name in lower case, including any subcommand, such as `client|id`.
    pub name: &'static str,
    /// The arguments that follow the name.
    pub words: Vec<Bytes>,
}

/// The mode of `CLIENT REPLY`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replies {
    /// Replies to all commands, including this one.
    On,
    /// Replies to no command until the mode is `On` again.
    Off,
    /// Skips the replies to this command and the next.
    Skip,
}

/// Parses a command that the slave answers from its own state. The slave checks the arguments.
pub fn for_slave(args: &mut Args<'_>) -> Parse {
    Ok(Request::Connection(ConnectionCommand { name: args.name, words: args.rest() }))
}

fn ping(args: &mut Args<'_>) -> Parse {
    match args.left() {
        0 => Ok(Request::Known(Value::Word(Bytes::from_static(b"PONG")))),
        1 => Ok(Request::Known(Value::Text(args.next()?))),
        _ => Err(arity_error(args.name)),
    }
}

fn client_reply(args: &mut Args<'_>) -> Parse {
    let all = [("on", Replies::On), ("off", Replies::Off), ("skip", Replies::Skip)];
    let found = all.into_iter().find(|(word, _)| args.takes(word));
    found.map(|(_, replies)| Request::Replies(replies)).ok_or(SYNTAX)
}

/// Accepts `CLIENT NO-EVICT` and `CLIENT NO-TOUCH` without effect. dkc never evicts clients, and reads never
/// count for `OBJECT IDLETIME`.
fn ignored_switch(args: &mut Args<'_>) -> Parse {
    args.takes_any(&["on", "off"]).map(|_| Request::Known(Value::OKAY)).ok_or(SYNTAX)
}
