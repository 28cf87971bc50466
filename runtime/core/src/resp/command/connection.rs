//! Commands about the connection, the server and transactions. What they answer depends on what the slave knows.

use bytes::Bytes;

use super::words::Words;
use super::{Refused, Request, has_arity, named, subcommands, wrong_number};
use crate::kv::Value;
use crate::kv::operation::{Act, Operation, SortedSetAct};

/// A command whose answer only the slave knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionCommand {
    /// In small letters, with its subcommand if it has one: `client|id`.
    pub name: &'static str,
    /// Behind the name.
    pub words: Vec<Bytes>,
}

/// Which commands of a connection are answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replies {
    /// All from here on, this one included.
    On,
    /// None until `On`.
    Off,
    /// All but this one and the next.
    Skip,
}

pub fn request(words: &mut Words<'_>) -> Result<Request, Refused> {
    Ok(match words.name {
        "ping" if words.left() > 1 => return Err(wrong_number("ping")),
        "ping" if words.left() == 1 => Request::Known(Value::Text(words.next()?)),
        "ping" => Request::Known(Value::Word(Bytes::from_static(b"PONG"))),
        "echo" => Request::Known(Value::Text(words.next()?)),
        "multi" => Request::Multi,
        "exec" => Request::Exec,
        "discard" => Request::Discard,
        "watch" => Request::Watch { keys: words.rest() },
        "unwatch" => Request::Unwatch,
        "quit" => Request::Quit,
        "reset" => Request::Reset,
        "dbsize" => Request::Count,
        "flushdb" | "flushall" => {
            if words.left() > 1 || words.left() == 1 && !words.takes("async") && !words.takes("sync") {
                return Err(super::SYNTAX);
            }
            Request::Flush
        }
        "role" => {
            let master = Value::Text(Bytes::from_static(b"master"));
            Request::Known(Value::Array(vec![master, Value::Integer(0), Value::Array(Vec::new())]))
        }
        "client" | "config" | "slowlog" => return with_subcommand(words),
        "command" if words.left() > 0 => return with_subcommand(words),
        name => Request::Connection(ConnectionCommand { name, words: words.rest() }),
    })
}

/// The answer of `TIME`.
pub fn time(now_ms: u64) -> Value {
    Value::texts([(now_ms / 1000).to_string().into(), (now_ms % 1000 * 1000).to_string().into()])
}

fn with_subcommand(words: &mut Words<'_>) -> Result<Request, Refused> {
    let name = subcommands::subcommand(words.name, words.all)?;
    words.next()?;
    Ok(match name {
        "client|help" | "command|help" | "config|help" | "slowlog|help" => {
            Request::Known(subcommands::help(words.name))
        }
        // No command is logged for being slow, and `CONFIG GET` says so.
        "slowlog|get" => Request::Known(Value::Array(Vec::new())),
        "slowlog|len" => Request::Known(Value::Integer(0)),
        "slowlog|reset" => Request::Known(Value::OKAY),
        "client|reply" => Request::Replies(replies(words)?),
        "client|no-evict" | "client|no-touch" => {
            // Nothing is evicted, and reads leave no trace.
            if !words.takes("on") && !words.takes("off") {
                return Err(super::SYNTAX);
            }
            Request::Known(Value::OKAY)
        }
        "command|getkeys" => Request::Known(Value::texts(keys(&words.rest())?)),
        name => Request::Connection(ConnectionCommand { name, words: words.rest() }),
    })
}

fn replies(words: &mut Words<'_>) -> Result<Replies, Refused> {
    let all = [("on", Replies::On), ("off", Replies::Off), ("skip", Replies::Skip)];
    let found = all.into_iter().find(|(word, _)| words.takes(word));
    found.map(|(_, replies)| replies).ok_or(super::SYNTAX)
}

/// The keys of a whole command. It is understood for that, as if it were to be carried out.
fn keys(words: &[Bytes]) -> Result<Vec<Bytes>, Refused> {
    const NONE: Refused = Refused::Borrowed("ERR The command has no key arguments");
    let command = named(&words[0]).ok_or("ERR Invalid command specified")?;
    // Checked first: a `COMMAND GETKEYS` may hold thousands of itself.
    if matches!(command.group, "connection" | "server" | "pubsub") {
        return Err(NONE);
    }
    if !has_arity(command.arity, words) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    let request = super::request(words, 0).map_err(|_| "ERR Invalid arguments specified for command")?;
    match request {
        Request::Operation(operation) | Request::Matching { operation, .. } => Ok(keys_of(&operation)),
        Request::Blocking(blocking) => Ok(keys_of(&blocking.operation)),
        Request::Watch { keys } => Ok(keys),
        Request::Script { script, .. } => Ok(script.keys),
        _ => Err(NONE),
    }
}

/// As often as the command names them.
fn keys_of(operation: &Operation) -> Vec<Bytes> {
    // The first source is the operation's key, too.
    let is_twice = matches!(operation.act, Act::SortedSet(SortedSetAct::Merged { .. }));
    operation.keys().skip(usize::from(is_twice)).cloned().collect()
}
