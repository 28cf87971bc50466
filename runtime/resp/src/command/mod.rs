//! Translates the words of a command into a [`Request`]. An invalid command is refused here with Redis's
//! error message, and never reaches a server.
//!
//! Each command is one row (see `row.rs`) in the file of its group. `table.rs` collects the rows.

mod args;
mod bits;
mod channels;
mod cluster;
mod connection;
mod databases;
mod derivation;
mod describe;
mod geo;
mod hashes;
mod hyperloglog;
mod key_uses;
mod keys;
mod lists;
mod ranges;
mod row;
mod scans;
mod scripts;
mod server;
mod sets;
pub mod slave;
mod sorted_sets;
mod streams;
mod strings;
mod subcommands;
mod table;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use args::Args;
use bytes::Bytes;
pub use channels::Subscription;
pub use connection::Replies;
pub use databases::{KeyTransfer, NO_SWAP};
pub use derivation::Derivation;
pub use describe::{ALWAYS_ALLOWED, command_docs, command_info, command_list};
use dkc_kv::channels::LeaderQueryKind;
use dkc_kv::operation::{Act, NamespaceAct, Operation, Script};
use dkc_kv::{Score, Value};
pub(crate) use key_uses::key_uses;
pub use row::{Access, CATEGORIES, CommandInfo, Complexity, Subcommand};
pub use server::{REDIS_VERSION, info_for_script, time};
pub use slave::ConnectionCommand;
pub use table::{COMMANDS, find, find_whole, rows};

/// The `COUNT` of a scan that does not specify one.
pub(crate) const SCAN_COUNT_DEFAULT: u32 = 10;
/// The maximum length of a command name.
const NAME_MAX_BYTES: usize = 32;
/// The maximum number of bytes of the name, and of the arguments, that an "unknown command" error repeats.
const QUOTED_MAX_BYTES: usize = 128;

/// The error message for an invalid command.
pub(crate) type ErrorMessage = Cow<'static, str>;

/// The result of a command's parser.
type Parse = Result<Request, ErrorMessage>;

/// A parsed command, which says what the slave has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// An operation that the tablet of its key executes.
    Operation(Operation),
    /// An operation that is retried until it finds data or times out.
    Blocking(Box<BlockingCommand>),
    /// A read of one key, whose answer must then go through [`Derivation::reply`].
    Derived {
        /// The read that the tablet executes.
        operation: Box<Operation>,
        /// The step from the tablet's answer to the client's reply.
        derivation: Derivation,
    },
    /// A command whose reply is already known, such as `PING`.
    Known(Value),
    /// `SCAN`, which iterates over all tablets of the namespace.
    Scan(Scan),
    /// `KEYS`, which reads all tablets of the namespace.
    Keys {
        /// The glob that keys must match.
        pattern: Bytes,
    },
    /// `RANDOMKEY`
    RandomKey,
    /// `DBSIZE`
    Count,
    /// `FLUSHDB` and `FLUSHALL`, which empty the selected database. For `FLUSHALL`, which it recognises by
    /// the command's name, a slave also empties the other databases.
    Flush,
    /// `MULTI`. The connection starts to queue commands.
    Multi,
    /// `EXEC`. The queued commands run atomically, in at most one log entry.
    Exec,
    /// `DISCARD`. The queued commands are dropped.
    Discard,
    /// `WATCH`. The next `EXEC` runs only if the keys have not changed.
    Watch {
        /// The keys to watch. Any slots are accepted here, but `EXEC` requires a single slot.
        keys: Vec<Bytes>,
    },
    /// `UNWATCH`. The connection forgets all watched keys.
    Unwatch,
    /// `QUIT`. The connection is closed after the reply.
    Quit,
    /// `RESET`. The connection returns to its initial state.
    Reset,
    /// `CLIENT REPLY`
    Replies(Replies),
    /// A command that the slave answers from the state of the connection or its own state, or a
    /// [`KeyTransfer`].
    Connection(ConnectionCommand),
    /// `EVAL`, `FCALL` and their variants. The slave fills in the missing digest or source.
    Script {
        /// The parts of the call that the command provides.
        script: Box<Script>,
        /// Whether the command names the script by its digest (`EVALSHA`).
        is_by_digest: bool,
    },
    /// `SUBSCRIBE`, `UNSUBSCRIBE` and their variants.
    Subscription(Subscription),
    /// `PUBSUB`
    Channels(LeaderQueryKind),
}

