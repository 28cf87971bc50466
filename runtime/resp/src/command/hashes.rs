//! Defines and parses the hash commands.

use bytes::Bytes;
use dkc_kv::Expiry;
use dkc_kv::decimal::parse_float;
use dkc_kv::operation::HashAct::*;
use dkc_kv::operation::{Act, CompoundAct, Condition, ExpireCondition, FieldAct};

use super::args::Args;
use super::row::*;
use super::strings::expiry_option;
use super::{ErrorMessage, Parse, SYNTAX, arity_error, on_key, scans};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("hash", [
    row("hdel", -3, Writes, PerItem, Basic, one(DELETE), HASH | FAST,
        |args| on_key(args.next()?, Delete { fields: args.rest() })),
    row("hexists", 3, Reads, Constant, Basic, one(INSPECT), HASH | FAST,
        |args| on_key(args.next()?, Exists { field: args.next()? })),
    row("hexpire", -6, Writes, PerItem, Settings, one(UPDATE), HASH | FAST,
        |args| expire(args, 1000, Expiry::After)),
    row("hexpireat", -6, Writes, PerItem, Settings, one(UPDATE), HASH | FAST,
        |args| expire(args, 1000, Expiry::At)),
    row("hexpiretime", -5, Reads, PerItem, Settings, one(READ), HASH | FAST,
        |args| on_fields(args, FieldAct::Time { is_absolute: true, in_seconds: true })),
    row("hget", 3, Reads, Constant, Basic, one(READ), HASH | FAST,
        |args| on_key(args.next()?, Get { field: args.next()? })),
    row("hgetall", 2, Reads, Linear, Basic, one(READ), HASH | SLOW, |args| on_key(args.next()?, All)),
    row("hgetdel", -5, Writes, PerItem, Scripts, one(TAKE), HASH | FAST,
        |args| on_key(args.next()?, CompoundAct::TakeFields(counted_fields(args)?))),
    row("hgetex", -5, Writes, PerItem, Settings, one(READ_UPDATE), HASH | FAST, get_and_expire),
    row("hincrby", 4, Grows, Constant, Basic, one(READ_UPDATE), HASH | FAST,
        |args| on_key(args.next()?, Increment { field: args.next()?, by: args.integer()? })),
    row("hincrbyfloat", 4, Grows, Constant, Basic, one(READ_UPDATE), HASH | FAST, increment_float),
    row("hkeys", 2, Reads, Linear, Basic, one(READ), HASH | SLOW, |args| on_key(args.next()?, Fields)),
    row("hlen", 2, Reads, Constant, Basic, one(INSPECT), HASH | FAST, |args| on_key(args.next()?, Length)),
    row("hmget", -3, Reads, PerItem, Basic, one(READ), HASH | FAST,
        |args| on_key(args.next()?, GetMany { fields: args.rest() })),
    row("hmset", -4, Grows, PerItem, Basic, one(UPDATE), HASH | FAST,
        |args| on_key(args.next()?, Set { pairs: args.pairs()?, says_okay: true })),
    row("hpersist", -5, Writes, PerItem, Settings, one(UPDATE), HASH | FAST,
        |args| on_fields(args, FieldAct::Persist)),
    row("hpexpire", -6, Writes, PerItem, Settings, one(UPDATE), HASH | FAST,
        |args| expire(args, 1, Expiry::After)),
    row("hpexpireat", -6, Writes, PerItem, Settings, one(UPDATE), HASH | FAST,
        |args| expire(args, 1, Expiry::At)),
    row("hpexpiretime", -5, Reads, PerItem, Settings, one(READ), HASH | FAST,
        |args| on_fields(args, FieldAct::Time { is_absolute: true, in_seconds: false })),
    row("hpttl", -5, Reads, PerItem, Settings, one(READ), HASH | FAST,
        |args| on_fields(args, FieldAct::Time { is_absolute: false, in_seconds: false })),
    row("hrandfield", -2, Reads, PerItem, Basic, one(READ), HASH | SLOW, random),
    row("hscan", -3, Reads, Constant, Scripts, one(READ), HASH | SLOW, scans::of_hash),
    row("hset", -4, Grows, PerItem, Basic, one(UPDATE), HASH | FAST,
        |args| on_key(args.next()?, Set { pairs: args.pairs()?, says_okay: false })),
    row("hsetex", -6, Grows, PerItem, Settings, one(UPDATE), HASH | FAST, set_expiring),
    row("hsetnx", 4, Grows, Constant, Basic, one(INSERT), HASH | FAST,
        |args| on_key(args.next()?, SetIfAbsent { field: args.next()?, value: args.next()? })),
    row("hstrlen", 3, Reads, Constant, Basic, one(INSPECT), HASH | FAST,
        |args| on_key(args.next()?, ValueLength { field: args.next()? })),
    row("httl", -5, Reads, PerItem, Settings, one(READ), HASH | FAST,
        |args| on_fields(args, FieldAct::Time { is_absolute: false, in_seconds: true })),
    row("hvals", 2, Reads, Linear, Basic, one(READ), HASH | SLOW, |args| on_key(args.next()?, Values)),
]);

