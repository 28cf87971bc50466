//! Defines and parses the string commands.

use bytes::Bytes;
use dkc_kv::Expiry;
use dkc_kv::operation::StringAct::*;
use dkc_kv::operation::{
    Act, Comparison, CompoundAct, Condition, KeyAct, OPERATIONS_MAX, SetAnswer, StringAct,
};

use super::args::{Args, MILLISECONDS, SECONDS};
use super::row::*;
use super::{Derivation, ErrorMessage, Parse, SYNTAX, arity_error, derived_request, on_key};
use crate::parse::BULK_MAX_BYTES;

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("string", [
    row("append", 3, Grows, Constant, Basic, one(INSERT), STRING | FAST,
        |args| on_key(args.next()?, Append { value: args.next()? })),
    row("decr", 2, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |args| on_key(args.next()?, Increment { by: -1 })),
    row("decrby", 3, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST, decrement_by),
    row("delex", -2, Writes, Constant, ConditionalDeletes, one(DELETE), STRING | FAST, delete_if),
    row("delifeq", 3, Writes, Constant, Scripts, one(REMOVE), STRING | FAST,
        |args| on_key(args.next()?, Act::DeleteIfEqual(args.next()?))),
    row("digest", 2, Reads, Linear, Basic, one(READ), STRING | FAST,
        |args| Ok(derived_request(args.next()?, Get, Derivation::Digest))),
    row("get", 2, Reads, Constant, Basic, one(READ), STRING | FAST, |args| on_key(args.next()?, Get)),
    row("getdel", 2, Writes, Constant, Basic, one(TAKE), STRING | FAST,
        |args| on_key(args.next()?, GetAndDelete)),
    row("getex", -2, Writes, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |args| on_key(args.next()?, get_and_expire(args)?)),
    row("getrange", 4, Reads, PerItem, Basic, one(READ), STRING | SLOW, get_range),
    row("getset", 3, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |args| set_without_expiry(args, None, SetAnswer::Old)),
    row("incr", 2, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |args| on_key(args.next()?, Increment { by: 1 })),
    row("incrby", 3, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |args| on_key(args.next()?, Increment { by: args.integer()? })),
    row("incrbyfloat", 3, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |args| on_key(args.next()?, IncrementFloat { by: args.next()? })),
    row("lcs", -3, Reads, Quadratic, Basic, two(READ, READ), STRING | SLOW,
        |args| on_key(args.next()?, parse_lcs(args)?)),
    row("mget", -2, Reads, PerItem, Basic, all(READ, READ), STRING | FAST,
        |args| on_key(args.next()?, GetMany { others: args.rest() })),
    row("mset", -3, Grows, PerItem, Basic, at((1, -1, 2), REPLACE, REPLACE), STRING | SLOW,
        |args| set_many(args, false)),
    row("msetex", -4, Grows, PerItem, Scripts, movable(REPLACE), STRING | SLOW, set_many_expiring),
    row("msetnx", -3, Grows, PerItem, Basic, at((1, -1, 2), CREATE, CREATE), STRING | SLOW,
        |args| set_many(args, true)),
    row("psetex", 4, Grows, Constant, Basic, one(REPLACE), STRING | SLOW,
        |args| set_expiring(args, MILLISECONDS)),
    row("set", -3, Grows, Constant, Scripts, one(REPLACE), STRING | SLOW,
        |args| on_key(args.next()?, set(args)?)),
    row("setex", 4, Grows, Constant, Basic, one(REPLACE), STRING | SLOW,
        |args| set_expiring(args, SECONDS)),
    row("setnx", 3, Grows, Constant, Basic, one(CREATE), STRING | FAST,
        |args| set_without_expiry(args, Some(Condition::Absent), SetAnswer::Flag)),
    row("setrange", 4, Grows, Constant, Basic, one(UPDATE), STRING | SLOW, set_range),
    row("strlen", 2, Reads, Constant, Basic, one(INSPECT), STRING | FAST, |args| on_key(args.next()?, Length)),
    row("substr", 4, Reads, PerItem, Basic, one(READ), STRING | SLOW, get_range),
]);

