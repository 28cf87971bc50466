//! Increments and decrements numbers that are stored as text, by the rules of memcached or Redis.
//!
//! memcached's numbers (`do_add_delta`) are u64, and a value only has to begin with a number (see [`parse`]).
//! memcached writes the result in place, so a shorter result is padded with spaces. For example, decrementing
//! `10` gives `9` and a space, which a client sees when it reads the value.
//!
//! Redis's numbers (`string2ll`) are i64. The whole value must be a number in canonical form, and an overflow
//! is an error.

use serde::{Deserialize, Serialize};

/// The maximum size of a value that can be used as a counter. memcached stores larger values in chunks and
/// refuses to increment them.
pub const NUMBER_MAX_BYTES: usize = 512 * 1024;
/// The number of digits of the largest u64.
const DIGITS_MAX: usize = 20;

/// The change of a counter, and the protocol whose arithmetic applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delta {
    /// memcached's arithmetic. An increment wraps around, and a decrement stops at 0.
    Unsigned {
        /// The amount to add or subtract.
        by: u64,
        /// Whether to subtract instead of add.
        is_decrement: bool,
    },
    /// Redis's arithmetic, in which an overflow is an error.
    Signed {
        /// The amount to add, which may be negative.
        by: i64,
    },
}

/// The reason why a counter cannot be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CounterError {
    /// The value is not a number by the rules of the protocol.
    NotANumber,
    /// The result does not fit into an i64.
    OutOfRange,
}

/// The result of changing a counter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CounterUpdate {
    /// The new number as text.
    pub number: Vec<u8>,
    /// The value to store, which is the number followed by any padding.
    pub value: Vec<u8>,
}

/// Applies `delta` to the number in `value`.
pub fn count(value: &[u8], delta: Delta) -> Result<CounterUpdate, CounterError> {
    match delta {
        Delta::Unsigned { by, is_decrement } => {
            let (number, value) = increment(value, by, is_decrement).ok_or(CounterError::NotANumber)?;
            let (digits, start) = decimal(number);
            Ok(CounterUpdate { number: digits[start..].to_vec(), value })
        }
        Delta::Signed { by } => {
            let number = parse_exact(value).ok_or(CounterError::NotANumber)?;
            let number = number.checked_add(by).ok_or(CounterError::OutOfRange)?.to_string().into_bytes();
            Ok(CounterUpdate { value: number.clone(), number })
        }
    }
}

/// Parses an i64 as Redis does. Spaces, a plus sign, leading zeros and trailing characters are refused.
pub fn parse_exact(text: &[u8]) -> Option<i64> {
    let magnitude = |digits: &[u8]| {
        let add = |sum: u64, byte: &u8| {
            sum.checked_mul(10)?.checked_add(u64::from(char::from(*byte).to_digit(10)?))
        };
        digits.iter().try_fold(0, add)
    };
    match text {
        [b'0'] => Some(0),
        [b'1'..=b'9', ..] => magnitude(text)?.try_into().ok(),
        [b'-', b'1'..=b'9', ..] => 0_i64.checked_sub_unsigned(magnitude(&text[1..])?),
        _ => None,
    }
}

/// Applies memcached's `incr` or `decr`. Returns the new number and the padded value, or `None` if the value
/// is not a number.
pub fn increment(value: &[u8], delta: u64, is_decrement: bool) -> Option<(u64, Vec<u8>)> {
    let old = parse(value)?;
    let new = if is_decrement { old.saturating_sub(delta) } else { old.wrapping_add(delta) };
    let mut bytes = Vec::with_capacity(value.len().max(DIGITS_MAX));
    let (digits, start) = decimal(new);
    bytes.extend_from_slice(&digits[start..]);
    if bytes.len() < value.len() {
        bytes.resize(value.len(), b' ');
    }
    Some((new, bytes))
}

/// Parses a u64 like memcached's `safe_strtoull`. White space and a sign may precede the digits. The digits
/// must be followed by white space, a NUL or the end. A negative number wraps around, and is refused if the
/// result exceeds `i64::MAX`.
pub fn parse(text: &[u8]) -> Option<u64> {
    if text.len() > NUMBER_MAX_BYTES {
        return None;
    }
    let (is_negative, number) = parse_digits(text)?;
    if !is_negative {
        return Some(number);
    }
    Some(number.wrapping_neg()).filter(|wrapped| *wrapped <= i64::MAX as u64)
}

