//! Parses a moment in the past as people type it.

mod zone;

use std::time::Duration;

use dkc_base::text::join;
use dkc_base::units::{UnitError, parse_unambiguous_time};
use dkc_inventory::calendar::{self, RFC3339_MAX_MS};
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

const FORMS: &str = "expected a time such as '10 minutes ago', 14:30, 'yesterday 2:30pm', '2026-12-24 14:30:05', \
                     2026-12-24T13:30:05Z or latest";
/// The digits of a Unix time in seconds, from 2001 to 2286. A shorter number, such as 1430 or 20261224, is
/// not meant as a Unix time.
const SECONDS_DIGITS: usize = 10;
/// The start of a line in Redis's log, after the process id. The letter is the role of the process.
const REDIS_ROLES: [&str; 4] = [":m", ":s", ":c", ":x"];

/// The value of `restore --at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The last moment that can be restored.
    Latest,
    /// Milliseconds since the Unix epoch.
    At(u64),
}

pub fn parse(text: &str) -> Result<Moment, String> {
    let unknown_zone = std::env::var("TZ").ok().filter(|_| TimeZone::try_system().is_err());
    parse_at(text, &ZonedDateTime::now(), unknown_zone.as_deref())
}

/// Formats a moment in UTC with milliseconds. [`parse`] accepts the result.
pub fn text(ms: u64) -> String {
    calendar::to_the_millisecond(ms)
}

/// Like [`text`], and adds the local time if it differs.
pub(crate) fn text_with_local(ms: u64) -> String {
    match zoned(ms as i64, TimeZone::system()).filter(|local| local.offset() != Offset::UTC) {
        Some(local) => format!("{} ({} local time)", text(ms), local.strftime("%Y-%m-%d %H:%M:%S")),
        None => text(ms),
    }
}

fn zoned(ms: i64, zone: TimeZone) -> Option<ZonedDateTime> {
    Some(Timestamp::from_millisecond(ms).ok()?.to_zoned_datetime(zone))
}

/// Formats an offset as in `+01:00`.
fn offset_text(offset: Offset) -> String {
    Timestamp::UNIX_EPOCH.to_zoned_datetime(TimeZone::fixed(offset)).strftime("%:z").to_string()
}

/// Parses the whole text with the first pattern of `strptime` that fits.
fn parse_as(text: &str, patterns: &[&str]) -> Option<BrokenDownTime> {
    patterns.iter().find_map(|pattern| BrokenDownTime::parse(pattern, text).ok())
}

/// `unknown_zone` is the value of `TZ` if it names no time zone. The zone of `now` is then only a guess.
fn parse_at(text: &str, now: &ZonedDateTime, unknown_zone: Option<&str>) -> Result<Moment, String> {
    // In lower case, `1M` would silently mean a minute.
    let span = text.trim().trim_start_matches('-').trim_end_matches("ago");
    if let Err(error @ UnitError::AmbiguousMonth) = parse_unambiguous_time(span, Duration::from_secs(1)) {
        return Err(error.to_string());
    }
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
    if matches!(text.as_str(), "latest" | "now") {
        return Ok(Moment::Latest);
    }
    let before_now = |span: Duration| {
        now.timestamp().as_millisecond().saturating_sub(i64::try_from(span.as_millis()).unwrap_or(i64::MAX))
    };
    let ms = if let Some(span) = text.strip_suffix("ago").or_else(|| text.strip_prefix('-')) {
        before_now(read_duration(span).ok_or(FORMS)?)
    } else if let Some(ms) = unix_time_ms(&text) {
        ms
    } else if let Some(span) = read_duration(&text).filter(|_| text.ends_with(char::is_alphabetic)) {
        before_now(span)
    } else {
        parse_calendar_time(&text, now, unknown_zone)?
    };
    u64::try_from(ms).map(|ms| Moment::At(ms.min(RFC3339_MAX_MS))).map_err(|_| "that is before 1970".into())
}