/// Whether each condition compares digests, and whether they must match.
const COMPARISONS: [(&str, (bool, bool)); 4] =
    [("ifeq", (false, true)), ("ifne", (false, false)), ("ifdeq", (true, true)), ("ifdne", (true, false))];

fn delete_if(args: &mut Args<'_>) -> Parse {
    let key = args.next()?;
    match args.left() {
        0 => return on_key(key, KeyAct::Delete { others: Vec::new() }),
        2 => {}
        _ => return Err(arity_error(args.name)),
    }
    let (is_digest, must_match) =
        args.takes_choice(COMPARISONS).ok_or("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")?;
    on_key(key, Act::DeleteIf { expected: args.next()?, is_digest, must_match })
}

fn decrement_by(args: &mut Args<'_>) -> Parse {
    let key = args.next()?;
    on_key(key, Increment { by: args.integer()?.checked_neg().ok_or("ERR decrement would overflow")? })
}

fn get_range(args: &mut Args<'_>) -> Parse {
    on_key(args.next()?, GetRange { span: args.span()? })
}

fn set_range(args: &mut Args<'_>) -> Parse {
    let key = args.next()?;
    let offset = u64::try_from(args.integer()?).map_err(|_| "ERR offset is out of range")?;
    let value = args.next()?;
    // Redis refuses this too, so the error is not `TOOLARGE`.
    if !value.is_empty() && offset + value.len() as u64 > BULK_MAX_BYTES as u64 {
        return Err("ERR string exceeds maximum allowed size (proto-max-bulk-len)".into());
    }
    on_key(key, SetRange { offset, value })
}

fn set_without_expiry(args: &mut Args<'_>, condition: Option<Condition>, answer: SetAnswer) -> Parse {
    on_key(args.next()?, Set { value: args.next()?, condition, expiry: Some(Expiry::Never), answer })
}

fn set_expiring(args: &mut Args<'_>, unit_ms: i64) -> Parse {
    let (key, expiry) = (args.next()?, args.expiry(unit_ms, false)?);
    on_key(key, Set { value: args.next()?, condition: None, expiry: Some(expiry), answer: SetAnswer::Okay })
}

fn set_many(args: &mut Args<'_>, only_if_none: bool) -> Parse {
    on_key(args.next()?, SetMany { value: args.next()?, others: args.pairs()?, only_if_none })
}

/// The options that `SET`, `MSETEX` and `GETEX` share.
#[derive(Default)]
struct SetOptions {
    condition: Option<Condition>,
    /// `KEEPTTL`, or `PERSIST` for `GETEX`.
    has_switch: bool,
    /// The unit in milliseconds, whether the time is absolute, and the unparsed number.
    expiry: Option<(i64, bool, Bytes)>,
}

impl SetOptions {
    /// Consumes the next option. As in Redis, an option may be repeated, and its last value counts.
    fn take(&mut self, args: &mut Args<'_>) -> Result<(), ErrorMessage> {
        if self.condition != Some(Condition::Present) && args.takes("nx") {
            self.condition = Some(Condition::Absent);
        } else if self.condition != Some(Condition::Absent) && args.takes("xx") {
            self.condition = Some(Condition::Present);
        } else {
            self.take_expiry(args, "keepttl")?;
        }
        Ok(())
    }

    /// Consumes an option that sets the expiry, or the `switch` that excludes those options.
    fn take_expiry(&mut self, args: &mut Args<'_>, switch: &'static str) -> Result<(), ErrorMessage> {
        if self.expiry.is_none() && args.takes(switch) {
            self.has_switch = true;
            return Ok(());
        }
        let earlier = self.expiry.as_ref().map(|(unit_ms, is_absolute, _)| (*unit_ms, *is_absolute));
        let is_allowed = |option: &_| !self.has_switch && earlier.is_none_or(|earlier| earlier == *option);
        let (unit_ms, is_absolute) = expiry_option(args).filter(is_allowed).ok_or(SYNTAX)?;
        self.expiry = Some((unit_ms, is_absolute, args.next()?));
        Ok(())
    }

    /// Returns the new expiry, or `None` with the switch. Call it last, because Redis checks the syntax of
    /// all options before it validates the time.
    fn expiry(&self, name: &'static str) -> Result<Option<Expiry>, ErrorMessage> {
        let Some((unit_ms, is_absolute, number)) = &self.expiry else {
            return Ok((!self.has_switch).then_some(Expiry::Never));
        };
        Args { name, all: std::slice::from_ref(number), at: 0, seed: 0 }
            .expiry(*unit_ms, *is_absolute)
            .map(Some)
    }
}

