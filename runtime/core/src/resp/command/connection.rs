//! Commands about the connection, the server and transactions. What they answer depends on what the slave
//! knows.

use bytes::Bytes;

use super::words::Words;
use super::{Refused, Request, has_arity, key_uses, named, on, subcommands, whole_name, wrong_number};
use crate::kv::Value;
use crate::kv::operation::{Act, KeyAct};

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
        "swapdb" => return Err("ERR SWAPDB is not supported: databases lie on different servers".into()),
        "acl" | "client" | "config" | "latency" | "memory" | "slowlog" => return with_subcommand(words),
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
        _ if name.ends_with("|help") => Request::Known(subcommands::help(words.name)),
        // No command is logged for being slow, and `CONFIG GET` says so.
        "slowlog|get" | "latency|latest" | "latency|history" => Request::Known(Value::Array(Vec::new())),
        "slowlog|len" | "latency|reset" => Request::Known(Value::Integer(0)),
        "slowlog|reset" | "acl|save" => Request::Known(Value::OKAY),
        "client|reply" => Request::Replies(replies(words)?),
        "client|no-evict" | "client|no-touch" => {
            // No client is evicted, and reads do not count for `OBJECT IDLETIME`.
            if !words.takes("on") && !words.takes("off") {
                return Err(super::SYNTAX);
            }
            Request::Known(Value::OKAY)
        }
        "latency|histogram" => Request::Known(Value::Map(Vec::new())),
        "latency|doctor" => {
            Request::Known(Value::Text("Latencies are told by `dkc top` and `dkc metrics`.\n".into()))
        }
        "memory|usage" => {
            let key = words.next()?;
            if words.takes("samples") {
                words.integer()?;
            }
            words.end()?;
            Request::Operation(on(key, Act::Key(KeyAct::Size)))
        }
        "command|getkeys" | "command|getkeysandflags" => {
            Request::Known(keys(&words.rest(), name.ends_with("flags"))?)
        }
        name => Request::Connection(ConnectionCommand { name, words: words.rest() }),
    })
}

fn replies(words: &mut Words<'_>) -> Result<Replies, Refused> {
    let all = [("on", Replies::On), ("off", Replies::Off), ("skip", Replies::Skip)];
    let found = all.into_iter().find(|(word, _)| words.takes(word));
    found.map(|(_, replies)| replies).ok_or(super::SYNTAX)
}

/// The keys of a whole command. It is understood for that, as if it were to be carried out.
fn keys(words: &[Bytes], with_flags: bool) -> Result<Value, Refused> {
    const NONE: Refused = Refused::Borrowed("ERR The command has no key arguments");
    let command = named(&words[0]).ok_or("ERR Invalid command specified")?;
    // Checked first: a `COMMAND GETKEYS` may hold thousands of itself.
    if matches!(command.group, "connection" | "server" | "pubsub") && command.name != "memory" {
        return Err(NONE);
    }
    if !has_arity(command.arity, words) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    let request = super::request(words, 0).map_err(|_| "ERR Invalid arguments specified for command")?;
    let uses = key_uses(whole_name(words), &request);
    if uses.is_empty() && !matches!(request, Request::Script { .. }) {
        return Err(NONE);
    }
    let told = uses.into_iter().map(|(key, flags)| {
        let (key, flags) = (Value::Text(key.clone()), flags.split(' ').map(|flag| Value::Word(flag.into())));
        if with_flags { Value::Array(vec![key, Value::Set(flags.collect())]) } else { key }
    });
    Ok(Value::Array(told.collect()))
}
