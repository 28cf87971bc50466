//! Shows a key's attributes (type, times, version and cipher), and maintains the history of its earlier
//! values.
//!
//! *Invariant:* a value and its history change in one log entry, so the history misses no value that `data
//! set --history` replaced. Writes by other clients do not update the history.

use std::time::Duration;

use bytes::Bytes;
use dkc_inventory::calendar;
use dkc_kv::change::Kind;
use dkc_kv::{Fault, Record, Value};

use super::sealed::{DecryptArgs, cipher_of};
use super::server::{Server, check_answers, fault, refused};
use super::values::{Style, document, shown};
use super::{companion, quoted, reply_integer, reply_strings, resp_args};
use crate::errors::{CommandError, Exit};
use crate::execution::session::Session;
use crate::ui::{Format, Listing, in_one_line};

/// Maximum number of earlier values per key. Each is stored in full.
pub(crate) const HISTORY_MAX: u64 = 1000;
/// Maximum number of attempts when concurrent writes keep changing the key.
const ATTEMPTS_MAX: u32 = 100;

#[derive(serde::Serialize)]
struct Attributes<'k> {
    key: &'k str,
    r#type: String,
    encoding: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    elements: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    flags: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    modified_at: Option<String>,
    expires_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    encrypted: Option<&'static str>,
    sub_keys: i64,
    earlier_values: i64,
}

/// Runs `data attr`.
pub(crate) async fn print(session: &Session, server: &mut Server, key: &str) -> Result<(), CommandError> {
    let commands = vec![
        resp_args(&["TYPE", key]),
        resp_args(&["PEXPIRETIME", key]),
        resp_args(&["OBJECT", "ENCODING", key]),
    ];
    let answers = server.run_transaction(commands, Vec::new()).await?.unwrap_or_default();
    let [Value::Word(kind), Value::Integer(expires_at_ms), encoding] = &answers[..] else {
        return Err(CommandError::bug(format!("unexpected answer to attributes: {answers:?}")));
    };
    let kind = String::from_utf8_lossy(kind).into_owned();
    if kind == "none" {
        return Err(fault(key, Fault::NoSuchKey));
    }
    let length = Kind::named(&kind).map(super::collections::length_command);
    let (mut record, mut elements) = (None, None);
    match length {
        None => record = server.record(key).await?,
        Some(verb) => elements = Some(reply_integer(key, server.run(resp_args(&[verb, key])).await?)?),
    }
    let attributes = Attributes {
        key,
        r#type: kind,
        encoding: if let Value::Text(word) = encoding { in_one_line(word) } else { String::new() },
        bytes: record.as_ref().map(|record| record.value.len()),
        elements,
        version: record.as_ref().map(|record| record.version),
        flags: record.as_ref().map(|record| record.flags),
        modified_at: record.as_ref().map(|record| time_of(record.modified_at_ms)),
        expires_at: u64::try_from(*expires_at_ms).map_or_else(|_| "never".into(), time_of),
        encrypted: record.as_ref().and_then(|record| cipher_of(&record.value)),
        sub_keys: count_elements(server, "SCARD", companion::sub_keys(key).ok()).await?,
        earlier_values: count_elements(server, "LLEN", companion::history(key).ok()).await? / 2,
    };
    session.show(Format::Yaml, &Listing::of(&["key", "type", "expires at"], [attributes]));
    Ok(())
}

async fn count_elements(server: &mut Server, verb: &str, name: Option<Bytes>) -> Result<i64, CommandError> {
    let Some(name) = name else { return Ok(0) };
    match server.run(vec![Bytes::from(verb.to_owned()), name]).await? {
        Value::Integer(count) => Ok(count),
        _ => Ok(0),
    }
}

/// Formats Unix milliseconds as RFC 3339, in UTC.
fn time_of(ms: u64) -> String {
    // A time after the year 9999 is shown as its last whole second.
    calendar::to_the_millisecond(ms.min(calendar::RFC3339_MAX_MS - 999))
}

/// Runs `data set --history`. Pushes the replaced value onto the history, and trims the history to the latest
/// `kept` values.
pub(crate) async fn set_with_history(
    server: &mut Server,
    key: &str,
    value: Vec<u8>,
    expires: Option<Duration>,
    kept: u64,
) -> Result<(), CommandError> {
    let history = companion::history(key)?;
    let value = Bytes::from(value);
    let key_bytes = Bytes::from(key.to_owned());
    for _ in 0..ATTEMPTS_MAX {
        let old = server.record(key).await?;
        let version = old.as_ref().map_or(0, |record| record.version);
        let mut store = vec![Bytes::from_static(b"SET"), key_bytes.clone(), value.clone()];
        if let Some(time) = expires {
            store.extend(resp_args(&["PX", &time.as_millis().to_string()]));
        }
        let mut commands = vec![store];
        if let Some(Record { value: old, modified_at_ms, .. }) = old {
            let timestamp = modified_at_ms.to_string();
            commands.push(vec![Bytes::from_static(b"LPUSH"), history.clone(), old, timestamp.into()]);
            let last = (2 * kept - 1).to_string();
            commands.push(vec![Bytes::from_static(b"LTRIM"), history.clone(), "0".into(), last.into()]);
        }
        let watched = vec![(key_bytes.clone(), version)];
        let Some(answers) = server.run_transaction(commands, watched).await? else { continue };
        return check_answers(key, &answers);
    }
    let message = format!("{} was changed by others {ATTEMPTS_MAX} times meanwhile", quoted(key.as_bytes()));
    Err(refused(message))
}

/// Runs `data history`.
pub(crate) async fn print_history(
    session: &Session,
    server: &mut Server,
    key: &str,
    style: Style,
    decrypt: DecryptArgs,
) -> Result<(), CommandError> {
    let mut opener = decrypt.new_opener(session)?;
    let name = companion::history(key)?;
    let all =
        reply_strings(server.run(vec![Bytes::from_static(b"LRANGE"), name, "0".into(), "-1".into()]).await?);
    let mut listing = Listing::new(&["written at", "value"]);
    for pair in all.as_chunks::<2>().0.iter() {
        let written_at_ms = std::str::from_utf8(&pair[0]).ok().and_then(|ms| ms.parse().ok()).unwrap_or(0);
        let value = pair[1].clone();
        let value = if let Some(opener) = &mut opener { opener.decrypt(value)? } else { value };
        let time = time_of(written_at_ms);
        if session.settings.output.is_none() {
            session.ui.data_line(&format!("{time}  {} => {}", quoted(key.as_bytes()), shown(&value, style)));
        }
        let document = serde_json::json!({
            "key": key, "written_at_ms": written_at_ms, "value": document(&value)
        });
        listing.push(vec![time, in_one_line(&value)], document);
    }
    session.show_if_requested(&listing);
    if listing.rows.is_empty() {
        if session.settings.output.is_none() {
            session.ui.data_line(&format!("{} => no earlier values", quoted(key.as_bytes())));
        }
        return Err(CommandError::silent(Exit::Failed));
    }
    Ok(())
}
