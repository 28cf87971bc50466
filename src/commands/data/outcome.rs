//! Prints the outcomes of single operations. The default form for people follows dkc's predecessors. With
//! `--output`, they are printed as a listing.

use dkc_kv::{Fault, Record, Reply};
use serde::Serialize;

use super::quoted;
use super::sealed::Opener;
use super::server::{fault, refused};
use super::values::{Style, document, shown as shown_value};
use crate::errors::{CommandError, Exit};
use crate::execution::session::Session;
use crate::ui::{Format, Listing, in_one_line};

/// Reports the outcome of a change.
pub(crate) fn print_outcome(session: &Session, key: &str, reply: Reply) -> Result<(), CommandError> {
    let shown = quoted(key.as_bytes());
    match reply {
        Reply::Stored { version } => print_done(session, key, "stored", Some(version)),
        Reply::Touched => print_done(session, key, "touched", None),
        Reply::Deleted => print_done(session, key, "removed", None),
        Reply::Number { value, .. } => {
            print_number(session, key, value);
            Ok(())
        }
        Reply::Count { records, bytes } => {
            let count = serde_json::json!({ "records": records, "bytes": bytes });
            session.show(Format::Table, &Listing::of(&["records", "bytes"], [count]));
            Ok(())
        }
        Reply::NotFound => Err(fault(key, Fault::NoSuchKey)),
        Reply::NotStored => Err(refused(format!(
            "{shown}: not stored: --add requires a missing key, --replace an existing one"
        ))),
        Reply::Exists => Err(refused(format!("the version of {shown} has changed"))),
        Reply::NotANumber => Err(refused(format!("the value of {shown} is not a number"))),
        Reply::WrongType => Err(fault(key, Fault::WrongType)),
        Reply::TooLarge => Err(refused(format!("{shown}: key or value exceeds the cluster's size limit"))),
        other => Err(CommandError::bug(format!("unexpected reply to a change: {other:?}"))),
    }
}

/// Reports a successful change. Nothing goes to standard output unless an output format was requested.
pub(crate) fn print_done(
    session: &Session,
    key: &str,
    message: &str,
    version: Option<u64>,
) -> Result<(), CommandError> {
    let done = serde_json::json!({ "key": key, "result": message, "version": version });
    match session.settings.output {
        Some(_) => session.show(Format::Table, &Listing::of(&["key", "result", "version"], [done])),
        None => session.ui.say(&format!("{}: {message}", quoted(key.as_bytes()))),
    }
    Ok(())
}

pub(crate) fn print_number(session: &Session, key: &str, value: u64) {
    let listing = Listing::of(&["key", "value"], [serde_json::json!({ "key": key, "value": value })]);
    match session.settings.output {
        Some(_) => session.show(Format::Table, &listing),
        None => session.ui.data_line(&value.to_string()),
    }
}

pub(crate) fn print_keys(session: &Session, keys: &[impl AsRef<[u8]>]) {
    let mut listing = Listing::new(&["key"]);
    for key in keys {
        listing.push(vec![in_one_line(key.as_ref())], document(key.as_ref()));
    }
    match session.settings.output {
        Some(_) => session.show(Format::Table, &listing),
        None => listing.rows.iter().for_each(|row| session.ui.data_line(&row[0])),
    }
}

#[derive(Serialize)]
struct PrintedRecord<'a> {
    key: &'a str,
    value: serde_json::Value,
    version: u64,
    flags: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    modified_at_ms: u64,
}

/// Prints a record as `"key" => "value"`. A missing key is reported in the same form, with exit status 1.
pub(crate) fn print(
    session: &Session,
    key: &str,
    record: Option<Record>,
    is_long: bool,
    style: Style,
    opener: Option<Opener>,
) -> Result<(), CommandError> {
    let Some(Record { value, flags, version, expires_at_ms, modified_at_ms, .. }) = record else {
        if session.settings.output.is_none() && !style.raw {
            session.ui.data_line(&format!("{} => value is not found", quoted(key.as_bytes())));
        }
        return Err(CommandError::silent(Exit::Failed));
    };
    let bytes = match opener {
        Some(mut opener) => opener.decrypt(value.into())?,
        None => value.into(),
    };
    if style.raw {
        session.ui.data_raw(&bytes);
        return Ok(());
    }
    let mut listing =
        Listing::new(&["key", "value", "version", "flags", "expires at (ms)", "modified at (ms)"]);
    let record =
        PrintedRecord { key, value: document(&bytes), version, flags, expires_at_ms, modified_at_ms };
    let expires = expires_at_ms.map(|at| at.to_string()).unwrap_or_default();
    let (value, modified) = (in_one_line(&bytes), modified_at_ms.to_string());
    listing.add(record, &[("value", &value), ("expires at (ms)", &expires), ("modified at (ms)", &modified)]);
    match session.settings.output {
        None if !is_long => {
            session.ui.data_line(&format!("{} => {}", quoted(key.as_bytes()), shown_value(&bytes, style)));
        }
        None => session.show(Format::Yaml, &listing),
        Some(_) => session.show(Format::Table, &listing),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        let check = |bytes: &[u8], want: &str| assert_eq!(quoted(bytes), want);
        check(b"test-value", "\"test-value\"");
        check("\u{e9}\u{65e5}".as_bytes(), "\"\u{e9}\u{65e5}\"");
        check(b"a\"b", "\"a\\\"b\"");
        check(b"a\x1b[31m\n", "\"a\\u{1b}[31m\\n\"");
        check(&[b'a', 0xff], "\"a\\xff\"");
    }
}
