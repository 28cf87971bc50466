//! Defines and parses the hash commands.

use bytes::Bytes;
use dkc_kv::Expiry;
use dkc_kv::decimal::parse_float;
use dkc_kv::operation::HashAct::*;
use dkc_kv::operation::{Act, ExpireCondition, FieldAct};

use super::row::*;
use super::words::Words;
use super::{Parse, Refused, SYNTAX, on, scans};

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("hash", [
    row("hdel", -3, Writes, PerItem, Basic, one(DELETE), HASH | FAST,
        |words| on(words.next()?, Delete { fields: words.rest() })),
    row("hexists", 3, Reads, Constant, Basic, one(INSPECT), HASH | FAST,
        |words| on(words.next()?, Exists { field: words.next()? })),
    row("hexpire", -6, Writes, PerItem, Settings, one(UPDATE), HASH | FAST,
        |words| expire(words, 1000, Expiry::After)),
    row("hexpireat", -6, Writes, PerItem, Settings, one(UPDATE), HASH | FAST,
        |words| expire(words, 1000, Expiry::At)),
    row("hexpiretime", -5, Reads, PerItem, Settings, one(READ), HASH | FAST,
        |words| on_fields(words, FieldAct::Time { is_absolute: true, in_seconds: true })),
    row("hget", 3, Reads, Constant, Basic, one(READ), HASH | FAST,
        |words| on(words.next()?, Get { field: words.next()? })),
    row("hgetall", 2, Reads, Linear, Basic, one(READ), HASH | SLOW, |words| on(words.next()?, All)),
    row("hincrby", 4, Grows, Constant, Basic, one(READ_UPDATE), HASH | FAST,
        |words| on(words.next()?, Increment { field: words.next()?, by: words.integer()? })),
    row("hincrbyfloat", 4, Grows, Constant, Basic, one(READ_UPDATE), HASH | FAST, increment_float),
    row("hkeys", 2, Reads, Linear, Basic, one(READ), HASH | SLOW, |words| on(words.next()?, Fields)),
    row("hlen", 2, Reads, Constant, Basic, one(INSPECT), HASH | FAST, |words| on(words.next()?, Length)),
    row("hmget", -3, Reads, PerItem, Basic, one(READ), HASH | FAST,
        |words| on(words.next()?, GetMany { fields: words.rest() })),
    row("hmset", -4, Grows, PerItem, Basic, one(UPDATE), HASH | FAST,
        |words| on(words.next()?, Set { pairs: words.pairs()?, says_okay: true })),
    row("hpersist", -5, Writes, PerItem, Settings, one(UPDATE), HASH | FAST,
        |words| on_fields(words, FieldAct::Persist)),
    row("hpexpire", -6, Writes, PerItem, Settings, one(UPDATE), HASH | FAST,
        |words| expire(words, 1, Expiry::After)),
    row("hpexpireat", -6, Writes, PerItem, Settings, one(UPDATE), HASH | FAST,
        |words| expire(words, 1, Expiry::At)),
    row("hpexpiretime", -5, Reads, PerItem, Settings, one(READ), HASH | FAST,
        |words| on_fields(words, FieldAct::Time { is_absolute: true, in_seconds: false })),
    row("hpttl", -5, Reads, PerItem, Settings, one(READ), HASH | FAST,
        |words| on_fields(words, FieldAct::Time { is_absolute: false, in_seconds: false })),
    row("hrandfield", -2, Reads, PerItem, Basic, one(READ), HASH | SLOW, random),
    row("hscan", -3, Reads, Constant, Basic, one(READ), HASH | SLOW,
        |words| scans::of_collection(words, true, |after, count| Scan { after, count })),
    row("hset", -4, Grows, PerItem, Basic, one(UPDATE), HASH | FAST,
        |words| on(words.next()?, Set { pairs: words.pairs()?, says_okay: false })),
    row("hsetnx", 4, Grows, Constant, Basic, one(INSERT), HASH | FAST,
        |words| on(words.next()?, SetIfAbsent { field: words.next()?, value: words.next()? })),
    row("hstrlen", 3, Reads, Constant, Basic, one(INSPECT), HASH | FAST,
        |words| on(words.next()?, ValueLength { field: words.next()? })),
    row("httl", -5, Reads, PerItem, Settings, one(READ), HASH | FAST,
        |words| on_fields(words, FieldAct::Time { is_absolute: false, in_seconds: true })),
    row("hvals", 2, Reads, Linear, Basic, one(READ), HASH | SLOW, |words| on(words.next()?, Values)),
]);

/// The largest expiry of a field. Redis stores it in 46 bits.
const FIELD_TIME_MAX_MS: u64 = (1 << 46) - 1;

fn expire(words: &mut Words<'_>, unit_ms: u64, expiry: fn(u64) -> Expiry) -> Parse {
    use ExpireCondition::*;
    let key = words.next()?;
    let time = u64::try_from(words.integer()?).map_err(|_| "ERR invalid expire time, must be >= 0")?;
    let ms = time.saturating_mul(unit_ms);
    if ms > FIELD_TIME_MAX_MS {
        return Err(words.bad_expiry());
    }
    let all = [("nx", Never), ("xx", Expires), ("gt", Later), ("lt", Sooner)];
    let condition = all.into_iter().find(|(word, _)| words.takes(word)).map(|(_, condition)| condition);
    on(key, Act::Fields(counted_fields(words)?, FieldAct::Expire(expiry(ms), condition)))
}

fn on_fields(words: &mut Words<'_>, act: FieldAct) -> Parse {
    on(words.next()?, Act::Fields(counted_fields(words)?, act))
}

fn counted_fields(words: &mut Words<'_>) -> Result<Vec<Bytes>, Refused> {
    if !words.takes("fields") {
        return Err("ERR Mandatory argument FIELDS is missing or not at the right position".into());
    }
    match words.positive() {
        Ok(0) | Err(_) => Err("ERR Parameter `numFields` should be greater than 0".into()),
        Ok(count) if count == words.left() as u64 => Ok(words.rest()),
        Ok(_) => Err("ERR The `numfields` parameter must match the number of arguments".into()),
    }
}

fn increment_float(words: &mut Words<'_>) -> Parse {
    let (key, field, by) = (words.next()?, words.next()?, words.next()?);
    match parse_float(&by) {
        None => Err("ERR value is not a valid float".into()),
        Some(number) if !number.is_finite() => Err("ERR value is NaN or Infinity".into()),
        Some(_) => on(key, IncrementFloat { field, by }),
    }
}

fn random(words: &mut Words<'_>) -> Parse {
    let (key, (count, with_values)) = (words.next()?, drawn(words, "withvalues")?);
    on(key, Random { count, with_values, seed: words.seed })
}

/// Parses the optional count of a command that returns random elements, and the option `with` that may follow
/// it, such as `WITHVALUES`.
pub fn drawn(words: &mut Words<'_>, with: &str) -> Result<(Option<i64>, bool), Refused> {
    if words.left() == 0 {
        return Ok((None, false));
    }
    let count = words.integer()?;
    let is_with = words.left() > 0;
    if is_with && !words.takes(with) || words.left() > 0 {
        return Err(SYNTAX);
    }
    if !(-i64::MAX / 2..=i64::MAX / 2).contains(&count) {
        return Err("ERR value is out of range".into());
    }
    Ok((Some(count), is_with))
}