/// Reads a duration in lower case, such as `an hour` or `1 h and 5 min`. It must have a unit.
fn read_duration(text: &str) -> Option<Duration> {
    let article = text.strip_prefix("an ").or_else(|| text.strip_prefix("a "));
    let text = article.map_or(text.into(), |unit| format!("1{unit}")).replace(" and ", " ").replace(',', " ");
    let parsed = parse_unambiguous_time(&text, Duration::from_secs(1));
    parsed.ok().filter(|_| text.contains(char::is_alphabetic))
}

/// Reads a Unix time in seconds, milliseconds, microseconds or nanoseconds. The number of digits gives the
/// unit. A number of any other length, such as 20261224143005, may be a date with a time.
fn unix_time_ms(text: &str) -> Option<i64> {
    let text = text.trim_start_matches('@');
    let (integer, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = format!("{integer}{fraction}000");
    let is_unix = matches!(integer.len().checked_sub(SECONDS_DIGITS), Some(0 | 3 | 6 | 9));
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.get(..SECONDS_DIGITS + 3).filter(|_| is_unix && is_number)?.parse().ok()
}

fn parse_calendar_time(text: &str, now: &ZonedDateTime, unknown_zone: Option<&str>) -> Result<i64, String> {
    let text = &with_numeric_date(text, now.date()).ok_or(FORMS)?;
    let with_offset = |text, offset| in_zone(text, &now.with_time_zone(TimeZone::fixed(offset)));
    if let Some(utc) = ["z", "utc", "gmt"].iter().find_map(|zone| text.strip_suffix(zone)) {
        return with_offset(utc.trim(), Offset::UTC);
    }
    if let Some((rest, name)) = text.rsplit_once(' ')
        && let Some(offsets) = zone::offsets_named(name)
    {
        for offset in &offsets {
            let ms = with_offset(rest, *offset)?;
            // Of several zones with one abbreviation, only the local one can be meant.
            let local = zoned(ms, now.time_zone().clone());
            if offsets.len() == 1 || local.is_some_and(|local| local.offset() == *offset) {
                return Ok(ms);
            }
        }
        return Err(format!(
            "{} is ambiguous; write {}",
            name.to_uppercase(),
            join(offsets.into_iter().map(offset_text), " or ")
        ));
    }
    // A sign after the first colon starts an offset. Those before it belong to the date.
    match (text.rfind(['+', '-']).filter(|sign| text[..*sign].contains(':')), unknown_zone) {
        (Some(sign), _) => {
            let (rest, offset) = text.split_at(sign);
            let offset = Some(offset).filter(|item| item.len() > 2).ok_or(FORMS)?;
            let offset = parse_as(&format!("{offset:0<5}"), &["%z", "%:z"]).and_then(|it| it.offset());
            with_offset(rest.trim(), offset.ok_or(FORMS)?)
        }
        (None, Some(name)) => Err(format!(
            "TZ={name} is not a time zone that this machine knows; correct TZ, or add an offset such as +01:00"
        )),
        (None, None) => in_zone(text, now),
    }
}

/// Rewrites the forms that `date`, journalctl and Redis's log print, such as `thu dec 24 14:30:05 utc 2026`,
/// so that they begin with `2026-12-24`. A date without a year is the last such day up to `today`.
fn with_numeric_date(text: &str, today: Date) -> Option<String> {
    let mut words: Vec<&str> = text.split(' ').map(|word| word.trim_end_matches(',')).collect();
    let is_of_redis = REDIS_ROLES.iter().any(|role| words[0].ends_with(role));
    let weekday = parse_as(words[0], &["%a", "%A"]).and_then(|it| it.weekday());
    if is_of_redis || weekday.is_some() {
        words.remove(0);
    }
    let month =
        words.iter().enumerate().find_map(|(at, word)| Some((at, parse_as(word, &["%b", "%B"])?.month()?)));
    let Some((at, month)) = month else {
        // A weekday without a date would otherwise mean today.
        let has_date = || words.first().is_some_and(|word| parse_as(word, &["%Y-%m-%d"]).is_some());
        return (weekday.is_none() || has_date()).then(|| words.join(" "));
    };
    words.remove(at);
    let mut take_number = |digits: std::ops::RangeInclusive<usize>| {
        let is_match =
            |word: &&str| digits.contains(&word.len()) && word.bytes().all(|item| item.is_ascii_digit());
        let at = words.iter().position(is_match)?;
        words.remove(at).parse::<i16>().ok()
    };
    let (day, year) = (take_number(1..=2)?, take_number(4..=4));
    let in_year = |year| Date::new(year, month, day as i8).ok();
    let date = match year {
        Some(year) => in_year(year)?,
        None => in_year(today.year()).filter(|date| *date <= today).or_else(|| in_year(today.year() - 1))?,
    };
    weekday.is_none_or(|weekday| weekday == date.weekday()).then(|| format!("{date} {}", words.join(" ")))
}

fn in_zone(text: &str, now: &ZonedDateTime) -> Result<i64, String> {
    let local = date_and_time(text, now.datetime()).ok_or(FORMS)?;
    match now.time_zone().to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => Ok(calendar::unix_ms(local, offset)),
        AmbiguousOffset::Fold { before, after } => {
            let [one, other] = [before, after].map(offset_text);
            Err(format!(
                "the clocks were set back, so that time came twice; give {local}{one} or {local}{other}"
            ))
        }
        AmbiguousOffset::Gap { .. } => Err("the clocks skipped that time".into()),
    }
}

