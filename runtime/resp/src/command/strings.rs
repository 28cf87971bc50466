//! Defines and parses the string commands.

use bytes::Bytes;
use dkc_kv::Expiry;
use dkc_kv::operation::StringAct::*;
use dkc_kv::operation::{Act, CompoundAct, Condition, OPERATIONS_MAX, SetAnswer, StringAct};

use super::args::{MILLISECONDS, SECONDS, Words};
use super::row::*;
use super::{Parse, Refused, SYNTAX, on};

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("string", [
    row("append", 3, Grows, Constant, Basic, one(INSERT), STRING | FAST,
        |words| on(words.next()?, Append { value: words.next()? })),
    row("decr", 2, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |words| on(words.next()?, Increment { by: -1 })),
    row("decrby", 3, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST, decrement_by),
    row("get", 2, Reads, Constant, Basic, one(READ), STRING | FAST, |words| on(words.next()?, Get)),
    row("getdel", 2, Writes, Constant, Basic, one(TAKE), STRING | FAST,
        |words| on(words.next()?, GetAndDelete)),
    row("getex", -2, Writes, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |words| on(words.next()?, get_and_expire(words)?)),
    row("getrange", 4, Reads, PerItem, Basic, one(READ), STRING | SLOW, get_range),
    row("getset", 3, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |words| set_plainly(words, None, SetAnswer::Old)),
    row("incr", 2, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |words| on(words.next()?, Increment { by: 1 })),
    row("incrby", 3, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |words| on(words.next()?, Increment { by: words.integer()? })),
    row("incrbyfloat", 3, Grows, Constant, Basic, one(READ_UPDATE), STRING | FAST,
        |words| on(words.next()?, IncrementFloat { by: words.next()? })),
    row("lcs", -3, Reads, Quadratic, Basic, two(READ, READ), STRING | SLOW,
        |words| on(words.next()?, longest_common(words)?)),
    row("mget", -2, Reads, PerItem, Basic, all(READ, READ), STRING | FAST,
        |words| on(words.next()?, GetMany { others: words.rest() })),
    row("mset", -3, Grows, PerItem, Basic, at((1, -1, 2), REPLACE, REPLACE), STRING | SLOW,
        |words| set_many(words, false)),
    row("msetex", -4, Grows, PerItem, Scripts, movable(REPLACE), STRING | SLOW, set_many_expiring),
    row("msetnx", -3, Grows, PerItem, Basic, at((1, -1, 2), CREATE, CREATE), STRING | SLOW,
        |words| set_many(words, true)),
    row("psetex", 4, Grows, Constant, Basic, one(REPLACE), STRING | SLOW,
        |words| set_expiring(words, MILLISECONDS)),
    row("set", -3, Grows, Constant, Scripts, one(REPLACE), STRING | SLOW,
        |words| on(words.next()?, set(words)?)),
    row("setex", 4, Grows, Constant, Basic, one(REPLACE), STRING | SLOW,
        |words| set_expiring(words, SECONDS)),
    row("setnx", 3, Grows, Constant, Basic, one(CREATE), STRING | FAST,
        |words| set_plainly(words, Some(Condition::Absent), SetAnswer::Flag)),
    row("setrange", 4, Grows, Constant, Basic, one(UPDATE), STRING | SLOW, set_range),
    row("strlen", 2, Reads, Constant, Basic, one(INSPECT), STRING | FAST, |words| on(words.next()?, Length)),
    row("substr", 4, Reads, PerItem, Basic, one(READ), STRING | SLOW, get_range),
]);

fn decrement_by(words: &mut Words<'_>) -> Parse {
    let key = words.next()?;
    on(key, Increment { by: words.integer()?.checked_neg().ok_or("ERR decrement would overflow")? })
}

fn get_range(words: &mut Words<'_>) -> Parse {
    on(words.next()?, GetRange { span: words.span()? })
}

fn set_range(words: &mut Words<'_>) -> Parse {
    let key = words.next()?;
    let offset = u64::try_from(words.integer()?).map_err(|_| "ERR offset is out of range")?;
    on(key, SetRange { offset, value: words.next()? })
}

fn set_plainly(words: &mut Words<'_>, condition: Option<Condition>, answer: SetAnswer) -> Parse {
    on(words.next()?, Set { value: words.next()?, condition, expiry: Some(Expiry::Never), answer })
}

fn set_expiring(words: &mut Words<'_>, unit_ms: i64) -> Parse {
    let (key, expiry) = (words.next()?, words.expiry(unit_ms, false)?);
    on(key, Set { value: words.next()?, condition: None, expiry: Some(expiry), answer: SetAnswer::Okay })
}

fn set_many(words: &mut Words<'_>, only_if_none: bool) -> Parse {
    on(words.next()?, SetMany { value: words.next()?, others: words.pairs()?, only_if_none })
}

