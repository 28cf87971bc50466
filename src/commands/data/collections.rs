//! Prints a list, hash, set, sorted set or stream, up to a limit of elements.

use dkc_base::ordering::Order;
use dkc_kv::change::Kind;
use dkc_kv::{Fault, Value};
use serde_json::json;

use super::server::{Server, fault};
use super::values::{Style, document, shown};
use super::{quoted, reply_integer, reply_strings, resp_args};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::session::Session;
use crate::ui::{Format, Listing, in_one_line, numbers};

/// The most elements that `data print` shows. One reply must hold them.
pub(crate) const ELEMENTS_MAX: i64 = 100_000;
const SCREEN_ELEMENTS: u32 = 100;

/// One element. Which parts it has depends on the type.
struct Element {
    /// A hash field, a member of a sorted set, or the id of a stream entry.
    name: Option<Vec<u8>>,
    /// The value or score. A stream entry has its fields and values in turn.
    parts: Vec<Vec<u8>>,
}

/// Returns the command that counts the elements of a type.
pub(crate) fn length_command(kind: Kind) -> &'static str {
    match kind {
        Kind::List => "LLEN",
        Kind::Hash => "HLEN",
        Kind::Set => "SCARD",
        Kind::SortedSet => "ZCARD",
        Kind::Stream => "XLEN",
    }
}

/// Runs `data print` for a key that is not a string.
pub(crate) async fn print(
    session: &Session,
    server: &mut Server,
    key: &str,
    limit: Option<u32>,
    style: Style,
) -> Result<(), CommandError> {
    let type_name = match server.run(resp_args(&["TYPE", key])).await? {
        Value::Word(kind) => String::from_utf8_lossy(&kind).into_owned(),
        other => return Err(CommandError::bug(format!("unexpected answer to TYPE: {other:?}"))),
    };
    // The key may have been removed or replaced since the caller read it.
    let kind = Kind::named(&type_name).ok_or_else(|| fault(key, Fault::NoSuchKey))?;
    if style.raw {
        let message = format!("{} is a {type_name}, and --raw prints only strings", quoted(key.as_bytes()));
        return Err(CommandError::new(&codes::DATA_REFUSED, message)
            .next(remedy::omit("--raw", "omit --raw, or add -o json")));
    }
    let length = reply_integer(key, server.run(resp_args(&[length_command(kind), key])).await?)?;
    let limit = match limit.or(session.screen_limit(SCREEN_ELEMENTS)) {
        Some(limit) => limit,
        None if length <= ELEMENTS_MAX => ELEMENTS_MAX as u32,
        None => {
            let message = format!("{} has more than {ELEMENTS_MAX} elements", quoted(key.as_bytes()));
            return Err(
                CommandError::new(&codes::DATA_REFUSED, message).next("add --limit, or use data export")
            );
        }
    };
    let elements = read_elements(server, key, kind, limit).await?;
    if session.settings.output.is_some() {
        let value: Vec<_> = elements.iter().map(|element| element_document(kind, element)).collect();
        let mut listing = Listing::new(&["key", "name", "value"]);
        listing.rows.extend(elements.iter().map(|Element { name, parts }| {
            let parts: Vec<String> = parts.iter().map(|part| in_one_line(part)).collect();
            vec![
                in_one_line(key.as_bytes()),
                name.as_deref().map(in_one_line).unwrap_or_default(),
                parts.join(" "),
            ]
        }));
        let document = json!({ "key": key, "type": type_name, "length": length, "value": value });
        listing.documents.push(serde_yaml::to_value(document).unwrap_or_default().into());
        session.show(Format::Table, &listing);
    } else {
        let mut text =
            format!("{} => {type_name} of {}\n", quoted(key.as_bytes()), numbers::count(length, "element"));
        elements.iter().for_each(|element| text += &format!("  {}\n", element_line(kind, element, style)));
        session.ui.data(&text);
    }
    if (elements.len() as i64) < length {
        let qualifier = if matches!(kind, Kind::Hash | Kind::Set) { "a random" } else { "the first" };
        let count = elements.len();
        session
            .ui
            .say(&format!("this is {qualifier} {count} of {length}: --limit shows more, data export all"));
    }
    Ok(())
}

async fn read_elements(
    server: &mut Server,
    key: &str,
    kind: Kind,
    limit: u32,
) -> Result<Vec<Element>, CommandError> {
    let (count, last) = (limit.to_string(), limit.saturating_sub(1).to_string());
    // Hashes and sets have no order. These commands return all elements if there are few enough.
    let command: &[&str] = match kind {
        Kind::List => &["LRANGE", key, "0", &last],
        Kind::Hash => &["HRANDFIELD", key, &count, "WITHVALUES"],
        Kind::Set => &["SRANDMEMBER", key, &count],
        Kind::SortedSet => &["ZRANGE", key, "0", &last, "WITHSCORES"],
        Kind::Stream => &["XRANGE", key, "-", "+", "COUNT", &count],
    };
    let reply = server.run(resp_args(command)).await?;
    let named = |mut parts: Vec<Vec<u8>>| Element { name: Some(parts.remove(0)), parts };
    let mut elements: Vec<Element> = match (kind, reply) {
        (Kind::Stream, Value::Array(entries)) => {
            entries.into_iter().map(reply_strings).filter(|parts| !parts.is_empty()).map(named).collect()
        }
        (Kind::Hash | Kind::SortedSet, reply) => {
            reply_strings(reply).chunks(2).map(|pair| named(pair.to_vec())).collect()
        }
        (_, reply) => {
            reply_strings(reply).into_iter().map(|value| Element { name: None, parts: vec![value] }).collect()
        }
    };
    if matches!(kind, Kind::Hash | Kind::Set) {
        elements.order_by(|a, b| (&a.name, &a.parts).cmp(&(&b.name, &b.parts)));
    }
    Ok(elements)
}

fn element_line(kind: Kind, Element { name, parts }: &Element, style: Style) -> String {
    let text = |bytes: &Vec<u8>| String::from_utf8_lossy(bytes).into_owned();
    match (kind, name, &parts[..]) {
        (Kind::SortedSet, Some(member), [score]) => format!("{} => {}", quoted(member), text(score)),
        (Kind::Stream, Some(id), fields) => {
            let fields = fields
                .as_chunks::<2>()
                .0
                .iter()
                .map(|pair| format!(" {}={}", quoted(&pair[0]), quoted(&pair[1])));
            format!("{} =>{}", text(id), fields.collect::<String>())
        }
        (_, Some(field), [value]) => format!("{} => {}", quoted(field), shown(value, style)),
        (_, _, parts) => parts.iter().map(|value| shown(value, style)).collect(),
    }
}

/// Scores stay strings, because JSON has no infinity.
fn element_document(kind: Kind, Element { name, parts }: &Element) -> serde_json::Value {
    let (name, first) = (name.as_deref().map(document), parts.first().map(|part| document(part)));
    match kind {
        Kind::Hash => json!({ "field": name, "value": first }),
        Kind::SortedSet => json!({ "member": name, "score": first }),
        Kind::Stream => {
            let field =
                |pair: &[Vec<u8>; 2]| json!({ "field": document(&pair[0]), "value": document(&pair[1]) });
            json!({ "id": name, "fields": parts.as_chunks::<2>().0.iter().map(field).collect::<Vec<_>>() })
        }
        Kind::List | Kind::Set => first.unwrap_or_default(),
    }
}