/// A time without a date is the last time that the clock showed it. A date without a time is its midnight.
fn date_and_time(text: &str, now: DateTime) -> Option<DateTime> {
    let yesterday = now.date().yesterday().ok()?;
    let named = [("today", now.date()), ("yesterday", yesterday)];
    let named = named.iter().find_map(|(word, date)| Some((*date, text.strip_prefix(word)?)));
    let has_year = text.bytes().take(4).filter(u8::is_ascii_digit).count() == 4;
    let formats = ["%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d", "%Y%m%d"].iter().filter(|_| has_year);
    let with_rest = |format: &&str| {
        let (parts, length) = BrokenDownTime::parse_prefix(format, text).ok()?;
        Some((parts.to_date().ok()?, &text[length..]))
    };
    let Some((date, rest)) = named.or_else(|| formats.into_iter().find_map(with_rest)) else {
        let time = time_of_day(text)?;
        return Some(if time <= now.time() { now.date() } else { yesterday }.to_datetime(time));
    };
    let rest = rest.trim_start_matches([' ', ',', 't', '_']).trim_start_matches("at ");
    let time = match rest.len() {
        0 => Time::MIN,
        4 if rest.bytes().all(|byte| byte.is_ascii_digit()) => time_of_day(&format!("{rest}00"))?,
        _ => time_of_day(rest)?,
    };
    Some(date.to_datetime(time))
}

