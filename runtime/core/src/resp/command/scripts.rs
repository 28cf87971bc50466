//! `EVAL` and its like, `SCRIPT` and `FUNCTION`.

use super::connection::ConnectionCommand;
use super::words::Words;
use super::{Refused, Request, subcommands};
use crate::kv::operation::Script;

pub fn request(words: &mut Words<'_>) -> Result<Request, Refused> {
    if matches!(words.name, "script" | "function") {
        return subcommand(words);
    }
    let named = words.next()?;
    let count = usize::try_from(words.integer()?).map_err(|_| "ERR Number of keys can't be negative")?;
    if count > words.left() {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }
    let mut keys = words.rest();
    let arguments = keys.split_off(count);
    let mut script = Script {
        keys,
        arguments,
        is_read_only: words.name.ends_with("_ro"),
        seed: words.seed,
        ..Script::default()
    };
    let is_by_digest = words.name.starts_with("evalsha");
    if words.name.starts_with("fcall") {
        script.caller.function = Some(String::from_utf8_lossy(&named).into());
    } else if is_by_digest {
        script.digest = named.to_ascii_lowercase().into();
    } else {
        script.source = named;
    }
    Ok(Request::Script { script: Box::new(script), is_by_digest })
}

fn subcommand(words: &mut Words<'_>) -> Result<Request, Refused> {
    let name = subcommands::subcommand(words.name, words.all)?;
    words.next()?;
    match name {
        "script|help" | "function|help" => Ok(Request::Known(subcommands::help(words.name))),
        "script|kill" | "function|kill" => Err("NOTBUSY No scripts in execution right now.".into()),
        "script|flush" | "function|flush"
            if words.left() > 1 || words.left() == 1 && !words.takes("async") && !words.takes("sync") =>
        {
            let what = if words.name == "script" {
                "SCRIPT FLUSH only support"
            } else {
                "FUNCTION FLUSH only supports"
            };
            Err(format!("ERR {what} SYNC|ASYNC option").into())
        }
        name => Ok(Request::Connection(ConnectionCommand { name, words: words.rest() })),
    }
}
