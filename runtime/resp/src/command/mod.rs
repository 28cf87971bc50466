//! Words to operations. A command that cannot be understood is refused here, in Redis's words, before it goes
//! anywhere.
//!
//! Each command is one row (`row`) in the file of its group, and `table` collects the rows.

mod bits;
mod channels;
mod connection;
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
mod sorted_sets;
mod streams;
mod strings;
mod subcommands;
mod table;
#[cfg(test)]
mod tests;
mod words;

use std::borrow::Cow;

use bytes::Bytes;
pub use channels::Subscription;
pub use connection::{ConnectionCommand, Replies};
use dkc_kv::channels::Question;
use dkc_kv::glob::matches;
use dkc_kv::operation::{Act, NamespaceAct, Operation, Script};
use dkc_kv::{Score, Value};
pub use key_uses::key_uses;
pub use row::{Access, CATEGORIES, CommandInfo, Complexity, Subcommand};
pub use server::time;
pub use table::{COMMANDS, find, find_whole, rows};
use words::Words;

/// `COUNT` of a `SCAN` without one.
pub const SCAN_COUNT_DEFAULT: u32 = 10;
/// Longest name of a command that is looked up.
const NAME_MAX_BYTES: usize = 32;
/// How much of unknown words an error repeats.
const TOLD_MAX_BYTES: usize = 128;

/// The error that the application gets.
pub type Refused = Cow<'static, str>;

/// The result of a command's parser.
type Parse = Result<Request, Refused>;

/// What a command asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Carried out by the tablet of its key.
    Operation(Operation),
    /// Tried until there is an element or time is up.
    Blocking(Blocking),
    /// A scan of a collection, of which only matching names are returned.
    Matching {
        /// A scan of a hash, set or sorted set.
        operation: Operation,
        /// The glob that names must match.
        pattern: Bytes,
        /// Names and values come in turn; both go or stay together.
        in_pairs: bool,
    },
    /// The answer is known without asking anybody.
    Known(Value),
    /// `SCAN`: over every tablet of the namespace.
    Scan(Scan),
    /// `KEYS`: over every tablet of the namespace.
    Keys {
        /// The glob that keys must match.
        pattern: Bytes,
    },
    /// `RANDOMKEY`
    RandomKey,
    /// `DBSIZE`
    Count,
    /// `FLUSHDB` and `FLUSHALL`: the listener's namespace alone.
    Flush,
    /// The connection queues commands from here on.
    Multi,
    /// What was queued becomes one log entry.
    Exec,
    /// What was queued is forgotten.
    Discard,
    /// The next `EXEC` is carried out only if these have not changed.
    Watch {
        /// Any slots; `EXEC` then needs them to share one.
        keys: Vec<Bytes>,
    },
    /// Forgets every watched key.
    Unwatch,
    /// The connection is closed after the answer.
    Quit,
    /// The connection is as if it were new.
    Reset,
    /// `CLIENT REPLY`
    Replies(Replies),
    /// Answered by the slave from what it knows of the connection and of itself.
    Connection(ConnectionCommand),
    /// `EVAL` and its like. The slave fills in the digest, or the source.
    Script {
        /// As far as the command says it.
        script: Box<Script>,
        /// `EVALSHA`
        is_by_digest: bool,
    },
    /// `SUBSCRIBE`, `UNSUBSCRIBE` and their like.
    Subscription(Subscription),
    /// `PUBSUB`
    Channels(Question),
}

impl Request {
    /// A command on all keys as one operation, which it can be in a namespace with a tag.
    pub fn on_namespace(&self) -> Option<Operation> {
        let act = match self {
            Request::Flush => NamespaceAct::Flush,
            Request::Count => NamespaceAct::Count,
            Request::Keys { pattern } => {
                NamespaceAct::Keys { pattern: pattern.clone(), kind: None, is_scan: false }
            }
            Request::Scan(Scan { pattern, kind, .. }) => NamespaceAct::Keys {
                pattern: pattern.clone().unwrap_or("*".into()),
                kind: kind.clone(),
                is_scan: true,
            },
            _ => return None,
        };
        Some(operation(Bytes::new(), Act::Namespace(act)))
    }

    /// What it does with keys, unless it is a script.
    pub fn operation(&self) -> Option<&Operation> {
        match self {
            Request::Operation(operation)
            | Request::Matching { operation, .. }
            | Request::Blocking(Blocking { operation, .. }) => Some(operation),
            _ => None,
        }
    }

    /// Whether it may change data or publish.
    pub fn is_write(&self) -> bool {
        match self {
            Request::Flush => true,
            Request::Script { script, .. } => !script.is_read_only,
            other => other.operation().is_some_and(|operation| operation.act.is_write()),
        }
    }
}

/// A pop that waits for an element.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocking {
    /// A pop: answers nil or nothing while the keys are empty.
    pub operation: Operation,
    /// `None`: no timeout.
    pub timeout_ms: Option<u64>,
    /// What is said when there was none.
    pub nothing: Value,
}

