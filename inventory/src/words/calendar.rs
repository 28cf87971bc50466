//! Converts between Unix times and RFC 3339. It reads neither the clock nor the local time zone.

use chrono::{DateTime, SecondsFormat, Utc};

/// The end of the year 9999, which is the last moment that RFC 3339 can express.
pub const RFC3339_MAX_MS: u64 = 253_402_300_799_999;

/// Converts Unix milliseconds to a date and time. Returns `None` after the year 9999.
pub fn utc(ms: u64) -> Option<DateTime<Utc>> {
    DateTime::from_timestamp_millis(ms.cast_signed()).filter(|_| ms <= RFC3339_MAX_MS)
}

/// Formats Unix milliseconds as in `2026-12-24T13:30:05Z`.
pub fn to_the_second(ms: u64) -> String {
    text(ms, SecondsFormat::Secs)
}

/// Formats Unix milliseconds as in `2026-12-24T13:30:05.250Z`.
pub fn to_the_millisecond(ms: u64) -> String {
    text(ms, SecondsFormat::Millis)
}

fn text(ms: u64, precision: SecondsFormat) -> String {
    utc(ms.min(RFC3339_MAX_MS)).unwrap_or_default().to_rfc3339_opts(precision, true)
}

/// Parses a time in RFC 3339 format. Any ASCII character may separate the date from the time.
pub fn parse(text: &str) -> Option<DateTime<Utc>> {
    let (date, rest) = text.split_at_checked("2026-12-24".len())?;
    DateTime::parse_from_rfc3339(&format!("{date}T{}", rest.get(1..)?)).ok().map(|time| time.to_utc())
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
            assert_eq!(parse(text), utc(MOMENT_MS), "{text}");
        }
        for text in ["", "2026-12-24", "2026-12-24T13:30:05", "2026-12-2é13:30:05Z"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
