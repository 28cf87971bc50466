//! Parses and prints human-readable sizes and times, such as `2GiB` and `1m30s`.
//!
//! *Invariant:* these spellings are input and display only. Files that dkc writes, messages between nodes and
//! JSON hold plain numbers, which earlier releases can read.

use std::fmt;
use std::time::Duration;

use serde::Deserializer;
use serde::de::{self, DeserializeSeed, Visitor};

mod decimal;
mod error;
mod size;
#[cfg(test)]
mod tests;
mod time;

pub use error::UnitError;
pub use size::{format_size, parse_size_rounding_down};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Formats a time in its largest whole unit, such as `90m` or `7d`, so that it can be typed again.
pub fn format_time(time: Duration) -> String {
    if time.is_zero() { "0s".into() } else { time::spell(time.as_millis()) }
}

/// Parses a size into bytes. `KiB`, `MiB`, `GiB` and `TiB` are powers of 1024, and `kB`, `MB`, `GB` and `TB`
/// are powers of 1000. Case does not matter, the `B` is optional, and a plain number counts bytes. `1.1GiB`
/// is rounded down to a byte, but `1.5` is refused because its unit was probably forgotten.
pub fn parse_size(text: &str) -> Result<u64, UnitError> {
    size::parse(text).map_err(|error| match error {
        UnitError::NotASize if time::parse(text, SECOND).is_ok() => UnitError::TimeForSize,
        error => error,
    })
}

/// Parses a time such as `500ms`, `1.5h` or `1m 30s`. A plain number counts multiples of `plain_unit`.
pub(crate) fn parse_time(text: &str, plain_unit: Duration) -> Result<Duration, UnitError> {
    time::parse(text, plain_unit).map_err(|error| match error {
        UnitError::NotATime if size::parse(text).is_ok() => UnitError::SizeForTime,
        error => error,
    })
}

/// Like [`parse_time`], but refuses a capital `M`, which means minutes to some people and months to others.
/// Options, parameters and descriptions all read their times with this function.
pub fn parse_unambiguous_time(text: &str, plain_unit: Duration) -> Result<Duration, UnitError> {
    let time = parse_time(text, plain_unit)?;
    let is_ambiguous = text.split(|c: char| !c.is_alphabetic()).any(|name| name == "M");
    if is_ambiguous { Err(UnitError::AmbiguousMonth) } else { Ok(time) }
}

/// The unit in which a size or time is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A size in bytes.
    Bytes,
    /// A bandwidth, written as a size with an optional `/s`.
    BytesPerSecond,
    /// A time in milliseconds.
    Milliseconds,
    /// A time in seconds.
    Seconds,
}

impl Unit {
    /// Returns the unit with this name in the table of parameters, or `None` for counts and texts.
    pub fn named(name: &str) -> Option<Unit> {
        match name {
            "bytes" => Some(Unit::Bytes),
            "bytes/s" => Some(Unit::BytesPerSecond),
            "ms" => Some(Unit::Milliseconds),
            "s" => Some(Unit::Seconds),
            _ => None,
        }
    }

    /// Parses a text into a whole number of this unit. A plain number is already in this unit.
    pub fn parse(self, text: &str) -> Result<u64, UnitError> {
        let in_unit = |unit: Duration, name| {
            let (ns, unit_ns) = (parse_unambiguous_time(text, unit)?.as_nanos(), unit.as_nanos());
            if ns % unit_ns != 0 {
                return Err(UnitError::Fraction(name));
            }
            u64::try_from(ns / unit_ns).map_err(|_| UnitError::TooLarge)
        };
        match self {
            Unit::Bytes => parse_size(text),
            Unit::BytesPerSecond => parse_size(text.trim_end().strip_suffix("/s").unwrap_or(text)),
            Unit::Milliseconds => in_unit(MILLISECOND, "milliseconds"),
            Unit::Seconds => in_unit(SECOND, "seconds"),
        }
    }

    /// Formats a value as one word that [`Unit::parse`] reads back exactly, such as `256MiB` or `90s`.
    pub fn spell(self, value: u64) -> String {
        match self {
            _ if value == 0 => "0".into(),
            Unit::Bytes => size::spell(value),
            Unit::BytesPerSecond => format!("{}/s", size::spell(value)),
            Unit::Milliseconds => time::spell(value.into()),
            Unit::Seconds => time::spell(u128::from(value) * 1_000),
        }
    }

    /// Returns `a size`, `a rate` or `a time`, for use in messages.
    pub fn noun(self) -> &'static str {
        match self {
            Unit::Bytes => "a size",
            Unit::BytesPerSecond => "a rate",
            Unit::Milliseconds | Unit::Seconds => "a time",
        }
    }
}

/// Reads a field of a file that holds either a plain number or a text such as `2GiB`.
impl<'de> DeserializeSeed<'de> for Unit {
    type Value = u64;
    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<u64, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl Visitor<'_> for Unit {
    type Value = u64;
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a whole number, or {} with its unit", self.noun())
    }
    fn visit_u64<E: de::Error>(self, number: u64) -> Result<u64, E> {
        Ok(number)
    }
    fn visit_str<E: de::Error>(self, text: &str) -> Result<u64, E> {
        self.parse(text).map_err(|reason| E::custom(format!("invalid value {text:?}: {reason}")))
    }
}