fn set(args: &mut Args<'_>) -> Result<Act, ErrorMessage> {
    let value = args.next()?;
    let (mut options, mut answer, mut comparison) =
        (SetOptions::default(), SetAnswer::Okay, None::<Comparison>);
    while args.left() > 0 {
        if args.takes("get") {
            answer = SetAnswer::Old;
        } else if let Some((is_digest, must_match)) = args.takes_choice(COMPARISONS) {
            if comparison.is_some_and(|last| (last.is_digest, last.must_match) != (is_digest, must_match)) {
                return Err(SYNTAX);
            }
            comparison = Some(Comparison { expected: args.next()?, is_digest, must_match });
        } else {
            options.take(args)?;
        }
    }
    match (comparison, options.condition) {
        (Some(_), Some(_)) => Err(SYNTAX),
        (Some(Comparison { expected, is_digest: false, must_match: true }), None) => {
            Ok(CompoundAct::SetIfEqual { value, expected, expiry: options.expiry(args.name)?, answer }.into())
        }
        (Some(comparison), None) => {
            Ok(CompoundAct::SetIf { value, comparison, expiry: options.expiry(args.name)?, answer }.into())
        }
        (None, condition) => Ok(Set { value, condition, expiry: options.expiry(args.name)?, answer }.into()),
    }
}

fn set_many_expiring(args: &mut Args<'_>) -> Parse {
    let count = args.positive().ok().filter(|count| *count > 0).ok_or("ERR invalid numkeys value")?;
    if count > args.left() as u64 / 2 {
        return Err("ERR wrong number of key-value pairs".into());
    }
    if count > OPERATIONS_MAX as u64 {
        return Err(format!("TOOLARGE MSETEX sets at most {OPERATIONS_MAX} keys").into());
    }
    let (key, value) = (args.next()?, args.next()?);
    let others = (1..count).map(|_| Ok((args.next()?, args.next()?))).collect::<Result<_, ErrorMessage>>()?;
    let mut options = SetOptions::default();
    while args.left() > 0 {
        options.take(args)?;
    }
    on_key(
        key,
        CompoundAct::SetMany {
            value,
            others,
            condition: options.condition,
            expiry: options.expiry(args.name)?,
        },
    )
}

/// Parses `EX`, `PX`, `EXAT` or `PXAT`. Returns the unit in milliseconds, and whether the time is absolute.
pub(crate) fn expiry_option(args: &mut Args<'_>) -> Option<(i64, bool)> {
    let all = [("ex", (1000, false)), ("px", (1, false)), ("exat", (1000, true)), ("pxat", (1, true))];
    args.takes_choice(all)
}

fn get_and_expire(args: &mut Args<'_>) -> Result<StringAct, ErrorMessage> {
    if args.left() == 0 {
        return Ok(GetAndExpire { expiry: None });
    }
    let mut options = SetOptions::default();
    while args.left() > 0 {
        options.take_expiry(args, "persist")?;
    }
    Ok(GetAndExpire { expiry: Some(options.expiry(args.name)?.unwrap_or(Expiry::Never)) })
}

fn parse_lcs(args: &mut Args<'_>) -> Result<StringAct, ErrorMessage> {
    let other = args.next()?;
    let (mut length_only, mut with_ranges, mut with_length, mut length_min) = (false, false, false, 0);
    while args.left() > 0 {
        if args.takes("len") {
            length_only = true;
        } else if args.takes("idx") {
            with_ranges = true;
        } else if args.takes("withmatchlen") {
            with_length = true;
        } else if args.left() > 1 && args.takes("minmatchlen") {
            length_min = args.integer()?.max(0).unsigned_abs();
        } else {
            return Err(SYNTAX);
        }
    }
    match (length_only, with_ranges) {
        (true, true) => Err("ERR If you want both the length and indexes, please just use IDX.".into()),
        (_, true) => Ok(CommonRanges { other, length_min, with_length }),
        (_, false) => Ok(LongestCommon { other, length_only }),
    }
}