impl Request {
    /// Converts a command on all keys into a single operation. The result is valid only in a one-slot
    /// namespace.
    pub fn on_namespace(&self, seed: u64) -> Option<Operation> {
        let act = match self {
            Request::Flush => NamespaceAct::Flush,
            Request::Count => NamespaceAct::Count,
            Request::Keys { pattern } => {
                NamespaceAct::Keys { pattern: pattern.clone(), kind: None, is_scan: false }
            }
            Request::Scan(Scan { cursor, count, pattern, kind }) => NamespaceAct::Scan {
                cursor: *cursor,
                count: *count,
                pattern: pattern.clone().unwrap_or("*".into()),
                kind: kind.clone(),
            },
            Request::RandomKey => NamespaceAct::RandomKey { seed },
            _ => return None,
        };
        Some(operation(Bytes::new(), Act::Namespace(act)))
    }

    /// Returns the operation that the request sends to a tablet, if it has one. A script has none.
    pub fn operation(&self) -> Option<&Operation> {
        match self {
            Request::Operation(operation) => Some(operation),
            Request::Derived { operation, .. } => Some(operation),
            Request::Blocking(blocking) => Some(&blocking.operation),
            _ => None,
        }
    }

    /// Returns whether the request may change data or publish a message.
    pub fn is_write(&self) -> bool {
        match self {
            Request::Flush => true,
            Request::Connection(_) => KeyTransfer::of(self).is_some(),
            Request::Script { script, .. } => !script.is_read_only,
            other => other.operation().is_some_and(|operation| operation.act.is_write()),
        }
    }
}

/// A blocking command, such as `BLPOP` or `XREAD BLOCK`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockingCommand {
    /// One non-blocking attempt. It returns nil or an empty reply while the keys have no data.
    pub operation: Operation,
    /// The timeout, or `None` to wait indefinitely.
    pub timeout_ms: Option<u64>,
    /// The reply if the wait ends without data.
    pub nothing: Value,
}

/// The request for one page of `SCAN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    /// The cursor from the previous page, or 0 to start.
    pub cursor: u64,
    /// The `MATCH` pattern. It filters the keys after they are read, so a page may be empty.
    pub pattern: Option<Bytes>,
    /// `COUNT`, which is the number of keys to examine rather than to return.
    pub count: u32,
    /// The data type that keys must have (`TYPE`), in lower case.
    pub kind: Option<Bytes>,
}

/// Parses the words of a command, or returns Redis's error message. `seed` determines the result of commands
/// that choose random elements.
pub fn request(args: &[Bytes], seed: u64) -> Result<Request, ErrorMessage> {
    Call::of(args)?.request(seed)
}

/// The words of a known command or subcommand, with a valid number of arguments.
pub struct Call<'a> {
    row: &'static CommandInfo,
    args: &'a [Bytes],
    /// The number of words in the name.
    name_words: usize,
}

impl<'a> Call<'a> {
    /// Looks up the command, or returns Redis's error message.
    #[inline]
    pub fn of(args: &'a [Bytes]) -> Result<Call<'a>, ErrorMessage> {
        let Some(name) = args.first() else { return Err("ERR unknown command".into()) };
        let command = named(name).ok_or_else(|| unknown_command_error(args))?;
        if !has_arity(command.arity, args) {
            return Err(arity_error(command.name));
        }
        Call::of_command(command, args)
    }

    #[inline]
    fn of_command(command: &'static CommandInfo, args: &'a [Bytes]) -> Result<Call<'a>, ErrorMessage> {
        let Some(word) = args.get(1).filter(|_| !command.subcommands.is_empty()) else {
            return Ok(Call { row: command, args, name_words: 1 });
        };
        let row = command.subcommand(word).ok_or_else(|| subcommands::unknown(command.name, word))?;
        if has_arity(row.arity, args) {
            Ok(Call { row, args, name_words: 2 })
        } else {
            Err(arity_error(row.name))
        }
    }