/// The options that `SET` and `MSETEX` share.
#[derive(Default)]
struct SetOptions {
    condition: Option<Condition>,
    keeps_expiry: bool,
    /// The unit in milliseconds, whether the time is absolute, and the unparsed number.
    expiry: Option<(i64, bool, Bytes)>,
}

impl SetOptions {
    /// Consumes the next option.
    fn take(&mut self, words: &mut Words<'_>) -> Result<(), Refused> {
        let has_expiry = self.keeps_expiry || self.expiry.is_some();
        if self.condition != Some(Condition::Present) && words.takes("nx") {
            self.condition = Some(Condition::Absent);
        } else if self.condition != Some(Condition::Absent) && words.takes("xx") {
            self.condition = Some(Condition::Present);
        } else if !has_expiry && words.takes("keepttl") {
            self.keeps_expiry = true;
        } else {
            let (unit_ms, is_absolute) = expiry_option(words).filter(|_| !has_expiry).ok_or(SYNTAX)?;
            self.expiry = Some((unit_ms, is_absolute, words.next()?));
        }
        Ok(())
    }

    /// Returns the new expiry, or `None` for `KEEPTTL`. Call it last, because Redis checks the syntax of all
    /// options before it validates the time.
    fn expiry(&self, name: &'static str) -> Result<Option<Expiry>, Refused> {
        let Some((unit_ms, is_absolute, number)) = &self.expiry else {
            return Ok((!self.keeps_expiry).then_some(Expiry::Never));
        };
        Words { name, all: std::slice::from_ref(number), at: 0, seed: 0 }
            .expiry(*unit_ms, *is_absolute)
            .map(Some)
    }
}

fn set(words: &mut Words<'_>) -> Result<Act, Refused> {
    let value = words.next()?;
    let (mut options, mut answer, mut expected) = (SetOptions::default(), SetAnswer::Okay, None);
    while words.left() > 0 {
        if words.takes("get") {
            answer = SetAnswer::Old;
        } else if expected.is_none() && words.takes("ifeq") {
            expected = Some(words.next()?);
        } else {
            options.take(words)?;
        }
    }
    match (expected, options.condition) {
        (Some(_), Some(_)) => Err(SYNTAX),
        (Some(expected), None) => {
            Ok(CompoundAct::SetIfEqual { value, expected, expiry: options.expiry(words.name)?, answer }
                .into())
        }
        (None, condition) => Ok(Set { value, condition, expiry: options.expiry(words.name)?, answer }.into()),
    }
}

fn set_many_expiring(words: &mut Words<'_>) -> Parse {
    let count = words.positive().ok().filter(|count| *count > 0).ok_or("ERR invalid numkeys value")?;
    if count > words.left() as u64 / 2 {
        return Err("ERR wrong number of key-value pairs".into());
    }
    if count > OPERATIONS_MAX as u64 {
        return Err(format!("ERR MSETEX sets at most {OPERATIONS_MAX} keys").into());
    }
    let (key, value) = (words.next()?, words.next()?);
    let others = (1..count).map(|_| Ok((words.next()?, words.next()?))).collect::<Result<_, Refused>>()?;
    let mut options = SetOptions::default();
    while words.left() > 0 {
        options.take(words)?;
    }
    on(
        key,
        CompoundAct::SetMany {
            value,
            others,
            condition: options.condition,
            expiry: options.expiry(words.name)?,
        },
    )
}

/// Parses `EX`, `PX`, `EXAT` or `PXAT`. Returns the unit in milliseconds, and whether the time is absolute.
pub fn expiry_option(words: &mut Words<'_>) -> Option<(i64, bool)> {
    let all = [("ex", (1000, false)), ("px", (1, false)), ("exat", (1000, true)), ("pxat", (1, true))];
    all.into_iter().find(|(word, _)| words.takes(word)).map(|(_, option)| option)
}

fn get_and_expire(words: &mut Words<'_>) -> Result<StringAct, Refused> {
    if words.left() == 0 {
        return Ok(GetAndExpire { expiry: None });
    }
    let expiry = if words.takes("persist") {
        Expiry::Never
    } else {
        let (unit_ms, is_absolute) = expiry_option(words).ok_or(SYNTAX)?;
        if words.left() != 1 {
            return Err(SYNTAX);
        }
        words.expiry(unit_ms, is_absolute)?
    };
    words.end()?;
    Ok(GetAndExpire { expiry: Some(expiry) })
}

fn longest_common(words: &mut Words<'_>) -> Result<StringAct, Refused> {
    let other = words.next()?;
    let (mut length_only, mut with_ranges, mut with_length, mut length_min) = (false, false, false, 0);
    while words.left() > 0 {
        if words.takes("len") {
            length_only = true;
        } else if words.takes("idx") {
            with_ranges = true;
        } else if words.takes("withmatchlen") {
            with_length = true;
        } else if words.left() > 1 && words.takes("minmatchlen") {
            length_min = words.integer()?.max(0).unsigned_abs();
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
