//! Converts memcached's expiration times.

use dkc_kv::{Expiry, number};

/// The largest time that counts as seconds from now (30 days). Larger values are seconds since the Unix
/// epoch.
const RELATIVE_MAX_SECONDS: i64 = 60 * 60 * 24 * 30;

/// Parses an exptime. 0 means never, and a negative value means immediately. Other values are a delay of up
/// to 30 days or a Unix time.
pub(super) fn expiry(word: &[u8]) -> Option<Expiry> {
    number::parse_signed(word).map(expiry_of)
}

pub(super) fn expiry_of(seconds: i64) -> Expiry {
    // Saturate at `i64::MAX`, because Redis clients read the same record and their times are signed.
    let ms = u64::try_from(seconds.saturating_mul(1000)).unwrap_or(0);
    match seconds {
        0 => Expiry::Never,
        ..=RELATIVE_MAX_SECONDS => Expiry::After(ms),
        _ => Expiry::At(ms),
    }
}