/// Parses an i64 with the same syntax as [`parse`].
pub fn parse_signed(text: &[u8]) -> Option<i64> {
    let (is_negative, number) = parse_digits(text)?;
    if is_negative { 0i64.checked_sub_unsigned(number) } else { i64::try_from(number).ok() }
}

fn parse_digits(text: &[u8]) -> Option<(bool, u64)> {
    let is_space = |byte: &u8| byte.is_ascii_whitespace() || *byte == 0x0b;
    let start = text.iter().position(|byte| !is_space(byte))?;
    let is_negative = text[start] == b'-';
    let unsigned = if is_negative || text[start] == b'+' { &text[start + 1..] } else { &text[start..] };
    let digits = unsigned.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let ends_well = unsigned.get(digits).is_none_or(|byte| is_space(byte) || *byte == 0);
    if digits == 0 || !ends_well {
        return None;
    }
    let add = |number: u64, digit: &u8| number.checked_mul(10)?.checked_add(u64::from(digit - b'0'));
    Some((is_negative, unsigned[..digits].iter().try_fold(0, add)?))
}

/// Formats a number without allocating. Returns a buffer and the index at which the digits start.
#[inline]
pub fn decimal(mut number: u64) -> ([u8; DIGITS_MAX], usize) {
    let mut digits = [0; DIGITS_MAX];
    let mut start = DIGITS_MAX;
    loop {
        start -= 1;
        digits[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return (digits, start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(value: &str, delta: u64, is_decrement: bool, want: Option<(u64, &str)>) {
        let actual = increment(value.as_bytes(), delta, is_decrement);
        let actual = actual.map(|(number, bytes)| (number, String::from_utf8(bytes).unwrap()));
        let want = want.map(|(number, bytes)| (number, bytes.to_owned()));
        assert_eq!(actual, want, "{value:?} by {delta}, decrement {is_decrement}");
    }

    #[test]
    fn incr_grows_wraps_and_keeps_the_length_it_had() {
        check("5", 1, false, Some((6, "6")));
        check("9", 1, false, Some((10, "10")));
        check("007", 1, false, Some((8, "8  ")));
        check("18446744073709551615", 1, false, Some((0, "0                   ")));
        check("9 ", 91, false, Some((100, "100")));
    }

    #[test]
    fn decr_stops_at_zero_and_pads_with_spaces() {
        check("10", 1, true, Some((9, "9 ")));
        check("5", 6, true, Some((0, "0")));
        check("100", 100, true, Some((0, "0  ")));
    }

    #[test]
    fn numbers_are_parsed_as_memcached_parses_them() {
        check(" 5", 1, false, Some((6, "6 ")));
        check("+5", 1, false, Some((6, "6 ")));
        check("5 apples", 1, false, Some((6, "6       ")));
        check("5\r\n", 1, false, Some((6, "6  ")));
        check("-0", 1, false, Some((1, "1 ")));
        check("5\0", 1, false, Some((6, "6 ")));
    }

    #[test]
    fn redis_counters_are_signed_and_refuse_overflow() {
        let check = |value: &str, by: i64, want: Result<&str, CounterError>| {
            let actual = count(value.as_bytes(), Delta::Signed { by });
            let want = want.map(|text| CounterUpdate { number: text.into(), value: text.into() });
            assert_eq!(actual, want, "{value:?} by {by}");
        };
        check("5", -7, Ok("-2"));
        check("100", -91, Ok("9"));
        check("-9223372036854775808", 1, Ok("-9223372036854775807"));
        check("9223372036854775807", 1, Err(CounterError::OutOfRange));
        check("-9223372036854775808", -1, Err(CounterError::OutOfRange));
        for value in ["", " 5", "5 ", "+5", "05", "-0", "-", "5x", "9223372036854775808", "-05", "1e3"] {
            check(value, 1, Err(CounterError::NotANumber));
        }
    }

    #[test]
    fn the_returned_number_has_no_padding() {
        let delta = Delta::Unsigned { by: 1, is_decrement: true };
        let counted = CounterUpdate { number: b"9".into(), value: b"9 ".into() };
        assert_eq!(count(b"10", delta), Ok(counted));
    }

    #[test]
    fn non_numeric_values_are_refused() {
        for value in ["", " ", "+", "-", "-1", "x", "5x", "5.0", "0x5", "18446744073709551616", "+ 5"] {
            check(value, 1, false, None);
        }
        assert_eq!(increment(&vec![b'0'; NUMBER_MAX_BYTES + 1], 1, false), None);
    }
}
