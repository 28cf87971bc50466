//! Parses, adds and prints floating-point numbers as Redis does for `INCRBYFLOAT`, `HINCRBYFLOAT` and scores.
//!
//! Redis adds 80-bit floats and prints 17 decimal places, so 0.1 plus 0.2 gives 0.3. This module gets the
//! same text from fixed-point numbers with 17 decimal places. It falls back to `f64` for operands that do not
//! fit.

/// The number of decimal places.
const DIGITS: u32 = 17;
const ONE: i128 = 10_i128.pow(DIGITS);
/// The maximum length of a text that is accepted as a number.
const TEXT_MAX_BYTES: usize = 256;

/// Parses a floating-point number as Redis does. Leading or trailing characters and NaN are refused.
pub fn parse_float(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_MAX_BYTES)?;
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_word = unsigned.eq_ignore_ascii_case("inf") || unsigned.eq_ignore_ascii_case("infinity");
    if !is_word && !unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
        return None;
    }
    let number = text.parse::<f64>().ok()?;
    // Digits that overflow to infinity are not a valid number.
    (is_word || number.is_finite()).then_some(number)
}

/// The reason why two numbers cannot be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SumError {
    /// One of the operands is not a valid number.
    NotANumber,
    /// The sum is infinite or NaN.
    Infinite,
}

/// Adds two numbers that are given as text, and returns the sum as text.
pub fn sum(one: &[u8], other: &[u8]) -> Result<String, SumError> {
    let (a, b) =
        (parse_float(one).ok_or(SumError::NotANumber)?, parse_float(other).ok_or(SumError::NotANumber)?);
    let float_sum = a + b;
    if !float_sum.is_finite() {
        return Err(SumError::Infinite);
    }
    match (parse_fixed_point(one), parse_fixed_point(other)) {
        (Some(one), Some(other)) => {
            one.checked_add(other).map_or(Err(SumError::Infinite), |sum| Ok(format_fixed_point(sum)))
        }
        _ => Ok(trim_zeros(format!("{float_sum:.17}"))),
    }
}

/// Converts a number to fixed point, or returns `None` if that cannot be done exactly.
fn parse_fixed_point(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?.to_ascii_lowercase();
    let (mantissa, exponent) = match text.split_once('e') {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (text.as_str(), 0),
    };
    let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
    let (integer, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let digits: i128 = format!("0{integer}{fraction}").parse().ok()?;
    let shift = exponent.checked_add(DIGITS as i32 - fraction.len() as i32)?;
    let scaled = if shift >= 0 {
        digits.checked_mul(10_i128.checked_pow(shift as u32)?)?
    } else {
        let divisor = 10_i128.checked_pow(shift.unsigned_abs())?;
        (digits % divisor == 0).then(|| digits / divisor)?
    };
    Some(if mantissa.starts_with('-') { -scaled } else { scaled })
}

fn format_fixed_point(number: i128) -> String {
    let sign = if number < 0 { "-" } else { "" };
    let (integer, fraction) = (number.unsigned_abs() / ONE as u128, number.unsigned_abs() % ONE as u128);
    trim_zeros(format!("{sign}{integer}.{fraction:017}"))
}

/// Removes trailing zeros and a trailing decimal point.
fn trim_zeros(text: String) -> String {
    let text = text.trim_end_matches('0').trim_end_matches('.');
    if text == "-0" { "0".to_owned() } else { text.to_owned() }
}

/// Formats a score as Redis 7.0 does, with C's `%.17g`.
pub fn score_text(score: f64) -> String {
    float_text(score, 17)
}

/// Formats a number like C's `%.*g`. `precision` is the number of significant digits and must be at least 1.
pub fn float_text(score: f64, precision: i32) -> String {
    // Most numbers are integers, which are far quicker to format. Zero is left out because it has a sign.
    if score != 0.0 && score.fract() == 0.0 && score.abs() < 10_u64.pow(precision.min(17) as u32) as f64 {
        return (score as i64).to_string();
    }
    if score.is_infinite() {
        return if score > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if score.is_nan() {
        return "nan".to_owned();
    }
    let scientific = format!("{score:.*e}", precision as usize - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (-4..precision).contains(&exponent) {
        let decimals = (precision - 1 - exponent) as usize;
        let text = format!("{score:.decimals$}");
        return if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text
        };
    }
    let mantissa =
        if mantissa.contains('.') { mantissa.trim_end_matches('0').trim_end_matches('.') } else { mantissa };
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{mantissa}e{sign}{:02}", exponent.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_sums_show_no_binary_rounding_errors() {
        let check = |one: &str, other: &str, want: Result<&str, SumError>| {
            assert_eq!(
                sum(one.as_bytes(), other.as_bytes()).as_deref().map_err(|e| *e),
                want,
                "{one} {other}"
            );
        };
        check("0.1", "0.2", Ok("0.3"));
        check("10.50", "0.1", Ok("10.6"));
        check("5.0e3", "2.0e2", Ok("5200"));
        check("3", "-3", Ok("0"));
        check("-1.5", "-1", Ok("-2.5"));
        check("x", "1", Err(SumError::NotANumber));
        check(" 1", "1", Err(SumError::NotANumber));
        check("", "1", Err(SumError::NotANumber));
        check("inf", "1", Err(SumError::Infinite));
        check("1", "0e2147483647", Ok("1"));
        check("1", "0.000000000000000000e-2147483648", Ok("1"));
        check("1e400", "1", Err(SumError::NotANumber));
        check("1e300", "1", Ok(&trim_zeros(format!("{:.17}", 1e300_f64))));
    }

    #[test]
    fn scores_are_printed_as_c_prints_them() {
        for (score, want) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (-3.0, "-3"),
            (-1.5, "-1.5"),
            (0.1, "0.10000000000000001"),
            (2.14, "2.1400000000000001"),
            (1e17, "1e+17"),
            (12345678901234567.0, "12345678901234568"),
            (1e-5, "1.0000000000000001e-05"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(score_text(score), want);
        }
    }
}