/// The largest expiry of a field. Redis stores it in 46 bits.
const FIELD_TIME_MAX_MS: u64 = (1 << 46) - 1;
const NO_FIELDS: ErrorMessage =
    ErrorMessage::Borrowed("ERR Mandatory argument FIELDS is missing or not at the right position");

fn expire(args: &mut Args<'_>, unit_ms: u64, expiry: fn(u64) -> Expiry) -> Parse {
    use ExpireCondition::*;
    let key = args.next()?;
    let ms = field_time_ms(args, unit_ms)?;
    let all = [("nx", Never), ("xx", Expires), ("gt", Later), ("lt", Sooner)];
    let condition = args.takes_choice(all);
    on_key(key, Act::Fields(counted_fields(args)?, FieldAct::Expire(expiry(ms), condition)))
}

fn field_time_ms(args: &mut Args<'_>, unit_ms: u64) -> Result<u64, ErrorMessage> {
    let time = u64::try_from(args.integer()?).map_err(|_| "ERR invalid expire time, must be >= 0")?;
    Some(time.saturating_mul(unit_ms)).filter(|ms| *ms <= FIELD_TIME_MAX_MS).ok_or_else(|| args.bad_expiry())
}

/// The arguments of `HGETEX` and `HSETEX`. As in Redis 8, options may come before or after the fields.
#[derive(Default)]
struct FieldArguments {
    /// The names of the fields. For `HSETEX`, each is followed by its value.
    fields: Vec<Bytes>,
    /// `FNX` or `FXX`.
    condition: Option<Condition>,
    /// Valkey's `NX` or `XX`.
    key_condition: Option<Condition>,
    expiry: Option<Expiry>,
    /// `PERSIST` for `HGETEX`, and `KEEPTTL` for `HSETEX`.
    has_switch: bool,
}

fn field_arguments(args: &mut Args<'_>, sets: bool) -> Result<FieldArguments, ErrorMessage> {
    let (switch, width) = if sets { ("KEEPTTL", 2) } else { ("PERSIST", 1) };
    let mut found = FieldArguments::default();
    while args.left() > 0 {
        let had_expiry = found.has_switch || found.expiry.is_some();
        if found.fields.is_empty() && args.takes("fields") {
            let count =
                args.positive().ok().filter(|count| *count > 0).ok_or("ERR invalid number of fields")?;
            if count > args.left() as u64 / width {
                return Err(arity_error(args.name));
            }
            found.fields = (0..count * width).map(|_| args.next()).collect::<Result<_, _>>()?;
            continue;
        } else if sets && let Some(word) = args.takes_any(&["fnx", "fxx"]) {
            let condition = if word == "fnx" { Condition::Absent } else { Condition::Present };
            if found.condition.replace(condition).is_some() {
                return Err("ERR Only one of FXX or FNX arguments can be specified".into());
            }
            continue;
        } else if sets && let Some(word) = args.takes_any(&["nx", "xx"]) {
            let condition = if word == "nx" { Condition::Absent } else { Condition::Present };
            if *found.key_condition.get_or_insert(condition) != condition {
                return Err(SYNTAX);
            }
            continue;
        } else if args.takes(switch) {
            found.has_switch = true;
        } else {
            let (unit_ms, is_absolute) = expiry_option(args).ok_or(SYNTAX)?;
            let ms = field_time_ms(args, unit_ms.unsigned_abs())?;
            found.expiry = Some(if is_absolute { Expiry::At(ms) } else { Expiry::After(ms) });
        }
        if had_expiry {
            return Err(
                format!("ERR Only one of EX, PX, EXAT, PXAT or {switch} arguments can be specified").into()
            );
        }
    }
    if found.fields.is_empty() { Err(NO_FIELDS) } else { Ok(found) }
}

