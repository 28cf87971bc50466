//! Parses and formats durations.
//!
//! *Invariant:* every spelling of the `humantime` crate has the same meaning here. A test in the shell's
//! `arguments.rs` compares the two. The shell refuses one of them, `M`.

use std::time::Duration;

use super::decimal::Decimal;
use super::error::UnitError;

const SECOND_NS: u128 = 1_000_000_000;
const DAY_NS: u128 = 86_400 * SECOND_NS;
/// The average month of 30.44 days.
const MONTH_NS: u128 = 2_630_016 * SECOND_NS;

/// The names of each unit, and its length in nanoseconds.
const UNITS: [(&[&str], u128); 10] = [
    (&["ns", "nsec", "nanos", "nanosecond", "nanoseconds"], 1),
    (&["us", "µs", "usec", "microsecond", "microseconds"], 1_000),
    (&["ms", "msec", "millis", "millisecond", "milliseconds"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND_NS),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND_NS),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600 * SECOND_NS),
    (&["d", "day", "days"], DAY_NS),
    (&["w", "wk", "wks", "week", "weeks"], 7 * DAY_NS),
    (&["month", "months"], MONTH_NS),
    (&["y", "yr", "yrs", "year", "years"], 31_557_600 * SECOND_NS),
];

pub(crate) fn parse(text: &str, plain_unit: Duration) -> Result<Duration, UnitError> {
    let text = text.trim();
    let ns = match Decimal::parse(text) {
        Some(number) => nanoseconds(&number, plain_unit.as_nanos())?,
        None => sum_of_terms(text)?,
    };
    let seconds = u64::try_from(ns / SECOND_NS).map_err(|_| UnitError::TooLarge)?;
    Ok(Duration::new(seconds, (ns % SECOND_NS) as u32))
}

/// Adds up one or more numbers, each followed by its unit.
fn sum_of_terms(text: &str) -> Result<u128, UnitError> {
    // `M` is a month. Beside other capitals, as in `1H30M`, a minute is more likely meant, so it is refused.
    let has_other_capitals = text.contains(|c: char| c.is_ascii_uppercase() && c != 'M');
    let (mut rest, mut sum) = (text, 0_u128);
    loop {
        let (digits, after) = rest.split_at(rest.find(char::is_alphabetic).ok_or(UnitError::NotATime)?);
        let (name, after) = after.split_at(after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len()));
        let unit_ns = match name {
            "M" => (!has_other_capitals).then_some(MONTH_NS),
            _ => unit_named(&name.to_ascii_lowercase()),
        };
        let digits: String = digits.split_whitespace().collect();
        let (number, unit_ns) = Decimal::parse(&digits).zip(unit_ns).ok_or(UnitError::NotATime)?;
        sum = sum.checked_add(nanoseconds(&number, unit_ns)?).ok_or(UnitError::TooLarge)?;
        if after.is_empty() {
            return Ok(sum);
        }
        rest = after;
    }
}

fn unit_named(name: &str) -> Option<u128> {
    UNITS.iter().find(|(names, _)| names.contains(&name)).map(|(_, ns)| *ns)
}

fn nanoseconds(number: &Decimal, unit_ns: u128) -> Result<u128, UnitError> {
    match number.times(unit_ns).ok_or(UnitError::TooLarge)? {
        (ns, true) => Ok(ns),
        (_, false) => Err(UnitError::Fraction("nanoseconds")),
    }
}

/// Formats the exact time as one word, in the largest unit up to days that divides it.
pub(crate) fn spell(ms: u128) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let (unit_ms, name) =
        units.into_iter().find(|(unit_ms, _)| ms.is_multiple_of(*unit_ms)).unwrap_or((1, "ms"));
    format!("{}{name}", ms / unit_ms)
}
