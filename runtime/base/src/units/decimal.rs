//! Parses decimal numbers such as `1.5` and multiplies them in integer arithmetic, which avoids
//! floating-point rounding.

/// The number of fraction digits that are used. Later digits are worth less than a nanosecond or a byte in
/// every unit.
const FRACTION_DIGITS_MAX: usize = 20;

/// A non-negative number with an optional decimal point.
pub(crate) struct Decimal<'a> {
    integer: &'a str,
    fraction: &'a str,
}

impl<'a> Decimal<'a> {
    /// Accepts `2`, `1.5`, `.5` and `2.`, each with an optional `+`.
    pub(crate) fn parse(text: &'a str) -> Option<Decimal<'a>> {
        let text = text.strip_prefix('+').unwrap_or(text);
        let (integer, fraction) = text.split_once('.').unwrap_or((text, ""));
        let is_digits = integer.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
        (is_digits && integer.len() + fraction.len() > 0)
            .then(|| Decimal { integer, fraction: fraction.trim_end_matches('0') })
    }

    /// Returns the product rounded down and whether it is exact, or `None` on overflow.
    pub(crate) fn times(&self, factor: u128) -> Option<(u128, bool)> {
        let kept = &self.fraction[..self.fraction.len().min(FRACTION_DIGITS_MAX)];
        let scale = 10_u128.pow(kept.len() as u32);
        let part = value_of(kept)?.checked_mul(factor)?;
        let product = value_of(self.integer)?.checked_mul(factor)?.checked_add(part / scale)?;
        Some((product, part % scale == 0 && kept.len() == self.fraction.len()))
    }
}

fn value_of(digits: &str) -> Option<u128> {
    digits.bytes().try_fold(0_u128, |value, digit| value.checked_mul(10)?.checked_add((digit - b'0').into()))
}
