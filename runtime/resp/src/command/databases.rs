//! Parses the commands that name another database: `MOVE`, `COPY` and `SWAPDB`.

use bytes::Bytes;
use dkc_cluster::config::DATABASES;
use dkc_kv::Value;
use dkc_kv::operation::KeyAct;

use super::args::Args;
use super::{ConnectionCommand, ErrorMessage, Parse, Request, SYNTAX, on_key};

const OUT_OF_RANGE: &str = "ERR DB index is out of range";
/// The error for a `SWAPDB` that Redis would accept.
pub const NO_SWAP: &str = "ERR SWAPDB of two different databases is not supported, because it cannot be \
    atomic. Let clients SELECT the other database, or MOVE single keys";

/// The arguments of `MOVE` or `COPY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyTransfer {
    /// The key in the selected database.
    pub source: Bytes,
    /// The key to create.
    pub target: Bytes,
    /// The database of the target, or `None` for the selected one.
    pub database: Option<u32>,
    /// Whether to overwrite an existing target (`REPLACE`).
    pub replaces: bool,
    /// Whether to delete the source (`MOVE`).
    pub deletes_source: bool,
}

impl KeyTransfer {
    /// Returns the arguments of a `MOVE`, or of a `COPY` with `DB`. Such a request is left to the slave,
    /// because only the connection knows the selected database.
    pub fn of(request: &Request) -> Option<KeyTransfer> {
        let Request::Connection(command) = request else { return None };
        if !matches!(command.name, "move" | "copy") {
            return None;
        }
        let mut args = Args { name: command.name, all: &command.words, at: 0, seed: 0 };
        KeyTransfer::parse(&mut args, command.name == "move").ok()
    }

    /// Returns the request for a target in the selected database.
    pub fn within_database(self) -> Result<Request, ErrorMessage> {
        if self.source == self.target {
            return Err("ERR source and destination objects are the same".into());
        }
        on_key(self.source, KeyAct::Copy { to: self.target, replaces: self.replaces })
    }

    fn parse(args: &mut Args<'_>, deletes_source: bool) -> Result<KeyTransfer, ErrorMessage> {
        let source = args.next()?;
        let (target, mut database) = if deletes_source {
            (source.clone(), Some(database_of(args.integer()?)?))
        } else {
            (args.next()?, None)
        };
        let mut replaces = false;
        while args.left() > 0 {
            if args.takes("replace") {
                replaces = true;
            } else if args.left() > 1 && args.takes("db") {
                database = Some(database_of(args.integer()?)?);
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(KeyTransfer { source, target, database, replaces, deletes_source })
    }
}

fn database_of(number: i64) -> Result<u32, ErrorMessage> {
    Ok(u32::try_from(number).ok().filter(|number| *number < DATABASES).ok_or(OUT_OF_RANGE)?)
}

pub(super) fn move_or_copy(args: &mut Args<'_>, deletes_source: bool) -> Parse {
    let transfer = KeyTransfer::parse(args, deletes_source)?;
    if transfer.database.is_none() {
        return transfer.within_database();
    }
    Ok(Request::Connection(ConnectionCommand { name: args.name, words: args.all[1..].to_vec() }))
}

/// Accepts only the swap of a database with itself. Every key is stored under its namespace, so any other
/// swap would have to rewrite both databases in one step.
pub(super) fn swap(args: &mut Args<'_>) -> Parse {
    let mut index = || args.integer().ok().filter(|number| i32::try_from(*number).is_ok());
    let first = index().ok_or("ERR invalid first DB index")?;
    let second = index().ok_or("ERR invalid second DB index")?;
    if database_of(first)? == database_of(second)? {
        Ok(Request::Known(Value::OKAY))
    } else {
        Err(NO_SWAP.into())
    }
}
