//! Converts a JSON object into a record, with errors that name the field. Numbers arrive here as strings.

use std::collections::BTreeMap;

use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord};
use dkc_kv::change::Kind;
use dkc_kv::operation::stream::{StreamId, StreamPart};
use serde_json::Value;

/// The earliest accepted expiry time (March 1973). A smaller number is probably in seconds, or a time to
/// live.
const EXPIRY_MIN_MS: u64 = 100_000_000_000;
/// Maximum length of an invalid value that an error quotes.
const SHOWN_MAX_CHARS: usize = 40;
const TYPES: &str = "one of string, list, set, hash, sorted_set, stream and expiring_hash";

pub(crate) type Fields = BTreeMap<String, Value>;

/// Builds a record by removing its fields from `fields`. The ignored fields remain there. Returns `None` for
/// a continuation record without elements.
pub(crate) fn take_record(fields: &mut Fields) -> Result<Option<ExportedRecord>, String> {
    let mut required =
        |name: &str| fields.remove(name).ok_or_else(|| format!("the field \"{name}\" is missing"));
    let key = parse_blob(&required("key")?, "key")?;
    let (kind, value) = (required("type")?, required("value")?);
    let content = parse_content(&kind, &value)?;
    let mut optional = |name: &str| fields.remove(name).filter(|value| !value.is_null());
    let expires_at_ms =
        optional("expires_at_ms").map(|time| parse_expiry(&time, "expires_at_ms")).transpose()?;
    let continues = match optional("continues") {
        None => false,
        Some(Value::Bool(continues)) => continues,
        Some(other) => return Err(type_error("continues", "true or false", &other)),
    };
    let recache = match optional("recache") {
        None => Default::default(),
        Some(value) => serde_json::from_value(value.clone())
            .map_err(|_| type_error("recache", "an object with is_stale and winner", &value))?,
    };
    let mut flags = 0;
    if let Some(value) = optional("flags") {
        flags = u32::try_from(integer(&value, "flags")?)
            .map_err(|_| type_error("flags", "at most 4294967295", &value))?;
        if flags != 0 && !matches!(content, ExportedContent::String(_)) {
            fields.insert("flags".into(), value);
        }
    }
    fields.retain(|_, value| !value.is_null());
    // Ignoring such a field would store a key that never expires.
    if let Some(name) = fields.keys().find(|name| looks_like_expiry(name)) {
        return Err(format!(
            "unknown field \"{name}\"; give the expiry time as \"expires_at_ms\", in milliseconds since 1970"
        ));
    }
    if value.as_array().is_some_and(Vec::is_empty) && !matches!(content, ExportedContent::Stream(_)) {
        return if continues {
            Ok(None)
        } else {
            Err(type_error("value", "an array with at least one element", &value))
        };
    }
    Ok(Some(ExportedRecord { key, content, flags, expires_at_ms, continues, recache }))
}

/// Returns whether a string record passes the checks of [`take_record`].
pub(crate) fn is_valid_string(record: &ExportedRecord) -> bool {
    let is_valid = |blob: &Blob| matches!(blob, Blob::Text(_)) || blob.to_bytes().is_ok();
    matches!(&record.content, ExportedContent::String(value) if is_valid(value))
        && is_valid(&record.key)
        && record.expires_at_ms.is_none_or(|time| time >= EXPIRY_MIN_MS)
}

fn looks_like_expiry(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ["ex", "px", "exat", "pxat", "exp", "exptime", "timeout"].contains(&name.as_str())
        || ["ttl", "pttl"].iter().any(|word| name.starts_with(word) || name.ends_with(word))
        || name.contains("expir")
}

fn type_error(field: &str, expected: &str, found: &Value) -> String {
    let found = found.to_string();
    let shown: String = found.chars().take(SHOWN_MAX_CHARS).collect();
    format!("\"{field}\" must be {expected}, not {shown}{}", if shown.len() < found.len() { "…" } else { "" })
}

/// Reads `12`, `12.0` and `1.2e1`.
pub(crate) fn integer(value: &Value, field: &str) -> Result<u64, String> {
    /// A floating-point number represents every integer up to this value exactly.
    const EXACT_MAX: f64 = (1_u64 << 53) as f64;
    let text = value.as_str().unwrap_or_default().trim();
    let float =
        || text.parse::<f64>().ok().filter(|float| float.fract() == 0.0 && (0.0..=EXACT_MAX).contains(float));
    let number = text.parse().ok().or_else(|| float().map(|float| float as u64));
    number.ok_or_else(|| type_error(field, "a whole number of at least 0", value))
}

fn parse_expiry(value: &Value, field: &str) -> Result<u64, String> {
    // Drop the fraction, which often results from multiplying a time in seconds by 1000.
    let integer_part = value
        .as_str()
        .and_then(|text| text.split_once('.'))
        .filter(|(_, fraction)| fraction.bytes().all(|byte| byte.is_ascii_digit()));
    match integer(
        &integer_part.map_or_else(|| value.clone(), |(integer_part, _)| integer_part.into()),
        field,
    )? {
        0 => Err(format!("\"{field}\" has the expiry time 0; write null if it never expires")),
        time @ ..EXPIRY_MIN_MS => Err(format!(
            "\"{field}\" has the expiry time {time}, which looks like seconds or a time to live; write milliseconds since 1970"
        )),
        time => Ok(time),
    }
}