fn get_and_expire(args: &mut Args<'_>) -> Parse {
    let (key, FieldArguments { fields, expiry, has_switch, .. }) =
        (args.next()?, field_arguments(args, false)?);
    match expiry.or(has_switch.then_some(Expiry::Never)) {
        Some(expiry) => on_key(key, CompoundAct::GetFieldsAndExpire(fields, expiry)),
        None => on_key(key, GetMany { fields }),
    }
}

fn set_expiring(args: &mut Args<'_>) -> Parse {
    let (key, found) = (args.next()?, field_arguments(args, true)?);
    let pairs =
        found.fields.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect();
    let expiry = found.expiry.or((!found.has_switch).then_some(Expiry::Never));
    let condition = found.condition;
    match found.key_condition {
        Some(key_condition) => {
            on_key(key, CompoundAct::SetFieldsIfKey { key_condition, pairs, condition, expiry })
        }
        None => on_key(key, CompoundAct::SetFields { pairs, condition, expiry }),
    }
}

fn on_fields(args: &mut Args<'_>, act: FieldAct) -> Parse {
    on_key(args.next()?, Act::Fields(counted_fields(args)?, act))
}

fn counted_fields(args: &mut Args<'_>) -> Result<Vec<Bytes>, ErrorMessage> {
    if !args.takes("fields") {
        return Err(NO_FIELDS);
    }
    match args.positive() {
        Ok(0) | Err(_) => Err("ERR Parameter `numFields` should be greater than 0".into()),
        Ok(count) if count == args.left() as u64 => Ok(args.rest()),
        Ok(_) => Err("ERR The `numfields` parameter must match the number of arguments".into()),
    }
}

fn increment_float(args: &mut Args<'_>) -> Parse {
    let (key, field, by) = (args.next()?, args.next()?, args.next()?);
    match parse_float(&by) {
        None => Err("ERR value is not a valid float".into()),
        Some(number) if !number.is_finite() => Err("ERR value is NaN or Infinity".into()),
        Some(_) => on_key(key, IncrementFloat { field, by }),
    }
}

fn random(args: &mut Args<'_>) -> Parse {
    let (key, (count, with_values)) = (args.next()?, drawn(args, "withvalues")?);
    on_key(key, Random { count, with_values, seed: args.seed })
}

/// A tablet draws no more elements than this for a negative count.
const REPEATED_DRAWS_MAX: i64 = 1_000_000;

/// Parses the optional count of a command that returns random elements, and the option `with_option` that may
/// follow it, such as `WITHVALUES`.
pub(crate) fn drawn(args: &mut Args<'_>, with_option: &str) -> Result<(Option<i64>, bool), ErrorMessage> {
    if args.left() == 0 {
        return Ok((None, false));
    }
    let count = args.integer()?;
    let is_with = args.left() > 0;
    if is_with && !args.takes(with_option) || args.left() > 0 {
        return Err(SYNTAX);
    }
    if !(-i64::MAX / 2..=i64::MAX / 2).contains(&count) {
        return Err("ERR value is out of range".into());
    }
    if count < -REPEATED_DRAWS_MAX {
        return Err(format!("TOOLARGE a command returns at most {REPEATED_DRAWS_MAX} random elements").into());
    }
    Ok((Some(count), is_with))
}