    /// Returns the [`whole_name`].
    pub fn name(&self) -> &'static str {
        self.row.name
    }

    /// Parses the arguments, as [`request`] does.
    #[inline]
    pub fn request(&self, seed: u64) -> Result<Request, ErrorMessage> {
        (self.row.parser)(&mut Args { name: self.row.name, all: self.args, at: self.name_words, seed })
    }
}

/// Derives the seed for the next command, without a system call.
pub fn next_seed(seed: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&seed.to_be_bytes())
}

/// Like [`request`], but for a command that a script calls. Redis uses different messages there for an
/// unknown command and a wrong number of arguments.
pub fn request_of_script(args: &[Bytes], seed: u64) -> Result<Request, ErrorMessage> {
    let command = args.first().and_then(named).ok_or("ERR Unknown Redis command called from script")?;
    if !has_arity(command.arity, args) {
        return Err("ERR Wrong number of args calling Redis command from script".into());
    }
    Call::of_command(command, args)?.request(seed)
}

/// Looks up a command by its name, ignoring case.
pub fn named(name: &Bytes) -> Option<&'static CommandInfo> {
    table::find_bytes(name)
}

/// Returns the name of a valid command including its subcommand, such as `client|id`.
pub fn whole_name(args: &[Bytes]) -> &'static str {
    let Some(command) = args.first().and_then(named) else { return "" };
    args.get(1).and_then(|word| command.subcommand(word)).unwrap_or(command).name
}

/// Checks the number of words against [`CommandInfo::arity`].
fn has_arity(arity: i32, args: &[Bytes]) -> bool {
    match arity {
        exact @ 0.. => args.len() == exact as usize,
        at_least => args.len() >= at_least.unsigned_abs() as usize,
    }
}

fn unknown_command_error(args: &[Bytes]) -> ErrorMessage {
    let truncate =
        |text: &[u8], max: usize| String::from_utf8_lossy(&text[..text.len().min(max)]).into_owned();
    let mut quoted = String::new();
    for word in &args[1..] {
        if quoted.len() >= QUOTED_MAX_BYTES {
            break;
        }
        quoted += &format!("'{}' ", truncate(word, QUOTED_MAX_BYTES - quoted.len()));
    }
    let name = truncate(&args[0], QUOTED_MAX_BYTES);
    match name.to_ascii_lowercase().as_str() {
        "save" | "bgsave" | "bgrewriteaof" | "sync" | "psync" => {
            format!("ERR unknown command '{name}': {NO_SAVES}")
        }
        "replicaof" | "slaveof" | "failover" | "shutdown" | "migrate" => {
            format!("ERR unknown command '{name}': only the dkc shell manages the servers")
        }
        _ => format!("ERR unknown command '{name}', with args beginning with: {quoted}"),
    }
    .into()
}

/// The reason why the commands about `dump.rdb` fail.
pub const NO_SAVES: &str =
    "dkc writes no dump.rdb; for a copy of the data, run dkc backup or dkc data export";

fn arity_error(name: &str) -> ErrorMessage {
    format!("ERR wrong number of arguments for '{name}' command").into()
}

const SYNTAX: ErrorMessage = Cow::Borrowed("ERR syntax error");
const NOT_AN_INTEGER: ErrorMessage = Cow::Borrowed("ERR value is not an integer or out of range");
const NOT_POSITIVE: ErrorMessage = Cow::Borrowed("ERR value is out of range, must be positive");

fn operation(key: Bytes, act: impl Into<Act>) -> Operation {
    Operation { key, act: act.into() }
}

/// Returns the request for one action on a key.
fn on_key(key: Bytes, act: impl Into<Act>) -> Parse {
    Ok(Request::Operation(operation(key, act)))
}

/// Returns the request for a read whose answer is not yet the client's reply.
fn derived_request(key: Bytes, act: impl Into<Act>, derivation: Derivation) -> Request {
    Request::Derived { operation: Box::new(operation(key, act)), derivation }
}

/// Returns the request for an operation that waits for data.
fn blocking_request(operation: Operation, timeout_ms: Option<u64>) -> Parse {
    Ok(Request::Blocking(Box::new(BlockingCommand { operation, timeout_ms, nothing: Value::NilArray })))
}

fn score(number: f64) -> Score {
    Score(number)
}
