//! Removes, renames and lists keys of any type.
//!
//! *Invariant:* a key's companions (sub-key set and history) are removed or renamed in the same log entry as
//! the key.

use bytes::Bytes;
use dkc_cluster::control::DataRequest;
use dkc_kv::{Fault, Reply, Value};

use super::outcome::{print_done, print_keys};
use super::server::{Server, fault, refused};
use super::{KEYS_PAGE, companion, quoted, reply_integer, resp_args, sub};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;

const SCREEN_KEYS: u32 = 1000;

pub(crate) async fn remove(
    session: &Session,
    server: &mut Server,
    keys: Vec<String>,
) -> Result<(), CommandError> {
    let mut missing = Vec::new();
    for key in keys {
        if companion::remove_key(server, &key).await? {
            print_done(session, &key, "removed", None)?
        } else {
            missing.push(quoted(key.as_bytes()))
        }
    }
    if missing.is_empty() {
        Ok(())
    } else {
        Err(CommandError::new(&codes::NO_KEY, format!("{} => value is not found", missing.join(", "))))
    }
}

pub(crate) async fn rename(
    session: &Session,
    server: &mut Server,
    (old, new): (&str, &str),
    keeps_existing: bool,
    parent: Option<&str>,
) -> Result<(), CommandError> {
    let verb = if keeps_existing { "RENAMENX" } else { "RENAME" };
    let mut line = vec![resp_args(&[verb, old, new])];
    // Some key names cannot have companions. Then only the key is renamed.
    for companion in [companion::sub_keys, companion::history] {
        if let (Ok(old), Ok(new)) = (companion(old), companion(new)) {
            line.push(vec![Bytes::from(verb.to_owned()), old, new]);
        }
    }
    // Watch the key: if its rename failed, the transaction would still rename the companions.
    let record_version = match server.record(old).await {
        Ok(Some(record)) => vec![(Bytes::from(old.to_owned()), record.version)],
        Ok(None) => return Err(fault(old, Fault::NoSuchKey)),
        // A plain read does not return the version of a collection, so it is not watched.
        Err(_) => Vec::new(),
    };
    let exists_error = || refused(format!("{} exists", quoted(new.as_bytes())));
    let taken = [resp_args(&["EXISTS"]), companion::with_companions(new)].concat();
    if keeps_existing && reply_integer(new, server.run(taken).await?)? > 0 {
        return Err(exists_error());
    }
    let Some(answers) = server.run_transaction(line, record_version).await? else {
        let message = format!("{} was changed meanwhile", quoted(old.as_bytes()));
        return Err(refused(message));
    };
    match answers.first() {
        Some(Value::Fault(reason)) => return Err(fault(old, *reason)),
        Some(Value::Integer(0)) => return Err(exists_error()),
        _ => {}
    }
    if let Some(parent) = parent {
        sub::rename_below(server, parent, old, new).await?;
    }
    print_done(session, new, "renamed", None)
}

/// Returns the keys with a prefix. It stops once it has `limit` of them.
pub(crate) async fn with_prefix(
    server: &mut Server,
    prefix: Bytes,
    limit: u32,
) -> Result<Vec<Bytes>, CommandError> {
    let mut found = Vec::new();
    let (mut cursor, mut left) = (None, limit);
    while left > 0 {
        let (namespace, prefix) = (server.namespace.clone(), prefix.clone());
        let request =
            DataRequest::Keys { namespace, prefix, cursor: cursor.take(), limit: left.min(KEYS_PAGE) };
        let Reply::Keys { keys, next } = server.request(request).await? else {
            return Err(CommandError::bug("unexpected reply to a request for keys"));
        };
        left = left.saturating_sub(keys.len() as u32);
        found.extend(keys);
        match next {
            Some(next) => cursor = Some(next),
            None => break,
        }
    }
    Ok(found)
}

pub(crate) async fn list(
    session: &Session,
    server: &mut Server,
    prefix: Option<String>,
    limit: Option<u32>,
) -> Result<(), CommandError> {
    let limit = limit.or(session.screen_limit(SCREEN_KEYS)).unwrap_or(u32::MAX);
    server.follow_twin(session).await?;
    // Fetch one extra key to find out whether there are more.
    let mut found = with_prefix(server, prefix.unwrap_or_default().into(), limit.saturating_add(1)).await?;
    server.has_missed = found.is_empty();
    let is_truncated = found.len() > limit as usize;
    found.truncate(limit as usize);
    print_keys(session, &found);
    if is_truncated {
        session.ui.say(&format!("there are more keys than {limit}: --limit shows more, --prefix fewer"));
    }
    Ok(())
}
