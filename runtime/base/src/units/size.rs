//! Parses and prints sizes.
//!
//! *Invariant:* the parameter `quotas` reaches nodes as text, so a spelling that is added here must not be
//! accepted there: nodes of earlier releases would refuse their configuration.

use super::decimal::Decimal;
use super::error::UnitError;

/// The index of a prefix is its exponent, to the base 1024 or 1000.
const PREFIXES: [&str; 5] = ["", "k", "m", "g", "t"];
/// The unit at index n has 1024^n bytes.
const PRINTED_UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
const DECIMAL_UNITS: [(u64, &str); 4] =
    [(1_000_000_000_000, "TB"), (1_000_000_000, "GB"), (1_000_000, "MB"), (1_000, "kB")];

pub(crate) fn parse(text: &str) -> Result<u64, UnitError> {
    match parse_rounded(text)? {
        (bytes, false) => Ok(bytes),
        (_, true) => Err(UnitError::Fraction("bytes, or a unit as in 1.5GiB")),
    }
}

/// Parses a size like [`parse_size`](super::parse_size), but rounds down a fractional number of bytes instead
/// of refusing it. Quotas accept such numbers for compatibility.
pub fn parse_size_rounding_down(text: &str) -> Result<u64, UnitError> {
    parse_rounded(text).map(|(bytes, _)| bytes)
}

/// Returns the size rounded down, and whether it was written as a fractional number of bytes.
fn parse_rounded(text: &str) -> Result<(u64, bool), UnitError> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let (base, prefix) = unit.strip_suffix('i').map_or((1000_u128, unit), |prefix| (1024, prefix));
    let power = PREFIXES.iter().position(|known| *known == prefix).ok_or(UnitError::NotASize)?;
    let number = Decimal::parse(number.trim_end()).ok_or(UnitError::NotASize)?;
    let (bytes, is_exact) = number.times(base.pow(power as u32)).ok_or(UnitError::TooLarge)?;
    Ok((bytes.try_into().map_err(|_| UnitError::TooLarge)?, power == 0 && !is_exact))
}

/// Formats a size for display, in binary units: `512 B`, `1.5 KiB`, `57 MiB`, `2 GiB`. Numbers below 10 are
/// rounded to one decimal, and larger ones to a whole number.
pub fn format_size(bytes: u64) -> String {
    let rounded = |power: usize, scale: u128| {
        let unit = 1_u128 << (10 * power);
        (u128::from(bytes) * scale + unit / 2) / unit
    };
    let largest = PRINTED_UNITS.len() - 1;
    let power = (0..largest).find(|power| rounded(*power, 1) < 1024).unwrap_or(largest);
    let (tenths, unit) = (rounded(power, 10), PRINTED_UNITS[power]);
    if tenths < 100 && tenths % 10 != 0 {
        format!("{}.{} {unit}", tenths / 10, tenths % 10)
    } else {
        format!("{} {unit}", rounded(power, 1))
    }
}

/// Formats the exact size as one word, in the largest binary or decimal unit that divides it.
pub(crate) fn spell(bytes: u64) -> String {
    let power = (bytes.trailing_zeros() as usize / 10).min(PRINTED_UNITS.len() - 1);
    let binary = (1_u64 << (10 * power), PRINTED_UNITS[power]);
    let decimal = DECIMAL_UNITS.into_iter().find(|(size, _)| *size > binary.0 && bytes.is_multiple_of(*size));
    let (size, unit) = decimal.unwrap_or(binary);
    format!("{}{unit}", bytes / size)
}
