//! Converts between Unix times and RFC 3339. It reads neither the clock nor the local time zone.

use std::time::Duration;

use jiff::SignedDuration;
use jiff::civil::{DateTime, date};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::Offset;

/// The end of the year 9999, which is the last moment that RFC 3339 can express.
pub const RFC3339_MAX_MS: u64 = 253_402_300_799_999;
/// The conversions count from this date, because jiff's timestamps end a day before [`RFC3339_MAX_MS`].
const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// Converts Unix milliseconds to a date and time. Returns `None` after the year 9999.
pub fn utc(ms: u64) -> Option<DateTime> {
    EPOCH.checked_add(Duration::from_millis(ms)).ok()
}

/// Converts a date and time with this offset from UTC to Unix milliseconds.
pub fn unix_ms(time: DateTime, offset: Offset) -> i64 {
    (time.duration_since(EPOCH) - SignedDuration::from_secs(offset.seconds().into())).as_millis() as i64
}

/// Formats Unix milliseconds as in `2026-12-24T13:30:05Z`.
pub fn to_the_second(ms: u64) -> String {
    format(ms, "%Y-%m-%dT%H:%M:%SZ")
}

/// Formats Unix milliseconds as in `2026-12-24T13:30:05.250Z`.
pub fn to_the_millisecond(ms: u64) -> String {
    format(ms, "%Y-%m-%dT%H:%M:%S%.3fZ")
}

/// Formats Unix milliseconds in UTC, with a pattern of `strftime`. A time after the year 9999 counts as its
/// end.
pub fn format(ms: u64, pattern: &str) -> String {
    utc(ms).unwrap_or(DateTime::MAX).strftime(pattern).to_string()
}

/// Parses a time in RFC 3339 format as Unix milliseconds. Any ASCII character may separate date and time.
pub fn parse(text: &str) -> Option<u64> {
    let (date, rest) = text.split_at_checked("2026-12-24".len())?;
    let text = format!("{date}T{}", rest.get(1..)?.replace(['Z', 'z'], "+00:00"));
    let parts = BrokenDownTime::parse("%Y-%m-%dT%H:%M:%S%.f%:z", text).ok()?;
    unix_ms(parts.to_datetime().ok()?, parts.offset()?).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOMENT_MS: u64 = 1_798_119_005_750;

    #[test]
    fn times_are_printed_in_utc_up_to_the_year_9999() {
        assert_eq!(to_the_second(MOMENT_MS), "2026-12-24T13:30:05Z");
        assert_eq!(to_the_millisecond(MOMENT_MS), "2026-12-24T13:30:05.750Z");
        assert_eq!(to_the_millisecond(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(to_the_millisecond(u64::MAX), "9999-12-31T23:59:59.999Z");
        assert_eq!(utc(u64::MAX), None);
    }

    #[test]
    fn times_are_read_with_any_offset_and_separator() {
        for text in ["2026-12-24T13:30:05.750000Z", "2026-12-24 14:30:05.75+01:00", "2026-12-24_13:30:05.75z"]
        {
            assert_eq!(parse(text), Some(MOMENT_MS), "{text}");
        }
        assert!(parse("9999-12-31T23:59:59Z").is_some());
        for text in ["", "2026-12-24", "2026-12-24T13:30:05", "2026-12-2é13:30:05Z"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