/// Reads `{"text":"…"}`, `{"base64":"…"}` or a plain string.
fn parse_blob(value: &Value, field: &str) -> Result<Blob, String> {
    match (value, only_field(value)) {
        (Value::String(text), _) | (_, Some(("text", Value::String(text)))) => Ok(Blob::Text(text.clone())),
        (_, Some(("base64", Value::String(text)))) => {
            let blob = Blob::Base64(text.clone());
            if blob.to_bytes().is_ok() { Ok(blob) } else { Err(type_error(field, "valid base64", value)) }
        }
        _ => Err(type_error(field, "a string, {\"text\":\"…\"} or {\"base64\":\"…\"}", value)),
    }
}

fn only_field(value: &Value) -> Option<(&str, &Value)> {
    let object = value.as_object().filter(|object| object.len() == 1)?;
    object.iter().next().map(|(name, value)| (name.as_str(), value))
}

fn parse_array<T>(
    value: &Value,
    field: &str,
    read: impl Fn(&Value) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    value.as_array().ok_or_else(|| type_error(field, "an array", value))?.iter().map(read).collect()
}

fn parse_tuple<'v, const N: usize>(
    value: &'v Value,
    field: &str,
    shape: &str,
) -> Result<&'v [Value; N], String> {
    value.as_array().and_then(|all| all[..].try_into().ok()).ok_or_else(|| type_error(field, shape, value))
}

fn parse_content(kind: &Value, value: &Value) -> Result<ExportedContent, String> {
    let text = |value: &Value| parse_blob(value, "value");
    let name = kind.as_str().unwrap_or_default();
    Ok(match Kind::named(name) {
        None if name == "string" => ExportedContent::String(text(value)?),
        Some(Kind::List) => ExportedContent::List(parse_array(value, "value", text)?),
        Some(Kind::Set) => ExportedContent::Set(parse_array(value, "value", text)?),
        Some(Kind::Hash) => ExportedContent::Hash(parse_array(value, "value", |pair| {
            let [field, value] = parse_tuple(pair, "value", "an array of [field, value]")?;
            Ok((text(field)?, text(value)?))
        })?),
        None if name == "expiring_hash" => {
            ExportedContent::ExpiringHash(parse_array(value, "value", |triple| {
                let [field, value, time] =
                    parse_tuple(triple, "value", "an array of [field, value, expiry time]")?;
                Ok((
                    text(field)?,
                    text(value)?,
                    (!time.is_null()).then(|| parse_expiry(time, "value")).transpose()?,
                ))
            })?)
        }
        Some(Kind::SortedSet) => ExportedContent::SortedSet(parse_array(value, "value", |pair| {
            let [member, score] = parse_tuple(pair, "value", "an array of [member, score]")?;
            let number = score
                .as_str()
                .map(str::trim)
                .filter(|text| text.parse().is_ok_and(|score: f64| !score.is_nan()));
            Ok((text(member)?, number.ok_or_else(|| type_error("score", "a number", score))?.to_owned()))
        })?),
        Some(Kind::Stream) => ExportedContent::Stream(parse_array(value, "value", stream_part)?),
        None => return Err(type_error("type", TYPES, kind)),
    })
}

fn stream_part(value: &Value) -> Result<StreamPart<Blob>, String> {
    let (kind, part) = only_field(value).unwrap_or(("", value));
    let (number, text) =
        (|name: &str| integer(&part[name], name), |name: &str| parse_blob(&part[name], name));
    let id = |name: &str| {
        let [ms, sequence] = parse_tuple(&part[name], name, "[milliseconds, sequence number]")?;
        Ok::<_, String>(StreamId(integer(ms, name)?, integer(sequence, name)?))
    };
    Ok(match kind {
        "entry" => StreamPart::Entry {
            id: id("id")?,
            fields: parse_array(&part["fields"], "fields", |field| parse_blob(field, "fields"))?,
        },
        "state" => {
            StreamPart::State { last: id("last")?, added: number("added")?, deleted_max: id("deleted_max")? }
        }
        "group" => StreamPart::Group {
            group: text("group")?,
            last: id("last")?,
            entries_read: (!part["entries_read"].is_null()).then(|| number("entries_read")).transpose()?,
        },
        "consumer" => StreamPart::Consumer {
            group: text("group")?,
            consumer: text("consumer")?,
            seen_ms: number("seen_ms")?,
        },
        "pending" => StreamPart::Pending {
            group: text("group")?,
            consumer: text("consumer")?,
            id: id("id")?,
            delivered_ms: number("delivered_ms")?,
            deliveries: number("deliveries")?,
        },
        _ => {
            return Err(type_error(
                "value",
                "an array of entry, state, group, consumer and pending objects",
                value,
            ));
        }
    })
}
