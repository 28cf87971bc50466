//! Defines and parses the connection and transaction commands.

use bytes::Bytes;
use dkc_kv::Value;

use super::args::Args;
use super::row::*;
use super::slave::SlaveCommand::*;
use super::subcommands::help;
use super::{Parse, Request, SYNTAX, arity_error};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("connection", [
    slave_row("auth", -2, NoData, ServerState, Basic, CONNECTION | FAST, Auth),
    container("client", NO_KEYS, CLIENT),
    row("echo", 2, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST,
        |args| Ok(Request::Known(Value::Text(args.next()?)))),
    slave_row("hello", -1, NoData, Constant, Basic, CONNECTION | FAST, Hello),
    row("ping", -1, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, ping),
    row("quit", -1, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, |_| Ok(Request::Quit)),
    row("reset", 1, NoData, Constant, Basic, NO_KEYS, CONNECTION | FAST, |_| Ok(Request::Reset)),
    slave_row("select", 2, NoData, Constant, Basic, CONNECTION | FAST, Select),
]);

#[rustfmt::skip]
pub(crate) const TRANSACTION_ROWS: &[CommandInfo] = &group("transactions", [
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
        slave_row("client|getname", 2, NoData, Constant, Basic, CONNECTION | SLOW, ClientGetName),
        &["GETNAME", "    Return the name of the current connection."],
    ),
    subcommand(
        slave_row("client|id", 2, NoData, Constant, Basic, CONNECTION | SLOW, ClientId),
        &["ID", "    Return the ID of the current connection."],
    ),
    subcommand(
        slave_row("client|info", 2, NoData, Constant, Basic, CONNECTION | SLOW, ClientInfo),
        &["INFO", "    Return information about the current client connection."],
    ),
    subcommand(
        slave_row("client|list", -2, NoData, ServerState, Basic, CONNECTION | SLOW | ADMIN, ClientList),
        &["LIST [options ...]", "    Return information about client connections."],
    ),
    subcommand(
        row("client|reply", 3, NoData, Constant, Basic, NO_KEYS, CONNECTION | SLOW, client_reply),
        &["REPLY (ON|OFF|SKIP)", "    Control the replies sent to the current connection."],
    ),
    subcommand(
        slave_row("client|setname", 3, NoData, Constant, Basic, CONNECTION | SLOW, ClientSetName),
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
        slave_row("client|setinfo", 4, NoData, Constant, Basic, CONNECTION | SLOW, ClientSetInfo),
        &[],
    ),
    subcommand(
        slave_row("client|caching", 3, NoData, Constant, Basic, CONNECTION | SLOW, ClientCaching),
        &["CACHING (YES|NO)", "    Enable/disable tracking of the keys for next command"],
    ),
    subcommand(
        slave_row("client|getredir", 2, NoData, Constant, Basic, CONNECTION | SLOW, ClientGetRedir),
        &["GETREDIR", "    Return the client ID we are redirecting to"],
    ),
    subcommand(
        slave_row("client|kill", -3, NoData, ServerState, Basic, CONNECTION | SLOW | ADMIN, ClientKill),
        &["KILL <option> <value>", "    Kill connections."],
    ),
    subcommand(
        slave_row("client|pause", -3, NoData, Constant, Basic, CONNECTION | SLOW | ADMIN, ClientPause),
        &["PAUSE <timeout> [WRITE|ALL]", "    Suspend all, or just write, clients"],
    ),
    subcommand(
        slave_row("client|unpause", 2, NoData, ServerState, Basic, CONNECTION | SLOW | ADMIN, ClientUnpause),
        &["UNPAUSE", "    Stop the current client pause"],
    ),
    subcommand(
        slave_row("client|unblock", -3, NoData, ServerState, Basic, CONNECTION | SLOW | ADMIN, ClientUnblock),
        &["UNBLOCK <clientid> [TIMEOUT|ERROR]", "    Unblock the specified blocked client."],
    ),
    subcommand(
        slave_row("client|tracking", -3, NoData, Constant, Basic, CONNECTION | SLOW, ClientTracking),
        &["TRACKING (ON|OFF) [REDIRECT <id>]", "    Control server assisted client side caching."],
    ),
    subcommand(
        slave_row("client|trackinginfo", 2, NoData, Constant, Basic, CONNECTION | SLOW, ClientTrackingInfo),
        &["TRACKINGINFO", "    Report tracking status"],
    ),
    help("client|help", CONNECTION | SLOW),
];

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

/// Accepts `CLIENT NO-EVICT` and `CLIENT NO-TOUCH` without effect. dkc never evicts clients, and records no
/// time of access.
fn ignored_switch(args: &mut Args<'_>) -> Parse {
    args.takes_any(&["on", "off"]).map(|_| Request::Known(Value::OKAY)).ok_or(SYNTAX)
}