fn time_of_day(text: &str) -> Option<Time> {
    let mut text = text.replace(' ', "").replace(',', ".");
    if text.ends_with('m') && !text.contains(':') && text.is_ascii() && text.len() > 2 {
        text.insert_str(text.len() - 2, ":00");
    }
    let formats = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%p", "%I:%M%p"].iter();
    let compact = ["%H%M%S%.f"].iter().filter(|_| text.len() >= 6);
    formats.chain(compact).find_map(|format| Time::strptime(format, &text).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_to_text(typed: &str) -> Result<String, String> {
        let now = "2026-12-24T15:00:00+01:00[+01:00]".parse().unwrap();
        Ok(match parse_at(typed, &now, None)? {
            Moment::At(ms) => text(ms),
            Moment::Latest => "latest".into(),
        })
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        let same = |want: &str, all: &str| {
            all.split('|').for_each(|item| assert_eq!(parse_to_text(item).as_deref(), Ok(want), "{item}"))
        };
        same("latest", "latest| NOW ");
        same(
            "2026-12-24T13:30:00.000Z",
            "30 minutes ago|30min ago|-30m|29 min and 60 s ago|14:30|2:30 PM|today at 14:30|2026-12-24 14:30|\
             2026/12/24 14:30:00|2026-12-24T13:30:00Z|2026-12-24t13:30:00.000z|2026-12-24 13:30 UTC|13:30 utc|\
             2026-12-24T08:30:00-05:00|2026-12-24 22:30:00 +0900|2026-12-24 22:30+09|20261224T133000Z|@1798119000|\
             1798119000000",
        );
        same("2026-12-24T13:00:00.000Z", "an hour ago|2pm|1h|60m|60 minutes");
        same("2026-12-23T15:00:00.000Z", "16:00|yesterday 4pm");
        same("2026-12-23T23:00:00.000Z", "2026-12-24|today|20261224");
        same("2026-12-24T13:30:05.250Z", "14:30:05.25|14:30:05,250|1798119005.25");
    }

    #[test]
    fn timestamps_of_date_journalctl_and_redis_are_read() {
        for printed in [
            "20261224143000",
            "202612241430",
            "Thu Dec 24 13:30:00 UTC 2026",
            "Thu Dec 24 02:30:00 PM CET 2026",
            "Thu 24 Dec 2026 08:30:00 AM EST",
            "Thu Dec 24 16:30:00 +03 2026",
            "Thu, 24 Dec 2026 13:30:00 +0000",
            "Dec 24 14:30:00",
            "Thu 2026-12-24 22:30:00 JST",
            "24 Dec 2026 14:30:00.000",
            "812:M 24 Dec 2026 14:30:00.000",
            "December 24, 2026 2:30 pm",
            "14:30 CET",
            "1798119000000000",
        ] {
            assert_eq!(parse_to_text(printed).as_deref(), Ok("2026-12-24T13:30:00.000Z"), "{printed}");
        }
        assert_eq!(parse_to_text("Dec 31 14:30:00").as_deref(), Ok("2025-12-31T13:30:00.000Z"));
        for unclear in ["Mon 14:30", "Mon Dec 24 13:30:00 UTC 2026", "20261399043712", "Dec 14:30"] {
            assert_eq!(parse_to_text(unclear), Err(FORMS.into()), "{unclear}");
        }
    }

    #[test]
    fn a_shared_zone_abbreviation_is_read_only_in_one_of_its_zones() {
        assert_eq!(
            parse_to_text("2026-12-24 07:30 CST"),
            Err("CST is ambiguous; write -06:00 or +08:00".into())
        );
        let in_chicago = "2026-12-24T08:00:00-06:00[-06:00]".parse().unwrap();
        assert_eq!(parse_at("2026-12-24 07:30 CST", &in_chicago, None), Ok(Moment::At(1_798_119_000_000)));
    }

    #[test]
    fn a_time_at_a_change_of_the_clocks_is_refused() {
        let now = zoned(1_798_119_000_000, TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()).unwrap();
        let error = |typed| parse_at(typed, &now, None).unwrap_err();
        assert!(
            error("2026-10-25 02:30").ends_with("2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00")
        );
        assert_eq!(error("2026-03-29 02:30"), "the clocks skipped that time");
    }

    #[test]
    fn an_unknown_tz_refuses_only_local_times() {
        let now = "2026-12-24T15:00:00Z[UTC]".parse().unwrap();
        let read = |typed| parse_at(typed, &now, Some("Europe/Berln"));
        assert!(read("14:30").unwrap_err().contains("TZ=Europe/Berln"));
        for typed in ["13:30 UTC", "14:30+01:00", "90 min ago", "@1798119000"] {
            assert_eq!(read(typed), Ok(Moment::At(1_798_119_000_000)), "{typed}");
        }
    }

    #[test]
    fn an_unclear_time_is_refused_with_examples() {
        for unclear in
            ["", "ago", "14h30", "1430", "12/11/10", "25:00", "2026-02-30", "14:30 XYT", "14:30+", "ém"]
        {
            assert_eq!(parse_to_text(unclear), Err(FORMS.into()), "{unclear}");
        }
        for ambiguous in ["1M", "-1M", "1 M ago"] {
            assert_eq!(parse_to_text(ambiguous), Err(UnitError::AmbiguousMonth.to_string()), "{ambiguous}");
        }
        assert_eq!(parse_to_text("100 years ago"), Err("that is before 1970".into()));
    }

    proptest::proptest! {
            #[test]
            fn a_printed_moment_reads_back(typed in "(yesterday|20|[0-9]{1,4}|[-+:./ tzé@]|pm|ago){0,9}") {
                if let Ok(moment) = parse_to_text(&typed) {
    proptest::prop_assert_eq!(parse_to_text(&moment), Ok(moment));
    }
            }
        }
}
