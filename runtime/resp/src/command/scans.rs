//! Parses the cursors and options of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`, and prepares the replies of the
//! last three for the client.
//!
//! A tablet's cursor for a collection has 62 bits, but clients such as node-redis 4 hold a cursor in a
//! double, which has 53. The client therefore gets only the upper bits. They hold the hash that identifies
//! the element, and a rougher position. Tablets cannot change their own cursors, because scans also appear in
//! log entries, which all releases must apply alike (R1).

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::glob::matches;
use dkc_kv::number::parse_exact;
use dkc_kv::operation::{Act, CompoundAct, HashAct};

use super::args::Args;
use super::{
    Derivation, ErrorMessage, NOT_AN_INTEGER, Parse, Request, SCAN_COUNT_DEFAULT, SYNTAX, Scan,
    derived_request,
};

/// The number of low bits of a tablet's cursor that the client does not get.
const DROPPED_BITS: u32 = 9;
/// The pattern of a scan without `MATCH`.
const ANY_NAME: &[u8] = b"*";

/// Parses `SCAN`.
pub(crate) fn of_keys(args: &mut Args<'_>) -> Parse {
    arguments(args, true, &mut |_| false).map(Request::Scan)
}

/// Parses a scan of one collection. `act` builds the action from the cursor and the count. `in_pairs` says
/// that a value or a score follows each name in the reply.
pub(crate) fn of_collection<A: Into<Act>>(
    args: &mut Args<'_>,
    in_pairs: bool,
    act: fn(u64, u32) -> A,
) -> Parse {
    let key = args.next()?;
    let Scan { cursor, pattern, count, .. } = arguments(args, false, &mut |_| false)?;
    Ok(filtered_request(key, act(tablet_cursor(cursor), count).into(), pattern, in_pairs))
}

/// Parses `HSCAN`.
pub(crate) fn of_hash(args: &mut Args<'_>) -> Parse {
    let (key, mut has_values) = (args.next()?, true);
    let mut takes_no_values = |args: &mut Args<'_>| {
        let is_taken = args.takes("novalues");
        has_values &= !is_taken;
        is_taken
    };
    let Scan { cursor, pattern, count, .. } = arguments(args, false, &mut takes_no_values)?;
    let after = tablet_cursor(cursor);
    let act = if has_values {
        HashAct::Scan { after, count }.into()
    } else {
        CompoundAct::ScanFields { after, count }.into()
    };
    Ok(filtered_request(key, act, pattern, has_values))
}

fn filtered_request(key: Bytes, act: Act, pattern: Option<Bytes>, in_pairs: bool) -> Request {
    let pattern = pattern.unwrap_or(Bytes::from_static(ANY_NAME));
    derived_request(key, act, Derivation::Page { pattern, in_pairs })
}

/// Converts a client's cursor into a tablet's.
fn tablet_cursor(cursor: u64) -> u64 {
    cursor << DROPPED_BITS
}

/// Carries out [`Derivation::Page`]. It filters the names by the pattern, and shortens the cursor.
pub(super) fn matching(mut page: Value, pattern: &[u8], in_pairs: bool) -> Value {
    let Value::Array(parts) = &mut page else { return page };
    let [Value::Text(next), Value::Array(elements)] = &mut parts[..] else { return page };
    if let Ok(long @ 1..) = cursor(next) {
        *next = (long >> DROPPED_BITS).max(1).to_string().into();
    }
    if pattern != ANY_NAME {
        let is_wanted =
            |element: &&[Value]| matches!(&element[0], Value::Text(name) if matches(pattern, name));
        *elements = elements.chunks(1 + usize::from(in_pairs)).filter(is_wanted).flatten().cloned().collect();
    }
    page
}

/// Parses a cursor, which is a decimal number.
fn cursor(word: &Bytes) -> Result<u64, ErrorMessage> {
    let cursor = std::str::from_utf8(word).ok().and_then(|word| word.parse().ok());
    cursor.ok_or("ERR invalid cursor".into())
}

/// Parses the cursor and the options. `takes_switch` may consume an option that has no argument.
fn arguments(
    args: &mut Args<'_>,
    takes_type: bool,
    takes_switch: &mut dyn FnMut(&mut Args<'_>) -> bool,
) -> Result<Scan, ErrorMessage> {
    let mut options =
        Scan { cursor: cursor(&args.next()?)?, pattern: None, count: SCAN_COUNT_DEFAULT, kind: None };
    while args.left() > 0 {
        if takes_switch(args) {
            continue;
        }
        let is_pattern = args.takes("match");
        let is_count = !is_pattern && args.takes("count");
        let is_kind = !is_pattern && !is_count && takes_type && args.takes("type");
        if !(is_pattern || is_count || is_kind) || args.left() == 0 {
            return Err(SYNTAX);
        }
        let word = args.next()?;
        if is_pattern {
            options.pattern = Some(word).filter(|pattern| pattern != "*");
        } else if is_kind {
            options.kind = Some(word.to_ascii_lowercase().into());
        } else {
            let count = parse_exact(&word).ok_or(NOT_AN_INTEGER)?;
            if count < 1 {
                return Err(SYNTAX);
            }
            options.count = u32::try_from(count).unwrap_or(u32::MAX);
        }
    }
    Ok(options)
}