/// One page of `SCAN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    /// As the page before answered; 0 begins.
    pub cursor: u64,
    /// `MATCH`: keys that do not match are left out, so that a page may be empty.
    pub pattern: Option<Bytes>,
    /// `COUNT`: keys looked at, not keys answered.
    pub count: u32,
    /// Only keys that hold this.
    pub kind: Option<Bytes>,
}

/// What a command asks for. `seed` decides what is drawn by chance.
pub fn request(words: &[Bytes], seed: u64) -> Result<Request, Refused> {
    let Some(name) = words.first() else { return Err("ERR unknown command".into()) };
    let Some(command) = named(name) else {
        return Err(unknown(words));
    };
    if !has_arity(command.arity, words) {
        return Err(wrong_number(command.name));
    }
    understand(command, words, seed)
}

/// The seed of the next command, without a system call.
pub fn next_seed(seed: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&seed.to_be_bytes())
}

/// `request` for a call of a script, where Redis has other words for two mistakes.
pub fn request_of_script(words: &[Bytes], seed: u64) -> Result<Request, Refused> {
    let command = words.first().and_then(named).ok_or("ERR Unknown Redis command called from script")?;
    if !has_arity(command.arity, words) {
        return Err("ERR Wrong number of args calling Redis command from script".into());
    }
    understand(command, words, seed)
}

/// The command of that name, in any case.
pub fn named(name: &Bytes) -> Option<&'static CommandInfo> {
    let mut lower = [0; NAME_MAX_BYTES];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    std::str::from_utf8(lower).ok().and_then(find)
}

/// The name of a command that was understood, with its subcommand: `client|id`.
pub fn whole_name(words: &[Bytes]) -> &'static str {
    let Some(command) = words.first().and_then(named) else { return "" };
    words.get(1).and_then(|word| command.subcommand(word)).unwrap_or(command).name
}

/// The answer to `Request::Matching`, from that of its operation.
pub fn matching(mut page: Value, pattern: &[u8], in_pairs: bool) -> Value {
    if let Value::Array(parts) = &mut page
        && let Some(Value::Array(elements)) = parts.get_mut(1)
    {
        let is_wanted =
            |element: &&[Value]| matches!(&element[0], Value::Text(name) if matches(pattern, name));
        *elements = elements.chunks(1 + usize::from(in_pairs)).filter(is_wanted).flatten().cloned().collect();
    }
    page
}

/// `arity` as in the table of commands.
fn has_arity(arity: i32, words: &[Bytes]) -> bool {
    match arity {
        exact @ 0.. => words.len() == exact as usize,
        at_least => words.len() >= at_least.unsigned_abs() as usize,
    }
}

/// Runs the parser of a command whose arity was checked, or the parser of its subcommand.
fn understand(command: &CommandInfo, all: &[Bytes], seed: u64) -> Parse {
    let Some(word) = all.get(1).filter(|_| !command.subcommands.is_empty()) else {
        return (command.parser)(&mut Words { name: command.name, all, at: 1, seed });
    };
    let subcommand = command.subcommand(word).ok_or_else(|| subcommands::unknown(command.name, word))?;
    if !has_arity(subcommand.arity, all) {
        return Err(wrong_number(subcommand.name));
    }
    (subcommand.parser)(&mut Words { name: subcommand.name, all, at: 2, seed })
}

fn unknown(words: &[Bytes]) -> Refused {
    let cut = |text: &[u8], max: usize| String::from_utf8_lossy(&text[..text.len().min(max)]).into_owned();
    let mut told = String::new();
    for word in &words[1..] {
        if told.len() >= TOLD_MAX_BYTES {
            break;
        }
        told += &format!("'{}' ", cut(word, TOLD_MAX_BYTES - told.len()));
    }
    format!("ERR unknown command '{}', with args beginning with: {told}", cut(&words[0], TOLD_MAX_BYTES))
        .into()
}

fn wrong_number(name: &str) -> Refused {
    format!("ERR wrong number of arguments for '{name}' command").into()
}

const SYNTAX: Refused = Cow::Borrowed("ERR syntax error");
const NOT_AN_INTEGER: Refused = Cow::Borrowed("ERR value is not an integer or out of range");
const NOT_POSITIVE: Refused = Cow::Borrowed("ERR value is out of range, must be positive");

fn operation(key: Bytes, act: impl Into<Act>) -> Operation {
    Operation { key, act: act.into() }
}

/// The request for one act on a key.
fn on(key: Bytes, act: impl Into<Act>) -> Parse {
    Ok(Request::Operation(operation(key, act)))
}

/// The request for an operation that waits for data.
fn blocking(operation: Operation, timeout_ms: Option<u64>) -> Parse {
    Ok(Request::Blocking(Blocking { operation, timeout_ms, nothing: Value::NilArray }))
}

fn score(number: f64) -> Score {
    Score(number)
}
